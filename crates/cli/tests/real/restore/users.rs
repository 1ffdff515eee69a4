//! Tests that restoring revoked access, or a state without authentication, requires an explicit
//! choice.

use crate::harness::{done, failed, rekindle};
use crate::restore::command::{only, restore_alone};
use rekindle_testkit::Version;
use rekindle_testkit::content::files;
use rekindle_testkit::etcd::{Cluster, Members, ROOT_PASSWORD, ROOT_USER, Sites};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Creates an archive with three base backups: before authentication, after enabling it, and after
/// revoking a user's role. Returns its path and the three revisions.
fn archived(place: &Path) -> (PathBuf, [i64; 3]) {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let archive = place.join("archive");
    done(["archive", "init", archive.to_str().unwrap(), "--unencrypted"]);
    let put = |value: &str, flags: &[&str]| {
        let args = ["put", "key", value].into_iter().chain(flags.iter().copied());
        cluster.etcdctl_json(args)["header"]["revision"].as_i64().unwrap()
    };
    let root = format!("--user={ROOT_USER}:{ROOT_PASSWORD}");
    let save = |flags: &[&str]| {
        let endpoints = cluster.client_urls().join(",");
        let spool = place.join("spool").display().to_string();
        let args =
            ["save", archive.to_str().unwrap(), "--endpoints", &endpoints, "--spool", &spool];
        done(args.iter().chain(flags));
    };
    let open = put("before", &[]);
    save(&[]);
    for command in [
        &["user", "add", &format!("{ROOT_USER}:{ROOT_PASSWORD}")][..],
        &["role", "add", "root"],
        &["user", "grant-role", ROOT_USER, "root"],
        &["user", "add", "eve:secret"],
        &["user", "grant-role", "eve", "root"],
        &["auth", "enable"],
    ] {
        cluster.etcdctl(command.iter().copied());
    }
    let closed = put("after", &[&root]);
    save(&[&root]);
    cluster.etcdctl([&root[..], "user", "revoke-role", "eve", "root"]);
    let revoked = put("after", &[&root]);
    save(&[&root]);
    (archive, [open, closed, revoked])
}

/// A restore creates a new cluster ID. If that successor enabled authentication, restoring its
/// predecessor must not silently disable it.
#[test]
fn restore_needs_auth_choice_if_successor_enabled_auth() {
    let place = tempfile::tempdir().unwrap();
    let (archive, spool) = (place.path().join("archive"), place.path().join("spool"));
    let archive = archive.to_str().unwrap();
    done(["archive", "init", archive, "--unencrypted"]);
    let save = |cluster: &Cluster, flags: &[&str]| {
        let endpoints = cluster.client_urls().join(",");
        let args = ["save", archive, "--endpoints", &endpoints, "--spool", spool.to_str().unwrap()];
        done(args.iter().chain(flags));
    };
    let before = Cluster::start(Version::LATEST, Members(1));
    before.etcdctl(["put", "key", "value"]);
    save(&before, &[]);
    let list: serde_json::Value =
        serde_json::from_str(&done(["archive", "list", "-w=json", archive])).unwrap();
    let point =
        format!("{archive}@{}:latest", list["restorePoints"][0]["cluster"].as_str().unwrap());
    let restore = |more: &[&str]| {
        let more: Vec<_> = ["--dry-run"].into_iter().chain(more.iter().copied()).collect();
        restore_alone(Path::new(&point), &Sites::new(Members(1)), &more)
    };
    drop(before);
    let mut after = Cluster::start(Version::LATEST, Members(1));
    after.etcdctl(["put", "key", "value"]);
    save(&after, &[]);
    done(restore(&[]));
    let root = format!("--user={ROOT_USER}:{ROOT_PASSWORD}");
    after.enable_auth();
    save(&after, &[&root]);
    let told = failed(4, restore(&[]));
    assert!(
        told.contains("before authentication was enabled")
            && told.contains("from the newer cluster"),
        "{told}"
    );
    // The users must come from the successor, because this cluster's own backups have none.
    let plan = done(restore(&["--accept-auth-from=latest"]));
    assert!(plan.contains("authentication is enabled"), "{plan}");
    let plan = done(restore(&["--accept-auth-from=point"]));
    assert!(!plan.contains("authentication is enabled"), "{plan}");
}

