//! Reads and creates key files.
//!
//! Invariants: no message contains a secret, no file is overwritten, and a secret is never
//! accessible to other users, even briefly. Secret files that other users can access are refused.

use super::cluster::env_var;
use crate::runtime::configured;
use crate::runtime::context::{Context, KeyPrecedence};
use crate::runtime::error::Failure;
use crate::runtime::options::{ReadKeyOptions, WriteKeyOptions};
use rekindle_archive::{Archive, Identity, KeyError, Recipient, Signer, SigningKey, Store};
use rekindle_config::Cluster;
use rekindle_os::advice;
use rekindle_os::advice::Advice;
use rekindle_os::command::ShellCommand;
use rekindle_protocol::exit::Code;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, OpenOptions};
use std::io::{ErrorKind, Read, Write};
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use zeroize::Zeroizing;

/// Maximum number of bytes read from a key file.
const MAX_KEY_FILE_BYTES: usize = 1 << 20;

/// The text of each pipe that a key was read from, by device and inode. A pipe can be read only
/// once, but a command may need its key several times.
static PIPED_KEYS: Mutex<BTreeMap<(u64, u64), Zeroizing<String>>> = Mutex::new(BTreeMap::new());

/// Unlocks an archive with the given private keys. An unencrypted archive is returned unchanged.
pub fn unlock(
    context: &Context,
    archive: Archive,
    keys: &ReadKeyOptions,
) -> Result<Archive, Failure> {
    unlock_with(context, archive, keys, None)
}

/// Like [`unlock`], but reads missing key objects from a copy of the archive. The private keys that
/// are configured for either location apply.
pub(crate) fn unlock_with_copy(
    context: &Context,
    archive: Archive,
    keys: &ReadKeyOptions,
    copy: &Store,
) -> Result<Archive, Failure> {
    unlock_with(context, archive, keys, Some(copy))
}

/// Refuses an archive whose keys do not have the expected fingerprint.
pub(crate) fn check_fingerprint(
    archive: &Archive,
    expected: Option<rekindle_archive::format::Fingerprint>,
) -> Result<(), Failure> {
    let actual = archive.fingerprint();
    if let Some(expected) = expected.filter(|expected| *expected != actual) {
        let message = format!(
            "fingerprint mismatch: the archive's encryption keys have the fingerprint {actual}, \
             but you expected {expected}"
        );
        return Err(Failure::refused(message).remedy(
            "check the archive's location. If it is correct, ask the archive's administrator \
             whether the encryption or signing keys were changed",
        ));
    }
    Ok(())
}

fn unlock_with(
    context: &Context,
    archive: Archive,
    keys: &ReadKeyOptions,
    copy: Option<&Store>,
) -> Result<Archive, Failure> {
    check_fingerprint(&archive, context.fingerprint(keys.fingerprint, archive.store()))?;
    if !archive.is_encrypted() {
        if !keys.identities.is_empty() {
            context.warn(format!("{} is not encrypted", archive.store().location()));
        }
        return Ok(archive);
    }
    let settings = context.archive(archive.store()).or_else(|| context.archive(copy?));
    let configured = settings.map(|settings| &settings.identities[..]).unwrap_or_default();
    let identities = load_identities(context, archive.store().location(), keys, configured)?;
    Ok(match copy {
        Some(copy) => archive.with_identities_or_copy(&identities, copy)?,
        None => archive.with_identities(&identities)?,
    })
}

/// The private keys that were given for the archive in `store`. There may be none.
pub fn optional_identities(
    context: &Context,
    store: &Store,
    keys: &ReadKeyOptions,
) -> Result<Vec<Identity>, Failure> {
    let configured = context.archive(store).map(|it| &it.identities[..]).unwrap_or_default();
    if configured.is_empty() && !is_key_given(keys) {
        return Ok(Vec::new());
    }
    load_identities(context, store.location(), keys, configured)
}

