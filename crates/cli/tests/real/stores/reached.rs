//! Reaching object storage through a proxy, and with temporary cloud credentials.

use crate::harness::{done, failed};
use crate::stores::command::{endpoint, verbose, with_bucket};
use rekindle_testkit::certs::{Ca, CertFiles, Leaf, Openssl};
use rekindle_testkit::stores::Minio;
use std::io::{BufRead, BufReader, Read, Write, copy};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, Sender, channel};

/// A server on a loopback port; the thread ends with the test.
fn serve(each: impl Fn(TcpStream) + Send + 'static) -> String {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || listener.incoming().map_while(Result::ok).for_each(each));
    url
}

/// The lines of a request up to its body.
fn head(from: &mut impl BufRead) -> Vec<String> {
    let lines = from.lines().map_while(Result::ok);
    lines.take_while(|line| !line.is_empty()).collect()
}

/// Starts a proxy that tunnels to any requested address, and reports each address.
fn proxy() -> (String, Receiver<String>) {
    let (tell, asked) = channel();
    let connect = |client: TcpStream, tell: Sender<String>| -> std::io::Result<()> {
        let mut from_client = BufReader::new(client.try_clone()?);
        let head = head(&mut from_client);
        let target = head[0].strip_prefix("CONNECT ").expect("a way, and no more, is asked for");
        let target = target.split(' ').next().unwrap().to_owned();
        let mut server = TcpStream::connect(&target)?;
        let _ = tell.send(target);
        (&client).write_all(b"HTTP/1.1 200 OK\r\n\r\n")?;
        let mut to_server = server.try_clone()?;
        std::thread::spawn(move || {
            let _ = copy(&mut from_client, &mut to_server);
            let _ = to_server.shutdown(Shutdown::Write);
        });
        copy(&mut server, &mut &client).map(drop)
    };
    let url = serve(move |client| {
        let tell = tell.clone();
        std::thread::spawn(move || connect(client, tell));
    });
    (url, asked)
}

/// Starts a proxy that forwards all requests to `server`, and reports their heads.
fn proxy_before(server: String) -> (String, Receiver<String>) {
    let (tell, asked) = channel();
    let pass = |client: TcpStream, server: String, tell: Sender<String>| -> std::io::Result<()> {
        let mut from_client = BufReader::new(client.try_clone()?);
        let head = head(&mut from_client);
        let _ = tell.send(head.join("\n"));
        let mut server = TcpStream::connect(server)?;
        // Allow one request per connection, because the next may be for another host.
        let head = head.join("\r\n") + "\r\nConnection: close\r\n\r\n";
        server.write_all(head.as_bytes())?;
        let mut to_server = server.try_clone()?;
        std::thread::spawn(move || copy(&mut from_client, &mut to_server));
        copy(&mut server, &mut &client)?;
        client.shutdown(Shutdown::Both)
    };
    let url = serve(move |client| {
        let (server, tell) = (server.clone(), tell.clone());
        std::thread::spawn(move || pass(client, server, tell));
    });
    (url, asked)
}

/// The bucket is part of the host name, which only the proxy can resolve. The proxy also shows that
/// each upload carries a checksum.
#[test]
fn connects_with_virtual_hosted_addressing() {
    let minio = Minio::start();
    let bucket = minio.bucket("bucket");
    let at = bucket.endpoint_url.strip_prefix("http://").unwrap().to_owned();
    let host = format!("store.test:{}", at.rsplit(':').next().unwrap());
    let (url, asked) = proxy_before(at);
    let archive = |words: &[&str]| {
        let mut command = with_bucket(&bucket);
        command.arg("archive").args(words).arg(bucket.url("x"));
        command.args([&format!("--endpoint-url=http://{host}"), "--virtual-host-style"]);
        command.env_remove("NO_PROXY").env("HTTP_PROXY", &url);
        command
    };
    done(archive(&["init", "--unencrypted"]));
    done(archive(&["stats"]));
    let (asked, own) = (asked.try_iter().collect::<Vec<_>>(), format!(" http://bucket.{host}/"));
    assert!(!asked.is_empty() && asked.iter().all(|it| it.contains(&own)), "{asked:?}");
    let created: Vec<_> = asked.iter().filter(|it| it.starts_with("PUT ")).collect();
    assert!(!created.is_empty());
    assert!(created.iter().all(|it| it.contains("\nx-amz-checksum-sha256: ")), "{created:?}");
    done(with_bucket(&bucket).args(["archive", "stats", &bucket.url("x"), &endpoint(&bucket)]));
}

