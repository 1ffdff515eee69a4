//! Requests that no real server in the tests can tell apart: rotated tokens, and Azure's deletions.

use rekindle_archive::{Location, Store, StoreOptions};
use rekindle_testkit::http_mock::HttpMock;

fn open(url: &str, server: &HttpMock, variables: &[(&str, &str)]) -> Store {
    let variables = variables.iter().chain(&[("AWS_EC2_METADATA_DISABLED", "true")]);
    let variables =
        variables.map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    let options =
        StoreOptions { endpoint_url: Some(server.url()), variables, ..StoreOptions::default() };
    Store::open(&Location::parse(url).unwrap(), &options).unwrap()
}

/// Blob Batch needs a permission on the container.
#[test]
fn azure_deletes_single_blobs() {
    let server = HttpMock::start(|_| (202, String::new()));
    let variables = [("AZURE_STORAGE_ACCOUNT", "a"), ("AZURE_STORAGE_SAS_TOKEN", "sig=s")];
    open("az://container/x", &server, &variables).remove("a/b c").unwrap();
    let requests = server.take_requests();
    assert!(
        requests.len() == 1 && requests[0].starts_with("DELETE /container/x/a/b%20c?sig=s "),
        "{requests:?}"
    );
}

/// The mock issues only expired credentials, so that each storage request needs a renewal.
#[test]
fn token_files_are_read_for_each_renewal() {
    let server = HttpMock::start(|request| {
        let body = if request.starts_with("GET /container") {
            r#"{"AccessKeyId": "a", "SecretAccessKey": "b", "Expiration": "2000-01-01T00:00:00Z"}"#
        } else if request.contains("AssumeRoleWithWebIdentity") {
            "<R><AssumeRoleWithWebIdentityResult><Credentials><AccessKeyId>a</AccessKeyId>\
             <SecretAccessKey>b</SecretAccessKey><SessionToken>c</SessionToken>\
             <Expiration>2000-01-01T00:00:00Z</Expiration></Credentials>\
             </AssumeRoleWithWebIdentityResult></R>"
        } else {
            r#"{"access_token": "a", "expires_in": 0}"#
        };
        (200, body.to_owned())
    });
    let file = tempfile::NamedTempFile::new().unwrap();
    let (url, path) = (server.url(), file.path().to_str().unwrap());
    let container_url = format!("{url}/container");
    let container = [
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &*container_url),
        ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", path),
    ];
    let web_identity = [
        ("AWS_ENDPOINT_URL_STS", &*url),
        ("AWS_WEB_IDENTITY_TOKEN_FILE", path),
        ("AWS_ROLE_ARN", "r"),
    ];
    let federated = [
        ("AZURE_STORAGE_ACCOUNT", "a"),
        ("AZURE_AUTHORITY_HOST", &*url),
        ("AZURE_CLIENT_ID", "c"),
        ("AZURE_TENANT_ID", "t"),
        ("AZURE_FEDERATED_TOKEN_FILE", path),
    ];
    for (location, variables) in
        [("s3://bucket", &container[..]), ("s3://bucket", &web_identity), ("az://box", &federated)]
    {
        let store = open(location, &server, variables);
        for token in ["first-token", "second-token"] {
            std::fs::write(path, token).unwrap();
            store.remove("a").unwrap();
            assert!(server.take_requests()[0].contains(token), "{variables:?}");
        }
    }
}