/// Adds the private key to an archive if this host has it.
pub(crate) fn with_optional_identities(
    context: &Context,
    archive: Archive,
    keys: &ReadKeyOptions,
) -> Archive {
    if !archive.is_encrypted() {
        return archive;
    }
    let identities = optional_identities(context, archive.store(), keys);
    archive.clone().with_identities(&identities.unwrap_or_default()).unwrap_or(archive)
}

/// What an encrypted backup is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BackupKind {
    Archive,
    Snapshot,
}

/// The keys for reading the encrypted backup at `location`. If no flag, configuration or variable
/// names a private key, adds those that this host's default configuration has for the backup.
/// Nothing else of that file applies, because a restore may be meant for another cluster.
pub(crate) fn with_default_identities(
    context: &Context,
    location: &str,
    kind: BackupKind,
    keys: &ReadKeyOptions,
) -> ReadKeyOptions {
    if context.config().is_some() || is_key_given(keys) {
        return keys.clone();
    }
    for path in context.host_configs() {
        let Ok(config) = configured::read(path) else { continue };
        let identities: Vec<_> = config
            .clusters
            .iter()
            .flat_map(|cluster| identities_for(cluster, location, kind))
            .collect();
        if !identities.is_empty() {
            context.info(format!("Using the private key of the configuration {}", path.display()));
            return ReadKeyOptions { identities, ..keys.clone() };
        }
    }
    keys.clone()
}

/// The private key files on this host for one of a cluster's archives or snapshots. Snapshots are
/// encrypted to the recipients of the archives.
fn identities_for(cluster: &Cluster, location: &str, kind: BackupKind) -> Vec<PathBuf> {
    let archives = match cluster.archive(location) {
        Some(archive) => std::slice::from_ref(archive),
        None if cluster.snapshots_to(location).is_some()
            || (kind == BackupKind::Snapshot && location.contains("://")) =>
        {
            &cluster.archives
        }
        None => &[],
    };
    let files = archives.iter().flat_map(|archive| &archive.identities);
    // A file that this user may not inspect is kept, so that the error names it.
    files.filter(|file| file.try_exists().unwrap_or(true)).cloned().collect()
}

/// The private key files that `REKINDLE_IDENTITY` names.
pub(super) fn variable_identities() -> Vec<PathBuf> {
    env_var("REKINDLE_IDENTITY").iter().flat_map(std::env::split_paths).collect()
}

/// Whether a flag or the variable names a private key.
fn is_key_given(keys: &ReadKeyOptions) -> bool {
    !keys.identities.is_empty() || !variable_identities().is_empty()
}

/// Reads the private keys of the flags, else those of the configuration and the variable, by the
/// context's [`KeyPrecedence`].
pub(crate) fn load_identities(
    context: &Context,
    location: &str,
    keys: &ReadKeyOptions,
    configured: &[PathBuf],
) -> Result<Vec<Identity>, Failure> {
    if !keys.identities.is_empty() {
        return read_identity_files(&keys.identities);
    }
    let variable = variable_identities();
    match (configured, &variable[..], context.key_precedence()) {
        ([], [], _) => {
            Err(Failure::usage(format!("{location} is encrypted, but no private key was given"))
                .remedy("specify the private key file with --identity or REKINDLE_IDENTITY"))
        }
        ([], files, _) | (files, [], _) | (files, _, KeyPrecedence::Configuration) => {
            read_identity_files(files)
        }
        (_, files, KeyPrecedence::Variable) => {
            context.info("Using the private key of REKINDLE_IDENTITY");
            read_identity_files(files)
        }
        (_, _, KeyPrecedence::Both) => {
            let files = BTreeSet::from_iter(variable.iter().chain(configured));
            let (mut identities, mut failures) = (Vec::new(), Vec::new());
            for file in files {
                match read_identities(file) {
                    Ok(read) => identities.extend(read),
                    Err(failure) => failures.push(failure),
                }
            }
            let last = failures.pop_if(|_| identities.is_empty());
            for failure in failures {
                context.warn(format!("a private key is not used: {}", failure.message));
            }
            last.map_or(Ok(identities), Err)
        }
    }
}

