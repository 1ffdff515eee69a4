//! `archive probe` and `archive init` on a store that rejects one kind of request.

use crate::harness::{done, failed};
use crate::stores::command::{endpoint, with_bucket};
use rekindle_testkit::stores::S3Server;
use serde_json::Value;

/// Selects requests by their request line and headers.
type Selector = fn(&str) -> bool;

#[test]
fn every_kind_of_request_is_probed() {
    let server = S3Server::minio();
    let bucket = server.bucket("bucket");
    let archive = |name: &str, prefix: &str| {
        let mut command = with_bucket(&bucket);
        command.args(["archive", name, &bucket.url(prefix), &endpoint(&bucket)]);
        command
    };
    // The finding, whether an archive depends on it, and the requests that are rejected.
    let cases: [(&str, bool, Selector); 8] = [
        ("object metadata", true, |head| {
            !head.starts_with("PUT") && head.contains(".metadata ") && !head.starts_with("DELETE")
        }),
        ("missing objects", true, |head| head.contains(".missing ")),
        ("empty objects", true, |head| {
            head.starts_with("PUT") && head.contains("content-length: 0\r")
        }),
        ("listing from a name", true, |head| head.contains("start-after=")),
        ("overwrite", false, |head| head.starts_with("PUT") && !head.contains("if-none-match:")),
        ("conditional reads", false, |head| {
            head.starts_with("GET") && head.contains(".conditional ")
        }),
        ("multipart upload", false, |head| head.contains("partNumber=")),
        ("multipart upload", false, |head| {
            head.starts_with("DELETE") && head.contains("uploadId=")
        }),
    ];
    for (number, (wanted, is_for_archives, is_rejected)) in cases.into_iter().enumerate() {
        server.proxy().reject(move |head| is_rejected(head).then_some((501, "NotImplemented")));
        let prefix = number.to_string();
        let output = archive("probe", &prefix).arg("-w=json").output().unwrap();
        assert_eq!(output.status.code(), Some(4), "{wanted}: {output:?}");
        let report: Value = serde_json::from_slice(&output.stdout).unwrap();
        let mut findings = report["findings"].as_array().unwrap().iter();
        assert!(findings.any(|it| it["wanted"] == wanted && it["good"] == false), "{report}");
        let mut init = archive("init", &prefix);
        match is_for_archives {
            true => failed(4, init.arg("--unencrypted")),
            false => done(init.arg("--unencrypted")),
        };
    }
    // This bucket was created without object lock.
    server.proxy().reject(|_| None);
    done(archive("probe", "locked"));
    failed(4, archive("probe", "locked").arg("--object-lock=1d"));
}
