//! Handshakes in memory, with TLS 1.2 and TLS 1.3.

use rekindle_net::tls::ALGORITHMS;
use rekindle_testkit::certs::{Ca, CertFiles, Leaf, Openssl};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConnection, Connection, RootCertStore, ServerConfig, ServerConnection};

use super::*;

const CA: &str = Openssl::CA;
const SERVER: &str = Openssl::SERVER;
const HOST: &str = "127.0.0.1";
const UNKNOWN: &str = "is signed by an unknown authority";

fn trusting(path: &Path) -> TlsFiles {
    TlsFiles { ca_cert: Some(path.to_owned()), ..TlsFiles::default() }
}

fn insecure() -> TlsFiles {
    TlsFiles { insecure_skip_verify: true, ..TlsFiles::default() }
}

fn identity(files: &CertFiles) -> CertifiedKey {
    load_identity(&files.cert, &files.key).unwrap()
}

fn transfer(from: &mut Connection, to: &mut Connection) -> Result<(), rustls::Error> {
    let mut bytes = Vec::new();
    while from.wants_write() {
        from.write_tls(&mut bytes).unwrap();
    }
    let mut rest = bytes.as_slice();
    while !rest.is_empty() {
        to.read_tls(&mut rest).unwrap();
        to.process_new_packets()?;
    }
    Ok(())
}

/// Expects success if `want` is empty, otherwise an error message that contains it. If the client
/// has a certificate, the server verifies it against the client's CA file.
#[track_caller]
fn check(server: &CertifiedKey, files: &TlsFiles, want: &str) {
    let provider = Arc::new(CryptoProvider {
        signature_verification_algorithms: ALGORITHMS,
        ..rustls::crypto::ring::default_provider()
    });
    let tls = files.load().unwrap();
    for version in [&TLS12, &TLS13] {
        let builder = ServerConfig::builder_with_provider(Arc::clone(&provider));
        let builder = builder.with_protocol_versions(&[version]).unwrap();
        let builder = if let (Some(_), Some(ca)) = (&files.cert, &files.ca_cert) {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(certificates(FileRole::CaCert, ca).unwrap());
            let verifier =
                WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone());
            builder.with_client_cert_verifier(verifier.build().unwrap())
        } else {
            builder.with_no_client_auth()
        };
        let config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(server.clone())));
        let mut server = Connection::from(ServerConnection::new(Arc::new(config)).unwrap());
        let (config, seen) = tls.for_one_connection();
        let name = ServerName::try_from(HOST).unwrap();
        let mut client = Connection::from(ClientConnection::new(config, name).unwrap());
        let result = (0..3).try_for_each(|_| {
            transfer(&mut client, &mut server)?;
            transfer(&mut server, &mut client)
        });
        match result.map_err(|error| handshake_fault(&error, &tls, &seen, HOST).to_string()) {
            Ok(()) => assert!(want.is_empty() && !client.is_handshaking(), "{version:?}: {want}"),
            Err(got) => assert!(!want.is_empty() && got.contains(want), "{version:?}: {got}"),
        }
    }
}

#[test]
fn every_signature_algorithm_is_verified() {
    let pki = Openssl::default();
    let hashes = ["-sha256", "-sha384", "-sha512"];
    let rsa = ["-sha512", "-sha256 -sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:digest"];
    let table: [(&str, &[&str]); 5] = [
        ("P-256", &hashes),
        ("P-384", &hashes),
        ("P-521", &hashes),
        ("ed25519", &[""]),
        ("rsa:2048", &rsa),
    ];
    for (key, options) in table {
        let files = trusting(&pki.issue("ca", key, "ca", CA).cert);
        for option in options {
            let mut server =
                identity(&pki.issue("server", "P-256", &format!("ca {option}"), SERVER));
            check(&server, &files, "");
            let mut damaged = server.cert[0].to_vec();
            *damaged.last_mut().unwrap() ^= 1;
            server.cert = vec![damaged.into()];
            check(&server, &files, UNKNOWN);
        }
    }
}