/// Reads the private keys in all of these files.
pub(crate) fn read_identity_files(files: &[PathBuf]) -> Result<Vec<Identity>, Failure> {
    let mut identities = Vec::new();
    for file in files {
        identities.extend(read_identities(file)?);
    }
    Ok(identities)
}

/// Attaches the signing key if the archive requires signatures, and checks that it is writable.
pub fn with_signing_key(
    context: &Context,
    archive: Archive,
    keys: &WriteKeyOptions,
) -> Result<Archive, Failure> {
    let from_environment = || env_var("REKINDLE_SIGNING_KEY").map(PathBuf::from);
    let configured = || context.archive(archive.store())?.signing_key.clone();
    let file = keys.signing_key.clone().or_else(configured).or_else(from_environment);
    let archive = match file {
        Some(file) if !archive.signers().is_empty() => {
            archive.with_signing_key(read_signing_key(&file)?)?
        }
        _ => archive,
    };
    archive.check_writable()?;
    Ok(archive)
}

/// Reads a signing key file.
pub fn read_signing_key(path: &Path) -> Result<SigningKey, Failure> {
    SigningKey::parse_file(&read_secret(path)?).map_err(|error| invalid_key_error(path, error))
}

/// Creates a signing key file, and returns the public key.
pub fn create_signing_key(path: &Path) -> Result<Signer, Failure> {
    let key = SigningKey::generate()?;
    NewKeyFile::write(path, "rekindle-signing-key.txt", &key.file_text())?.keep();
    Ok(key.public())
}

/// Reads the private keys in a file.
pub(crate) fn read_identities(path: &Path) -> Result<Vec<Identity>, Failure> {
    let text = read_secret(path)?;
    Identity::parse_file(&text).map_err(|error| invalid_key_error(path, error))
}

/// Reads the public keys in a file, one per line.
pub(crate) fn read_recipients(path: &Path) -> Result<Vec<Recipient>, Failure> {
    let text = read_key_file(path, |_| Ok(()))?;
    let lines = text.lines().map(str::trim).enumerate();
    let lines = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
    lines
        .map(|(index, line)| {
            line.parse().map_err(|error| {
                Failure::usage(format!("{}, line {}: {error}", path.display(), index + 1))
            })
        })
        .collect()
}

fn invalid_key_error(path: &Path, error: KeyError) -> Failure {
    let failure = Failure::usage(format!("{}: {error}", path.display()));
    match error {
        KeyError::Passphrase => failure.remedy(
            "decrypt the key with `age -d` into a file that only you can read, preferably in \
             memory (/dev/shm), and use that file",
        ),
        KeyError::Plugin | KeyError::Ssh => {
            failure.remedy("use an age X25519 private key, as created by age-keygen")
        }
        _ => failure.remedy("check the path"),
    }
}

/// Reads a file, and refuses it if users other than its owner have access.
fn read_secret(path: &Path) -> Result<Zeroizing<String>, Failure> {
    read_key_file(path, |file| {
        let found = file.metadata().map_err(|error| Failure::io("inspecting", path, &error))?;
        let mode = found.permissions().mode() & 0o7777;
        if found.is_file() && mode & 0o077 != 0 {
            let message = format!(
                "key file {} is accessible to other users (mode {mode:04o})",
                path.display()
            );
            let mut commands = vec![ShellCommand::new("chmod").arg("600").location(path.display())];
            // This user has read the file through the permissions that the command removes.
            let user = rustix::process::geteuid();
            if !user.is_root() && user.as_raw() != found.uid() {
                commands.insert(
                    0,
                    ShellCommand::new("chown").arg(user.as_raw()).location(path.display()),
                );
            }
            return Err(Failure::refused(message).about(path).remedy(advice!(
                "run ",
                Advice::sequence(commands, "make the key file private"),
                "\n  - If a Rekindle agent uses the key, make the agent's user the file's \
                 owner.\n  - If someone else may have read the key, replace the key."
            )));
        }
        Ok(())
    })
}