#[test]
fn restore_does_not_regrant_revoked_access() {
    let place = tempfile::tempdir().unwrap();
    let (archive, [open, closed, revoked]) = archived(place.path());
    let restore = |sites: &Sites, revision: i64, more: &[&str]| {
        let to = format!("--to-revision={revision}");
        let more: Vec<_> = [&to[..]].into_iter().chain(more.iter().copied()).collect();
        restore_alone(&archive, sites, &more)
    };
    let sites = Sites::new(Members(1));
    let told = failed(4, restore(&sites, open, &[]));
    assert!(told.contains("before authentication was enabled"), "{told}");
    assert!(told.contains("--accept-auth-from=latest"), "{told}");
    let told = failed(4, restore(&sites, closed, &[]));
    assert!(told.contains("user eve"), "{told}");
    assert!(!only(&sites).data_dir().exists());
    done(restore(&Sites::new(Members(1)), revoked, &[]));

    let plan = done(restore(&sites, open, &["--accept-auth-from=latest"]));
    assert!(plan.contains("roles and passwords will be restored as of "), "{plan}");
    let restored = Cluster::with(Version::LATEST).on(sites).auth_is_on().start();
    let mut anybody = Command::new(Version::LATEST.binary("etcdctl"));
    anybody.env_clear().arg(format!("--endpoints={}", restored.client_urls().join(",")));
    let refused = anybody.args(["get", "key"]).output().unwrap();
    let told = String::from_utf8_lossy(&refused.stderr);
    assert!(told.contains("user name is empty"), "{told}");
    assert_eq!(restored.etcdctl(["get", "key", "--print-value-only"]), "before\n");

    // An export needs the same choice.
    let export = |name: &str, more: &[&str]| {
        let (file, to) = (place.path().join(name), format!("--to-revision={open}"));
        let args = ["archive", "export", archive.to_str().unwrap(), file.to_str().unwrap(), &to];
        let output = rekindle(args.iter().chain(more)).output().unwrap();
        assert!(output.status.success());
        let sites = Sites::new(Members(1));
        done(restore_alone(&file, &sites, &[]));
        (String::from_utf8(output.stderr).unwrap(), sites)
    };
    let (file, to) = (place.path().join("refused.db"), format!("--to-revision={open}"));
    failed(4, ["archive", "export", archive.to_str().unwrap(), file.to_str().unwrap(), &to]);
    let (_, sites) = export("point.db", &["--accept-auth-from=point"]);
    let exported = Cluster::with(Version::LATEST).on(sites).start();
    assert_eq!(exported.etcdctl(["get", "key", "--print-value-only"]), "before\n");
    let (told, sites) = export("latest.db", &["--accept-auth-from=latest"]);
    assert!(!told.contains("password") && !told.contains("authentication"), "{told}");
    let exported = Cluster::with(Version::LATEST).on(sites).auth_is_on().start();
    assert_eq!(exported.etcdctl(["get", "key", "--print-value-only"]), "before\n");

    let sites = Sites::new(Members(1));
    let other = done(restore(&sites, open, &["--accept-auth-from=point"]));
    // Hosts that choose different users must not form one cluster.
    let cluster_of = |plan: &str| {
        let line = plan.lines().find(|line| line.contains("is the new cluster ID")).unwrap();
        line.split_whitespace().nth(1).unwrap().to_owned()
    };
    assert_ne!(cluster_of(&plan), cluster_of(&other));
    let restored = Cluster::with(Version::LATEST).on(sites).start();
    assert_eq!(restored.etcdctl(["get", "key", "--print-value-only"]), "before\n");
}

