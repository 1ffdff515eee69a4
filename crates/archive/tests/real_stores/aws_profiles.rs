//! AWS profiles, temporary credentials and the bucket's region, against MinIO and loopback mocks.

use rekindle_archive::{Location, Store, StoreErrorKind, StoreOptions};
use rekindle_testkit::stores::Minio;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpListener};
use std::sync::mpsc::{Receiver, channel};
use tempfile::TempDir;

const NO_SUCH_KEY: (u16, &str) = (404, "<Error><Code>NoSuchKey</Code></Error>");

/// A home directory with this `~/.aws/config`.
fn home(config: &str) -> TempDir {
    let home = tempfile::tempdir().unwrap();
    fs::create_dir(home.path().join(".aws")).unwrap();
    fs::write(home.path().join(".aws/config"), config).unwrap();
    home
}

/// Options with the metadata service disabled, unless `variables` enable it.
fn options(home: &TempDir, variables: &[(&str, &str)]) -> StoreOptions {
    let base = [("HOME", home.path().to_str().unwrap()), ("AWS_EC2_METADATA_DISABLED", "true")];
    let variables = base.iter().chain(variables).map(|(n, v)| ((*n).to_owned(), (*v).to_owned()));
    StoreOptions { variables: variables.collect(), ..StoreOptions::default() }
}

fn open(options: &StoreOptions) -> Store {
    Store::open(&Location::parse("s3://bucket/x").unwrap(), options).unwrap()
}

