//! Test certificates: a certificate authority (CA), and valid and invalid leaf certificates.

use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::process::Command;

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, SanType,
};
use tempfile::TempDir;
use time::{Duration, OffsetDateTime};

/// A CA, and the directory that holds its certificate and all that it issued.
///
/// The directory is deleted on drop.
#[derive(Debug)]
pub struct Ca {
    dir: TempDir,
    issuer: Issuer<'static, KeyPair>,
}

/// A certificate and its private key, as PEM files.
#[derive(Debug, Clone)]
pub struct CertFiles {
    /// The certificate.
    pub cert: PathBuf,
    /// Its private key.
    pub key: PathBuf,
}

/// The contents of a leaf certificate. Start with [`Leaf::server`] or [`Leaf::client`].
#[derive(Debug, Clone)]
pub struct Leaf {
    common_name: String,
    names: Vec<String>,
    addresses: Vec<IpAddr>,
    not_before: OffsetDateTime,
    not_after: OffsetDateTime,
    purposes: Vec<ExtendedKeyUsagePurpose>,
}

impl Leaf {
    /// A certificate for a server on the loopback address, valid for a day.
    pub fn server() -> Self {
        Self {
            names: vec!["localhost".to_owned()],
            addresses: vec![Ipv4Addr::LOCALHOST.into()],
            ..Self::client("etcd-server")
        }
    }

    /// A client certificate. With certificate authentication, etcd uses `common_name` as the user
    /// name.
    pub fn client(common_name: &str) -> Self {
        let now = OffsetDateTime::now_utc();
        Self {
            common_name: common_name.to_owned(),
            names: Vec::new(),
            addresses: Vec::new(),
            not_before: now - Duration::hours(1),
            not_after: now + Duration::days(1),
            // etcd's own HTTP gateway uses the server's certificate as a client's, as kubeadm allows.
            purposes: vec![
                ExtendedKeyUsagePurpose::ServerAuth,
                ExtendedKeyUsagePurpose::ClientAuth,
            ],
        }
    }

    /// Restricts the certificate to client authentication.
    pub fn for_clients_alone(self) -> Self {
        Self { purposes: vec![ExtendedKeyUsagePurpose::ClientAuth], ..self }
    }

    /// Sets the IP addresses for which the certificate is valid.
    ///
    /// # Panics
    ///
    /// If an address is invalid.
    pub fn at<'a>(self, addresses: impl IntoIterator<Item = &'a str>) -> Self {
        let addresses = addresses.into_iter().map(|address| address.parse().unwrap()).collect();
        Self { addresses, ..self }
    }

    /// Replaces all names and addresses by one DNS name.
    pub fn named(self, name: &str) -> Self {
        Self { names: vec![name.to_owned()], addresses: Vec::new(), ..self }
    }

    /// Sets the expiry to one hour ago.
    pub fn expired(self) -> Self {
        let now = OffsetDateTime::now_utc();
        Self { not_before: now - Duration::days(2), not_after: now - Duration::hours(1), ..self }
    }

    /// Makes it valid only from tomorrow on.
    pub fn not_yet_valid(self) -> Self {
        let now = OffsetDateTime::now_utc();
        Self { not_before: now + Duration::days(1), not_after: now + Duration::days(2), ..self }
    }

    /// Makes the certificate valid for long enough that no health check warns about it.
    pub fn valid_for_a_year(self) -> Self {
        Self { not_after: OffsetDateTime::now_utc() + Duration::days(365), ..self }
    }

    fn params(&self) -> CertificateParams {
        let mut params = CertificateParams::new(self.names.clone()).expect("names are ASCII");
        params.distinguished_name.push(DnType::CommonName, &self.common_name);
        params.subject_alt_names.extend(self.addresses.iter().copied().map(SanType::IpAddress));
        params.not_before = self.not_before;
        params.not_after = self.not_after;
        params.key_usages =
            vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyEncipherment];
        params.extended_key_usages.clone_from(&self.purposes);
        params
    }
}