#[test]
fn every_key_type_signs_handshakes() {
    let pki = Openssl::default();
    let ca = pki.issue("ca", "P-256", "ca", CA).cert;
    // ring cannot sign with an RSA key of this size.
    for key in ["P-256", "P-384", "P-521", "ed25519", "rsa:2176"] {
        let own = pki.issue("own", key, "ca", SERVER);
        let server = identity(&own);
        check(&server, &TlsFiles { cert: Some(own.cert), key: Some(own.key), ..trusting(&ca) }, "");

        let other = identity(&pki.issue("other", key, "ca", SERVER));
        let without_key = CertifiedKey::new(server.cert, other.key);
        check(&without_key, &insecure(), "did not prove that it has the private key");
    }
}

#[test]
fn the_servers_own_certificate_as_ca_file() {
    let pki = Openssl::default();
    pki.issue("ca", "P-256", "ca", CA);
    for (signer, extensions, want) in [
        ("server", SERVER, ""),
        ("server", "subjectAltName=IP:127.0.0.1 basicConstraints=CA:TRUE", ""),
        ("ca", SERVER, ""),
        ("server", "subjectAltName=IP:127.0.0.2", "not for 127.0.0.1"),
        ("server", "subjectAltName=IP:127.0.0.1 extendedKeyUsage=clientAuth", "serverAuth"),
        ("server", "subjectAltName=IP:127.0.0.1 1.2.3.4=critical,DER:0500", "critical extension"),
        ("server", CA, "no subject alternative names"),
        ("server", "", "no subject alternative names"),
    ] {
        let files = pki.issue("server", "P-256", signer, extensions);
        check(&identity(&files), &trusting(&files.cert), want);
        if want.is_empty() {
            let same_subject = pki.issue("server.other", "P-256", "server.other", extensions);
            check(&identity(&files), &trusting(&same_subject.cert), UNKNOWN);
        }
    }
    let ca = Ca::new("ca");
    for (leaf, want) in [
        (Leaf::server().expired(), "has expired"),
        (Leaf::server().not_yet_valid(), "not valid yet"),
    ] {
        let files = ca.issue("server", &leaf);
        check(&identity(&files), &trusting(&files.cert), want);
    }
}

#[test]
fn only_a_ca_issues_certificates() {
    let pki = Openssl::default();
    let constrained = "basicConstraints=CA:TRUE nameConstraints=permitted;IP:10.0.0.0/255.0.0.0";
    let server_and_ca = "subjectAltName=IP:127.0.0.1 basicConstraints=CA:TRUE";
    for (issuer, server, want) in [
        ("", SERVER, ""),
        (CA, server_and_ca, ""),
        (CA, "subjectAltName=IP:127.0.0.1 extendedKeyUsage=anyExtendedKeyUsage", ""),
        (SERVER, SERVER, "(not a CA)"),
        (SERVER, server_and_ca, "(not a CA)"),
        ("basicConstraints=CA:TRUE keyUsage=digitalSignature", SERVER, "(not a CA)"),
        (constrained, SERVER, "may not issue"),
        (constrained, server_and_ca, "CA:TRUE"),
    ] {
        let files = trusting(&pki.issue("ca", "P-256", "ca", issuer).cert);
        check(&identity(&pki.issue("server", "P-256", "ca", server)), &files, want);
    }
    let files = trusting(&pki.issue("ca", "P-256", "ca", CA).cert);
    for (extensions, want) in [(CA, ""), (SERVER, "its issuer is not a CA")] {
        pki.issue("middle", "P-521", "ca -sha512", extensions);
        let key = pki.issue("server", "P-256", "middle", SERVER).key;
        let cert = pki.join("chain", &["server.crt", "middle.crt"]);
        check(&identity(&CertFiles { cert, key }), &files, want);
    }
    check(&identity(&pki.issue("version1", "P-256", "ca", "")), &insecure(), "");
}

