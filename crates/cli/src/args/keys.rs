//! Flags for an archive's encryption and signing keys.

use clap::Args as ClapArgs;
use rekindle_archive::format::Fingerprint;
use rekindle_archive::{Recipient, Signer};
use rekindle_ops::options::{CaptureKeyOptions, EncryptOptions, ReadKeyOptions, WriteKeyOptions};
use std::path::PathBuf;

/// Encryption and signing of a new archive.
#[derive(Clone, Debug, Default, ClapArgs)]
#[command(next_help_heading = "Encryption and signing")]
pub(crate) struct ProtectionArgs {
    /// Do not encrypt the archive. Anyone with read access to its location can read all data,
    /// including the cluster's secrets.
    #[arg(long, conflicts_with_all = ["recipients", "recipients_files", "generate_keys"])]
    pub unencrypted: bool,
    /// Encrypt the archive to this age public key (age1...); can be repeated. The matching private
    /// key decrypts the whole archive.
    #[arg(long = "recipient", value_name = "PUBLIC-KEY", value_parser = parse_recipient)]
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
    #[arg(long = "signer", value_name = "PUBLIC-KEY", value_parser = parse_signer)]
    pub signers: Vec<Signer>,
    /// Generate a signing key and write it to this file. The archive accepts only signed backups.
    #[arg(long, value_name = "FILE")]
    pub generate_signing_key: Option<PathBuf>,
}

/// The public keys to which a single snapshot is encrypted.
#[derive(Clone, Debug, Default, ClapArgs)]
#[command(next_help_heading = "Encryption of a file or object")]
pub(crate) struct EncryptArgs {
    /// Encrypt the snapshot to this age public key (age1...); can be repeated. Decrypt it with --identity, or with age -d.
    #[arg(long = "recipient", value_name = "PUBLIC-KEY", value_parser = parse_recipient)]
    pub recipients: Vec<Recipient>,
    /// Encrypt the snapshot to the public keys in this file, one on each line.
    #[arg(long = "recipients-file", value_name = "FILE")]
    pub recipients_files: Vec<PathBuf>,
}

impl From<&EncryptArgs> for EncryptOptions {
    fn from(args: &EncryptArgs) -> Self {
        let EncryptArgs { recipients, recipients_files } = args.clone();
        Self { recipients, recipients_files }
    }
}

/// Keys for reading an encrypted archive.
#[derive(Clone, Debug, Default, ClapArgs)]
#[command(next_help_heading = "Keys")]
pub(crate) struct ReadKeyArgs {
    /// File with a private key (age identity) that decrypts the backup; can be repeated [default:
    /// REKINDLE_IDENTITY, a colon-separated list]
    #[arg(long = "identity", value_name = "FILE")]
    pub identities: Vec<PathBuf>,
    /// Expected fingerprint of the archive's keys. An archive with other keys is refused.
    #[arg(long, value_name = "FINGERPRINT", value_parser = parse_fingerprint)]
    pub fingerprint: Option<Fingerprint>,
}

impl From<&ReadKeyArgs> for ReadKeyOptions {
    fn from(args: &ReadKeyArgs) -> Self {
        let ReadKeyArgs { identities, fingerprint } = args.clone();
        Self { identities, fingerprint }
    }
}

/// Keys for writing to an encrypted or signed archive.
#[derive(Clone, Debug, Default, ClapArgs)]
#[command(next_help_heading = "Keys")]
pub(crate) struct WriteKeyArgs {
    /// Signing key file, for an archive that accepts only signed backups [default:
    /// REKINDLE_SIGNING_KEY]
    #[arg(long, value_name = "FILE")]
    pub signing_key: Option<PathBuf>,
    /// Expected fingerprint of the archive's keys, as printed by archive init or archive rekey
    /// [default: the fingerprint that this host recorded when it first saved to the archive]
    #[arg(long, value_name = "FINGERPRINT", value_parser = parse_fingerprint)]
    pub fingerprint: Option<Fingerprint>,
}

impl From<&WriteKeyArgs> for WriteKeyOptions {
    fn from(args: &WriteKeyArgs) -> Self {
        let WriteKeyArgs { signing_key, fingerprint } = args.clone();
        Self { signing_key, fingerprint }
    }
}

/// Keys for continuous backup to encrypted or signed archives.
#[derive(Clone, Debug, Default, ClapArgs)]
#[command(next_help_heading = "Keys")]
pub(crate) struct CaptureKeyArgs {
    /// Signing key file, for archives that accept only signed backups [default:
    /// REKINDLE_SIGNING_KEY]
    #[arg(long, value_name = "FILE")]
    pub signing_key: Option<PathBuf>,
    /// Expected fingerprint of the archive's keys, as printed by archive init or archive rekey.
    /// With several archives, give ARCHIVE=FINGERPRINT for each [default: the fingerprint that this
    /// host recorded when it first saved to the archive]
    #[arg(long = "fingerprint", value_name = "[ARCHIVE=]FINGERPRINT", value_parser = parse_archive_fingerprint)]
    pub fingerprints: Vec<(Option<String>, Fingerprint)>,
}

impl From<&CaptureKeyArgs> for CaptureKeyOptions {
    fn from(args: &CaptureKeyArgs) -> Self {
        let CaptureKeyArgs { signing_key, fingerprints } = args.clone();
        Self { signing_key, fingerprints }
    }
}

pub(crate) fn parse_recipient(text: &str) -> Result<Recipient, String> {
    text.parse().map_err(|error: rekindle_archive::KeyError| error.to_string())
}

pub(crate) fn parse_signer(text: &str) -> Result<Signer, String> {
    text.parse().map_err(|error: rekindle_archive::KeyError| error.to_string())
}

fn parse_archive_fingerprint(text: &str) -> Result<(Option<String>, Fingerprint), String> {
    match text.rsplit_once('=') {
        Some((place, text)) => Ok((Some(place.to_owned()), parse_fingerprint(text)?)),
        None => Ok((None, parse_fingerprint(text)?)),
    }
}

pub(crate) fn parse_fingerprint(text: &str) -> Result<Fingerprint, String> {
    Fingerprint::parse(text)
        .ok_or_else(|| "expected a fingerprint of 64 hexadecimal digits".to_owned())
}
