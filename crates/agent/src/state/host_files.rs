//! What is known about the saved host files of an archive. No I/O and no clock.

use super::ClusterState;
use jiff::Timestamp;
use rekindle_config::Archive;
use rekindle_protocol::host_files::{Gap, HostFilesCheck};

/// The last check of an archive's host files.
#[derive(Clone, Debug)]
pub struct CheckedHostFiles {
    /// The result that `save-files` reported.
    pub check: HostFilesCheck,
    /// Time of the first check that this agent knows to have had the same gaps.
    pub since: Timestamp,
}

/// Whether an archive's host files are enough to rebuild the hosts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HostFilesEvidence<'a> {
    /// The archive has no `hostFiles` setting.
    NotConfigured,
    /// This agent cannot read the files, for this reason. It has no private key, for example.
    NotChecked(&'a str),
    /// No check has finished yet.
    Unknown,
    /// The files were read back from the archive.
    Checked {
        /// Time of the check. It advances with each run of the job that reaches the archive.
        at: Timestamp,
        /// What a rebuild would lack.
        gaps: &'a [Gap],
    },
}

impl ClusterState {
    /// The evidence about the host files in one of the cluster's archives.
    pub fn host_files(&self, archive: &Archive) -> HostFilesEvidence<'_> {
        if archive.host_files.is_none() {
            return HostFilesEvidence::NotConfigured;
        }
        let Some(CheckedHostFiles { check, .. }) = self.checked_host_files(&archive.place) else {
            return HostFilesEvidence::Unknown;
        };
        match &check.unread {
            // Too few hosts are a gap that the names of the objects show.
            Some(why) if check.gaps.is_empty() => HostFilesEvidence::NotChecked(why),
            _ => HostFilesEvidence::Checked { at: check.checked_at, gaps: &check.gaps },
        }
    }

    pub(crate) fn checked_host_files(&self, place: &str) -> Option<&CheckedHostFiles> {
        self.checks.get(place)?.host_files.as_ref()
    }

    /// Applies a check of the archive at `place`.
    pub(crate) fn apply_host_files(&mut self, place: &str, check: HostFilesCheck) {
        let known = &mut self.checks.entry(place.to_owned()).or_default().host_files;
        let unchanged = known.as_ref().filter(|known| known.check.gaps == check.gaps);
        let since = unchanged.map_or(check.checked_at, |known| known.since);
        *known = Some(CheckedHostFiles { check, since });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rekindle_config::Config;

    #[test]
    fn only_a_check_that_read_the_files_is_evidence() {
        let yaml = "clusters:
- name: a
  endpoints: ['h:1']
  archives: [{name: a, url: /a, hostFiles: {}}, {name: b, url: /b}]
";
        let config = Config::parse(yaml).unwrap();
        let [with, without] = &config.clusters[0].archives[..] else { panic!("two archives") };
        let mut state = ClusterState::default();
        assert_eq!(state.host_files(without), HostFilesEvidence::NotConfigured);
        assert_eq!(state.host_files(with), HostFilesEvidence::Unknown);
        let unread = Some("no key".to_owned());
        state.apply_host_files("/a", HostFilesCheck { unread, ..HostFilesCheck::default() });
        assert_eq!(state.host_files(with), HostFilesEvidence::NotChecked("no key"));
        let at = Timestamp::from_second(5).unwrap();
        state
            .apply_host_files("/a", HostFilesCheck { checked_at: at, ..HostFilesCheck::default() });
        assert_eq!(state.host_files(with), HostFilesEvidence::Checked { at, gaps: &[] });
    }
}
