//! All real storage backends behave the same.

use crate::store_check::check;
use rekindle_archive::{Location, Store, StoreErrorKind, StoreOptions};
use rekindle_testkit::certs::{Ca, Leaf};
use rekindle_testkit::stores::{Azurite, Bucket, FakeGcs, Minio, S3Server};
use std::time::Instant;

fn options(bucket: &Bucket) -> StoreOptions {
    StoreOptions {
        endpoint_url: Some(bucket.endpoint_url.clone()),
        variables: bucket.variables.iter().cloned().collect(),
        ..StoreOptions::default()
    }
}

pub fn open(bucket: &Bucket, prefix: &str) -> Store {
    Store::open(&Location::parse(&bucket.url(prefix)).unwrap(), &options(bucket)).unwrap()
}

/// Checks a whole bucket, a prefix in it, and a missing bucket.
fn check_all(bucket: &Bucket) {
    check(&open(bucket, "a/prefix"));
    let whole = open(bucket, "");
    assert!(whole.list("a/prefix").unwrap().len() > 2);
    let missing = open(&bucket.missing(), "");
    for fault in [
        missing.read("archive.json", 100).unwrap_err(),
        missing.list("a").unwrap_err(),
        missing.modified("a").unwrap_err(),
    ] {
        assert_eq!(fault.kind, StoreErrorKind::NoBucket, "{fault}");
    }
    // SeaweedFS tries to create the bucket, and reports that this user may not.
    let fault = missing.create("a", b"object".to_vec()).unwrap_err();
    assert!(matches!(fault.kind, StoreErrorKind::NoBucket | StoreErrorKind::Denied), "{fault}");
}

#[test]
fn minio() {
    let minio = Minio::start();
    let bucket = minio.bucket("bucket");
    check_all(&bucket);
    assert_eq!(minio.unfinished_uploads(), 0);
    let fault = |bucket: &Bucket| open(bucket, "").modified("a").unwrap_err();
    let wrong = fault(&bucket.clone().with("AWS_SECRET_ACCESS_KEY", "canary-wrong"));
    assert_eq!(wrong.kind, StoreErrorKind::WrongSecret, "{wrong}");
    let unknown = fault(&bucket.clone().with("AWS_ACCESS_KEY_ID", "canary-unknown"));
    assert_eq!(unknown.kind, StoreErrorKind::InvalidCredentials, "{unknown}");
    let expired = fault(&bucket.clone().with("AWS_SESSION_TOKEN", "canary-token"));
    assert_eq!(expired.kind, StoreErrorKind::InvalidCredentials, "{expired}");
}

/// `cargo xtask stores` runs this against SeaweedFS and Ceph.
#[test]
fn standard_s3() {
    let server = S3Server::start();
    let bucket = server.bucket("bucket");
    check_all(&bucket);
    for (variable, kind) in [
        ("AWS_ACCESS_KEY_ID", StoreErrorKind::InvalidCredentials),
        ("AWS_SECRET_ACCESS_KEY", StoreErrorKind::WrongSecret),
    ] {
        let store = open(&bucket.clone().with(variable, "canary-wrong"), "");
        for fault in [store.read("a", 100).unwrap_err(), store.modified("a").unwrap_err()] {
            assert_eq!(fault.kind, kind, "{fault}");
        }
    }
}

#[test]
fn a_failed_head_request_is_classified_like_a_get() {
    let server = S3Server::minio();
    let store = open(&server.bucket("bucket"), "");
    for (status, code, kind) in [
        (400, "ExpiredToken", StoreErrorKind::ExpiredCredentials),
        (400, "AuthorizationHeaderMalformed", StoreErrorKind::WrongRegion),
        (403, "RequestTimeTooSkewed", StoreErrorKind::ClockSkew),
        (403, "AccessDenied", StoreErrorKind::Denied),
        (404, "NoSuchBucket", StoreErrorKind::NoBucket),
        // A 404 from a web server that is not a store must never mean "no such object".
        (404, "", StoreErrorKind::NotStorageApi),
    ] {
        server.proxy().reject(move |_| Some((status, code)));
        assert_eq!(store.modified("a").unwrap_err().kind, kind, "{status} {code}");
    }
}