/// A revision that only the newest base backup provides is also checked against that backup's
/// users.
#[test]
fn users_of_later_source_base_count_as_newer() {
    let place = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(Version::LATEST, Members(1));
    let (archive, spool) = (place.path().join("archive"), place.path().join("spool"));
    let at = archive.to_str().unwrap();
    done(["archive", "init", at, "--unencrypted"]);
    let endpoints = cluster.client_urls().join(",");
    let save = ["save", at, "--endpoints", &endpoints, "--spool", spool.to_str().unwrap()];
    cluster.etcdctl(["put", "key", "first"]);
    done(save);
    cluster.etcdctl(["put", "key", "lost"]);
    let open = cluster.etcdctl_json(["put", "key", "before"])["header"]["revision"].to_string();
    let root = format!("--user={ROOT_USER}:{ROOT_PASSWORD}");
    cluster.enable_auth();
    cluster.etcdctl(["put", "key", "after"]);
    cluster.etcdctl(["compact", "--physical", &open]);
    done(save.into_iter().chain([&*root]));

    let (sites, to) = (Sites::new(Members(1)), format!("--to-revision={open}"));
    let restore =
        |more: &[&str]| restore_alone(&archive, &sites, &[&[&*to, "--dry-run"], more].concat());
    let told = failed(4, restore(&[]));
    assert!(told.contains("before authentication was enabled"), "{told}");
    let plan = done(restore(&["--accept-auth-from=latest"]));
    assert!(plan.contains("authentication is enabled"), "{plan}");
    let plan = done(restore(&["--accept-auth-from=point"]));
    assert!(!plan.contains("authentication is enabled") && plan.contains("as of "), "{plan}");

    // `recover` must accept the flag that the error suggests.
    let folder = place.path().join("members");
    let recover = |more: &[&str]| {
        let members = ["--members", folder.to_str().unwrap(), "--initial-cluster"];
        let words = [&["recover", at][..], &members, &["m1=http://127.0.0.1:1", &to]];
        words.into_iter().chain([more]).flatten().map(ToString::to_string).collect::<Vec<_>>()
    };
    let told = failed(4, recover(&[]));
    assert!(told.contains("--accept-auth-from=latest"), "{told}");
    done(recover(&["--accept-auth-from", "latest"]));
    assert!(folder.join("m1/member/snap/db").exists());
}

/// If the newest base backup is unreadable, `--accept-auth-from latest` fails instead of using the
/// restore point's users.
#[test]
fn unreadable_latest_base_has_no_auth_fallback() {
    let place = tempfile::tempdir().unwrap();
    let (archive, [_, closed, _]) = archived(place.path());
    let bases =
        files(&archive).into_iter().filter(|path| path.extension().is_some_and(|it| it == "base"));
    let newest = bases.max().unwrap();
    let mut bytes = std::fs::read(&newest).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    std::fs::remove_file(&newest).unwrap();
    std::fs::write(&newest, bytes).unwrap();
    let sites = Sites::new(Members(1));
    let to = format!("--to-revision={closed}");
    failed(3, restore_alone(&archive, &sites, &[&to, "--accept-auth-from=latest"]));
    assert!(!only(&sites).data_dir().exists());
    // Without the newest base backup, revoked access cannot be ruled out.
    let told = failed(4, restore_alone(&archive, &sites, &[&to]));
    assert!(told.contains("--accept-auth-from=point"), "{told}");
    assert!(!only(&sites).data_dir().exists());
    done(restore_alone(&archive, &sites, &[&to, "--accept-auth-from=point"]));
}

#[test]
fn plain_snapshot_offers_no_auth_choice() {
    let place = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let snapshot = place.path().join("snapshot.db");
    done(["save", snapshot.to_str().unwrap(), "--endpoints", &cluster.client_urls().join(",")]);
    let sites = Sites::new(Members(1));
    let told = failed(2, restore_alone(&snapshot, &sites, &["--accept-auth-from=latest"]));
    assert!(told.contains("remove --accept-auth-from"), "{told}");
}
