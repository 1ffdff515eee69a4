//! Opens the archives of `capture` independently, so that an unreachable or wrong archive does not
//! block the others.

use crate::archive::{Pin, WriteKeys, open_at, with_signing_key};
use crate::args::StoreArgs;
use crate::configured;
use crate::failure::{Code, Failure};
use rekindle_agent::capture::Reach;
use rekindle_archive::format::{ArchiveId, Fingerprint};
use rekindle_archive::{Archive, Place};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Time to wait for the archives at startup. After it, capture starts and keeps waiting in the
/// background.
const PATIENCE: Duration = Duration::from_secs(5);

/// The settings needed to open archives.
pub(super) struct Reaching {
    pub store: StoreArgs,
    pub signing_key: Option<PathBuf>,
    /// Expected key fingerprints, by archive location.
    pub said: BTreeMap<String, Fingerprint>,
    /// The staging directory, in which the archives' keys are pinned.
    pub spool: PathBuf,
    /// The archives opened so far.
    pub found: Found,
}

/// Archive locations by archive ID. The staging directory tracks progress by ID, so two archives
/// must not share one.
#[derive(Default)]
pub(super) struct Found(Mutex<BTreeMap<ArchiveId, String>>);

impl Found {
    fn note(&self, id: ArchiveId, place: &str) -> Result<(), Failure> {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let first = known.entry(id).or_insert_with(|| place.to_owned());
        if first == place {
            return Ok(());
        }
        let what = format!(
            "{place} is a copy of {first}; continuous backup cannot write to both an archive and \
             its copy"
        );
        Err(Failure::refused(what).remedy(
            "create a separate archive with `rekindle archive init`, or keep the copy up to date \
             with `rekindle archive copy`",
        ))
    }
}

/// Normalizes the archive locations, and refuses duplicates.
pub(super) fn places(named: &[String], store: &StoreArgs) -> Result<Vec<String>, Failure> {
    let mut places = Vec::new();
    for named in named {
        let place = Place::parse(&store.place(Some(named))?)?.to_string();
        if places.contains(&place) {
            return Err(Failure::usage(format!("archive {place} is specified twice")));
        }
        places.push(place);
    }
    Ok(places)
}

/// Assigns each `--fingerprint` to its archive.
pub(super) fn said(
    fingerprints: &[(Option<String>, Fingerprint)],
    archives: &[String],
    store: &StoreArgs,
) -> Result<BTreeMap<String, Fingerprint>, Failure> {
    let mut said = BTreeMap::new();
    for (named, fingerprint) in fingerprints {
        let place = match (named, archives) {
            (Some(named), _) => Place::parse(&store.place(Some(named))?)?.to_string(),
            (None, [only]) => only.clone(),
            (None, _) => {
                let what = format!(
                    "--fingerprint {fingerprint} is ambiguous, because several archives are \
                     specified"
                );
                return Err(Failure::usage(what)
                    .remedy("name the archive in the flag: --fingerprint ARCHIVE=FINGERPRINT"));
            }
        };
        let is_it =
            |archive: &&String| archive.trim_end_matches('/') == place.trim_end_matches('/');
        let place = archives.iter().find(is_it).ok_or_else(|| {
            let what = format!("--fingerprint refers to {place}, which is not listed in --archive");
            Failure::usage(what).remedy("use the same path or URL as in --archive")
        })?;
        if said.insert(place.clone(), *fingerprint).is_some() {
            return Err(Failure::usage(format!("--fingerprint is given twice for {place}")));
        }
    }
    Ok(said)
}

impl Reaching {
    /// Returns a function to open each archive. Fails only if every archive fails permanently.
    pub(super) fn ways(self, places: &[String]) -> Result<Vec<Reach>, Failure> {
        let this = Arc::new(self);
        let (tell, told) = channel();
        let mut ways: Vec<Reach> = Vec::new();
        let mut before = None;
        for place in places {
            let (found, first) = channel();
            let (settled, next) = channel();
            let earlier = before.replace(next);
            let (reaching, its, tell) = (Arc::clone(&this), place.clone(), tell.clone());
            let search = move || {
                let result = reaching.reach(&its, earlier);
                drop(settled);
                let _ = tell.send(result.as_ref().map(drop).map_err(Clone::clone));
                let _ = found.send(result);
            };
            let thread = std::thread::Builder::new().name("reaches".to_owned()).spawn(search);
            thread.map_err(|error| {
                Failure::new(Code::Failed, format!("cannot start a thread: {error}"))
            })?;
            ways.push(Arc::clone(&this).way(place.clone(), first));
        }
        drop(tell);
        is_any_to_be_had(&told).map(|()| ways)
    }

    /// Returns a function that yields the result of the initial attempt first, and then opens the
    /// archive again on each call.
    fn way(self: Arc<Self>, place: String, first: Receiver<Result<Archive, Failure>>) -> Reach {
        Box::new(move || {
            // The channel is closed once the result of the initial attempt has been taken.
            let found = first.recv().unwrap_or_else(|_| self.reach(&place, None));
            found.map_err(|failure| failure.what.replace('\n', "; "))
        })
    }

