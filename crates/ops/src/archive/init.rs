//! `rekindle archive init`: creates an archive in an empty location.

use crate::access::expiry::warn_of_expiry;
use crate::access::key_files::{NewKeyFile, generate_identity, read_recipients};
use crate::access::old_versions::ensure_no_deleted_archive;
use crate::access::storage_check::{check_for_archive, ensure_empty};
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::options::StorageOptions;
use crate::runtime::report::Output;
use crate::runtime::text;
use crate::runtime::time::now;
use rekindle_archive::{
    Archive, EncryptionMode, Error, Identity, Location, Protection, Recipient, Signer, SigningKey,
    Store,
};
use rekindle_os::command::ShellCommand;
use rekindle_os::directory::Directory;
use rekindle_os::fs::set_private_umask;
use rekindle_protocol::exit::Code;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// The options of `rekindle archive init`.
#[derive(Clone, Debug, clap::Args)]
pub struct ArchiveInitOptions {
    /// Directory, network mount or URL.
    #[arg(required_unless_present = "storage_provider")]
    pub place: Option<String>,
    /// Declare that only one host writes to the archive, for storage without conditional writes.
    ///
    /// The archive records this mode. Continuous backup on a standby host, schedules shared by
    /// several agents and automatic recovery are then refused.
    #[arg(long)]
    pub single_writer: bool,
    /// Create the archive even if a versioned bucket holds a deleted archive at that location.
    ///
    /// Reading the deleted archive then needs --versions-before.
    #[arg(long)]
    pub ignore_deleted_archive: bool,
    /// Object storage settings.
    #[command(flatten)]
    pub store: StorageOptions,
    /// Encryption and signing of the new archive.
    #[command(flatten)]
    pub protect: ProtectionOptions,
}

/// Encryption and signing of a new archive.
#[derive(Clone, Debug, Default, clap::Args)]
#[command(next_help_heading = "Encryption and signing")]
pub struct ProtectionOptions {
    /// Do not encrypt the archive. Anyone with read access to its location can read all data,
    /// including the cluster's secrets.
    #[arg(long, conflicts_with_all = ["recipients", "recipients_files", "generate_keys"])]
    pub unencrypted: bool,
    /// Encrypt the archive to this age public key (age1...); can be repeated. The matching private
    /// key decrypts the whole archive.
    #[arg(long = "recipient", value_name = "PUBLIC-KEY")]
    pub recipients: Vec<Recipient>,
    /// Encrypt the archive to the public keys in this file, one on each line.
    #[arg(long = "recipients-file", value_name = "FILE")]
    pub recipients_files: Vec<PathBuf>,
    /// Generate a key pair and write the private key to this file, or to rekindle-identity.txt in
    /// this directory; can be repeated. No file is overwritten. Keep a private key on another
    /// machine.
    #[arg(long, value_name = "FILE-OR-DIR")]
    pub generate_keys: Vec<PathBuf>,
    /// Accept only signed backups. Give the public key of an allowed signer; can be repeated.
    #[arg(long = "signer", value_name = "PUBLIC-KEY")]
    pub signers: Vec<Signer>,
    /// Generate a signing key and write it to this file. The archive accepts only signed backups.
    #[arg(long, value_name = "FILE")]
    pub generate_signing_key: Option<PathBuf>,
}

/// Tests the storage and creates the archive.
pub fn run(context: &Context, options: &ArchiveInitOptions) -> Result<Output, Failure> {
    let storage = &options.store;
    let location = Location::parse(&storage.location(options.place.as_deref())?)?;
    require_encryption_choice(&options.protect)?;
    let mut keys = NewKeys::generate(&options.protect)?;
    set_private_umask();
    let store = create_store(context, &location, storage)?;
    let store = store.with_single_writer(options.single_writer);
    if !options.ignore_deleted_archive {
        ensure_no_deleted_archive(context, &store)?;
    }
    ensure_empty(&store)?;
    check_for_archive(context, &store)?;
    let archive = keys.create_archive(store)?;
    keys.verify_identities(&archive)?;
    if let Location::Directory(path) = &location {
        warn_of_open_permissions(context, path);
    }
    warn_of_expiry(context, archive.store());
    if let [_] = &keys.recipients[..] {
        context.warn(SINGLE_RECIPIENT_WARNING);
    }
    Ok(Output::of(&super::rekey::KeysReport::new(&archive, keys.result_text(context, &archive))))
}

/// Opens the store at a location, and creates the directory if it is a local one.
pub(super) fn create_store(
    context: &Context,
    location: &Location,
    storage: &StorageOptions,
) -> Result<Store, Failure> {
    if let Location::Directory(path) = location {
        // The user has named this path, so links in its existing part are followed.
        let existing = path.ancestors().find(|path| path.exists()).unwrap_or(Path::new(""));
        let missing = path.strip_prefix(existing).unwrap_or(path);
        Directory::open_trusted(existing)
            .and_then(|directory| directory.create_below(missing, 0o700))
            .map_err(|error| Failure::io("creating", path, &error))?;
    }
    storage.open(context, location)
}