#[test]
fn connects_through_proxy() {
    let ca = Ca::new("store-ca");
    let minio = Minio::start_tls(&ca.issue("minio", &Leaf::server()));
    let bucket = minio.bucket("bucket");
    let at = bucket.endpoint_url.strip_prefix("https://").unwrap();
    let (url, asked) = proxy();
    let archive = |words: &[&str]| {
        let mut command = with_bucket(&bucket);
        command.arg("archive").args(words).args([&bucket.url("x"), &endpoint(&bucket)]);
        command.arg(format!("--store-cacert={}", ca.path().display()));
        command.env_remove("NO_PROXY").env("HTTPS_PROXY", &url);
        command
    };
    done(archive(&["init", "--unencrypted"]));
    let asked_for: Vec<_> = asked.try_iter().collect();
    assert!(!asked_for.is_empty() && asked_for.iter().all(|it| it == at), "{asked_for:?}");
    // Hosts in `NO_PROXY` are contacted directly.
    done(archive(&["stats"]).env("NO_PROXY", "127.0.0.1"));
    done(archive(&["stats"]).env("NO_PROXY", format!("example.invalid,{at}")));
    assert_eq!(asked.try_iter().count(), 0);
    let nobody = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap().local_addr().unwrap();
    let told = failed(5, archive(&["stats"]).env("HTTPS_PROXY", format!("http://{nobody}")));
    assert!(told.contains("cannot connect to") && told.contains("what to do: "), "{told}");
}

/// A certificate as `openssl req -x509` makes it, with `CA:TRUE`.
fn self_signed(pki: &Openssl, name: &str) -> CertFiles {
    pki.issue(name, "P-256", name, &format!("{} {}", Openssl::CA, Openssl::SERVER))
}

#[test]
fn trusts_a_self_signed_server_certificate() {
    let pki = Openssl::default();
    let own = self_signed(&pki, "minio");
    let minio = Minio::start_tls(&own);
    let bucket = minio.bucket("bucket");
    let init = |trusted: &CertFiles| {
        let mut command = with_bucket(&bucket);
        command.args(["archive", "init", "--unencrypted", &bucket.url("x"), &endpoint(&bucket)]);
        command.arg("--store-cacert").arg(&trusted.cert);
        command
    };
    let told = failed(1, init(&self_signed(&pki, "minio.other")));
    assert!(told.contains("unknown authority"), "{told}");
    done(init(&own));
}

/// MinIO stands in for the API server: its error response shows that the handshake succeeded.
#[test]
fn the_kubernetes_client_has_the_same_rules() {
    let pki = Openssl::default();
    let own = self_signed(&pki, "api");
    let minio = Minio::start_tls(&own);
    let server = minio.bucket("bucket").endpoint_url;
    let (url, asked) = proxy();
    let request = |trusted: &CertFiles, no_proxy: &str| {
        let config = serde_json::json!({
            "current-context": "a",
            "contexts": [{"name": "a", "context": {"cluster": "a"}}],
            "clusters": [{"name": "a", "cluster": {"server": server, "certificate-authority": trusted.cert}}],
        });
        std::fs::write(pki.path("kubeconfig"), config.to_string()).unwrap();
        let mut command = verbose();
        command.args(["operator", "backup", "a", "--kubeconfig"]).arg(pki.path("kubeconfig"));
        command.env_remove("RUST_LOG").env("HTTPS_PROXY", &url).env("NO_PROXY", no_proxy);
        String::from_utf8(command.output().unwrap().stderr).unwrap()
    };
    let has_response = |told: &str| told.contains("<Error>");
    let told = request(&own, server.strip_prefix("https://").unwrap());
    assert!(has_response(&told) && asked.try_iter().count() == 0, "{told}");
    let told = request(&own, "");
    assert!(has_response(&told) && asked.try_iter().count() > 0, "{told}");
    let told = request(&self_signed(&pki, "api.other"), "*");
    assert!(!has_response(&told), "{told}");
}

