//! Opens the archives of `capture` independently, so that an unreachable or wrong archive does not
//! block the others.

use crate::access::archive::open_archive_at;
use crate::access::cluster::env_var;
use crate::access::host_pins::HostPins;
use crate::access::key_files::{with_optional_identities, with_signing_key};
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::error::suggest;
use crate::runtime::options::{ReadKeyOptions, StorageOptions, WriteKeyOptions};
use parking_lot::Mutex;
use rekindle_archive::format::{ArchiveId, Fingerprint};
use rekindle_archive::{Archive, Location};
use rekindle_capture::{ArchiveOpener, ArchiveUnlocker};
use rekindle_os::advice;
use rekindle_protocol::exit::Code;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};

/// Time to wait for the archives at startup. After it, capture starts and keeps waiting in the
/// background.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(5);

/// The settings needed to open archives.
pub struct ArchiveConnector {
    /// The user interface and the configuration.
    pub context: Context,
    /// Object storage settings.
    pub store: StorageOptions,
    /// The file with the key that signs objects.
    pub signing_key: Option<PathBuf>,
    /// Expected key fingerprints, by archive location.
    pub fingerprints: BTreeMap<String, Fingerprint>,
    /// The staging directory, in which the archives' key fingerprints are recorded (pinned).
    pub spool: PathBuf,
    /// The archives opened so far.
    pub opened: OpenedArchives,
}

/// Archive locations by archive ID. The staging directory tracks progress by ID, so two archives
/// must not share one.
#[derive(Default)]
pub struct OpenedArchives(Mutex<BTreeMap<ArchiveId, String>>);

impl OpenedArchives {
    pub(crate) fn register(&self, id: ArchiveId, location: &str) -> Result<(), Failure> {
        let mut known = self.0.lock();
        let first = known.entry(id).or_insert_with(|| location.to_owned());
        if first == location {
            return Ok(());
        }
        let message = format!(
            "{location} is a copy of {first}; continuous backup cannot write to both an archive and \
             its copy"
        );
        Err(Failure::refused(message).remedy(advice!(
            "create a separate archive with ",
            suggest::create_archive(),
            ", or keep the copy up to date with `rekindle archive copy`"
        )))
    }
}

/// Normalizes the archive locations, and refuses duplicates.
pub fn resolve_locations(named: &[String], store: &StorageOptions) -> Result<Vec<String>, Failure> {
    let mut locations = Vec::new();
    for named in named {
        let location = Location::parse(&store.location(Some(named))?)?.to_string();
        if locations.contains(&location) {
            return Err(Failure::usage(format!("archive {location} is specified twice")));
        }
        locations.push(location);
    }
    Ok(locations)
}

/// Assigns each `--fingerprint` to its archive.
pub fn expected_fingerprints(
    fingerprints: &[(Option<String>, Fingerprint)],
    archives: &[String],
    store: &StorageOptions,
) -> Result<BTreeMap<String, Fingerprint>, Failure> {
    let mut expected = BTreeMap::new();
    for (named, fingerprint) in fingerprints {
        let location = match (named, archives) {
            (Some(named), _) => Location::parse(&store.location(Some(named))?)?.to_string(),
            (None, [only]) => only.clone(),
            (None, _) => {
                let message = format!(
                    "--fingerprint {fingerprint} is ambiguous, because several archives are \
                     specified"
                );
                return Err(Failure::usage(message)
                    .remedy("name the archive in the flag: --fingerprint ARCHIVE=FINGERPRINT"));
            }
        };
        let is_it =
            |archive: &&String| archive.trim_end_matches('/') == location.trim_end_matches('/');
        let location = archives.iter().find(is_it).ok_or_else(|| {
            let message =
                format!("--fingerprint refers to {location}, which is not listed in --archive");
            Failure::usage(message).remedy("use the same path or URL as in --archive")
        })?;
        if expected.insert(location.clone(), *fingerprint).is_some() {
            return Err(Failure::usage(format!("--fingerprint is given twice for {location}")));
        }
    }
    Ok(expected)
}

