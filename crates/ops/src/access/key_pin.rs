//! Pins the key fingerprints of archives that this host has saved to, so that an attacker with
//! write access to the storage cannot silently have later backups encrypted to their own key.
//!
//! The first save writes the fingerprint of the archive's public keys to `<archive id>.pin` in the
//! spool directory. After that, a different fingerprint for the same location or archive ID is
//! refused until the user confirms it with `--fingerprint`. For an unencrypted, unsigned archive
//! without a confirmed fingerprint, only the location is pinned: if the archive disappears, a plain
//! snapshot is not written in its place.
//!
//! A pin also keeps the recipients that belong to its fingerprint, once this host has read them.

use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use rekindle_archive::format::Fingerprint;
use rekindle_archive::{Archive, Location, Recipient};
use rekindle_os::directory::Directory;
use rekindle_os::fs::{Durability, write_atomic};
use rekindle_protocol::exit::Code;
use serde_json::{Value, json};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

const PIN_FORMAT_VERSION: u64 = 1;

/// An archive's key fingerprint that passed the check against this host's pin files, which record
/// the fingerprints seen at earlier saves.
#[derive(Debug)]
pub struct KeyPin {
    directory: PathBuf,
    archive_id: String,
    location: String,
    fingerprint: Fingerprint,
    is_protected: bool,
    /// Whether this save starts to enforce the archive's key fingerprint, which is reported to the
    /// user.
    should_announce: bool,
    /// Files with this archive's or location's earlier fingerprints, which this one replaces.
    replaced_files: Vec<PathBuf>,
    is_new: bool,
    /// The archive's recipients. `None` if they are unknown, and empty if it is unencrypted.
    recipients: Option<Vec<Recipient>>,
    /// The same, as the pin file has them.
    kept_recipients: Option<Vec<Recipient>>,
}

/// The contents of a pin file: the key fingerprint that an archive had when this host saved to it.
struct PinFile {
    path: PathBuf,
    archive_id: String,
    location: String,
    fingerprint: Fingerprint,
    is_protected: bool,
    recipients: Option<Vec<Recipient>>,
}

impl KeyPin {
    /// Refuses an archive whose fingerprint differs from `confirmed` (the `--fingerprint` value) or, if
    /// that is not given, from the pinned one.
    pub fn check(
        directory: &Path,
        archive: &Archive,
        confirmed: Option<Fingerprint>,
    ) -> Result<Self, Failure> {
        let location = canonical_location(archive);
        let (id, current) = (archive.id().to_string(), archive.fingerprint());
        if let Some(confirmed) = confirmed.filter(|confirmed| *confirmed != current) {
            return Err(keys_changed_error(archive, &location, confirmed, current));
        }
        let found = read_pin_files(directory)?.into_iter();
        let found = found.filter(|pin| pin.archive_id == id || pin.location == location);
        let (same, other): (Vec<_>, Vec<_>) =
            found.partition(|pin| pin.fingerprint == current && pin.archive_id == id);
        let protected = other.iter().find(|pin| pin.is_protected);
        if let (Some(pin), None) = (protected, confirmed) {
            return Err(keys_changed_error(archive, &location, pin.fingerprint, current));
        }
        // An explicit fingerprint is always enforced afterwards, even for an archive without keys.
        let was_protected = same.iter().any(|pin| pin.is_protected);
        let has_keys = archive.is_encrypted() || !archive.signers().is_empty();
        let is_protected = has_keys || confirmed.is_some() || was_protected;
        let is_announced = is_protected && !was_protected;
        let is_new = is_announced || !same.iter().any(|pin| pin.location == location);
        let old = other.into_iter().map(|pin| pin.path).collect();
        let directory = directory.to_owned();
        let kept_recipients = same.into_iter().find_map(|pin| pin.recipients);
        let recipients =
            if archive.is_encrypted() { kept_recipients.clone() } else { Some(Vec::new()) };
        let pin = Self {
            directory,
            archive_id: id,
            location,
            fingerprint: current,
            is_protected,
            should_announce: is_announced && confirmed.is_none(),
            replaced_files: old,
            is_new,
            recipients,
            kept_recipients,
        };
        Ok(pin.with_recipients(archive.recipients()))
    }

