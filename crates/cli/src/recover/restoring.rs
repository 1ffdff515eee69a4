//! Restores all members step by step, and rolls back if a step fails on any host.

use super::backup::Backup;
use super::hosts::Reach;
use super::log_alone::LogAlone;
use super::{Recovery, compaction, text};
use crate::failure::{Code, Failure};
use crate::member::{HostStepWords, Replayed, Seen, Staged, replay};
use rekindle_etcd::restore::DEFAULT_BUMP;
use std::ffi::OsString;
use std::path::Path;
use std::sync::atomic::Ordering;

impl Recovery<'_> {
    /// Fetches the database of the host at index `at` into a local temporary file.
    pub(super) fn of_host(
        &self,
        seen: &[Seen],
        at: usize,
        log: Option<&LogAlone>,
    ) -> Result<Backup, Failure> {
        let data = seen[at].data.as_ref();
        self.fence()?;
        let name = text::member(&seen[at].name);
        let place = self.args.spool.directory().map_or_else(std::env::temp_dir, Path::to_owned);
        // The directory may be shared, so the file has an unpredictable name and is private.
        let file = tempfile::Builder::new().prefix("recover-").suffix(".db").tempfile_in(&place);
        let file = file.map_err(|error| Failure::io("creating a file in", &place, &error));
        let file = self.or_undo(file)?.into_temp_path();
        let mut send = self.step(["send"]);
        if let Some(etcd) = log.and_then(|log| log.etcd.clone()) {
            send.0.extend(["--etcd".into(), etcd.into_os_string()]);
            send.add(["--serves-within", &self.serves_within()]);
        }
        let fetched = self.hosts[at].fetch(&send, &file);
        self.or_undo(fetched)?;
        Ok(Backup::of_host(name, data.map_or(0, |data| data.revision), file))
    }

    /// Restores `backup` on all hosts and starts the members. `log` applies if the backup is a data
    /// directory.
    pub(super) fn restore(
        &self,
        seen: &[Seen],
        backup: &Backup,
        log: Option<&LogAlone>,
    ) -> Result<Staged, Failure> {
        self.fence()?;
        self.or_undo(self.calls.go_on())?;
        let replayed = self.or_undo(self.replayed(backup, log))?;
        let database = replayed.as_ref().map(|replayed| &replayed.database);
        if let Some(file) = database.or(backup.file.as_ref()) {
            let receive = |_: usize, host: &Reach| host.take(&self.step(["receive"]), Some(file));
            self.or_undo(self.say_on_all("received the database to restore", receive))?;
        }
        let mut words = backup.words.clone();
        words.extend(compaction::restore_flags(self.args, seen, backup));
        words.extend(["--highest-revision".into(), highest(seen, backup).to_string().into()]);
        // A member that answers at a peer URL now was started by this recovery before it was
        // interrupted.
        if seen.iter().any(|host| host.opened) {
            words.push("--allow-live-peers".into());
        }
        self.put_in_place(seen, &backup.name, words)
    }

    /// Restores with the arguments `restore` on each host that has not done so yet, then starts the
    /// members.
    pub(super) fn put_in_place(
        &self,
        seen: &[Seen],
        from: &str,
        restore: Vec<OsString>,
    ) -> Result<Staged, Failure> {
        let initial_cluster = text::initial_cluster(seen);
        let mut words = self.step(["stage"]);
        words.add(["--from", from, "--initial-cluster", &initial_cluster, "--"]);
        words.0.extend(restore);
        let staged = self
            .say_on_all("restored the data into a staging directory", |_, host| host.ask(&words));
        let staged = self.or_undo(staged.and_then(all_alike))?;
        self.or_undo(self.calls.go_on())?;
        // From here on, the restored cluster may accept writes.
        self.opened.store(true, Ordering::Relaxed);
        let mut words = self.step(["open"]);
        words.add(["--initial-cluster", &initial_cluster]);
        words.add(["--serves-within", &self.serves_within()]);
        let open = |_: usize, host: &Reach| {
            let printed = host.take(&words, None)?;
            let last = printed.trim_ascii_end().rsplit(|byte| *byte == b'\n').next();
            self.note_started(last.and_then(|line| serde_json::from_slice(line).ok()));
            Ok(())
        };
        self.or_undo(self.say_on_all("moved the restored data into place and started etcd", open))?;
        Ok(staged)
    }

    /// Checks that every host can read the backup before anything is fenced. For example, a host
    /// may lack the private key.
    pub(super) fn check_all_can_read(&self, seen: &[Seen], backup: &Backup) -> Result<(), Failure> {
        if backup.file.is_some() {
            // The file is sent to the hosts.
            return Ok(());
        }
        let mut words = HostStepWords::new(["read", "--"]);
        words.0.extend(backup.words.iter().cloned());
        words.0.extend(compaction::restore_flags(self.args, seen, backup));
        self.on_all(|_, host| host.take(&words, None)).map(drop)
    }

    /// Applies the WAL of a data directory source on this host.
    fn replayed(
        &self,
        backup: &Backup,
        log: Option<&LogAlone>,
    ) -> Result<Option<Replayed>, Failure> {
        let etcd = log.and_then(|log| log.etcd.as_ref());
        let Some((directory, etcd)) = backup.directory.as_ref().zip(etcd) else { return Ok(None) };
        let wal = directory.wal.as_deref();
        replay(&directory.path, wal, etcd, self.args.serves_within).map(Some)
    }

    /// The ready timeout as an argument of `on-host`.
    fn serves_within(&self) -> String {
        format!("{}ms", self.args.serves_within.as_millis())
    }
}

/// The highest revision in the backup's archive or on any disk. All hosts get this value, so that
/// they bump the revision by the same amount.
fn highest(seen: &[Seen], backup: &Backup) -> i64 {
    let last = |opened: bool| {
        let them = seen.iter().filter(|it| it.opened == opened);
        them.filter_map(|it| it.data.as_ref().map(|data| data.revision)).max()
    };
    let before = last(false).unwrap_or_default().max(backup.highest);
    last(true).map_or(before, known_when_restored)
}

/// Estimates the highest revision known before an interrupted recovery, from a member that is
/// already in place. That member and the archive may have advanced since, but the remaining hosts
/// must use the same bump.
fn known_when_restored(in_place: i64) -> i64 {
    in_place.saturating_sub_unsigned(DEFAULT_BUMP).max(0)
}

/// Fails unless all hosts restored identical data.
fn all_alike(staged: Vec<Staged>) -> Result<Staged, Failure> {
    let first = staged.first().cloned();
    match first.filter(|first| staged.iter().all(|it| it == first)) {
        Some(first) => Ok(first),
        None => Err(Failure::new(Code::BadData, "the restored data differs between the hosts")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rekindle_etcd::Revision;
    use rekindle_etcd::restore::bump_above;

    #[test]
    fn hosts_that_come_after_an_interruption_are_raised_like_those_before() {
        let saved = Revision::new(42).unwrap();
        for steps in 1..4 {
            let raised_by = steps * DEFAULT_BUMP;
            let in_place = saved.later(raised_by + 9000).unwrap();
            let known = Revision::new(known_when_restored(in_place.get())).unwrap();
            assert_eq!(bump_above(saved, known), raised_by);
        }
    }
}