    /// Opens an archive. Archives listed earlier take precedence, so the choice between an archive
    /// and its copy is deterministic.
    fn reach(&self, place: &str, earlier: Option<Receiver<()>>) -> Result<Archive, Failure> {
        let archive = match open_at(place, &self.store) {
            Err(failure) if failure.code == Code::NotFound => {
                Pin::refuse_lost(&self.spool, place)?;
                return Err(failure);
            }
            opened => opened?,
        };
        // Nothing is sent on this channel. It closes when the earlier archive's attempt has
        // finished.
        let _ = earlier.map(|earlier| earlier.recv_timeout(PATIENCE));
        self.found.note(archive.id(), place)?;
        let said = configured::fingerprint(self.said.get(place).copied(), archive.store());
        let pin = Pin::check(&self.spool, &archive, said)?;
        let keys = WriteKeys { signing_key: self.signing_key.clone(), fingerprint: said };
        let archive = with_signing_key(archive, &keys)?;
        pin.keep()?;
        Ok(archive)
    }
}

/// Waits until one archive opens. Returns the first failure if all archives fail permanently.
fn is_any_to_be_had(told: &Receiver<Result<(), Failure>>) -> Result<(), Failure> {
    let until = Instant::now() + PATIENCE;
    let mut fault: Option<Failure> = None;
    loop {
        match told.recv_timeout(until.saturating_duration_since(Instant::now())) {
            Ok(Err(failure)) if failure.code != Code::Transient => {
                fault.get_or_insert(failure);
            }
            Ok(_) | Err(RecvTimeoutError::Timeout) => return Ok(()),
            Err(RecvTimeoutError::Disconnected) => return fault.map_or(Ok(()), Err),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rekindle_archive::Store;
    use rekindle_archive::format::header::Moment;

    /// An archive and its copy would share one digest table, so every base backup would be written
    /// in full.
    #[test]
    fn of_an_archive_and_its_copy_only_one_is_followed_into() {
        let (found, one, other) = (Found::default(), ArchiveId([1; 16]), ArchiveId([2; 16]));
        for place in ["/a", "/a"] {
            found.note(one, place).unwrap();
        }
        found.note(other, "/b").unwrap();
        let refused = found.note(one, "/c").unwrap_err();
        assert!(refused.code == Code::Refused && refused.what.starts_with("/c is a copy of /a"));
    }

    /// The choice must not depend on which archive responds first, or it could change after a
    /// restart.
    #[test]
    fn it_is_the_copy_that_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let [original, copy] = ["original", "copy"].map(|name| folder.path().join(name));
        let [store, other] = [&original, &copy].map(|place| {
            std::fs::create_dir(place).unwrap();
            Store::directory(place).unwrap()
        });
        Archive::init_unencrypted(store, Moment(0)).unwrap().begin_copy(other).unwrap();
        let places = [original, copy].map(|place| place.display().to_string());
        for _ in 0..20 {
            let reaching = Reaching {
                store: StoreArgs::default(),
                signing_key: None,
                said: BTreeMap::new(),
                spool: folder.path().join("spool"),
                found: Found::default(),
            };
            let mut ways = reaching.ways(&places).unwrap();
            let refused = ways.pop().unwrap()().unwrap_err();
            assert!(refused.contains("copy is a copy of"), "{refused}");
            ways.pop().unwrap()().unwrap();
        }
    }

    /// Changing the keys of one archive must not cause the others to be refused.
    #[test]
    fn each_archive_has_its_own_fingerprint() {
        let [one, other] =
            ["11", "22"].map(|digits| Fingerprint::parse(&digits.repeat(32)).unwrap());
        let archives = ["/a", "/b"].map(str::to_owned);
        let place = |place: &str| Some(place.to_owned());
        let check = |fingerprints: &[_], archives: &[String], want: &str| {
            let is = match said(fingerprints, archives, &StoreArgs::default()) {
                Ok(said) => format!("{said:?}"),
                Err(failure) => failure.what,
            };
            assert!(is.contains(want), "{is}");
        };
        let both = BTreeMap::from([("/a".to_owned(), one), ("/b".to_owned(), other)]);
        check(&[(place("/b/"), other), (place("/a"), one)], &archives, &format!("{both:?}"));
        check(&[(None, one)], &archives[..1], &format!("{:?}", BTreeMap::from([("/a", one)])));
        check(&[(None, one)], &archives, "is ambiguous");
        check(&[(place("/c"), one)], &archives, "not listed in --archive");
        check(&[(place("/a"), one), (place("/a"), other)], &archives, "twice for /a");
    }

    #[test]
    fn only_where_none_can_be_had_it_ends() {
        let check = |answers: &[Result<(), Code>], want: Option<&str>| {
            let (tell, told) = channel();
            for (number, answer) in answers.iter().enumerate() {
                let failure = |code: &Code| Failure::new(*code, number.to_string());
                tell.send(answer.as_ref().copied().map_err(failure)).unwrap();
            }
            drop(tell);
            let is = is_any_to_be_had(&told);
            assert_eq!(is.err().map(|failure| failure.what).as_deref(), want);
        };
        check(&[Ok(())], None);
        check(&[Err(Code::NotFound), Ok(())], None);
        check(&[Err(Code::NotFound), Err(Code::Refused)], Some("0"));
        // An unreachable archive may return later. Until then, the journal holds the changes.
        check(&[Err(Code::NotFound), Err(Code::Transient)], None);
    }
}
