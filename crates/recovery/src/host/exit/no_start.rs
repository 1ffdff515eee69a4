//! Explains why etcd has not started, if it has logged no fatal line.

use super::logs::{self, Log};
use crate::host::static_pod::KUBELET_UNIT;
use crate::host::{ServiceManager, log_advice};
use rekindle_ops::runtime::error::Failure;
use rekindle_os::advice;
use rekindle_os::command::ShellCommand;
use rekindle_os::text::escape_controls;
use rekindle_protocol::exit::Code;
use std::time::{Duration, SystemTime};

/// The messages with which the kubelet exits, or rejects a manifest.
const KUBELET_ERRORS: [&str; 2] = ["\"command failed\"", "Could not process manifest"];
/// The messages with which it gives up one pod. Without an API server, it logs many other errors.
const POD_ERRORS: [&str; 3] =
    ["Error syncing pod", "Unable to attach or mount volumes", "Failed to admit pod"];
const LINE_CHARS_MAX: usize = 700;

impl ServiceManager {
    /// The failure of a start that began `waited` ago.
    pub(crate) fn start_timeout(&self, member: &str, waited: Duration) -> Failure {
        let message = format!("{member}: etcd did not start within {} s", waited.as_secs());
        let failure = Failure::new(Code::Failed, message).remedy("check etcd's log on that host");
        let is_recent =
            |(at, _): &(SystemTime, String)| at.elapsed().is_ok_and(|age| age <= waited);
        let recent = |log: Log| log.read().into_iter().flatten().filter(is_recent);
        match self {
            Self::Systemd { unit } => {
                failure.append(&log_advice(unit, self.unit_state()).to_string())
            }
            Self::StaticPod { .. }
                if logs::of(self).into_iter().flat_map(recent).next().is_none() =>
            {
                let lines = recent(Log::Journal(KUBELET_UNIT.to_owned())).map(|(_, line)| line);
                let cause = lines.filter_map(|line| kubelet_error(&line)).next_back();
                let cause = cause.map(|line| format!(". The kubelet reports: {line}"));
                let log = ShellCommand::new("journalctl").flag("-u", "kubelet");
                failure
                    .append(&format!("etcd's container has not run{}", cause.unwrap_or_default()))
                    .remedy(advice!(
                        "correct the cause on that host. For the kubelet's log, run ",
                        log.purpose("show the kubelet's log")
                    ))
            }
            Self::StaticPod { .. } | Self::Command { .. } | Self::Pod { .. } => failure,
        }
    }
}

/// The text of a line of the kubelet's log, if it says why etcd's pod does not start.
fn kubelet_error(line: &str) -> Option<String> {
    let has_any = |messages: &[&str]| messages.iter().any(|message| line.contains(message));
    let is_cause = has_any(&KUBELET_ERRORS) || (has_any(&POD_ERRORS) && line.contains("/etcd-"));
    let text = line.split_once("] ").map_or(line, |(_, text)| text).replace('\\', "");
    is_cause.then(|| escape_controls(&text).chars().take(LINE_CHARS_MAX).collect())
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_the_errors_about_etcds_pod_or_the_kubelet_count() {
        for (text, is_cause) in [
            (
                r#""Error syncing pod, skipping" err="ErrImagePull" pod="kube-system/etcd-cp1""#,
                true,
            ),
            (r#""command failed" err="failed to run Kubelet""#, true),
            (
                r#""Error syncing pod, skipping" err="ErrImagePull" pod="kube-system/vip-cp1""#,
                false,
            ),
            (r#""Failed creating a mirror pod" err="refused" pod="kube-system/etcd-cp1""#, false),
        ] {
            let line = format!("E0105 08:00:00.000000     123 run.go:72] {text}");
            assert_eq!(super::kubelet_error(&line).as_deref(), is_cause.then_some(text));
        }
    }
}