impl ArchiveConnector {
    /// The files with storage credentials, CA certificates and signing keys that opening an archive may read.
    pub fn credential_files(&self) -> Vec<PathBuf> {
        let mut files = Vec::from_iter(self.signing_key.clone());
        files.extend(self.store.store_ca.clone());
        let variables = ["REKINDLE_SIGNING_KEY", "AWS_CA_BUNDLE"];
        files.extend(variables.into_iter().filter_map(env_var).map(PathBuf::from));
        for archive in self.context.cluster().iter().flat_map(|cluster| &cluster.archives) {
            files.extend(archive.store.files().chain(archive.signing_key.clone()));
        }
        files
    }

    /// Returns a function that adds this host's private key to an archive, if it has one.
    pub fn unlocker(&self) -> ArchiveUnlocker {
        let context = self.context.clone();
        Arc::new(move |archive| {
            with_optional_identities(&context, archive, &ReadKeyOptions::default())
        })
    }

    /// Returns a function to open each archive. Fails only if every archive fails permanently.
    pub fn openers(self, locations: &[String]) -> Result<Vec<ArchiveOpener>, Failure> {
        let this = Arc::new(self);
        let (report, results) = channel();
        let mut openers: Vec<ArchiveOpener> = Vec::new();
        let mut before = None;
        for location in locations {
            let (found, first) = channel();
            let (settled, next) = channel();
            let earlier = before.replace(next);
            let (connector, owned, report) = (Arc::clone(&this), location.clone(), report.clone());
            let search = move || {
                let result = connector.open(&owned, earlier);
                drop(settled);
                let _ = report.send(result.as_ref().map(drop).map_err(Clone::clone));
                let _ = found.send(result);
            };
            let thread = std::thread::Builder::new().name("reaches".to_owned()).spawn(search);
            thread.map_err(|error| {
                Failure::new(Code::Failed, format!("cannot start a thread: {error}"))
            })?;
            openers.push(Arc::clone(&this).opener(location.clone(), first));
        }
        drop(report);
        wait_for_any_archive(&results).map(|()| openers)
    }

    /// Returns a function that yields the result of the initial attempt first, and then opens the
    /// archive again on each call.
    fn opener(
        self: Arc<Self>,
        location: String,
        first: Receiver<Result<Archive, Failure>>,
    ) -> ArchiveOpener {
        Box::new(move || {
            // The channel is closed once the result of the initial attempt has been taken.
            let found = first.recv().unwrap_or_else(|_| self.open(&location, None));
            found.map_err(|failure| failure.message.replace('\n', "; "))
        })
    }

    /// Opens an archive. Archives listed earlier take precedence, so the choice between an archive
    /// and its copy is deterministic.
    fn open(&self, location: &str, earlier: Option<Receiver<()>>) -> Result<Archive, Failure> {
        let archive = match open_archive_at(&self.context, location, &self.store) {
            Err(failure) if failure.code == Code::NotFound => {
                HostPins::ensure_none(&self.context, &self.spool, location)?;
                return Err(failure);
            }
            opened => opened?,
        };
        // Nothing is sent on this channel. It closes when the earlier archive's attempt has
        // finished.
        let _ = earlier.map(|earlier| earlier.recv_timeout(STARTUP_TIMEOUT));
        self.opened.register(archive.id(), location)?;
        let fingerprint = self.fingerprints.get(location).copied();
        let pin = HostPins::check(&self.context, &self.spool, &archive, fingerprint)?;
        let keys = WriteKeyOptions { signing_key: self.signing_key.clone(), fingerprint };
        let archive = with_signing_key(&self.context, archive, &keys)?;
        let reader =
            with_optional_identities(&self.context, archive.clone(), &ReadKeyOptions::default());
        pin.with_recipients(reader.recipients()).save(&self.context)?;
        Ok(archive)
    }
}

