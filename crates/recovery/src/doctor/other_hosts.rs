//! Tests that a recovery from this host could use the hosts of the other members.

use super::DoctorOptions;
use crate::advice::flags::PeerList;
use crate::engine::probe_hosts;
use crate::health::{Finding, FindingKind, ObservedCluster, ObservedMember};
use rekindle_ops::runtime::context::Context;
use std::sync::mpsc::channel;
use std::time::Duration;

/// Timeout for the answers of all hosts. ssh's own timeout does not cover a login that hangs.
const TIMEOUT: Duration = Duration::from_secs(20);

const REMEDY: &str = "install Rekindle in that host's PATH, and let this user log in there with ssh \
     without a prompt. If the host needs other settings, add --host, --ssh or --remote-command to \
     `recover`";

/// Returns a warning for each unusable host. Tests only a healthy cluster of several members.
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
    let Ok(failures) = receiver.recv_timeout(TIMEOUT) else {
        let seconds = TIMEOUT.as_secs();
        return vec![warning(format!(
            "a recovery may be unable to use the other hosts: one did not answer within {seconds} s"
        ))];
    };
    let findings = failures.into_iter().map(|(name, failure)| Finding {
        member: Some(name),
        ..warning(format!("a recovery could not use the member's host: {}", failure.message))
    });
    findings.collect()
}
