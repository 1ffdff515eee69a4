//! Hosts on which a released version was recovering or rebuilding a cluster, or has restored or set up one.

use crate::compatibility::golden::{Release, Scratch, for_each_release};
use crate::compatibility::schema::{elements, fields};
use crate::compatibility::sessions::{add_words, differences_of_output};
use crate::harness::{BINARY, Background, CleanEnv, DEADLINE, done, told};
use rekindle_testkit::content::{files, program};
use rekindle_testkit::{Version, poll_again};
use serde_json::Value;
use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

/// The first process of the namespaces. It also reaps an etcd that has exited.
const BOOT: &str = "ip link set lo up; hostname node-1; echo ready; sleep infinity & wait";
/// Gives the host its own system directories, with the recorded files in `root`, because a rebuild writes there.
const REPLACE_SYSTEM_DIRECTORIES: &str = "
    mount -t tmpfs tmpfs /usr/local/bin
    for name in etcd rekindle; do
        touch /usr/local/bin/$name; mount --bind bin/$name /usr/local/bin/$name
    done
    for directory in /etc /var/lib; do
        mount -t tmpfs tmpfs $directory
        [ ! -e root$directory ] || cp -r root$directory/. $directory
    done";
/// The programs that the recorded configuration and the recorded recovery name.
const SCRIPTS: [(&str, &str); 4] = [
    ("ssh", "exec sh -c \"$2\""),
    // A fresh host has none of the other members' processes.
    ("ssh-fresh", "exec unshare --pid --fork --mount-proc sh -c \"$2\""),
    (
        "start-etcd",
        "setsid etcd --name m1 --data-dir \"$HOME/disk/etcd\" \
         --listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379 \
         --listen-peer-urls http://127.0.0.1:2380 --initial-advertise-peer-urls http://127.0.0.1:2380 \
         >> \"$HOME/etcd.log\" 2>&1 < /dev/null &\n\
         echo $! > \"$HOME/etcd.pid\"",
    ),
    (
        "stop-etcd",
        "[ -e \"$HOME/etcd.pid\" ] || exit 0\n\
         pid=$(cat \"$HOME/etcd.pid\"); rm \"$HOME/etcd.pid\"; kill $pid\n\
         while [ -e /proc/$pid ]; do sleep 0.02; done",
    ),
];

/// A copy of a recorded host. It has its own network, because its data has fixed ports.
struct RecordedHost {
    /// Owns the namespaces. Every process in them ends with it.
    owner: Background,
    scratch: Scratch,
}

impl RecordedHost {
    fn new(release: Release, case: &Value) -> Self {
        let state = case["host"].as_str().unwrap();
        let scratch = Scratch::of(release, &format!("hosts/{state}"));
        let bin = scratch.path("bin");
        fs::create_dir(&bin).unwrap();
        symlink(BINARY, bin.join("rekindle")).unwrap();
        for name in ["etcd", "etcdctl"] {
            symlink(Version::LATEST.binary(name), bin.join(name)).unwrap();
        }
        for (name, text) in SCRIPTS {
            program(&bin.join(name), text);
        }
        let mut unshare = Command::new("unshare");
        unshare.args(["--map-root-user", "--net", "--uts", "--pid", "--fork", "--mount-proc"]);
        unshare.args(["--kill-child=KILL", "sh", "-ec", BOOT]).env("PATH", search_path(&scratch));
        let mut owner = Background(unshare.stdout(Stdio::piped()).spawn().unwrap());
        let mut line = String::new();
        BufReader::new(owner.0.stdout.take().unwrap()).read_line(&mut line).unwrap();
        assert_eq!(line, "ready\n", "this test needs user namespaces and iproute2");
        Self { owner, scratch }
    }

    fn command(&self, name: &str) -> Command {
        let owner = self.owner.0.id();
        let home = self.scratch.root();
        let mut command = Command::new("nsenter");
        command.clean_env().env("PATH", search_path(&self.scratch)).env("HOME", home);
        command.env("REKINDLE_LOCAL_ETCD", "none").stdin(Stdio::null());
        command.args(["--user", "--preserve-credentials", "--net", "--uts", "--mount"]);
        command.arg(format!("--target={owner}")).arg(format!("--wd={home}"));
        command.arg(format!("--pid=/proc/{owner}/ns/pid_for_children")).arg(name);
        command
    }

    /// Turns this host into one that a rebuild can use.
    fn install_system(&self) {
        program(&self.scratch.path("bin/systemctl"), include_str!("systemctl.sh"));
        let mut command = self.command("sh");
        command.args(["-ec", REPLACE_SYSTEM_DIRECTORIES]);
        done(command);
    }

    fn start_etcd(&self) {
        done(self.command("start-etcd"));
        self.wait_until_healthy("127.0.0.1:2379");
    }

    /// Starts the members with these numbers, on a copy that has the data of several hosts.
    fn start_members(&self, numbers: &[Value]) {
        for number in numbers {
            done(self.command("sh").args(["member.sh", "start", number.as_str().unwrap()]));
        }
        for number in numbers {
            self.wait_until_healthy(&format!("127.0.0.1:2{}379", number.as_str().unwrap()));
        }
    }