#[test]
fn a_root_is_checked_in_full_where_webpki_is_bypassed() {
    let pki = Openssl::default();
    let read = |path: &Path| certificates(FileRole::Cert, path).unwrap();
    let name = ServerName::try_from(HOST).unwrap();
    let in_36_hours = std::time::Duration::from_secs(UnixTime::now().as_secs() + 36 * 3600);
    let now = UnixTime::since_unix_epoch(in_36_hours);
    // The results are for an ordinary server certificate, and for those that webpki refuses.
    for (signer, root, ordinary, bypassing) in [
        ("ca", CA, true, true),
        ("ca", "", true, true),
        ("ca", "basicConstraints=CA:TRUE,pathlen:0", true, true),
        ("ca", "basicConstraints=CA:TRUE extendedKeyUsage=serverAuth", true, true),
        ("ca -days 1", CA, true, false),
        ("ca -days 1", "", true, false),
        ("ca", "basicConstraints=CA:TRUE extendedKeyUsage=clientAuth", true, false),
        ("ca", "basicConstraints=CA:TRUE 1.2.3.4=critical,DER:0500", true, false),
        (
            "ca",
            "basicConstraints=CA:TRUE nameConstraints=excluded;IP:127.0.0.0/255.0.0.0",
            false,
            false,
        ),
        ("ca", "basicConstraints=CA:TRUE keyUsage=digitalSignature", false, false),
        ("ca", "basicConstraints=CA:FALSE", false, false),
    ] {
        let trust = Trust::new(read(&pki.issue("ca", "P-256", signer, root).cert)).unwrap();
        for (extension, want) in [
            ("basicConstraints=CA:FALSE", ordinary),
            ("basicConstraints=CA:TRUE", bypassing),
            ("extendedKeyUsage=anyExtendedKeyUsage", bypassing),
        ] {
            let server = pki.issue("server", "P-256", "ca", &format!("{SERVER} {extension}"));
            let result = trust.verify(&read(&server.cert)[0], &[], &name, now);
            assert_eq!(result.is_ok(), want, "{signer}, {root}, {extension}: {result:?}");
        }
    }
}

#[test]
fn unsupported_algorithms_are_named() {
    let pki = Openssl::default();
    for (key, signer, want) in [
        ("rsa:1024", "ca", "\"CN=ca\" has a 1024-bit RSA key"),
        ("P-224", "ca", "\"CN=ca\" has a P-224 key"),
        ("P-256", "ca -sha1", "\"CN=server\" is signed with SHA-1"),
    ] {
        let files = trusting(&pki.issue("ca", key, "ca", CA).cert);
        check(&identity(&pki.issue("server", "P-256", signer, SERVER)), &files, want);
    }
    let weak = pki.issue("weak", "rsa:1024", "weak", SERVER);
    let error = load_identity(&weak.cert, &weak.key).unwrap_err();
    assert!(error.to_string().contains("a 1024-bit RSA key"), "{error}");

    use rustls::client::danger::ServerCertVerifier;
    let der = certificates(FileRole::Cert, &weak.cert).unwrap().remove(0);
    let name = ServerName::try_from(HOST).unwrap();
    Verifier::insecure().verify_server_cert(&der, &[], &name, &[], UnixTime::now()).unwrap_err();
}

#[test]
fn key_formats() {
    let pki = Openssl::default();
    pki.run("ecparam -name prime256v1 -out parameters");
    for key in ["P-256", "P-384", "P-521", "rsa:2048"] {
        let cert = pki.issue("client", key, "client", "").cert;
        pki.run("pkey -in client.key -traditional -out traditional");
        pki.join("after-parameters", &["parameters", "traditional"]);
        let mut names = vec!["client.key", "traditional", "after-parameters"];
        if key.starts_with("P-") {
            pki.run("ec -in client.key -no_public -out private-only");
            pki.run("pkcs8 -topk8 -nocrypt -in private-only -out private-only-pkcs8");
            names.extend(["private-only", "private-only-pkcs8"]);
        }
        for name in names {
            assert_eq!(load_identity(&cert, &pki.path(name)).err(), None, "{key} {name}");
        }
        let both = pki.join("both", &["traditional", "client.crt"]);
        assert_eq!(load_identity(&both, &both).err(), None, "{key}");

        for form in ["", "-traditional"] {
            pki.run(&format!(
                "pkey -in client.key {form} -aes128 -passout pass:test -out encrypted"
            ));
            let both = pki.join("both", &["encrypted", "client.crt"]);
            let want = file_error(FileRole::Key, &both, FileFault::EncryptedKey);
            assert_eq!(load_identity(&both, &both).err(), Some(want), "{key} {form}");
        }
    }
}
