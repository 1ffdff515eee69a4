//! `rekindle archive init`: creates an archive in an empty location.

use super::key_args::ProtectArgs;
use super::key_files::{NewKeyFile, generate_identity, read_recipients};
use super::{keep_to_ourselves, now, probe};
use crate::args::{InitArgs, StoreArgs};
use crate::failure::{Code, Failure};
use crate::output;
use rekindle_archive::{
    Archive, Error, Identity, Place, Protection, Recipient, Sealing, SigningKey, Store,
};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

pub(super) fn run(args: &InitArgs) -> Result<(), Failure> {
    let place = Place::parse(&args.store.place(args.place.as_deref())?)?;
    check_said(&args.protect)?;
    let mut keys = NewKeys::make(&args.protect)?;
    keep_to_ourselves();
    let store = new_store(&place, &args.store)?;
    ensure_empty(&store)?;
    probe::check_for_archive(&store)?;
    let archive = keys.init(store)?;
    keys.test(&archive)?;
    if let Place::Directory(path) = &place {
        warn_of_others(path);
    }
    super::rekey::keys_output(&archive, keys.text(&archive))
        .print(args.output.format.unwrap_or_default())?;
    if let [_] = &keys.owners[..] {
        eprintln!("{ONE_OWNER}");
    }
    Ok(())
}

/// Opens the store at a location, and creates the directory if it is a local one.
pub(super) fn new_store(place: &Place, args: &StoreArgs) -> Result<Store, Failure> {
    if let Place::Directory(path) = place {
        let made = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(path);
        made.map_err(|error| Failure::io("creating", path, &error))?;
    }
    args.open(place)
}

/// Fails unless the location is empty. Call it before probing, which writes test objects.
pub(crate) fn ensure_empty(store: &Store) -> Result<(), Failure> {
    let place = store.place().to_owned();
    match Archive::open(store.clone()) {
        Ok(_) => Err(Error::IsArchive { place }.into()),
        Err(Error::NoArchive { .. }) if Archive::can_begin(store)? => Ok(()),
        Err(Error::NoArchive { .. }) => Err(Error::NotEmpty { place }.into()),
        Err(error) => Err(error.into()),
    }
}

fn warn_of_others(path: &Path) {
    let mode = std::fs::metadata(path).map_or(0, |found| found.permissions().mode());
    if mode & 0o077 != 0 {
        eprintln!(
            "warning: other users can access {0}; restrict it with chmod 700 {0}",
            path.display()
        );
    }
}

/// Warning for an archive with a single recipient.
pub(super) const ONE_OWNER: &str = "warning: the archive has only one recipient. If that private key is lost, no backup in the \
     archive can be restored. Add a second recipient with rekindle archive rekey --add";

/// Requires an explicit choice between encryption and `--unencrypted`.
fn check_said(args: &ProtectArgs) -> Result<(), Failure> {
    let sealed = !args.recipients.is_empty()
        || !args.recipients_files.is_empty()
        || !args.generate_keys.is_empty();
    if args.unencrypted || sealed {
        return Ok(());
    }
    let what = "no encryption option was given for the new archive";
    Err(Failure::usage(what).remedy(
        "pass --generate-keys FILE to create a private key, or --recipient PUBLIC-KEY to use an \
         existing age key. To create an unencrypted archive, pass --unencrypted and restrict \
         access to it, because it will contain the cluster's secrets",
    ))
}

/// The keys of a new archive, and the key files written for it.
struct NewKeys {
    unencrypted: bool,
    owners: Vec<Recipient>,
    identities: Vec<Identity>,
    signers: Vec<rekindle_archive::Signer>,
    /// Each new key file with its label in the output.
    files: Vec<(&'static str, NewKeyFile)>,
}

impl NewKeys {
    fn make(args: &ProtectArgs) -> Result<Self, Failure> {
        let mut keys = Self {
            unencrypted: args.unencrypted,
            owners: Vec::new(),
            identities: Vec::new(),
            signers: args.signers.clone(),
            files: Vec::new(),
        };
        let mut owners = args.recipients.clone();
        for file in &args.recipients_files {
            owners.extend(read_recipients(file)?);
        }
        for path in &args.generate_keys {
            let (file, identity) = generate_identity(path)?;
            owners.push(identity.public());
            keys.identities.push(identity);
            keys.files.push(("private key", file));
        }
        for owner in owners {
            if !keys.owners.contains(&owner) {
                keys.owners.push(owner);
            }
        }
        if let Some(path) = &args.generate_signing_key {
            let key = SigningKey::generate()?;
            let file = NewKeyFile::write(path, "rekindle-signing-key.txt", &key.file_text())?;
            keys.signers.push(key.public());
            keys.files.push(("signing key", file));
        }
        Ok(keys)
    }

    fn protection(&self) -> Protection {
        let sealing = match self.unencrypted {
            true => Sealing::Unencrypted,
            false => Sealing::To(self.owners.clone()),
        };
        Protection { sealing, signers: self.signers.clone() }
    }

