//! Tests that a recovery from this host could use the hosts of the other members.

use super::DoctorOptions;
use crate::advice::flags::PeerList;
use crate::engine::probe_hosts;
use crate::health::{Finding, FindingKind, ObservedCluster, ObservedMember};
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::FailureKind;
use rekindle_os::advice;
use std::sync::mpsc::channel;
use std::time::Duration;

/// Timeout for the answers of all hosts. ssh's own timeout does not cover a login that hangs.
const TIMEOUT: Duration = Duration::from_secs(20);

const REMEDY: &str = "check that `ssh` is installed on this host. It must log in to the member's \
 host without a prompt, and find `rekindle` in the PATH there. For other ssh settings, add --host, --ssh or \
    --remote-command to `recover`";

/// Warns of each unusable host. Tests only a healthy cluster of several members.
pub(super) fn check_other_hosts(
    context: &Context,
    options: &DoctorOptions,
    observed: &ObservedCluster,
) -> Vec<Finding> {
    let voters = observed.members.iter().filter(|member| member.is_listed() && member.is_voter);
    let peers: PeerList =
        voters.clone().map(|member| (member.name.clone(), member.peer_urls.clone())).collect();
    let is_healthy = voters.clone().any(ObservedMember::is_serving)
        && voters.clone().all(|member| member.is_serving() || member.is_state_unknown());
    if peers.len() < 2 || !is_healthy {
        return Vec::new();
    }
    let (sender, receiver) = channel();
    let (context, DoctorOptions { connect, member, .. }) = (context.clone(), options.clone());
    std::thread::spawn(move || sender.send(probe_hosts(&context, &connect, &member, &peers)).ok());
    let warning = |message: String| Finding::new(FindingKind::HostUnreachable, message, REMEDY);
    let Ok(hosts) = receiver.recv_timeout(TIMEOUT) else {
        let seconds = TIMEOUT.as_secs();
        return vec![warning(format!(
            "another member's host did not answer within {seconds} s, so a recovery may be unable to use it"
        ))];
    };
    let findings = hosts.into_iter().map(|(name, failure)| {
        let finding = if failure.kind == FailureKind::IncompatibleHost {
            let message = format!(
                "a recovery from this host would be refused, because it needs Rekindle {} on every \
                 host. Cause: {}",
                env!("CARGO_PKG_VERSION"),
                failure.message
            );
            let remedy = advice!(
                "install the same version on every host. Until then, ",
                failure.remedy.unwrap_or_default()
            );
            Finding::new(FindingKind::RekindleVersions, message, remedy)
        } else {
            warning(format!(
                "cannot run Rekindle on that host over ssh. Cause: {}",
                failure.message
            ))
        };
        Finding { member: Some(name), ..finding }
    });
    findings.collect()
}