/// Starts a server that answers by the head of a request, and reports each head.
fn serve(answer: fn(&str) -> (u16, &'static str)) -> (String, Receiver<String>) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (sender, heads) = channel();
    std::thread::spawn(move || {
        for client in listener.incoming().map_while(Result::ok) {
            let mut reader = BufReader::new(&client);
            let lines = (&mut reader).lines().map_while(Result::ok);
            let head = lines.take_while(|line| !line.is_empty()).collect::<Vec<_>>().join("\n");
            let (status, body) = answer(&head);
            let _ = sender.send(head);
            let headers = format!("Content-Length: {}\r\nConnection: close", body.len());
            let _ = write!(&client, "HTTP/1.1 {status} X\r\n{headers}\r\n\r\n{body}");
            let _ = client.shutdown(Shutdown::Write);
            let _ = reader.read_to_end(&mut Vec::new());
        }
    });
    (url, heads)
}

#[test]
fn minio_accepts_a_profile_a_role_and_a_discovered_region() {
    let minio = Minio::start_in_region("eu-west-1");
    let bucket = minio.bucket("bucket");
    let value = |name: &str| &bucket.variables.iter().find(|(known, _)| known == name).unwrap().1;
    let (id, secret) = (value("AWS_ACCESS_KEY_ID"), value("AWS_SECRET_ACCESS_KEY"));
    let url = &bucket.endpoint_url;
    let home = home(&format!(
        "[default]\nendpoint_url = {url}\naws_access_key_id = {id}\naws_secret_access_key = {secret}\n\
         [profile role]\nendpoint_url = {url}\nregion = eu-west-1\nsource_profile = default\n\
         role_arn = arn:aws:iam::123456789012:role/backup\nexternal_id = a b&c\n"
    ));
    let default = options(&home, &[]);
    open(&default).create("a", b"object".to_vec()).unwrap();
    open(&default).modified("a").unwrap();
    let role = open(&options(&home, &[("AWS_PROFILE", "role")]));
    assert_eq!(&role.read("a", 100).unwrap()[..], b"object");
    assert_eq!(default.aws_profile_files(), [("AWS_CONFIG_FILE", home.path().join(".aws/config"))]);

    let fixed = StoreOptions { region: Some("us-west-2".to_owned()), ..default };
    let error = open(&fixed).read("a", 100).unwrap_err();
    assert_eq!(error.kind, StoreErrorKind::WrongRegion, "{error}");
    assert!(error.cause.contains("eu-west-1"), "{error}");
}

#[test]
fn the_region_is_discovered_once() {
    let (url, heads) = serve(|head| match head.contains("/garage/s3/") {
        true => NO_SUCH_KEY,
        false => {
            (400, "<Error><Code>AuthorizationHeaderMalformed</Code><Region>garage</Region></Error>")
        }
    });
    let home = home("[default]\naws_access_key_id = id\naws_secret_access_key = secret");
    let store = open(&options(&home, &[("AWS_ENDPOINT_URL", &url)]));
    for _ in 0..2 {
        assert_eq!(store.read("a", 100).unwrap_err().kind, StoreErrorKind::NotFound);
    }
    assert_eq!(heads.try_iter().filter(|head| head.contains("/us-east-1/s3/")).count(), 1);
}

#[test]
fn credential_process_is_cached_and_its_output_is_never_shown() {
    let (url, _) = serve(|head| match head.contains("x-amz-security-token: canary-token") {
        true => (403, "<Error><Code>AccessDenied</Code><Message>canary-token</Message></Error>"),
        false => NO_SUCH_KEY,
    });
    let home = home("[default]\ncredential_process = /bin/sh -c '/bin/cat \"$HOME/output\"'");
    let options = options(&home, &[("AWS_ENDPOINT_URL", &url)]);
    let check = |store: &Store, fields: &str, kind| {
        let keys = r#""AccessKeyId": "canary-id", "SecretAccessKey": "canary-secret""#;
        fs::write(home.path().join("output"), format!("{{{keys}, {fields}}}")).unwrap();
        let error = store.read("a", 100).unwrap_err();
        assert_eq!(error.kind, kind, "{error}");
        assert!(!error.to_string().contains("canary"), "{error}");
    };
    let store = open(&options);
    for invalid in
        [r#""Version": 2"#, r#""Version": "canary""#, r#""Version": 1, "SessionToken": "a\nb""#]
    {
        check(&store, invalid, StoreErrorKind::CredentialProcess);
    }
    let expired = r#""Version": 1, "Expiration": "2020-01-01T00:00:00+00:00""#;
    check(&store, expired, StoreErrorKind::ExpiredCredentials);
    check(&store, r#""Version": 1, "SessionToken": "canary-token""#, StoreErrorKind::Denied);
    check(&store, "not read again", StoreErrorKind::Denied);
}

#[test]
fn expired_container_credentials_are_renewed() {
    let (url, heads) = serve(|head| match head.contains("authorization: token") {
        true => (
            200,
            r#"{"AccessKeyId": "id", "SecretAccessKey": "s", "Token": "t", "Expiration": "2020-01-01T00:00:00Z"}"#,
        ),
        false => NO_SUCH_KEY,
    });
    let home = home("");
    let variables = [
        ("AWS_ENDPOINT_URL", url.as_str()),
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", url.as_str()),
        ("AWS_CONTAINER_AUTHORIZATION_TOKEN", "token"),
    ];
    let store = open(&options(&home, &variables));
    for _ in 0..2 {
        assert_eq!(store.read("a", 100).unwrap_err().kind, StoreErrorKind::NotFound);
        assert!(heads.try_iter().filter(|head| head.contains("authorization: token")).count() > 0);
    }
}

#[test]
fn missing_credentials_list_the_sources() {
    let (url, heads) = serve(|_| (404, ""));
    let home = home("");
    for (disabled, want) in [("true", "AWS_EC2_METADATA_DISABLED"), ("false", "HTTP 404")] {
        let variables = [
            ("AWS_ENDPOINT_URL", url.as_str()),
            ("AWS_EC2_METADATA_SERVICE_ENDPOINT", url.as_str()),
            ("AWS_EC2_METADATA_DISABLED", disabled),
        ];
        let error = open(&options(&home, &variables)).read("a", 100).unwrap_err();
        assert_eq!(error.kind, StoreErrorKind::NoCredentials, "{error}");
        for source in ["AWS_ACCESS_KEY_ID", "AWS_ROLE_ARN", ".aws/credentials", "container", want] {
            assert!(error.cause.contains(source), "{error}");
        }
        assert_eq!(heads.try_iter().count() == 0, disabled == "true");
    }
}