/// Whether a key file is a pipe, which can be read only once.
pub fn is_pipe(path: &Path) -> bool {
    pipe_id(path).is_some()
}

/// The device and inode of a pipe. `None` for any other path. Unlike opening a pipe, this does not
/// wait for a writer.
fn pipe_id(path: &Path) -> Option<(u64, u64)> {
    let found = path.metadata().ok().filter(|found| found.file_type().is_fifo())?;
    Some((found.dev(), found.ino()))
}

/// Reads a key file. A pipe is read only the first time.
fn read_key_file(
    path: &Path,
    check: impl FnOnce(&File) -> Result<(), Failure>,
) -> Result<Zeroizing<String>, Failure> {
    let Some(pipe) = pipe_id(path) else { return read_key_text(path, check) };
    let mut piped = PIPED_KEYS.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(text) = piped.get(&pipe) {
        return Ok(text.clone());
    }
    let text = read_key_text(path, check)?;
    piped.insert(pipe, text.clone());
    Ok(text)
}

fn read_key_text(
    path: &Path,
    check: impl FnOnce(&File) -> Result<(), Failure>,
) -> Result<Zeroizing<String>, Failure> {
    let failure = |error| Failure::io("reading", path, &error);
    let file = File::open(path).map_err(failure)?;
    check(&file)?;

    // Allocated once, because growing the buffer would leave part of the secret in freed memory.
    // All of it is erased, so it is no larger than the file. A pipe has no length.
    let metadata = file.metadata().map_err(failure)?;
    let has_length = metadata.is_file() && metadata.len() > 0;
    let expected = if has_length { metadata.len() } else { u64::MAX };
    let capacity = expected.min(MAX_KEY_FILE_BYTES as u64) as usize;
    let mut bytes = Zeroizing::new(Vec::with_capacity(capacity));
    file.take(MAX_KEY_FILE_BYTES as u64).read_to_end(&mut bytes).map_err(failure)?;

    let text = std::str::from_utf8(&bytes)
        .map_err(|_| Failure::usage(format!("key file {} is not UTF-8 text", path.display())))?;
    Ok(Zeroizing::new(rekindle_os::text::without_bom(text).to_owned()))
}

/// A newly written key file. It is removed on drop unless [`Self::keep`] was called.
#[derive(Debug)]
pub struct NewKeyFile {
    /// Path of the file.
    pub path: PathBuf,
    is_kept: bool,
}

impl NewKeyFile {
    /// Creates a file with mode 0600, and never overwrites. If `path` is a directory, the file is
    /// `name` inside it.
    pub fn write(path: &Path, name: &str, text: &str) -> Result<Self, Failure> {
        let path = if path.is_dir() { path.join(name) } else { path.to_owned() };
        let mut options = OpenOptions::new();
        let made = options.write(true).create_new(true).mode(0o600).open(&path);
        let mut file = made.map_err(|error| match error.kind() {
            ErrorKind::AlreadyExists => {
                Failure::refused(format!("{} already exists", path.display()))
                    .remedy("choose another file name; key files are never overwritten")
            }
            _ => Failure::io("creating", &path, &error),
        })?;
        let new = Self { path, is_kept: false };
        let failure = |error| Failure::io("writing", &new.path, &error);
        file.write_all(text.as_bytes()).and_then(|()| file.sync_all()).map_err(failure)?;
        let directory = new.path.parent().filter(|path| !path.as_os_str().is_empty());
        File::open(directory.unwrap_or(Path::new(".")))
            .and_then(|directory| directory.sync_all())
            .map_err(failure)?;
        Ok(new)
    }