    /// Sets the recipients of the checked keys. An empty list means that they could not be read, and changes nothing.
    #[must_use]
    pub(crate) fn with_recipients(mut self, recipients: &[Recipient]) -> Self {
        if !recipients.is_empty() {
            self.recipients = Some(recipients.to_vec());
        }
        self
    }

    /// The archive's recipients. `None` if they are unknown, and empty if it is unencrypted.
    pub(super) fn recipients(&self) -> Option<&[Recipient]> {
        self.recipients.as_deref()
    }

    /// Like [`Self::recipients`], from the pin file alone. A pin with another fingerprint than the configured one is outdated.
    pub(super) fn kept_recipients(
        directory: &Path,
        settings: &rekindle_config::Archive,
    ) -> Option<Vec<Recipient>> {
        let pin = find_pin_file(directory, &settings.place).ok()??;
        pin.recipients
            .filter(|_| settings.fingerprint.is_none_or(|expected| expected == pin.fingerprint))
    }

    /// Whether this host has not saved into the archive with these keys yet.
    pub fn is_new(&self) -> bool {
        self.is_new
    }

    /// Refuses `location`, which currently holds no archive, if this host has saved to an archive
    /// there before. A mount may be missing, or an attacker may want the next backups unencrypted,
    /// so neither a plain snapshot nor a new archive may be written.
    pub fn ensure_not_pinned(directory: &Path, location: &str) -> Result<(), Failure> {
        let Some(pin) = Self::find_file(directory, location)? else { return Ok(()) };
        let message = format!(
            "archive not found at {location}, although this host has saved backups to an archive \
             there before"
        );
        Err(Failure::refused(message).remedy(format!(
            "do one of these:\n  - If the file system is not mounted, mount it.\n  - If \
             archive.json was deleted, restore archive.json from a copy of the archive.\n  - If \
             you deleted the archive on purpose, also remove {}",
            pin.display()
        )))
    }

    /// The path of the pin file that records an archive at `location`, if there is one.
    pub(super) fn find_file(directory: &Path, location: &str) -> Result<Option<PathBuf>, Failure> {
        Ok(find_pin_file(directory, location)?.map(|pin| pin.path))
    }

    /// Records the archive's key fingerprint in a pin file, and removes the files that it replaces.
    /// Call this after a successful save.
    pub fn save(&self, context: &Context) -> Result<(), Failure> {
        if !self.is_new && self.recipients == self.kept_recipients {
            return Ok(());
        }
        let path = self.directory.join(format!("{}.pin", self.archive_id));
        let failure = |error| Failure::io("writing", &path, &error);
        Directory::create(&self.directory).map_err(failure)?;
        let recipients =
            self.recipients().map(|keys| keys.iter().map(ToString::to_string).collect::<Vec<_>>());
        let text = json!({
            "format": PIN_FORMAT_VERSION,
            "archive": self.archive_id,
            "place": self.location,
            "fingerprint": self.fingerprint.to_string(),
            "protected": self.is_protected,
            "recipients": recipients,
        });
        write_atomic(&path, format!("{text:#}\n"), 0o600, Durability::Synced).map_err(failure)?;
        for old in self.replaced_files.iter().filter(|old| **old != path) {
            std::fs::remove_file(old).map_err(|error| Failure::io("removing", old, &error))?;
        }
        if self.should_announce {
            context.info(format!(
                "this host now trusts the public encryption keys of {}. Their fingerprint: {}\n  \
                 If these public keys change, this host will stop saving backups to the archive \
                 until you accept the change.\n  Compare this fingerprint with the one that was \
                 printed when the archive was created, or last rekeyed.\n  If they differ, \
                 someone may have replaced the archive's encryption keys",
                self.location, self.fingerprint
            ));
        }
        Ok(())
    }
}

fn find_pin_file(directory: &Path, location: &str) -> Result<Option<PinFile>, Failure> {
    // An invalid location is reported later, by the code that opens it.
    let Ok(location) = Location::parse(location) else { return Ok(None) };
    let location = canonicalize_location(&location.to_string());
    Ok(read_pin_files(directory)?.into_iter().find(|pin| pin.location == location))
}

/// The canonical form of the archive's location.
fn canonical_location(archive: &Archive) -> String {
    canonicalize_location(archive.store().location())
}

