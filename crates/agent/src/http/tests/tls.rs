//! Tests of client certificate authentication, with real TLS handshakes.

use super::serve_with_tls;
use rekindle_config::ServerTls;
use rekindle_testkit::certs::{Ca, CertFiles, Leaf};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::Arc;

fn client(authority: &Path, own: Option<&CertFiles>) -> ClientConfig {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(authority).unwrap()).unwrap();
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ClientConfig::builder_with_provider(provider);
    let builder = builder.with_safe_default_protocol_versions().unwrap();
    let builder = builder.with_root_certificates(roots);
    match own {
        None => builder.with_no_client_auth(),
        Some(files) => {
            let chain = vec![CertificateDer::from_pem_file(&files.cert).unwrap()];
            let key = PrivateKeyDer::from_pem_file(&files.key).unwrap();
            builder.with_client_auth_cert(chain, key).unwrap()
        }
    }
}

/// Returns the HTTP status of a request, or `None` if the server rejects the handshake.
fn status(address: SocketAddr, client: ClientConfig, header: &str) -> Option<String> {
    let name = "localhost".try_into().unwrap();
    let connection = ClientConnection::new(Arc::new(client), name).unwrap();
    let mut stream = StreamOwned::new(connection, TcpStream::connect(address).unwrap());
    let request = format!(
        "GET /api/v1/status HTTP/1.1\r\nHost: localhost:{}\r\n{header}Connection: close\r\n\r\n",
        address.port()
    );
    stream.write_all(request.as_bytes()).ok()?;
    let mut response = Vec::new();
    let _ = stream.read_to_end(&mut response);
    String::from_utf8_lossy(&response).split(' ').nth(1).map(str::to_owned)
}

#[test]
fn client_certificate_authenticates_named_user() {
    let (ca, other) = (Ca::new("ours"), Ca::new("untrusted"));
    let own = ca.issue("server", &Leaf::server());
    let tls = ServerTls { cert: own.cert, key: own.key, client_ca: Some(ca.path()) };
    let access = "access:
- {name: ops, certificate: operator}
- {name: looks, token: view-0123456789abcdef}
";
    let served = serve_with_tls(access, None, Some(tls));
    let ask = |certificate: Option<&CertFiles>, header: &str| {
        status(served.address, client(&ca.path(), certificate), header)
    };
    let of = |ca: &Ca, name: &str| ca.issue(name, &Leaf::client(name));
    assert_eq!(ask(Some(&of(&ca, "operator")), "").as_deref(), Some("200"));
    // Issued by the trusted CA, but not to a configured user.
    assert_eq!(ask(Some(&of(&ca, "stranger")), "").as_deref(), Some("401"));
    // A configured name, but issued by an untrusted CA.
    assert_eq!(ask(Some(&of(&other, "operator")), ""), None);
    assert_eq!(ask(None, "").as_deref(), Some("401"));
    let token = "Authorization: Bearer view-0123456789abcdef\r\n";
    assert_eq!(ask(None, token).as_deref(), Some("200"));
}

#[test]
fn changed_certificates_and_tokens_are_used_without_a_reload() {
    let (old_ca, new_ca) = (Ca::new("old"), Ca::new("new"));
    let own = old_ca.issue("server", &Leaf::server());
    let renewed = new_ca.issue("server", &Leaf::server());
    let token_file = own.cert.with_file_name("token");
    std::fs::write(&token_file, "first-0123456789abcdef").unwrap();
    let access = format!("access: [{{name: ops, token: 'file:{}'}}]", token_file.display());
    let tls = ServerTls { cert: own.cert.clone(), key: own.key.clone(), client_ca: None };
    let served = serve_with_tls(&access, None, Some(tls));
    let ask = |ca: &Ca, token: &str| {
        let header = format!("Authorization: Bearer {token}-0123456789abcdef\r\n");
        status(served.address, client(&ca.path(), None), &header)
    };
    assert_eq!(ask(&old_ca, "first").as_deref(), Some("200"));

    std::fs::copy(&renewed.cert, &own.cert).unwrap();
    assert_eq!(ask(&old_ca, "first").as_deref(), Some("200"), "the key has not arrived yet");
    std::fs::copy(&renewed.key, &own.key).unwrap();
    assert_eq!(ask(&new_ca, "first").as_deref(), Some("200"));

    std::fs::write(&token_file, "other-0123456789abcdef").unwrap();
    assert_eq!(ask(&new_ca, "first").as_deref(), Some("401"));
    assert_eq!(ask(&new_ca, "other").as_deref(), Some("200"));
}
