//! Pins the key fingerprints of archives that this host has saved to, so that an attacker with
//! write access to the storage cannot silently have later backups encrypted to their own key.
//!
//! The first save writes the fingerprint of the archive's public keys to `<archive id>.pin` in the
//! spool directory. After that, a different fingerprint for the same location or archive ID is
//! refused until the user confirms it with `--fingerprint`. For an unencrypted, unsigned archive
//! without a confirmed fingerprint, only the location is pinned: if the archive disappears, a plain
//! snapshot is not written in its place.

use crate::failure::{Code, Failure};
use rekindle_archive::format::Fingerprint;
use rekindle_archive::{Archive, Place};
use serde_json::{Value, json};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

const FORMAT: u64 = 1;

/// An archive's key fingerprint that passed the check against this host's pin files.
#[derive(Debug)]
pub(crate) struct Pin {
    directory: PathBuf,
    archive: String,
    place: String,
    fingerprint: Fingerprint,
    is_protected: bool,
    /// Whether the pin becomes protected with this save, which is reported to the user.
    is_announced: bool,
    /// Pin files that this pin replaces.
    old: Vec<PathBuf>,
    is_new: bool,
}

/// The contents of an existing pin file.
struct Found {
    path: PathBuf,
    archive: String,
    place: String,
    fingerprint: Fingerprint,
    is_protected: bool,
}

impl Pin {
    /// Refuses an archive whose fingerprint differs from `said` (the `--fingerprint` value) or, if
    /// that is not given, from the pinned one.
    pub(crate) fn check(
        directory: &Path,
        archive: &Archive,
        said: Option<Fingerprint>,
    ) -> Result<Self, Failure> {
        let place = place_of(archive);
        let (id, is) = (archive.id().to_string(), archive.fingerprint());
        if let Some(said) = said.filter(|said| *said != is) {
            return Err(changed(archive, &place, said, is));
        }
        let found = read_all(directory)?.into_iter();
        let found = found.filter(|pin| pin.archive == id || pin.place == place);
        let (same, other): (Vec<_>, Vec<_>) =
            found.partition(|pin| pin.fingerprint == is && pin.archive == id);
        let protected = other.iter().find(|pin| pin.is_protected);
        if let (Some(pin), None) = (protected, said) {
            return Err(changed(archive, &place, pin.fingerprint, is));
        }
        // An explicit fingerprint is always enforced afterwards, even for an archive without keys.
        let was_protected = same.iter().any(|pin| pin.is_protected);
        let has_keys = archive.is_sealed() || !archive.signers().is_empty();
        let is_protected = has_keys || said.is_some() || was_protected;
        let is_announced = is_protected && !was_protected;
        let is_new = is_announced || !same.iter().any(|pin| pin.place == place);
        let old = other.into_iter().map(|pin| pin.path).collect();
        let directory = directory.to_owned();
        Ok(Self {
            directory,
            archive: id,
            place,
            fingerprint: is,
            is_protected,
            is_announced: is_announced && said.is_none(),
            old,
            is_new,
        })
    }

    /// Whether this host has not saved into the archive with these keys yet.
    pub(crate) fn is_new(&self) -> bool {
        self.is_new
    }

    /// Refuses `place`, which currently holds no archive, if this host has saved to an archive
    /// there before. A mount may be missing, or an attacker may want the next backups unencrypted,
    /// so neither a plain snapshot nor a new archive may be written.
    pub(crate) fn refuse_lost(directory: &Path, place: &str) -> Result<(), Failure> {
        let Some(pin) = Self::lost(directory, place)? else { return Ok(()) };
        let what = format!(
            "archive not found at {place}, although this host has saved backups to an archive \
             there before"
        );
        Err(Failure::refused(what).remedy(format!(
            "mount the file system, or restore archive.json from a copy of the archive; if this \
             location should no longer be an archive, remove {}",
            pin.display()
        )))
    }

    /// The path of the pin file that records an archive at `place`, if there is one.
    fn lost(directory: &Path, place: &str) -> Result<Option<PathBuf>, Failure> {
        // An invalid location is reported later, by the code that opens it.
        let Ok(place) = Place::parse(place) else { return Ok(None) };
        let place = whole_name(&place.to_string());
        let found = read_all(directory)?.into_iter().find(|pin| pin.place == place);
        Ok(found.map(|pin| pin.path))
    }

