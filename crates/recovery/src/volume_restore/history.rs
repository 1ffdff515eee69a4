//! The history records of an `EtcdRestore`.

use super::restore_options;
use rekindle_archive::HistoryEvent;
use rekindle_archive::points::{Decision, DecisionSource, MemberEvidence};
use rekindle_etcd::ClusterId;
use rekindle_ops::restore::data_dir::RestoreOptions;
use rekindle_ops::restore::history_records::{record, record_at};
use rekindle_ops::runtime::context::Context;
use rekindle_protocol::restore_job::Request;

/// The data on one member's volume during a restore.
pub(super) struct VolumeData {
    pub old: Option<MemberEvidence>,
    pub restored: Option<MemberEvidence>,
}

impl VolumeData {
    fn decision(&self, event: HistoryEvent, request: &Request) -> Decision {
        Decision::new(event, &request.id, self.restored.as_ref().map(|it| ClusterId(it.cluster)))
    }
}

fn backup_options(request: &Request) -> RestoreOptions {
    let source = request.backup.as_ref().map_or(&request.location, |backup| &backup.source);
    restore_options(request, source, None)
}

/// Another StatefulSet than the one that was backed up may be a copy, so its restore gives nothing
/// up.
pub(super) fn record_restore(context: &Context, request: &Request, data: VolumeData) {
    let decision = data.decision(HistoryEvent::Restore, request);
    let decision = Decision { replaced: Vec::from_iter(data.old), ..decision };
    let urls: Vec<_> = request.members.iter().flat_map(|it| it.peer_urls.clone()).collect();
    record_at(context, &decision, &backup_options(request), &urls);
}

pub(super) fn record_rollback(context: &Context, request: &Request, data: VolumeData) {
    let decision = data.decision(HistoryEvent::Rollback, request);
    let source = Some(DecisionSource::Member(data.old.unwrap_or_default()));
    record(context, &Decision { source, ..decision }, &backup_options(request));
}