/// Waits until one archive opens. Returns the first failure if all archives fail permanently.
fn wait_for_any_archive(results: &Receiver<Result<(), Failure>>) -> Result<(), Failure> {
    let until = Instant::now() + STARTUP_TIMEOUT;
    let mut first_failure: Option<Failure> = None;
    loop {
        match results.recv_timeout(until.saturating_duration_since(Instant::now())) {
            Ok(Err(failure)) if failure.code != Code::Transient => {
                first_failure.get_or_insert(failure);
            }
            Ok(_) | Err(RecvTimeoutError::Timeout) => return Ok(()),
            Err(RecvTimeoutError::Disconnected) => return first_failure.map_or(Ok(()), Err),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::recording::test_context;
    use rekindle_archive::Store;
    use rekindle_archive::format::header::Moment;

    /// An archive and its copy would share one digest table, so every base backup would be written
    /// in full.
    #[test]
    fn opens_only_one_of_archive_and_copy() {
        let (found, one, other) =
            (OpenedArchives::default(), ArchiveId([1; 16]), ArchiveId([2; 16]));
        for location in ["/a", "/a"] {
            found.register(one, location).unwrap();
        }
        found.register(other, "/b").unwrap();
        let refused = found.register(one, "/c").unwrap_err();
        assert!(refused.code == Code::Refused && refused.message.starts_with("/c is a copy of /a"));
    }

    /// The choice must not depend on which archive responds first, or it could change after a
    /// restart.
    #[test]
    fn refuses_the_archive_listed_later() {
        let folder = tempfile::tempdir().unwrap();
        let [original, copy] = ["original", "copy"].map(|name| folder.path().join(name));
        let [store, other] = [&original, &copy].map(|location| {
            std::fs::create_dir(location).unwrap();
            Store::directory(location).unwrap()
        });
        Archive::init_unencrypted(store, Moment(0)).unwrap().open_or_init_copy(other).unwrap();
        let locations = [original, copy].map(|location| location.display().to_string());
        for _ in 0..20 {
            let connector = ArchiveConnector {
                context: test_context(),
                store: StorageOptions::default(),
                signing_key: None,
                fingerprints: BTreeMap::new(),
                spool: folder.path().join("spool"),
                opened: OpenedArchives::default(),
            };
            let mut openers = connector.openers(&locations).unwrap();
            let refused = openers.pop().unwrap()().unwrap_err();
            assert!(refused.contains("copy is a copy of"), "{refused}");
            openers.pop().unwrap()().unwrap();
        }
    }

    /// Changing the keys of one archive must not cause the others to be refused.
    #[test]
    fn each_archive_has_its_own_fingerprint() {
        let [one, other] =
            ["11", "22"].map(|digits| Fingerprint::parse(&digits.repeat(32)).unwrap());
        let archives = ["/a", "/b"].map(str::to_owned);
        let location = |location: &str| Some(location.to_owned());
        let check = |fingerprints: &[_], archives: &[String], want: &str| {
            let is = match expected_fingerprints(fingerprints, archives, &StorageOptions::default())
            {
                Ok(expected) => format!("{expected:?}"),
                Err(failure) => failure.message,
            };
            assert!(is.contains(want), "{is}");
        };
        let both = BTreeMap::from([("/a".to_owned(), one), ("/b".to_owned(), other)]);
        check(&[(location("/b/"), other), (location("/a"), one)], &archives, &format!("{both:?}"));
        check(&[(None, one)], &archives[..1], &format!("{:?}", BTreeMap::from([("/a", one)])));
        check(&[(None, one)], &archives, "is ambiguous");
        check(&[(location("/c"), one)], &archives, "not listed in --archive");
        check(&[(location("/a"), one), (location("/a"), other)], &archives, "twice for /a");
    }

    #[test]
    fn fails_only_if_no_archive_can_be_opened() {
        let check = |answers: &[Result<(), Code>], want: Option<&str>| {
            let (report, results) = channel();
            for (number, answer) in answers.iter().enumerate() {
                let failure = |code: &Code| Failure::new(*code, number.to_string());
                report.send(answer.as_ref().copied().map_err(failure)).unwrap();
            }
            drop(report);
            let is = wait_for_any_archive(&results);
            assert_eq!(is.err().map(|failure| failure.message).as_deref(), want);
        };
        check(&[Ok(())], None);
        check(&[Err(Code::NotFound), Ok(())], None);
        check(&[Err(Code::NotFound), Err(Code::Refused)], Some("0"));
        // An unreachable archive may return later. Until then, the journal holds the changes.
        check(&[Err(Code::NotFound), Err(Code::Transient)], None);
    }
}
