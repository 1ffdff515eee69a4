//! Finds certificates and their expiry times in host files.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use rekindle_archive::format::files::{FileKind, HostFilesBackup};
use rekindle_protocol::host_files::Certificate;
use x509_parser::pem::Pem;

/// The fields of a kubeconfig that hold certificates.
const KUBECONFIG_FIELDS: [&str; 2] = ["client-certificate-data:", "certificate-authority-data:"];
/// Maximum number of certificates to inspect per file. A CA bundle can have hundreds.
const PER_FILE_MAX: usize = 4;

/// Returns the certificates in PEM files and kubeconfigs. Data that cannot be parsed is skipped.
pub fn certificates(files: &HostFilesBackup) -> Vec<Certificate> {
    let mut found = Vec::new();
    for entry in &files.entries {
        let FileKind::File(bytes) = &entry.kind else { continue };
        found.extend(certificates_in_file(&entry.path, bytes));
    }
    found
}

/// Returns the certificates in the contents of the PEM file or kubeconfig at `path`.
pub fn certificates_in_file(path: &str, bytes: &[u8]) -> Vec<Certificate> {
    let all = plain_and_embedded_pems(bytes).into_iter().take(PER_FILE_MAX);
    all.filter_map(|pem| parse_certificate(path, &pem)).collect()
}

pub(super) fn plain_and_embedded_pems(bytes: &[u8]) -> Vec<Pem> {
    let text = String::from_utf8_lossy(bytes);
    let values = text.lines().filter_map(|line| {
        let line = line.trim();
        KUBECONFIG_FIELDS.iter().find_map(|field| line.strip_prefix(field))
    });
    let embedded = values.filter_map(|value| STANDARD.decode(value.trim()).ok());
    let all = std::iter::once(bytes.to_vec()).chain(embedded);
    all.flat_map(|bytes| Pem::iter_from_buffer(&bytes).map_while(Result::ok).collect::<Vec<_>>())
        .collect()
}

fn parse_certificate(path: &str, pem: &Pem) -> Option<Certificate> {
    let x509 = (pem.label == "CERTIFICATE").then(|| pem.parse_x509().ok())??;
    let not_after = Timestamp::from_second(x509.validity().not_after.timestamp()).ok()?;
    Some(Certificate { path: path.to_owned(), subject: x509.subject().to_string(), not_after })
}