impl Ca {
    /// A new authority called `common_name`.
    pub fn new(common_name: &str) -> Self {
        let dir = TempDir::with_prefix("rekindle-ca-").expect("a temporary directory");
        let key = KeyPair::generate().expect("a key");
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, common_name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let cert = params.self_signed(&key).expect("a self-signed certificate");
        write(&dir.path().join("ca.crt"), &cert.pem());
        Self { dir, issuer: Issuer::new(params, key) }
    }

    /// The authority's own certificate, a PEM file.
    pub fn path(&self) -> PathBuf {
        self.dir.path().join("ca.crt")
    }

    /// Signs `leaf` and writes it, with a new key, to files called after `file_name`.
    pub fn issue(&self, file_name: &str, leaf: &Leaf) -> CertFiles {
        let key = KeyPair::generate().expect("a key");
        let cert = leaf.params().signed_by(&key, &self.issuer).expect("a signed certificate");
        let files = CertFiles {
            cert: self.dir.path().join(format!("{file_name}.crt")),
            key: self.dir.path().join(format!("{file_name}.key")),
        };
        write(&files.cert, &cert.pem());
        write(&files.key, &key.serialize_pem());
        files
    }
}

/// Certificates from the `openssl` command, for the key types and formats that rcgen cannot make.
///
/// The directory with the files is deleted on drop.
#[derive(Debug)]
pub struct Openssl {
    dir: TempDir,
}

impl Default for Openssl {
    fn default() -> Self {
        Self { dir: TempDir::with_prefix("rekindle-openssl-").expect("a temporary directory") }
    }
}

impl Openssl {
    /// The extensions of a CA.
    pub const CA: &str = "basicConstraints=critical,CA:TRUE";
    /// The extensions of a server on the loopback address.
    pub const SERVER: &str = "subjectAltName=IP:127.0.0.1";

    /// Creates `NAME.key` and `NAME.crt`. The common name is `name` up to its first dot.
    ///
    /// `key` is a curve (`P-521`), `rsa:BITS` or `ed25519`. `signer` is the issuer's name, which is
    /// `name` for a self-signed certificate, followed by options such as `-sha512`. `extensions`
    /// are separated by spaces. Without any, OpenSSL before 3.2 writes X.509 version 1.
    pub fn issue(&self, name: &str, key: &str, signer: &str, extensions: &str) -> CertFiles {
        let curve = if key.starts_with("P-") { "ec -pkeyopt ec_paramgen_curve:" } else { "" };
        let common_name = name.split('.').next().unwrap_or(name);
        self.run(&format!(
            "req -new -nodes -newkey {curve}{key} -subj /CN={common_name} -keyout {name}.key -out csr"
        ));
        let (issuer, options) = signer.split_once(' ').unwrap_or((signer, ""));
        let signer = if issuer == name {
            format!("-signkey {name}.key")
        } else {
            format!("-CA {issuer}.crt -CAkey {issuer}.key -CAcreateserial")
        };
        write(&self.path("extensions"), &extensions.replace(' ', "\n"));
        let extensions = if extensions.is_empty() { "" } else { "-extfile extensions" };
        self.run(&format!(
            "x509 -req -in csr -days 2 {signer} {options} {extensions} -out {name}.crt"
        ));
        CertFiles {
            cert: self.path(&format!("{name}.crt")),
            key: self.path(&format!("{name}.key")),
        }
    }

    /// Runs `openssl` in the directory, with `arguments` split at spaces. Panics if it fails.
    pub fn run(&self, arguments: &str) {
        let mut command = Command::new("openssl");
        command.args(arguments.split_whitespace()).current_dir(self.dir.path());
        let output = command.output().expect("the openssl command is installed");
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "openssl {arguments}: {stderr}");
    }

    /// Concatenates the files `parts` into the file `name`.
    pub fn join(&self, name: &str, parts: &[&str]) -> PathBuf {
        let read = |part: &&str| fs::read_to_string(self.path(part)).expect("a PEM file");
        write(&self.path(name), &parts.iter().map(read).collect::<String>());
        self.path(name)
    }

    /// The path of a file in the directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }
}

fn write(path: &Path, text: &str) {
    fs::write(path, text)
        .unwrap_or_else(|error| panic!("cannot write {}: {error}", path.display()));
}