fn warn_of_open_permissions(context: &Context, path: &Path) {
    let mode = std::fs::metadata(path).map_or(0, |found| found.permissions().mode());
    if mode & 0o077 != 0 {
        context.warn(format!(
            "other users can access {}; restrict it with {}",
            path.display(),
            ShellCommand::new("chmod").arg("700").location(path.display())
        ));
    }
}

/// Warning for an archive with a single recipient.
pub(super) const SINGLE_RECIPIENT_WARNING: &str = "only one private key can decrypt this archive. If that key is lost, no backup can be \
     restored. Create a second key with `age-keygen`. Then add its public key with `rekindle \
     archive rekey ARCHIVE --add PUBLIC_KEY`";

/// Requires an explicit choice between encryption and `--unencrypted`.
fn require_encryption_choice(options: &ProtectionOptions) -> Result<(), Failure> {
    let sealed = !options.recipients.is_empty()
        || !options.recipients_files.is_empty()
        || !options.generate_keys.is_empty();
    if options.unencrypted || sealed {
        return Ok(());
    }
    let message = "no encryption option was given for the new archive";
    Err(Failure::usage(message).remedy(
        "choose one:\n  - To create a new private key, pass --generate-keys FILE\n  - To use an \
         existing public key (age1...), pass --recipient PUBLIC-KEY\n  - For no encryption, pass \
         --unencrypted. Anyone who can read the archive can then read the cluster's secrets, so \
         restrict access to it.",
    ))
}

/// The keys of a new archive, and the key files written for it.
struct NewKeys {
    is_unencrypted: bool,
    recipients: Vec<Recipient>,
    identities: Vec<Identity>,
    signers: Vec<Signer>,
    /// Each new key file with its label in the output.
    files: Vec<(&'static str, NewKeyFile)>,
}

impl NewKeys {
    fn generate(options: &ProtectionOptions) -> Result<Self, Failure> {
        let mut keys = Self {
            is_unencrypted: options.unencrypted,
            recipients: Vec::new(),
            identities: Vec::new(),
            signers: options.signers.clone(),
            files: Vec::new(),
        };
        let mut recipients = options.recipients.clone();
        for file in &options.recipients_files {
            recipients.extend(read_recipients(file)?);
        }
        for path in &options.generate_keys {
            let (file, identity) = generate_identity(path)?;
            recipients.push(identity.public());
            keys.identities.push(identity);
            keys.files.push(("private key", file));
        }
        for owner in recipients {
            if !keys.recipients.contains(&owner) {
                keys.recipients.push(owner);
            }
        }
        if let Some(path) = &options.generate_signing_key {
            let key = SigningKey::generate()?;
            let file = NewKeyFile::write(path, "rekindle-signing-key.txt", &key.file_text())?;
            keys.signers.push(key.public());
            keys.files.push(("signing key", file));
        }
        Ok(keys)
    }

    fn protection(&self) -> Protection {
        let sealing = match self.is_unencrypted {
            true => EncryptionMode::Unencrypted,
            false => EncryptionMode::Recipients(self.recipients.clone()),
        };
        Protection { encryption: sealing, signers: self.signers.clone() }
    }

    /// Creates the archive. If the store's response is lost, the archive may exist anyway. The key
    /// files are then kept, because nothing else could decrypt it.
    fn create_archive(&mut self, store: Store) -> Result<Archive, Failure> {
        let location = store.location().to_owned();
        let made = Archive::init(store, now(), &self.protection());
        let may_be_made = match &made {
            Ok(_) => true,
            Err(Error::Store(fault)) => fault.may_have_succeeded(),
            Err(_) => false,
        };
        if may_be_made {
            self.files.iter_mut().for_each(|(_, file)| file.keep());
        }
        made.map_err(|error| match may_be_made && !self.files.is_empty() {
            true => self.explain_kept_files(&location, error.into()),
            false => error.into(),
        })
    }

    /// Extends a failure with advice on the key files that were kept because the archive may exist.
    fn explain_kept_files(&self, location: &str, failure: Failure) -> Failure {
        let files: Vec<_> =
            self.files.iter().map(|(_, it)| it.path.display().to_string()).collect();
        let files = files.join(", ");
        let list = ShellCommand::rekindle("archive list").location(location);
        failure
            .append(&format!(
                "the archive may have been created despite the error, so its new keys are kept in \
                 {files}"
            ))
            .remedy(format!(
                "run {list} when the storage is reachable. If the archive \
                 exists, keep {files} and use the archive. Otherwise remove {files} and run this \
                 command again"
            ))
    }