    /// Writes the pin file and removes those it replaces. Call this after a successful save.
    pub(crate) fn keep(&self) -> Result<(), Failure> {
        if !self.is_new {
            return Ok(());
        }
        let path = self.directory.join(format!("{}.pin", self.archive));
        let part = path.with_added_extension("part");
        let failure = |error| Failure::io("writing", &part, &error);
        let made = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.directory);
        made.map_err(failure)?;
        let text = json!({
            "format": FORMAT,
            "archive": self.archive,
            "place": self.place,
            "fingerprint": self.fingerprint.to_string(),
            "protected": self.is_protected,
        });
        let mut options = std::fs::OpenOptions::new();
        let file = options.write(true).create(true).truncate(true).mode(0o600).open(&part);
        let mut file = file.map_err(failure)?;
        file.write_all(format!("{text:#}\n").as_bytes())
            .and_then(|()| file.sync_all())
            .and_then(|()| std::fs::rename(&part, &path))
            .map_err(failure)?;
        for old in self.old.iter().filter(|old| **old != path) {
            std::fs::remove_file(old).map_err(|error| Failure::io("removing", old, &error))?;
        }
        if self.is_announced {
            eprintln!(
                "pinned the keys of {}: fingerprint {}. This host will now accept only these \
                 keys; compare the fingerprint with the one that rekindle archive init or rekey \
                 printed",
                self.place, self.fingerprint
            );
        }
        Ok(())
    }
}

/// The canonical form of the archive's location.
fn place_of(archive: &Archive) -> String {
    whole_name(archive.store().place())
}

fn whole_name(place: &str) -> String {
    let place = place.strip_prefix("file://").unwrap_or(place);
    if place.contains("://") {
        return place.trim_end_matches('/').to_owned();
    }
    // The path may not exist, so canonicalize its nearest existing ancestor.
    let path = std::path::absolute(place).unwrap_or_else(|_| PathBuf::from(place));
    let known =
        path.ancestors().find_map(|above| Some((std::fs::canonicalize(above).ok()?, above)));
    let whole = known.and_then(|(whole, above)| Some(whole.join(path.strip_prefix(above).ok()?)));
    let whole = whole.unwrap_or(path);
    let shown = whole.display().to_string();
    if shown == "/" { shown } else { shown.trim_end_matches('/').to_owned() }
}

fn changed(archive: &Archive, place: &str, was: Fingerprint, is: Fingerprint) -> Failure {
    let who = match archive.has_had(&was) {
        true => {
            "The key change was authorized by a holder of the previous keys, for example with \
                 rekindle archive rekey"
        }
        false => {
            "The key change was not authorized by a holder of the previous keys. Either this \
                  is a different archive, or an attacker replaced the keys to read future backups"
        }
    };
    let what =
        format!("fingerprint mismatch for archive {place}: expected {was}, found {is}. {who}");
    Failure::refused(what).remedy(format!(
        "confirm the change with the owner of the archive's keys; if rekindle archive init or \
         rekey printed exactly this fingerprint, add --fingerprint {is}"
    ))
}

fn read_all(directory: &Path) -> Result<Vec<Found>, Failure> {
    let failure = |error| Failure::io("reading pinned fingerprints in", directory, &error);
    let entries = match std::fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(failure)?,
    };
    let mut pins = Vec::new();
    for entry in entries {
        let path = entry.map_err(failure)?.path();
        if path.extension().is_some_and(|extension| extension == "pin") {
            pins.push(read(path)?);
        }
    }
    Ok(pins)
}