    /// Creates the archive. If the store's response is lost, the archive may exist anyway. The key
    /// files are then kept, because nothing else could decrypt it.
    fn init(&mut self, store: Store) -> Result<Archive, Failure> {
        let place = store.place().to_owned();
        let made = Archive::init(store, now(), &self.protection());
        let may_be_made = match &made {
            Ok(_) => true,
            Err(Error::Store(fault)) => fault.may_be_done(),
            Err(_) => false,
        };
        if may_be_made {
            self.files.iter_mut().for_each(|(_, file)| file.keep());
        }
        made.map_err(|error| match may_be_made && !self.files.is_empty() {
            true => self.kept_for(&place, error.into()),
            false => error.into(),
        })
    }

    /// Extends a failure with advice on the key files that were kept because the archive may exist.
    fn kept_for(&self, place: &str, failure: Failure) -> Failure {
        let files: Vec<_> =
            self.files.iter().map(|(_, it)| it.path.display().to_string()).collect();
        let files = files.join(", ");
        failure
            .and(&format!(
                "the archive may have been created despite the error, so its new keys are kept in \
                 {files}"
            ))
            .remedy(format!(
                "run rekindle archive list {place} when the storage is reachable. If the archive \
                 exists, keep {files} and use the archive. Otherwise remove {files} and run this \
                 command again"
            ))
    }

    /// Checks that each new private key decrypts the archive on its own.
    fn test(&self, archive: &Archive) -> Result<(), Failure> {
        for identity in &self.identities {
            let opened = archive.clone().with_identities(std::slice::from_ref(identity));
            opened.map_err(|error| {
                let what =
                    format!("a newly generated private key cannot decrypt the archive: {error}");
                Failure::new(Code::Failed, what)
                    .remedy("remove the archive and create it again in another location")
            })?;
        }
        Ok(())
    }

    fn text(&self, archive: &Archive) -> String {
        let place = archive.store().place().to_owned();
        let mut rows = vec![("archive", place.clone()), ("id", archive.id().to_string())];
        rows.push(("storage", "passed all compatibility checks".to_owned()));
        rows.push(("encryption", protection_text(archive, &self.owners)));
        if archive.is_sealed() || !archive.signers().is_empty() {
            rows.push((
                "fingerprint",
                format!(
                    "{}\nWrite down this fingerprint of the archive's public keys. You can check \
                     it later with rekindle save --fingerprint.",
                    archive.fingerprint()
                ),
            ));
        }
        for (what, file) in &self.files {
            rows.push((what, file.path.display().to_string()));
        }
        if !self.identities.is_empty() {
            rows.push((
                "important",
                "Each new private key was tested and decrypts the entire archive. Without one, no \
                 backup can be restored.\nCopy at least one private key to a safe location away \
                 from this host.\nThen remove the keys that this host does not need: taking a \
                 backup requires no private key."
                    .to_owned(),
            ));
        }
        rows.push(("next step", format!("rekindle save {place}")));
        output::lines(&rows)
    }
}

/// Describes an archive's current recipients and required signers.
pub(super) fn protection_text(archive: &Archive, owners: &[Recipient]) -> String {
    let mut lines = vec![match archive.is_sealed() {
        true => "encrypted to these recipients:".to_owned(),
        false => "not encrypted".to_owned(),
    }];
    lines.extend(owners.iter().map(ToString::to_string));
    if !archive.signers().is_empty() {
        lines.push("backups must be signed by one of these keys:".to_owned());
        lines.extend(archive.signers().iter().map(ToString::to_string));
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::archive::key_files::read_identities;
    use rekindle_testkit::fault_store::{Fault, FaultStore, When};

    /// Creates an archive while request number `at` fails. Returns the error, whether the new key
    /// file still exists, and whether it decrypts the archive. Asserts that a retry is possible if
    /// no archive was created.
    fn init_with(fault: Fault, at: u64) -> (Option<String>, bool, bool) {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("identity");
        let args = ProtectArgs { generate_keys: vec![path.clone()], ..ProtectArgs::default() };
        let mut keys = NewKeys::make(&args).unwrap();
        let objects = FaultStore::in_memory();
        objects.fail(fault, When::Once(at));
        let store = Store::from_objects(objects.clone(), "faulty").unwrap();
        let said = keys.init(store.clone()).err().map(|failure| failure.to_string());
        drop(keys);
        objects.heal();
        let is_free = ensure_empty(&store).is_ok();
        let opens = || {
            let archive = Archive::open(store).ok()?;
            archive.with_identities(&read_identities(&path).ok()?).ok()
        };
        let opens = opens().is_some();
        assert_ne!(is_free, opens, "request {at}: {said:?}");
        (said, path.exists(), opens)
    }

    /// If the key file were removed after a lost response, nothing saved into the archive could
    /// ever be read.
    #[test]
    fn a_lost_answer_does_not_cost_the_only_identity() {
        let mut opened = 0;
        for at in 1.. {
            let (said, is_there, opens) = init_with(Fault::LostAnswer, at);
            let Some(said) = said else { break };
            assert!(is_there && said.contains("are kept in"), "request {at}: {said}");
            opened += u32::from(opens);
        }
        assert_eq!(opened, 1, "an archive was made, and no answer came");
    }

    #[test]
    fn the_identity_of_an_archive_that_was_refused_goes() {
        for at in 1.. {
            let (said, is_there, opens) = init_with(Fault::Denied, at);
            let Some(said) = said else { break };
            assert!(!is_there && !opens && !said.contains("kept"), "request {at}: {said}");
        }
    }
}