/// Temporary credentials for a role, as AWS STS returns them.
const GIVEN: &str = "<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials>\
    <AccessKeyId>canary-key</AccessKeyId><SecretAccessKey>canary-secret</SecretAccessKey>\
    <SessionToken>canary-session</SessionToken><Expiration>2999-01-01T00:00:00Z</Expiration></Credentials>\
    </AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>";

/// The same credentials, as the EC2 metadata service returns them.
const GIVEN_TO_MACHINE: &str = r#"{"Code": "Success", "AccessKeyId": "canary-key", "SecretAccessKey": "canary-secret",
    "Token": "canary-session", "Expiration": "2999-01-01T00:00:00Z"}"#;

/// Starts a mock that issues credentials for a web identity token or an instance. It also acts as
/// an empty store that requires them.
fn cloud() -> String {
    let answer = |head: &[String]| -> (&str, &str) {
        let has = |text: &str| head.iter().any(|line| line.contains(text));
        match &head[0] {
            it if it.starts_with("POST ") && it.contains("WebIdentityToken=canary-token") => {
                assert!(has("Action=AssumeRoleWithWebIdentity") && has("RoleArn=arn"), "{head:?}");
                ("200 OK", GIVEN)
            }
            it if it.starts_with("PUT /latest/api/token ") => ("200 OK", "canary-machine"),
            it if it.contains("/meta-data/iam/security-credentials") => {
                assert!(has("x-aws-ec2-metadata-token: canary-machine"), "{head:?}");
                let is_role = it.contains("/backup ");
                ("200 OK", if is_role { GIVEN_TO_MACHINE } else { "backup" })
            }
            it if it.starts_with("POST ") => (
                "400 Bad Request",
                "<ErrorResponse><Error><Code>ExpiredTokenException</Code><Message>it is over</Message></Error>\
                 </ErrorResponse>",
            ),
            _ if has("x-amz-security-token: canary-session") && has("Credential=canary-key/") => {
                ("404 Not Found", "<Error><Code>NoSuchKey</Code></Error>")
            }
            _ => ("403 Forbidden", "<Error><Code>AccessDenied</Code></Error>"),
        }
    };
    serve(move |client| {
        let mut from = BufReader::new(&client);
        let (status, body) = answer(&head(&mut from));
        let length = body.len();
        let head =
            format!("HTTP/1.1 {status}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n");
        let _ = (&client).write_all((head + body).as_bytes());
        let _ = client.shutdown(Shutdown::Write);
        // Read the whole request, or closing the socket may discard the response.
        let _ = from.read_to_end(&mut Vec::new());
    })
}

#[test]
fn authenticates_with_web_identity() {
    let (cloud, directory) = (cloud(), tempfile::tempdir().unwrap());
    let token = directory.path().join("token");
    let list = || {
        let mut command = verbose();
        command.args(["archive", "list", "s3://bucket/x", "--endpoint-url", &cloud]);
        command.env("AWS_WEB_IDENTITY_TOKEN_FILE", &token).env("AWS_ENDPOINT_URL_STS", &cloud);
        command.env("AWS_ROLE_ARN", "arn:aws:iam::1:role/backup").env("AWS_REGION", "eu-west-1");
        command
    };
    std::fs::write(&token, "canary-token").unwrap();
    let told = failed(6, list());
    assert!(told.contains("no archive found at s3://bucket/x"), "{told}");
    std::fs::write(&token, "canary-old").unwrap();
    let told = failed(1, list());
    assert!(told.contains("ExpiredTokenException") && told.contains("what to do: "), "{told}");
}

#[test]
fn authenticates_with_instance_role() {
    let cloud = cloud();
    let mut list = verbose();
    list.args(["archive", "list", "s3://bucket/x", "--endpoint-url", &cloud]);
    list.env_remove("AWS_EC2_METADATA_DISABLED");
    let told = failed(6, list.env("AWS_METADATA_ENDPOINT", &cloud).env("AWS_REGION", "eu-west-1"));
    assert!(told.contains("no archive found at s3://bucket/x"), "{told}");
}
