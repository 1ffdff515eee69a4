//! Interrupted saves. A file with the final name is always complete, and an earlier file is kept
//! until it is replaced.

use crate::harness::{BINARY, bare, done, endpoints, exits, failed, signal};
use crate::save::command::Target;
use rekindle_client::{Client, Config, Put};
use rekindle_testkit::Version;
use rekindle_testkit::content::noise;
use rekindle_testkit::etcd::{Cluster, Members};
use rekindle_testkit::proxy::{Fault, Proxy};
use std::fs;
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// Larger than the socket buffers along the connection.
const MEGABYTES: usize = 24;
/// An offset in the middle of the snapshot stream.
const MIDST: u64 = 12 << 20;

fn full_cluster() -> Cluster {
    cluster_of(|_| vec![7; 1 << 20])
}

/// A cluster with incompressible values.
fn noisy_cluster() -> Cluster {
    cluster_of(|index| noise(index as u64, 1 << 20))
}

fn cluster_of(value: impl Fn(usize) -> Vec<u8>) -> Cluster {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let client = Client::new(Config::new(cluster.client_urls())).unwrap();
        for index in 0..MEGABYTES {
            client.put(Put::new(format!("k{index}"), value(index))).await.unwrap();
        }
    });
    cluster
}

#[test]
fn broken_stream_keeps_existing_file() {
    let cluster = full_cluster();
    let target = Target::new();
    done(target.save(&endpoints(&Cluster::start(Version::LATEST, Members(1)))));
    let earlier = fs::read(target.file()).unwrap();
    for (fault, want) in [
        (Fault::StallAfter(MIDST), "--stall-timeout"),
        (Fault::CutAfter(MIDST), "Snapshot"),
        (Fault::FlipAfter(MIDST), "snapshot is corrupt or incomplete"),
    ] {
        let proxy = Proxy::start(cluster.member(0).client_url(), fault);
        let stderr = failed(5, target.save(&proxy.url()).arg("--stall-timeout=1s"));
        assert!(stderr.contains(want), "{fault:?}: {stderr}");
        assert!(stderr.contains("trying again may help"), "{fault:?}: {stderr}");
        assert_eq!(target.names(), ["snap.db"], "{fault:?}");
        assert!(fs::read(target.file()).unwrap() == earlier, "{fault:?}");
    }
    done(target.save(&endpoints(&cluster)));
    assert!(fs::metadata(target.file()).unwrap().len() > MIDST);
}

#[test]
fn the_next_member_is_tried_when_one_fails_midway() {
    let cluster = full_cluster();
    let proxy = Proxy::start(cluster.member(0).client_url(), Fault::CutAfter(MIDST));
    let target = Target::new();
    // Both endpoints lead to one member, which is enough to test failover.
    let both = format!("{},{}", proxy.url(), endpoints(&cluster));
    let stderr = exits(0, target.save(&both)).stderr;
    assert!(stderr.contains("warning: "), "{stderr}");
    assert_eq!(target.names(), ["snap.db"]);
}

/// Starts a save that stalls in the middle of its stream.
fn hanging_save(proxy: &Proxy, target: &Target) -> Child {
    // Under `nohup`, the save would inherit an ignored SIGHUP.
    let (save, mut command) = (target.save(&proxy.url()), Command::new("/usr/bin/env"));
    command.env_clear().envs(save.get_envs().filter_map(|(name, value)| Some((name, value?))));
    command.arg("--default-signal").arg(save.get_program()).args(save.get_args());
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    let part = target.file().with_added_extension("part");
    let deadline = Instant::now() + Duration::from_secs(60);
    // The partial file is the only sign of progress.
    while !fs::metadata(&part).is_ok_and(|found| found.len() > 0) {
        assert!(Instant::now() < deadline, "nothing is being saved");
        assert!(child.try_wait().unwrap().is_none(), "it ended");
        std::thread::yield_now();
    }
    child
}

#[test]
fn interrupted_save_exits_promptly_and_cleans_up() {
    let cluster = full_cluster();
    let proxy = Proxy::start(cluster.member(0).client_url(), Fault::StallAfter(MIDST));
    for name in ["-INT", "-TERM", "-HUP"] {
        let target = Target::new();
        let mut child = hanging_save(&proxy, &target);
        signal(name, child.id());
        let code = child.wait().unwrap().code();
        let mut stderr = String::new();
        child.stderr.take().unwrap().read_to_string(&mut stderr).unwrap();
        assert_eq!(code, Some(130), "{name}: {stderr}");
        assert!(stderr.contains("interrupted"), "{stderr}");
        assert!(target.names().is_empty(), "{name}");
    }
}

#[test]
fn next_run_replaces_partial_file_of_killed_save() {
    let cluster = full_cluster();
    let proxy = Proxy::start(cluster.member(0).client_url(), Fault::StallAfter(MIDST));
    let target = Target::new();
    let mut child = hanging_save(&proxy, &target);
    // A second save is refused, because it would write the same file.
    let stderr = failed(5, target.save(&endpoints(&cluster)));
    assert!(stderr.contains("snap.db.part"), "{stderr}");
    signal("-KILL", child.id());
    child.wait().unwrap();
    assert_eq!(target.names(), ["snap.db.part"]);
    done(target.save(&endpoints(&cluster)));
    assert_eq!(target.names(), ["snap.db"]);
}