#[test]
fn fake_gcs() {
    check_all(&FakeGcs::start().bucket("bucket"));
}

#[test]
fn azurite() {
    let azurite = Azurite::start();
    let container = azurite.container("container");
    check_all(&container);
    let StoreOptions { variables, .. } = options(&container);
    let text = format!(
        "AccountName={};AccountKey={};BlobEndpoint={};",
        variables["AZURE_STORAGE_ACCOUNT"], variables["AZURE_STORAGE_KEY"], container.endpoint_url
    );
    let variables = [("AZURE_STORAGE_CONNECTION_STRING".to_owned(), text)].into();
    let location = Location::parse(&container.url("")).unwrap();
    let store = Store::open(&location, &StoreOptions { variables, ..StoreOptions::default() });
    assert!(store.unwrap().list("a/prefix").unwrap().len() > 2);
    let wrong = container.with("AZURE_STORAGE_KEY", "Y2FuYXJ5LXdyb25nLWtleQ==");
    let wrong = open(&wrong, "").read("a", 100).unwrap_err();
    assert_eq!(wrong.kind, StoreErrorKind::InvalidCredentials, "{wrong}");
}

#[test]
fn certificates() {
    let ca = Ca::new("store-ca");
    let minio = Minio::start_tls(&ca.issue("minio", &Leaf::server()));
    let bucket = minio.bucket("bucket");
    let place = Location::parse(&bucket.url("x")).unwrap();
    let fault =
        |options: StoreOptions| Store::open(&place, &options).unwrap().read("a", 100).unwrap_err();
    let untrusted = fault(options(&bucket));
    assert_eq!(untrusted.kind, StoreErrorKind::Certificate, "{untrusted}");
    assert!(untrusted.to_string().contains("unknown authority"), "{untrusted}");
    let pem = std::fs::read(ca.path()).unwrap();
    let trusted = fault(StoreOptions { ca: Some(pem.into()), ..options(&bucket) });
    assert_eq!(trusted.kind, StoreErrorKind::NotFound, "{trusted}");
    let anybody = fault(StoreOptions { skip_tls_verify: true, ..options(&bucket) });
    assert_eq!(anybody.kind, StoreErrorKind::NotFound, "{anybody}");
    let plain = bucket.endpoint_url.replace("https:", "http:");
    let plain = fault(StoreOptions { endpoint_url: Some(plain), ..options(&bucket) });
    assert_eq!(plain.kind, StoreErrorKind::Tls, "{plain}");
}

/// An endpoint that has never answered is not retried for minutes.
#[test]
fn unreachable_endpoint_is_reported() {
    let bucket = Minio::start().bucket("bucket");
    let began = Instant::now();
    let nobody = open(&bucket, "").read("a", 100).unwrap_err();
    assert_eq!(nobody.kind, StoreErrorKind::Unreachable, "{nobody}");
    assert!(nobody.to_string().contains("refused"), "{nobody}");
    assert!(began.elapsed().as_secs() < 30);
}

#[test]
fn tls_to_plain_http_server_fails() {
    let minio = Minio::start();
    let mut secure = minio.bucket("bucket");
    secure.endpoint_url = secure.endpoint_url.replace("http:", "https:");
    let fault = open(&secure, "").read("a", 100).unwrap_err();
    assert_eq!(fault.kind, StoreErrorKind::Tls, "{fault}");
    assert!(fault.to_string().contains("the server does not use TLS"), "{fault}");
}

#[test]
fn bandwidth_is_limited() {
    let minio = Minio::start();
    let bucket = minio.bucket("bucket");
    let place = Location::parse(&bucket.url("x")).unwrap();
    let bandwidth = std::num::NonZeroU64::new(4 << 20);
    let store = Store::open(&place, &StoreOptions { bandwidth, ..options(&bucket) }).unwrap();
    let began = Instant::now();
    store.create("a", vec![1; 4 << 20]).unwrap();
    store.read("a", u64::MAX).unwrap();
    // The transfer takes two seconds, minus the initial burst.
    assert!(began.elapsed().as_millis() > 1800, "{:?}", began.elapsed());
}
