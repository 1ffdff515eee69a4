//! Restoring all members: each step on every host, and back again where one of them fails.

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
    /// The data of a host, brought over.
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
        // Others may write there: it has a name that nobody can know before, and is for us alone.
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

    /// Restores it everywhere, and starts what has come; `log` is that of a backup that is a data directory.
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
        // Whoever serves at a peer URL then is one that this has brought back before it was interrupted.
        if seen.iter().any(|host| host.opened) {
            words.push("--allow-live-peers".into());
        }
        self.put_in_place(seen, &backup.name, words)
    }

    /// Restores on every host with these words, where that has not been done yet, and starts what has come.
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
        // From here on it is a new cluster.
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

    /// Whoever could not read it says so before anything is fenced: an identity is on no host but one, say.
    pub(super) fn check_all_can_read(&self, seen: &[Seen], backup: &Backup) -> Result<(), Failure> {
        if backup.file.is_some() {
            // It is brought to them.
            return Ok(());
        }
        let mut words = HostStepWords::new(["read", "--"]);
        words.0.extend(backup.words.iter().cloned());
        words.0.extend(compaction::restore_flags(self.args, seen, backup));
        self.on_all(|_, host| host.take(&words, None)).map(drop)
    }

    /// What a data directory's log has, applied here.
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

    /// As hosts read it.
    fn serves_within(&self) -> String {
        format!("{}ms", self.args.serves_within.as_millis())
    }
}

/// The highest revision that is known: that of the backup's archive, and of all disks. All hosts are told the same, and so raise
/// theirs alike.
fn highest(seen: &[Seen], backup: &Backup) -> i64 {
    let last = |opened: bool| {
        let them = seen.iter().filter(|it| it.opened == opened);
        them.filter_map(|it| it.data.as_ref().map(|data| data.revision)).max()
    };
    let before = last(false).unwrap_or_default().max(backup.highest);
    last(true).map_or(before, known_when_restored)
}

/// Where this goes on with what was interrupted, what is in place has gone on from a step above what was known, and the archive
/// may have followed it: the other hosts have to come to the same step.
fn known_when_restored(in_place: i64) -> i64 {
    in_place.saturating_sub_unsigned(DEFAULT_BUMP).max(0)
}

/// All hosts have restored the same.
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