/// Runs a save in a mount namespace of its own, where a file system with these options is mounted
/// over the directory that it saves to.
fn save_on(mount_options: &str, target: &Target, cluster: &Cluster) -> Command {
    let save = target.save(&endpoints(cluster));
    let script = format!(
        "mount -t tmpfs -o {mount_options} none '{0}' && \"$@\"; code=$?; ls -A '{0}'; exit $code",
        target.dir().display()
    );
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--mount", "sh", "-c", &script, "sh"]);
    command.arg(save.get_program()).args(save.get_args());
    command
}

#[test]
fn full_or_read_only_disk_fails_without_leftovers() {
    let cluster = full_cluster();
    for (options, want, remedy) in [
        ("size=8m", "No space left on device", "free up"),
        ("ro", "Read-only file system", "writable file system"),
    ] {
        let (target, spool) = (Target::new(), tempfile::tempdir().unwrap());
        let mut save = save_on(options, &target, &cluster);
        let output = save.arg("--spool").arg(spool.path()).output().unwrap();
        let stderr = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(1), "{stderr}");
        assert!(stderr.contains(want) && stderr.contains(remedy), "{stderr}");
        assert_eq!(String::from_utf8(output.stdout).unwrap(), "", "what is left in {options}");
    }
}

/// Neither the base backup nor its packs are left behind.
#[test]
fn full_disk_leaves_no_partial_base() {
    let cluster = noisy_cluster();
    let target = Target::new();
    let spool = tempfile::tempdir().unwrap();
    let place = target.dir().join("archive").display().to_string();
    let script = format!(
        "mount -t tmpfs -o size=8m none '{}' && \"$0\" archive init --unencrypted '{place}' \
         > '{}/init' && \"$0\" \"$@\"; code=$?; find '{place}' -type f; exit $code",
        target.dir().display(),
        spool.path().display()
    );
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--mount", "sh", "-c", &script]);
    command.arg(BINARY).args(["save", &place]);
    command.arg(format!("--endpoints={}", endpoints(&cluster)));
    let output = command.arg("--spool").arg(spool.path()).output().unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(1), "{stderr}");
    assert!(stderr.contains("No space left") && stderr.contains("free up"), "{stderr}");
    let left = String::from_utf8(output.stdout).unwrap();
    assert!(left.lines().all(|name| name.ends_with(".json")), "{left}");
    assert_eq!(fs::read_dir(spool.path()).unwrap().count(), 1, "only what init printed");
}

/// A copy to a full disk reports the lack of space, not corrupt data.
#[test]
fn copy_to_full_disk_reports_no_space() {
    let cluster = noisy_cluster();
    let (target, whole) = (Target::new(), Target::new());
    let [from, to] = [&whole, &target].map(|it| it.dir().join("archive").display().to_string());
    done(bare().args(["archive", "init", "--unencrypted", &from]));
    let endpoints = format!("--endpoints={}", endpoints(&cluster));
    done(bare().args(["save", &from, &endpoints, "--spool"]).arg(whole.dir()));
    let script = "mount -t tmpfs -o size=8m none \"$1\" && shift && \"$@\"";
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--mount", "sh", "-c", script, "sh"]).arg(target.dir());
    command.arg(BINARY).args(["archive", "copy", &from, &to]);
    let told = failed(1, &mut command);
    assert!(told.contains("No space left") && told.contains("free up"), "{told}");
    done(bare().args(["archive", "copy", &from, &to]));
    done(bare().args(["archive", "verify", &to]));
}

/// Corrupts the type of the last leaf with overflow pages in a running member's database. Its
/// snapshots inherit the corruption.
fn damage(cluster: &Cluster) {
    const PAGE: usize = 4096;
    let path = cluster.member(0).data_dir().join("member/snap/db");
    let bytes = fs::read(&path).unwrap();
    let is_leaf = |at: &usize| bytes[at + 8] == 2 && bytes[at + 12..at + 16] != [0; 4];
    let leaf = (0..bytes.len()).step_by(PAGE).rfind(is_leaf).unwrap();
    let file = fs::OpenOptions::new().write(true).open(&path).unwrap();
    file.write_all_at(&[4], leaf as u64 + 8).unwrap();
}

#[test]
fn corrupt_member_database_is_not_saved() {
    let cluster = full_cluster();
    // After defragmentation, all data is on disk and every leaf is in use.
    cluster.etcdctl(["defrag"]);
    damage(&cluster);
    let target = Target::new();
    let stderr = failed(3, target.save(&endpoints(&cluster)));
    assert!(stderr.contains("the member's database is corrupt"), "{stderr}");
    assert!(stderr.contains("found flags 0x0004"), "{stderr}");
    assert!(target.names().is_empty());
}
