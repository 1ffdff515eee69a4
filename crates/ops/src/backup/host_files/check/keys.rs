//! Finds the private keys that do not belong to their certificates.

use super::files::is_old_copy;
use super::{SavedFiles, SavedHost};
use crate::backup::host_files::needs::{KeyPair, PemSource};
use crate::backup::host_files::tree::FileTree;
use rekindle_client::public_key_of;
use rekindle_protocol::host_files::{Gap, GapKind};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use x509_parser::pem::Pem;

/// How the names of a key and of its certificate or public key end, if no setting pairs them.
const NAME_PAIRS: [(&str, &str); 3] = [(".key", ".crt"), (".key", ".pub"), ("-key.pem", ".pem")];

pub(super) fn mismatched_keys(host: &SavedHost, saved: &SavedFiles) -> Vec<Gap> {
    let named = &saved.needs.key_pairs;
    let by_name = pairs_by_name(saved);
    let faults = named.iter().map(|pair| (pair, compare(saved, pair)));
    // Without a setting that pairs them, two files with such names need not be a pair at all.
    let mismatches = by_name
        .iter()
        .map(|pair| (pair, compare(saved, pair).filter(|fault| *fault == Fault::Mismatch)));
    let mut gaps = Vec::new();
    for (pair, fault) in faults.chain(mismatches) {
        let Some((fault, certificate)) = fault.zip(pair.certificates.first()) else { continue };
        let (key, certificate) = (&pair.key.path, &certificate.path);
        let (path, problem) = match fault {
            Fault::Mismatch if key == certificate => {
                (key, "has a private key that does not match its certificate".to_owned())
            }
            Fault::Mismatch => (key, format!("does not match {}", certificate.display())),
            Fault::NoKey => (key, "has no valid private key".to_owned()),
            Fault::NoCertificate => (certificate, "has no valid certificate".to_owned()),
        };
        let message = format!("{} of host {} {problem}", path.display(), host.name);
        let gap = host.gap(GapKind::KeyMismatch, path, message);
        if !gaps.contains(&gap) {
            gaps.push(gap);
        }
    }
    gaps
}

/// The keys that no setting pairs, each with the file beside it that has the same stem.
fn pairs_by_name(saved: &SavedFiles) -> Vec<KeyPair> {
    let named = saved.needs.key_pairs.iter().filter_map(|it| saved.tree().resolve(&it.key.path));
    let named: BTreeSet<_> = named.collect();
    let file = |path: PathBuf| PemSource { path, embedded: None };
    let mut pairs = Vec::new();
    for entry in &saved.backup.entries {
        let key = Path::new(&entry.path);
        for (key_ending, ending) in NAME_PAIRS {
            let Some(stem) = entry.path.strip_suffix(key_ending) else { continue };
            let other = PathBuf::from(format!("{stem}{ending}"));
            if saved.tree().get(&other).is_some()
                && !named.contains(key)
                && !is_old_copy(saved, key)
            {
                pairs.push(KeyPair { key: file(key.to_owned()), certificates: vec![file(other)] });
            }
        }
    }
    pairs
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fault {
    Mismatch,
    NoKey,
    NoCertificate,
}

/// Compares a key with its certificates. `None` if it matches one, or if a file is missing or of a
/// kind that cannot be compared.
fn compare(saved: &SavedFiles, pair: &KeyPair) -> Option<Fault> {
    let read = |it: &PemSource| it.embedded.clone().or_else(|| saved.tree().read(&it.path));
    let key = read(&pair.key)?;
    let blocks: Vec<_> = pair.certificates.iter().map(read).collect::<Option<_>>()?;
    let mut blocks: Vec<_> = blocks.iter().flat_map(|bytes| pems(bytes)).collect();
    // A file with both is also named as the certificate. Its key must not match itself.
    if blocks.iter().any(|pem| pem.label == "CERTIFICATE") {
        blocks.retain(|pem| !is_private(pem));
    }
    let public: Vec<_> = blocks.iter().filter_map(public_key).collect();
    let private = pems(&key).into_iter().find(is_private);
    let is_encrypted = key.windows(9).any(|window| window == b"ENCRYPTED");
    match private {
        None if is_encrypted || public.is_empty() => None,
        None => Some(Fault::NoKey),
        Some(private) => {
            let own = public_key(&private)?;
            if public.is_empty() {
                return Some(Fault::NoCertificate);
            }
            // A PKCS #1 public key is the end of a SubjectPublicKeyInfo.
            (!public.iter().any(|other| own.ends_with(other))).then_some(Fault::Mismatch)
        }
    }
}

pub(super) fn pems(bytes: &[u8]) -> Vec<Pem> {
    Pem::iter_from_buffer(bytes).map_while(Result::ok).collect()
}

fn is_private(pem: &Pem) -> bool {
    pem.label.ends_with("PRIVATE KEY")
}

/// The public key of a certificate, a public key or a private key.
fn public_key(pem: &Pem) -> Option<Vec<u8>> {
    match pem.label.as_str() {
        "CERTIFICATE" => Some(pem.parse_x509().ok()?.public_key().raw.to_vec()),
        "PUBLIC KEY" | "RSA PUBLIC KEY" => Some(pem.contents.clone()).filter(|it| !it.is_empty()),
        _ => is_private(pem).then(|| public_key_of(&pem.contents))?,
    }
}
