//! Data goes to the named location or nowhere, whatever is wrong with the URL or the endpoint.

use crate::harness::{done, failed};
use crate::stores::command::{endpoint, endpoints_flag, verbose, with_bucket};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members};
use rekindle_testkit::stores::Minio;
use std::fs;

#[test]
fn a_mistyped_url_is_never_a_local_path() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let (scratch, current) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let archive = scratch.path().join("archive").display().to_string();
    let run = |line: &str, url: &str| {
        let mut command = verbose();
        command.current_dir(current.path()).env("HOME", scratch.path());
        command.args(line.split(' ').map(|word| match word {
            "ARCHIVE" => archive.clone(),
            "CLUSTER" => endpoints_flag(&cluster),
            "SPOOL" => format!("--spool={}", scratch.path().join("spool").display()),
            word => word.replace("URL", url),
        }));
        command
    };
    done(run("archive init --unencrypted ARCHIVE", ""));
    done(run("save ARCHIVE CLUSTER SPOOL", ""));
    let commands = [
        "save URL CLUSTER SPOOL",
        "save URL CLUSTER SPOOL --storage-provider=Local --store-container=.",
        "capture --archive URL CLUSTER SPOOL",
        "archive init --unencrypted URL",
        "archive probe URL",
        "archive list URL",
        "archive verify URL",
        "archive copy ARCHIVE URL",
        "archive export ARCHIVE URL",
        "archive import URL ARCHIVE SPOOL",
        "archive repair ARCHIVE --from URL",
        "archive prune URL --keep-last=1",
        "prune-snapshots URL/%Y%m%d.db --keep-last=1",
        "restore URL SPOOL",
        "status URL SPOOL",
        "keys URL SPOOL",
        "drill URL SPOOL",
    ];
    for url in ["s3:/bucket/x.db", "gs:bucket/x.db", "az//container/x.db"] {
        for line in commands {
            failed(2, run(line, url));
            assert_eq!(fs::read_dir(current.path()).unwrap().count(), 0, "{line}: {url}");
        }
    }
    done(run("save URL CLUSTER SPOOL", "./s3:x.db"));
    done(run("status URL --verify-hash", "./s3:x.db"));
}

#[test]
fn an_endpoint_never_redirects_data_to_another_bucket() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let minio = Minio::start();
    let (bucket, _other) = (minio.bucket("named"), minio.bucket("other"));
    let scratch = tempfile::tempdir().unwrap();
    let save = |key: &str, variable: &str, value: &str| {
        let mut command = with_bucket(&bucket);
        command.args(["save", &bucket.url(key), &endpoints_flag(&cluster), "--spool"]);
        command.arg(scratch.path()).env(variable, value);
        command
    };
    let server = &bucket.endpoint_url;
    done(save("other/1.db", "AWS_ENDPOINT", server));
    done(save("other/2.db", "AWS_ENDPOINT", &format!("{server}/named")));
    for variable in ["AWS_ENDPOINT", "AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3"] {
        failed(2, save("3.db", variable, &format!("{server}/other")));
    }
    assert_eq!(minio.folders("named", "other/1.db").len(), 1);
    assert_eq!(minio.folders("named", "other/2.db").len(), 1);
    assert_eq!(minio.folders("other", ".db").len(), 0);
}

#[test]
fn the_endpoint_variable_of_a_copy_takes_precedence_over_the_flag_of_its_source() {
    let (source_server, copy_server) = (Minio::start(), Minio::start());
    let (source, copy) = (source_server.bucket("bucket"), copy_server.bucket("bucket"));
    let archive = |words: &[&str]| {
        let mut command = with_bucket(&source);
        command.arg("archive").args(words).arg(endpoint(&source));
        command
    };
    done(archive(&["init", "--unencrypted", &source.url("one")]));
    let mut command = archive(&["copy", &source.url("one"), &copy.url("two")]);
    command
        .envs(copy.variables.iter().map(|(name, value)| (format!("REKINDLE_OTHER_{name}"), value)));
    done(command.env("REKINDLE_OTHER_AWS_ENDPOINT_URL", &copy.endpoint_url));
    assert_eq!(copy_server.folders("bucket", "two/archive.json").len(), 1);
    assert_eq!(source_server.folders("bucket", "two/archive.json").len(), 0);
}