    fn wait_until_healthy(&self, endpoint: &str) {
        let deadline = Instant::now() + DEADLINE;
        let args = ["endpoint", "health", "--endpoints", endpoint];
        let health = || self.command("etcdctl").args(args).output().unwrap();
        while !health().status.success() {
            assert!(poll_again(deadline), "{}", self.etcd_log());
        }
    }

    fn etcd_log(&self) -> String {
        fs::read_to_string(self.scratch.path("etcd.log")).unwrap_or_default()
    }
}

fn search_path(scratch: &Scratch) -> String {
    format!("{}/bin:{}:/usr/sbin:/sbin", scratch.root(), std::env::var("PATH").unwrap())
}

/// Runs the steps of a case on a new copy of its host.
fn replay(release: Release, case: &Value) -> RecordedHost {
    let host = RecordedHost::new(release, case);
    if case["isRunning"] == true {
        host.start_etcd();
    }
    run_steps(&host, case);
    host
}

fn run_steps(host: &RecordedHost, case: &Value) {
    let state = &case["host"];
    for step in elements(&case["steps"]) {
        let line = step["run"].as_str().unwrap();
        let mut command = host.command("rekindle");
        add_words(&mut command, line, &[]);
        let output = command.output().unwrap();
        let found = differences_of_output(step, &output);
        assert!(found.is_empty(), "{state}: {line}: {found:#?}\n{}", told(&output));
    }
}

#[test]
fn a_released_recovery_is_resumed_by_its_id() {
    for release in [Release::FOURTH, Release::FIFTH, Release::SIXTH, Release::SEVENTH] {
        for case in release.list("sessions/resume.json") {
            replay(release, &case);
        }
    }
}

#[test]
fn a_released_recovery_is_rolled_back_by_its_id() {
    for release in [Release::FOURTH, Release::FIFTH, Release::SIXTH, Release::SEVENTH] {
        for case in release.list("sessions/rollback.json") {
            replay(release, &case);
        }
    }
}

#[test]
fn a_released_kept_copy_is_restored() {
    replay(Release::SEVENTH, &Release::SEVENTH.list("sessions/kept.json")[0]);
}

/// The state names etcd's default port, so the check needs its own network.
#[test]
fn a_check_knows_the_members_from_a_released_state() {
    replay(Release::SEVENTH, &Release::SEVENTH.list("sessions/health.json")[0]);
}

#[test]
fn a_member_is_restored_with_the_bump_that_a_released_host_has_announced() {
    let case = &Release::SEVENTH.list("sessions/reconfigure.json")[0];
    let host = RecordedHost::new(Release::SEVENTH, case);

    // A note counts for 15 minutes from the time in its name. This moves the newest one to the present.
    let notes = files(&host.scratch.path("archive/recovery/starts"));
    let parts = |note: &Path| {
        let (time, state) = note.file_name().unwrap().to_str().unwrap().split_once('-').unwrap();
        (time.parse::<i64>().unwrap(), state.to_owned())
    };
    let newest = notes.iter().map(|note| parts(note).0).max().unwrap();
    let age = jiff::Timestamp::now().as_millisecond() - newest;
    for note in &notes {
        let (time, state) = parts(note);
        fs::rename(note, note.with_file_name(format!("{:020}-{state}", time + age))).unwrap();
    }

    run_steps(&host, case);
}

fn a_released_restore_note_becomes_a_history_record(release: Release) {
    let case = &release.list("sessions/restore-note.json")[0];
    let host = replay(release, case);
    let records = files(&host.scratch.path("archive/records/_history"));
    let [record] = &records[..] else { panic!("{records:?}") };
    let record: Value = serde_json::from_slice(&fs::read(record).unwrap()).unwrap();
    for (name, recorded) in fields(&case["historyRecord"]) {
        assert_eq!(&record[name], recorded, "{name}");
    }
}

for_each_release!(
    [commit_17d1e281: FOURTH, commit_72829c65: SIXTH],
    a_released_restore_note_becomes_a_history_record
);

/// Runs each case of a session on a host with its own system directories.
fn replay_with_system(release: Release, session: &str) {
    for case in release.list(&format!("sessions/{session}.json")) {
        let host = RecordedHost::new(release, &case);
        host.install_system();
        host.start_members(elements(&case["members"]));
        run_steps(&host, &case);
    }
}

#[test]
fn a_rebuild_keeps_its_json_and_continues_from_a_released_record() {
    replay_with_system(Release::FIFTH, "rebuild");
    replay_with_system(Release::SIXTH, "rebuild");
    replay_with_system(Release::SEVENTH, "rebuild");
}

#[test]
fn a_released_init_has_configured_the_member_and_two_archives() {
    replay_with_system(Release::SEVENTH, "initialized");
}

#[test]
fn a_recovery_continues_with_the_released_settings_of_a_stopped_etcd() {
    replay_with_system(Release::SIXTH, "stopped");
}

#[test]
fn a_released_replacement_continues() {
    replay_with_system(Release::SIXTH, "replacement");
}

#[test]
fn the_replacement_of_a_host_keeps_its_output() {
    replay_with_system(Release::SEVENTH, "replace-host");
}

#[test]
fn a_released_replacement_is_rolled_back() {
    replay_with_system(Release::SIXTH, "replacement-rollback");
}
