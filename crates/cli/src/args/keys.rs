//! Flags for an archive's encryption and signing keys.

use clap::Args as ClapArgs;
use rekindle_archive::{Recipient, Signer};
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
