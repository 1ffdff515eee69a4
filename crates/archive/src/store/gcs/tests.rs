//! Tests of the credential types against a loopback server that plays every service.

use super::executable::ALLOW_EXECUTABLES;
use crate::store::{Location, Store, StoreError, StoreErrorKind, StoreOptions};
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;

struct Cloud {
    url: String,
    directory: tempfile::TempDir,
    /// Each request as text, with a form body decoded.
    requests: Arc<Mutex<Vec<String>>>,
}

fn serve(stream: &TcpStream, requests: &Mutex<Vec<String>>) {
    let (mut reader, mut head) = (BufReader::new(stream), String::new());
    while reader.read_line(&mut head).unwrap() > 2 {}
    let len = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = String::new();
    reader.take(len.unwrap_or(0)).read_to_string(&mut body).unwrap();
    let form = form_urlencoded::parse(body.as_bytes()).map(|(n, v)| format!("{n}={v};"));
    requests.lock().push(head.clone() + &form.collect::<String>());
    let echo = json!({"error": "invalid_grant", "error_description": format!("rejected {body}")});
    let echo = echo.to_string().replace("urn%3Aietf%3Aparams%3Aoauth%3A", "");
    let (status, body) = match head.split(' ').nth(1).unwrap_or_default() {
        "/sts" => (200, r#"{"access_token": "federated", "expires_in": 3600}"#),
        "/sts-expired" => (200, r#"{"access_token": "federated", "expires_in": 0}"#),
        "/sts-echo" => (400, echo.as_str()),
        "/iam" => (200, r#"{"accessToken": "delegated", "expireTime": "2999-01-01T00:00:00Z"}"#),
        "/subject" => (200, r#"{"value": "from-url"}"#),
        "/session" => (200, "imds-session"),
        "/zone" => (200, "eu-west-1b"),
        "/roles" => (200, "role"),
        "/roles/role" => (200, r#"{"AccessKeyId": "ROLE", "SecretAccessKey": "s", "Token": "t"}"#),
        _ => (404, "<Error><Code>NoSuchKey</Code></Error>"),
    };
    let head =
        format!("HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: {}", body.len());
    write!(&mut { stream }, "{head}\r\n\r\n{body}").unwrap();
}

impl Cloud {
    fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let cloud = Self { url, directory: tempfile::tempdir().unwrap(), requests: Arc::default() };
        let requests = Arc::clone(&cloud.requests);
        std::thread::spawn(move || {
            listener.incoming().for_each(|it| serve(&it.unwrap(), &requests));
        });
        cloud
    }

    fn at(&self, path: &str) -> String {
        format!("{}{path}", self.url)
    }

    fn write(&self, name: &str, text: &str) -> String {
        let path = self.directory.path().join(name);
        std::fs::write(&path, text).unwrap();
        path.display().to_string()
    }

    fn account(&self, token_path: &str, source: Value) -> Value {
        json!({"type": "external_account", "audience": "pool", "subject_token_type": "jwt",
            "token_url": self.at(token_path), "credential_source": source})
    }

    fn open_with(&self, variables: &[(&str, &str)]) -> Result<Store, StoreError> {
        let variables = variables.iter().map(|(n, v)| ((*n).to_owned(), (*v).to_owned())).collect();
        let endpoint_url = Some(self.url.clone());
        let options = StoreOptions { endpoint_url, variables, ..StoreOptions::default() };
        Store::open(&Location::parse("gs://bucket").unwrap(), &options)
    }

    fn open(&self, file: &Value, variables: &[(&str, &str)]) -> Result<Store, StoreError> {
        let path = self.write("credentials.json", &file.to_string());
        self.open_with(&[&[("GOOGLE_APPLICATION_CREDENTIALS", path.as_str())], variables].concat())
    }

    /// Reads an absent object, and checks that the requests contain all `parts`. Returns their number.
    #[track_caller]
    fn check(&self, store: &Store, parts: &[&str]) -> usize {
        let error = store.read("absent", 1).unwrap_err();
        assert_eq!(error.kind, StoreErrorKind::NotFound, "{error}");
        let requests = std::mem::take(&mut *self.requests.lock());
        for part in parts {
            assert!(requests.concat().contains(part), "{part}: {requests:#?}");
        }
        requests.len()
    }

    #[track_caller]
    fn check_failure(&self, file: &Value, variables: &[(&str, &str)], part: &str) {
        let error = self.open(file, variables).unwrap().read("absent", 1).unwrap_err();
        assert_eq!(error.kind, StoreErrorKind::InvalidCredentials, "{error}");
        assert!(error.cause.contains(part) && !error.cause.contains("canary"), "{error}");
    }
}

#[test]
fn a_changed_credential_file_is_read_again() {
    let cloud = Cloud::start();
    let account = |token: &str| cloud.account("/sts", json!({"file": cloud.write(token, token)}));
    let store = cloud.open(&account("first"), &[]).unwrap();
    cloud.check(&store, &["subject_token=first;"]);
    cloud.write("credentials.json", "{");
    assert_eq!(cloud.check(&store, &["Bearer federated"]), 1, "a half-written file is ignored");
    cloud.write("credentials.json", &format!("\u{feff}{}\r\n", account("second")));
    cloud.check(&store, &["subject_token=second;"]);
}

#[test]
fn a_token_is_cached_and_renewed_with_the_current_subject_token() {
    let cloud = Cloud::start();
    let source = json!({"file": cloud.write("token", "first\n")});
    let account = cloud.account("/sts", source.clone());
    let store = cloud.open(&account, &[]).unwrap();
    cloud.check(&store, &["subject_token=first;", "audience=pool;", "Bearer federated"]);
    assert_eq!(cloud.check(&store, &["Bearer federated"]), 1);

    let store = cloud.open(&cloud.account("/sts-expired", source), &[]).unwrap();
    cloud.check(&store, &["subject_token=first;"]);
    cloud.write("token", "second");
    cloud.check(&store, &["subject_token=second;"]);

    cloud.write("application_default_credentials.json", &account.to_string());
    let variables = [("CLOUDSDK_CONFIG", cloud.directory.path().to_str().unwrap())];
    let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    let options = StoreOptions { variables, ..StoreOptions::default() };
    let path = options.gcloud_credentials_path();
    assert!(path.is_some_and(|path| path.starts_with(cloud.directory.path())));
}

#[test]
fn url_source_workforce_pool_and_impersonation() {
    let cloud = Cloud::start();
    let source = json!({"url": cloud.at("/subject"), "headers": {"Metadata": "True"},
        "format": {"type": "json", "subject_token_field_name": "value"}});
    let mut account = cloud.account("/sts", source);
    account["workforce_pool_user_project"] = "p".into();
    account["service_account_impersonation_url"] = cloud.at("/iam").into();
    account["service_account_impersonation"] = json!({"token_lifetime_seconds": 900});
    let parts =
        ["metadata: True", "=from-url;", r#"{"userProject":"p"}"#, "900s", "Bearer delegated"];
    cloud.check(&cloud.open(&account, &[]).unwrap(), &parts);

    let user = json!({"type": "external_account_authorized_user", "client_id": "a",
        "client_secret": "b", "refresh_token": "r", "token_url": cloud.at("/sts")});
    let file = json!({"type": "impersonated_service_account", "source_credentials": user,
        "service_account_impersonation_url": cloud.at("/iam"), "delegates": ["between"]});
    let parts =
        ["Basic YTpi", "refresh_token=r;", "Bearer federated", "between", "Bearer delegated"];
    cloud.check(&cloud.open(&file, &[]).unwrap(), &parts);
}

#[test]
fn aws_source_prefers_the_environment_to_the_metadata_service() {
    let cloud = Cloud::start();
    let source = json!({"environment_id": "aws1", "region_url": cloud.at("/zone"),
        "url": cloud.at("/roles"), "imdsv2_session_token_url": cloud.at("/session")});
    let account = cloud.account("/sts", source);
    let parts = ["PUT /session", "imds-session", "%3DROLE%2F", "sts.eu-west-1.", "security-token"];
    cloud.check(&cloud.open(&account, &[]).unwrap(), &parts);
    let keys =
        |id| [("AWS_ACCESS_KEY_ID", id), ("AWS_SECRET_ACCESS_KEY", "s"), ("AWS_REGION", "r")];
    let parts = ["%3DOWN%2F", "%2Fr%2Fsts%2F", "%3Bx-goog-cloud-target-resource"];
    assert_eq!(cloud.check(&cloud.open(&account, &keys("OWN")).unwrap(), &parts), 2);
    cloud.check_failure(&account, &keys("canary\n"), "are invalid");
}

#[test]
fn a_program_runs_only_with_permission() {
    let cloud = Cloud::start();
    let account = |script: &str| {
        let command = format!("/bin/sh {}", cloud.write("script", script));
        let cache = cloud.directory.path().join("cache");
        cloud.account("/sts", json!({"executable": {"command": command, "output_file": cache}}))
    };
    let allow = [(ALLOW_EXECUTABLES, "1")];
    let script = r#"printf '{"version":1,"success":true,"id_token":"for-%s"}' \
        "$GOOGLE_EXTERNAL_ACCOUNT_AUDIENCE""#;
    cloud.check_failure(&account(script), &[], ALLOW_EXECUTABLES);
    cloud.check(&cloud.open(&account(script), &allow).unwrap(), &["subject_token=for-pool;"]);
    cloud.check_failure(&account("echo canary"), &allow, "invalid response");
    let cached = json!({"version": 1, "success": true, "saml_response": "cached",
        "expiration_time": 1_i64 << 40});
    cloud.write("cache", &cached.to_string());
    cloud.check(&cloud.open(&account("exit 1"), &allow).unwrap(), &["subject_token=cached;"]);
}

#[test]
fn a_failure_shows_no_secret_and_never_means_an_absent_object() {
    let cloud = Cloud::start();
    let source = json!({"file": cloud.write("token", &"canary.".repeat(100))});
    cloud.check_failure(&cloud.account("/sts-echo", source.clone()), &[], "subject_token=***");
    cloud.check_failure(&cloud.account("/absent", source), &[], "HTTP 404");
    let source = json!({"file": cloud.directory.path().join("absent")});
    cloud.check_failure(&cloud.account("/sts", source), &[], "No such file");
    for (file, part) in [
        (json!({"type": "gdch_service_account"}), "unsupported type gdch_service_account"),
        (json!({"type": "external_account"}), "missing field `audience`"),
        (json!({"type": "external_account", "credential_source": "canary"}), "invalid value"),
    ] {
        let error = cloud.open(&file, &[]).unwrap_err();
        assert!(error.cause.contains(part) && !error.cause.contains("canary"), "{error}");
    }
}

/// The operator passes the contents of a Secret in these variables.
#[test]
fn service_account_variables_accept_only_a_key() {
    let cloud = Cloud::start();
    let account = cloud.account("/sts", json!({"file": cloud.write("token", "t")})).to_string();
    let path = cloud.write("key.json", &account);
    for variable in [("GOOGLE_SERVICE_ACCOUNT", &*path), ("GOOGLE_SERVICE_ACCOUNT_KEY", &*account)]
    {
        let error = cloud.open_with(&[variable]).unwrap_err();
        assert!(error.cause.contains("must be a service account key"), "{error}");
    }
}