fn canonicalize_location(location: &str) -> String {
    let location = location.strip_prefix("file://").unwrap_or(location);
    if location.contains("://") {
        return location.trim_end_matches('/').to_owned();
    }
    // The path may not exist, so canonicalize its nearest existing ancestor.
    let path = std::path::absolute(location).unwrap_or_else(|_| PathBuf::from(location));
    let known =
        path.ancestors().find_map(|above| Some((std::fs::canonicalize(above).ok()?, above)));
    let canonical =
        known.and_then(|(canonical, above)| Some(canonical.join(path.strip_prefix(above).ok()?)));
    let canonical = canonical.unwrap_or(path);
    let shown = canonical.display().to_string();
    if shown == "/" { shown } else { shown.trim_end_matches('/').to_owned() }
}

fn keys_changed_error(
    archive: &Archive,
    location: &str,
    pinned: Fingerprint,
    current: Fingerprint,
) -> Failure {
    let authorization = match archive.has_fingerprint(&pinned) {
        true => {
            "The key change was authorized by a holder of the previous keys, for example with \
                 rekindle archive rekey"
        }
        false => {
            "The key change was not authorized by a holder of the previous keys. Either this \
                  is a different archive, or an attacker replaced the keys to read future backups"
        }
    };
    let message = format!(
        "fingerprint mismatch for archive {location}: expected {pinned}, found {current}. {authorization}"
    );
    Failure::refused(message).remedy(format!(
        "confirm the change with the owner of the archive's keys. If rekindle archive init or \
         rekey printed exactly this fingerprint, add --fingerprint {current}"
    ))
}

fn read_pin_files(directory: &Path) -> Result<Vec<PinFile>, Failure> {
    let failure = |error| Failure::io("reading pinned fingerprints in", directory, &error);
    let entries = match std::fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(failure)?,
    };
    let mut pins = Vec::new();
    for entry in entries {
        let path = entry.map_err(failure)?.path();
        if path.extension().is_some_and(|extension| extension == "pin") {
            pins.push(read_pin_file(path)?);
        }
    }
    Ok(pins)
}