    /// Checks that each new private key decrypts the archive on its own.
    fn verify_identities(&self, archive: &Archive) -> Result<(), Failure> {
        for identity in &self.identities {
            let opened = archive.clone().with_identities(std::slice::from_ref(identity));
            opened.map_err(|error| {
                let message =
                    format!("a newly generated private key cannot decrypt the archive: {error}");
                Failure::new(Code::Failed, message)
                    .remedy("remove the archive and create it again in another location")
            })?;
        }
        Ok(())
    }

    fn result_text(&self, context: &Context, archive: &Archive) -> String {
        let location = archive.store().location().to_owned();
        let mut rows = vec![("archive", location.clone()), ("id", archive.id().to_string())];
        let storage = match archive.store().is_single_writer() {
            true => "passed the checks for single-writer mode; only one host may write to it",
            false => "passed all compatibility checks",
        };
        rows.push(("storage", storage.to_owned()));
        rows.push(("encryption", protection_text(archive, &self.recipients)));
        if archive.is_encrypted() || !archive.signers().is_empty() {
            rows.push((
                "fingerprint",
                format!(
                    "{}\nWrite down this fingerprint of the archive's public keys.\nTo detect \
                     replaced public keys before a backup, add --fingerprint with this value to \
                     `rekindle save`.",
                    archive.fingerprint()
                ),
            ));
        }
        for (message, file) in &self.files {
            rows.push((message, file.path.display().to_string()));
        }
        if !self.identities.is_empty() {
            rows.push((
                "important",
                "Each new private key was tested and decrypts the entire archive. Without a private key, no backup can be restored.\nCopy at least one private key to a safe location away \
                 from this host.\nTaking a backup requires no private key. Restoring or verifying \
                 a backup requires one.\nIf this host only takes backups, delete its private key \
                 files after you have copied them."
                    .to_owned(),
            ));
        }
        let save = context.suggest(ShellCommand::rekindle("save").location(&location));
        rows.push(("next step", save.to_string()));
        text::key_value_lines(&rows)
    }
}

/// Describes an archive's current recipients and required signers.
pub(super) fn protection_text(archive: &Archive, recipients: &[Recipient]) -> String {
    let mut lines = vec![match archive.is_encrypted() {
        true => "encrypted with these public keys (recipients):".to_owned(),
        false => "not encrypted".to_owned(),
    }];
    lines.extend(recipients.iter().map(ToString::to_string));
    if !archive.signers().is_empty() {
        lines.push("backups must be signed by one of these keys:".to_owned());
        lines.extend(archive.signers().iter().map(ToString::to_string));
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::key_files::read_identities;
    use rekindle_testkit::fault_store::{Fault, FaultStore, When};

    /// Creates an archive while request number `at` fails. Returns the error, whether the new key
    /// file still exists, and whether it decrypts the archive. Asserts that a retry is possible if
    /// no archive was created.
    fn init_with_fault(fault: Fault, at: u64) -> (Option<String>, bool, bool) {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("identity");
        let options =
            ProtectionOptions { generate_keys: vec![path.clone()], ..ProtectionOptions::default() };
        let mut keys = NewKeys::generate(&options).unwrap();
        let objects = FaultStore::in_memory();
        objects.fail(fault, When::Once(at));
        let store = Store::from_backend(objects.clone(), "faulty").unwrap();
        let error_text =
            keys.create_archive(store.clone()).err().map(|failure| failure.to_string());
        drop(keys);
        objects.heal();
        let is_free = ensure_empty(&store).is_ok();
        let opens = || {
            let archive = Archive::open(store).ok()?;
            archive.with_identities(&read_identities(&path).ok()?).ok()
        };
        let opens = opens().is_some();
        assert_ne!(is_free, opens, "request {at}: {error_text:?}");
        (error_text, path.exists(), opens)
    }

    /// If the key file were removed after a lost response, nothing saved into the archive could
    /// ever be read.
    #[test]
    fn keeps_identity_if_response_is_lost() {
        let mut opened = 0;
        for at in 1.. {
            let (error_text, is_there, opens) = init_with_fault(Fault::LostAnswer, at);
            let Some(error_text) = error_text else { break };
            assert!(is_there && error_text.contains("are kept in"), "request {at}: {error_text}");
            opened += u32::from(opens);
        }
        assert_eq!(opened, 1, "an archive was made, and no answer came");
    }

    #[test]
    fn removes_identity_if_creation_is_refused() {
        for at in 1.. {
            let (error_text, is_there, opens) = init_with_fault(Fault::Denied, at);
            let Some(error_text) = error_text else { break };
            assert!(
                !is_there && !opens && !error_text.contains("kept"),
                "request {at}: {error_text}"
            );
        }
    }
}