    /// Prevents the removal of the file.
    pub fn keep(&mut self) {
        self.is_kept = true;
    }
}

impl Drop for NewKeyFile {
    fn drop(&mut self) {
        if !self.is_kept {
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

/// Creates a private key file, and verifies it by reading it back the normal way.
pub fn generate_identity(path: &Path) -> Result<(NewKeyFile, Identity), Failure> {
    let identity = Identity::generate();
    let file = NewKeyFile::write(path, "rekindle-identity.txt", &identity.file_text())?;
    let read = read_identities(&file.path)?;
    match &read[..] {
        [back] if back.public() == identity.public() => Ok((file, identity)),
        _ => {
            let message = format!(
                "verification of the new key file {} failed: its contents differ from the key \
                 that was written",
                file.path.display()
            );
            Err(Failure::new(Code::Failed, message).remedy("write the key to another file system"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_key_file_readable_by_others() {
        let directory = tempfile::tempdir().unwrap();
        let (file, identity) = generate_identity(directory.path()).unwrap();
        assert!(file.path.ends_with("rekindle-identity.txt"));
        let mode = |mode| std::fs::set_permissions(&file.path, PermissionsExt::from_mode(mode));
        for others in [0o604, 0o640, 0o644, 0o660] {
            mode(others).unwrap();
            let refused = read_identities(&file.path).unwrap_err();
            assert_eq!(refused.code, Code::Refused);
            assert!(refused.remedy_text().contains("chmod 600"));
        }
        mode(0o400).unwrap();
        assert_eq!(read_identities(&file.path).unwrap()[0].public(), identity.public());

        let again = generate_identity(&file.path).unwrap_err();
        assert!(again.message.ends_with("already exists"), "{again}");
        let path = file.path.clone();
        drop(file);
        assert!(!path.exists(), "a key file that was not kept must be removed");
    }

    #[test]
    fn key_from_a_pipe_can_be_read_again() {
        let identity = Identity::generate();
        let (reader, mut writer) = std::io::pipe().unwrap();
        writer.write_all(identity.file_text().as_bytes()).unwrap();
        drop(writer);
        let pipe = PathBuf::from(format!("/dev/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&reader)));
        for path in [&pipe, &pipe] {
            assert_eq!(read_identities(path).unwrap()[0].public(), identity.public());
        }
    }

    #[test]
    fn key_files_from_windows_editors_are_read() {
        let directory = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| {
            let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
            NewKeyFile::write(directory.path(), name, &text).unwrap()
        };
        let (identity, signing_key) = (Identity::generate(), SigningKey::generate().unwrap());
        let file = write("identity", &identity.file_text());
        assert_eq!(read_identities(&file.path).unwrap()[0].public(), identity.public());
        let file = write("recipients", &format!("{}\n", identity.public()));
        assert_eq!(read_recipients(&file.path).unwrap(), [identity.public()]);
        let file = write("signing-key", &signing_key.file_text());
        assert!(read_signing_key(&file.path).unwrap().public() == signing_key.public());
    }

    #[test]
    fn errors_name_the_file_but_not_the_key() {
        let directory = tempfile::tempdir().unwrap();
        let (file, identity) = generate_identity(directory.path()).unwrap();
        let secret = identity.file_text().lines().last().unwrap().to_owned();
        let bad = directory.path().join("bad");
        let check = |text: &str, want: &str| {
            let written = NewKeyFile::write(&bad, "", text).unwrap();
            let refused = read_identities(&bad).and(read_recipients(&bad)).unwrap_err();
            drop(written);
            let message = refused.to_string();
            assert!(message.contains(want) && !message.contains(&secret[20..]), "{message}");
        };
        check(&secret[..60], "bad: line 1 is not a valid age private key");
        check("age-encryption.org/v1\n", "passphrase-protected");
        check(&secret, "bad, line 1: expected a public key");
        drop(file);
    }
}