fn read_pin_file(path: PathBuf) -> Result<PinFile, Failure> {
    let text = std::fs::read(&path).map_err(|error| Failure::io("reading", &path, &error))?;
    let json: Value = serde_json::from_slice(&text).unwrap_or_default();
    let text = |field: &str| json.get(field).and_then(Value::as_str).map(str::to_owned);
    let is_known = json.get("format").and_then(Value::as_u64) == Some(PIN_FORMAT_VERSION);
    let fingerprint = text("fingerprint").and_then(|text| Fingerprint::parse(&text));
    let is_protected = json.get("protected").and_then(Value::as_bool).unwrap_or(true);
    let parse = |keys: &Vec<Value>| {
        keys.iter().map(|key| key.as_str()?.parse().ok()).collect::<Option<Vec<Recipient>>>()
    };
    let recipients = json.get("recipients").and_then(Value::as_array).and_then(parse);
    // The pin of an encrypted archive is always protected.
    let recipients = recipients.or_else(|| (!is_protected).then(Vec::new));
    match (text("archive"), text("place"), fingerprint.filter(|_| is_known)) {
        (Some(archive), Some(location), Some(fingerprint)) => Ok(PinFile {
            path,
            archive_id: archive,
            location,
            fingerprint,
            is_protected,
            recipients,
        }),
        _ => Err(Failure::new(
            Code::BadData,
            format!("the file of trusted key fingerprints {} is corrupt", path.display()),
        )
        .remedy(
            "remove the file, then add --fingerprint with the value that rekindle archive \
                 init or rekey printed. The file records which archive keys this host trusts",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::recording::test_context;
    use rekindle_archive::format::header::Moment;
    use rekindle_archive::{EncryptionMode, Identity, Protection, RekeyRequest, Store};

    fn create_archive(location: &Path, identities: &[Identity]) -> Archive {
        let sealing = match identities {
            [] => EncryptionMode::Unencrypted,
            identities => {
                EncryptionMode::Recipients(identities.iter().map(Identity::public).collect())
            }
        };
        let _ = std::fs::remove_dir_all(location);
        std::fs::create_dir(location).unwrap();
        let protection = Protection { encryption: sealing, signers: Vec::new() };
        Archive::init(Store::directory(location).unwrap(), Moment(0), &protection).unwrap()
    }

    #[track_caller]
    fn check_refused(spool: &Path, archive: &Archive, want: &str) {
        let refused = KeyPin::check(spool, archive, None).unwrap_err();
        assert_eq!(refused.code, Code::Refused);
        assert!(refused.message.contains(want), "{refused}");
        let remedy = refused.remedy_text();
        assert!(remedy.contains(&format!("--fingerprint {}", archive.fingerprint())), "{remedy}");
    }

    fn confirm_fingerprint(spool: &Path, archive: &Archive) {
        KeyPin::check(spool, archive, Some(archive.fingerprint()))
            .unwrap()
            .save(&test_context())
            .unwrap();
        KeyPin::check(spool, archive, None).unwrap();
    }

    #[test]
    fn changed_keys_are_refused_until_confirmed() {
        let directory = tempfile::tempdir().unwrap();
        let (location, spool) = (directory.path().join("archive"), directory.path().join("spool"));
        let identities = [Identity::generate(), Identity::generate()];
        let archive = create_archive(&location, &identities);
        KeyPin::check(&spool, &archive, None).unwrap();
        KeyPin::check(&spool, &archive, None).unwrap().save(&test_context()).unwrap();
        KeyPin::check(&spool, &archive, None).unwrap();
        let other = Fingerprint([7; 32]);
        let refused = KeyPin::check(&spool, &archive, Some(other)).unwrap_err();
        assert!(refused.message.contains(&other.to_string()), "{refused}");

        let open = archive.clone().with_identities(&identities).unwrap();
        let remove = vec![identities[1].public()];
        let plan = open.plan_rekey(&RekeyRequest { remove, ..RekeyRequest::default() }).unwrap();
        let rekeyed = open.rekey(&plan, Moment(1)).unwrap();
        check_refused(&spool, &rekeyed, "was authorized by a holder of the previous keys");
        confirm_fingerprint(&spool, &rekeyed);
        check_refused(&spool, &archive, "was not authorized");

        // An attacker replaces the archive, first with an encrypted one and then with an
        // unencrypted one.
        let replaced = create_archive(&location, &identities);
        check_refused(&spool, &replaced, "was not authorized");
        let plain = create_archive(&location, &[]);
        check_refused(&spool, &plain, "was not authorized");
        confirm_fingerprint(&spool, &plain);
        check_refused(&spool, &create_archive(&location, &[]), "was not authorized");
        assert_eq!(std::fs::read_dir(&spool).unwrap().count(), 1, "replaced pins are removed");
    }

    #[test]
    fn unprotected_archive_is_pinned_by_location() {
        let directory = tempfile::tempdir().unwrap();
        let (spool, location) = (directory.path().join("spool"), directory.path().join("archive"));
        let lost = |location: &Path| KeyPin::find_file(&spool, location.to_str().unwrap()).unwrap();
        assert_eq!(lost(&location), None);
        let archive = create_archive(&location, &[]);
        KeyPin::check(&spool, &archive, None).unwrap().save(&test_context()).unwrap();
        // A replacement archive is accepted, because there are no keys to compare.
        let archive = create_archive(&location, &[]);
        KeyPin::check(&spool, &archive, None).unwrap().save(&test_context()).unwrap();
        // An explicit fingerprint makes the pin protected.
        confirm_fingerprint(&spool, &archive);
        let other_place = directory.path().join("elsewhere");
        KeyPin::check(&spool, &create_archive(&other_place, &[]), None).unwrap();
        let pin = spool.join(format!("{}.pin", archive.id()));
        assert_eq!(std::fs::read_dir(&spool).unwrap().count(), 1);
        std::fs::remove_dir_all(&location).unwrap();
        assert_eq!(lost(&location), Some(pin.clone()));
        assert_eq!(lost(&directory.path().join("./archive/")), Some(pin));
        assert_eq!(lost(&directory.path().join("archive2")), None);
        std::fs::write(spool.join("x.pin"), "{}").unwrap();
        let damaged = KeyPin::check(&spool, &archive, None).unwrap_err();
        assert!(damaged.message.ends_with("x.pin is corrupt"), "{damaged}");
    }
}