fn read(path: PathBuf) -> Result<Found, Failure> {
    let text = std::fs::read(&path).map_err(|error| Failure::io("reading", &path, &error))?;
    let json: Value = serde_json::from_slice(&text).unwrap_or_default();
    let text = |field: &str| json.get(field).and_then(Value::as_str).map(str::to_owned);
    let is_known = json.get("format").and_then(Value::as_u64) == Some(FORMAT);
    let fingerprint = text("fingerprint").and_then(|text| Fingerprint::parse(&text));
    let is_protected = json.get("protected").and_then(Value::as_bool).unwrap_or(true);
    match (text("archive"), text("place"), fingerprint.filter(|_| is_known)) {
        (Some(archive), Some(place), Some(fingerprint)) => {
            Ok(Found { path, archive, place, fingerprint, is_protected })
        }
        _ => Err(Failure::new(
            Code::BadData,
            format!("the file of trusted key fingerprints {} is corrupt", path.display()),
        )
        .remedy(
            "remove the file, then add --fingerprint with the value that rekindle archive \
                 init or rekey printed; the file records which archive keys this host trusts",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rekindle_archive::format::header::Moment;
    use rekindle_archive::{Identity, Protection, RekeyRequest, Sealing, Store};

    fn an_archive(place: &Path, owners: &[Identity]) -> Archive {
        let sealing = match owners {
            [] => Sealing::Unencrypted,
            owners => Sealing::To(owners.iter().map(Identity::public).collect()),
        };
        let _ = std::fs::remove_dir_all(place);
        std::fs::create_dir(place).unwrap();
        let protection = Protection { sealing, signers: Vec::new() };
        Archive::init(Store::directory(place).unwrap(), Moment(0), &protection).unwrap()
    }

    #[track_caller]
    fn check_refused(spool: &Path, archive: &Archive, want: &str) {
        let refused = Pin::check(spool, archive, None).unwrap_err();
        assert_eq!(refused.code, Code::Refused);
        assert!(refused.what.contains(want), "{refused}");
        let remedy = refused.remedy.unwrap();
        assert!(remedy.contains(&format!("--fingerprint {}", archive.fingerprint())), "{remedy}");
    }

    fn said(spool: &Path, archive: &Archive) {
        Pin::check(spool, archive, Some(archive.fingerprint())).unwrap().keep().unwrap();
        Pin::check(spool, archive, None).unwrap();
    }

    #[test]
    fn other_keys_are_refused_until_they_are_said() {
        let directory = tempfile::tempdir().unwrap();
        let (place, spool) = (directory.path().join("archive"), directory.path().join("spool"));
        let owners = [Identity::generate(), Identity::generate()];
        let archive = an_archive(&place, &owners);
        Pin::check(&spool, &archive, None).unwrap();
        Pin::check(&spool, &archive, None).unwrap().keep().unwrap();
        Pin::check(&spool, &archive, None).unwrap();
        let other = Fingerprint([7; 32]);
        let refused = Pin::check(&spool, &archive, Some(other)).unwrap_err();
        assert!(refused.what.contains(&other.to_string()), "{refused}");

        let open = archive.clone().with_identities(&owners).unwrap();
        let remove = vec![owners[1].public()];
        let plan = open.plan_rekey(&RekeyRequest { remove, ..RekeyRequest::default() }).unwrap();
        let rekeyed = open.rekey(&plan, Moment(1)).unwrap();
        check_refused(&spool, &rekeyed, "was authorized by a holder of the previous keys");
        said(&spool, &rekeyed);
        check_refused(&spool, &archive, "was not authorized");

        // An attacker replaces the archive, first with an encrypted one and then with an
        // unencrypted one.
        let replaced = an_archive(&place, &owners);
        check_refused(&spool, &replaced, "was not authorized");
        let plain = an_archive(&place, &[]);
        check_refused(&spool, &plain, "was not authorized");
        said(&spool, &plain);
        check_refused(&spool, &an_archive(&place, &[]), "was not authorized");
        assert_eq!(std::fs::read_dir(&spool).unwrap().count(), 1, "replaced pins are removed");
    }

    #[test]
    fn what_is_not_protected_is_remembered_by_its_place() {
        let directory = tempfile::tempdir().unwrap();
        let (spool, place) = (directory.path().join("spool"), directory.path().join("archive"));
        let lost = |place: &Path| Pin::lost(&spool, place.to_str().unwrap()).unwrap();
        assert_eq!(lost(&place), None);
        let archive = an_archive(&place, &[]);
        Pin::check(&spool, &archive, None).unwrap().keep().unwrap();
        // A replacement archive is accepted, because there are no keys to compare.
        let archive = an_archive(&place, &[]);
        Pin::check(&spool, &archive, None).unwrap().keep().unwrap();
        // An explicit fingerprint makes the pin protected.
        said(&spool, &archive);
        let other_place = directory.path().join("elsewhere");
        Pin::check(&spool, &an_archive(&other_place, &[]), None).unwrap();
        let pin = spool.join(format!("{}.pin", archive.id()));
        assert_eq!(std::fs::read_dir(&spool).unwrap().count(), 1);
        std::fs::remove_dir_all(&place).unwrap();
        assert_eq!(lost(&place), Some(pin.clone()));
        assert_eq!(lost(&directory.path().join("./archive/")), Some(pin));
        assert_eq!(lost(&directory.path().join("archive2")), None);
        std::fs::write(spool.join("x.pin"), "{}").unwrap();
        let damaged = Pin::check(&spool, &archive, None).unwrap_err();
        assert!(damaged.what.ends_with("x.pin is corrupt"), "{damaged}");
    }
}
