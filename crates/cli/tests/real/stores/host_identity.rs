//! The identity of the host or its container, from mocks of the clouds' credential endpoints.

use crate::harness::failed;
use crate::stores::command::verbose;
use rekindle_testkit::http_mock::HttpMock;

const AWS_KEYS: &str = r#"{"AccessKeyId": "canary-key", "SecretAccessKey": "canary-secret",
    "Token": "canary-session", "Expiration": "2999-01-01T00:00:00Z"}"#;
const TOKEN: &str = r#"{"access_token": "canary-token", "expires_in": 3599}"#;
const AZURE_TOKEN: &str = r#"{"access_token": "canary-token", "expires_on": "32472144000"}"#;

/// Lists an archive through a proxy that plays an empty store. Expects the exit code `code`, and
/// that the proxy sees only storage requests, with the identity. Returns the error message.
#[track_caller]
fn check(url: &str, variables: &[(&str, &str)], code: i32) -> String {
    let proxy = HttpMock::start(|request| {
        if request.contains("list") {
            (200, "<Result><Blobs/></Result>".to_owned())
        } else {
            (404, "<Error><Code>NoSuchKey</Code></Error>".to_owned())
        }
    });
    let mut command = verbose();
    command.args(["archive", "list", url, "--endpoint-url=http://store.invalid"]);
    command.env_remove("NO_PROXY").env("HTTP_PROXY", proxy.url()).envs(variables.iter().copied());
    let told = failed(code, &mut command);
    for request in proxy.take_requests() {
        let is_signed = request.contains("=canary-key/") || request.contains("Bearer canary-token");
        assert!(request.contains(" http://store.invalid/") && is_signed, "{request}");
    }
    told
}

/// The exit code for a location without an archive.
const NOT_FOUND: i32 = 6;

#[test]
fn container_credentials_bypass_the_proxy() {
    let endpoint = HttpMock::start(|_| (200, AWS_KEYS.to_owned()));
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "canary-pod\n").unwrap();
    for token in [
        ("AWS_CONTAINER_AUTHORIZATION_TOKEN", "canary-pod"),
        ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", file.path().to_str().unwrap()),
    ] {
        check(
            "s3://bucket/x",
            &[("AWS_CONTAINER_CREDENTIALS_FULL_URI", &endpoint.url()), token],
            NOT_FOUND,
        );
        assert!(endpoint.take_requests()[0].contains("authorization: canary-pod\r\n"));
    }
}

#[test]
fn the_instance_role_falls_back_to_imdsv1() {
    for status in [403, 404, 405] {
        let service = HttpMock::start(move |request| match request.split(' ').nth(1) {
            Some("/latest/api/token") => (status, String::new()),
            Some("/latest/meta-data/iam/security-credentials/") => (200, "role\n".to_owned()),
            _ => (200, AWS_KEYS.to_owned()),
        });
        let url = service.url();
        let enabled =
            [("AWS_EC2_METADATA_SERVICE_ENDPOINT", &*url), ("AWS_EC2_METADATA_DISABLED", "")];
        check("s3://bucket/x", &enabled, NOT_FOUND);
        assert_eq!(service.take_requests().len(), 3);
        for off in [("AWS_EC2_METADATA_V1_DISABLED", "true"), ("AWS_IMDSV1_FALLBACK", "false")] {
            let told = check("s3://bucket/x", &[enabled[0], enabled[1], off], 1);
            assert!(told.contains(&format!("HTTP {status}")), "{told}");
            assert!(service.take_requests().iter().all(|request| request.starts_with("PUT ")));
        }
    }
}

#[test]
fn a_custom_google_endpoint_gets_the_instance_token() {
    let server = HttpMock::start(|_| (200, TOKEN.to_owned()));
    let host = server.url().replace("http://", "");
    check("gs://bucket/x", &[("GCE_METADATA_HOST", &host), ("GCE_METADATA_IP", &host)], NOT_FOUND);
    assert!(server.take_requests()[0].contains("metadata-flavor: Google"));
}

#[test]
fn a_managed_identity_bypasses_the_proxy() {
    let server = HttpMock::start(|_| (200, AZURE_TOKEN.to_owned()));
    let variables = [("AZURE_STORAGE_ACCOUNT", "account"), ("AZURE_MSI_ENDPOINT", &server.url())];
    check("az://container/x", &variables, NOT_FOUND);
    assert_eq!(server.take_requests().len(), 1);
}
