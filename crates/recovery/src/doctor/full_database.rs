//! Finds out whether live keys cause a NOSPACE alarm.

use super::{Examination, failure_note};
use crate::health::{FindingKind, ObservedCluster, ObservedMember};
use crate::remedy::make_room_for_keys;
use rekindle_client::Client;
use rekindle_ops::cluster::live_keys::{LiveKeys, fills_quota};
use rekindle_ops::runtime::context::Context;

impl Examination {
    /// Adds the largest prefixes to a NOSPACE alarm, and replaces the advice to defragment if live
    /// keys fill the quota.
    pub(super) fn explain_nospace(
        &mut self,
        context: &Context,
        client: &Client,
        observed: &ObservedCluster,
    ) {
        if !observed.members.iter().any(ObservedMember::is_serving) {
            return;
        }
        let alarm = self.findings.iter_mut().find(|finding| finding.kind == FindingKind::NoSpace);
        let Some(alarm) = alarm else { return };
        let keys = match LiveKeys::scan(context, client) {
            Ok(keys) => keys,
            Err(failure) => {
                self.notes.push(failure_note("the live keys were not measured", &failure));
                return;
            }
        };
        alarm.what += &format!(". {keys}");
        let mut statuses = observed.members.iter().filter_map(ObservedMember::status);
        if statuses.any(|status| fills_quota(keys.bytes, status.db_size_quota)) {
            for finding in &mut self.findings {
                if matches!(finding.kind, FindingKind::NoSpace | FindingKind::Quota) {
                    finding.remedy = make_room_for_keys();
                }
            }
        }
    }
}
