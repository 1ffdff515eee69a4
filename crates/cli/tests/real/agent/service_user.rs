//! Root and the agent's user share an archive and a state directory. Only root can act as two users.

use crate::agent::harness::Guarding;
use crate::harness::{BINARY, done, rekindle, told};
use rekindle_testkit::etcd::{Cluster, Members};
use rekindle_testkit::{Version, require_root};
use serde_json::Value;
use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, lchown, symlink};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The agent's user and group, which have no entry in the user database.
const SERVICE: u32 = 4321;

/// A host after `init` and the `chown` commands that it prints.
struct Host {
    directory: tempfile::TempDir,
    cluster: Cluster,
}

fn tree(path: &Path) -> Vec<PathBuf> {
    let children = fs::read_dir(path).into_iter().flatten().map(|entry| entry.unwrap().path());
    children.flat_map(|child| tree(&child)).chain([path.to_owned()]).collect()
}

impl Host {
    fn new() -> Self {
        require_root();
        let directory = tempfile::tempdir().unwrap();
        fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o755)).unwrap();
        let this = Self { directory, cluster: Cluster::start(Version::LATEST, Members(1)) };
        // The build directory may be closed to other users.
        let program = BINARY;
        assert!(
            Command::new("cp").args([program, &this.path("rekindle")]).status().unwrap().success()
        );
        let (archive, identity) = (this.path("archive"), this.path("etc/identity.txt"));
        fs::create_dir(this.path("etc")).unwrap();
        done(["archive", "init", &archive, "--generate-keys", &identity]);
        let config = "state: HERE/state\nlisten: off\nclusters:\n- name: prod\n  endpoints: [URL]
  archives: [{url: HERE/archive, identityFiles: [HERE/etc/identity.txt]}]
  snapshots: [{name: daily, schedule: '@daily', to: ['HERE/snapshots/%Y/latest.db']}]\n";
        let config = config.replace("HERE/", &this.path(""));
        let config = config.replace("URL", this.cluster.member(0).client_url());
        fs::write(this.path("etc/config.yaml"), config).unwrap();
        fs::create_dir(this.path("state")).unwrap();
        fs::create_dir(this.path("snapshots")).unwrap();
        for name in ["archive", "state", "snapshots", "etc/identity.txt"] {
            for path in tree(this.path(name).as_ref()) {
                chown(path, Some(SERVICE), Some(SERVICE)).unwrap();
            }
        }
        this
    }

    fn path(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }

    fn as_root(&self, words: &[&str]) -> Command {
        let mut command = rekindle(words);
        command.args(["--config", &self.path("etc/config.yaml")]);
        command
    }

    fn as_service(&self, words: &[&str]) -> Command {
        let mut command = Command::new(self.path("rekindle"));
        command.args(self.as_root(words).get_args()).env_clear().env("REKINDLE_LOCAL_ETCD", "none");
        command.uid(SERVICE).gid(SERVICE).current_dir(self.directory.path());
        command
    }

    fn owned_by_root(&self) -> Vec<PathBuf> {
        let all = ["archive", "state", "snapshots"].map(|name| tree(self.path(name).as_ref()));
        let is_roots = |path: &PathBuf| path.symlink_metadata().unwrap().uid() != SERVICE;
        all.concat().into_iter().filter(is_roots).collect()
    }

    /// The remedy of `doctor`'s finding about the agent's files.
    fn remedy(&self) -> Option<String> {
        let output = self.as_root(&["doctor", "-w=json"]).output().unwrap();
        let report: Value = serde_json::from_slice(&output.stdout).unwrap();
        let mut findings = report["findings"].as_array().unwrap().iter();
        let finding = findings.find(|finding| finding["name"] == "AgentFiles")?;
        Some(finding["remedy"].as_str().unwrap().to_owned())
    }
}

#[track_caller]
fn succeeds(mut command: Command) {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}\n{}", told(&output));
}

#[test]
fn needs_root_what_root_creates_for_the_agent_belongs_to_the_agent() {
    let host = Host::new();
    let archive = host.path("archive");
    let snapshot = host.path("snapshots/%Y/latest.db");
    let files = host.path("etc/config.yaml");
    let writers: [&[&str]; 6] = [
        &["save", &archive],
        &["save", &snapshot],
        &["save-files", &archive, &files],
        &["drill", &archive],
        &["archive", "verify", &archive, "--level=proven"],
        &["archive", "prune", &archive, "--pitr-window=7d", "--yes"],
    ];
    for words in writers {
        host.cluster.etcdctl(["put", "key", "value"]);
        succeeds(host.as_root(words));
    }
    let copy = host.path("copy");
    succeeds(host.as_root(&["archive", "copy", &archive, &copy]));
    fs::remove_dir_all(host.path("archive/host")).unwrap();
    succeeds(host.as_root(&["archive", "repair", &archive, "--from", &copy]));
    // An agent that root tries in a terminal writes the journal, job runs and all other state.
    let mut agent = Guarding::run(host.as_root(&["agent"]));
    agent.wait_for("continuous backup started");
    succeeds(host.as_root(&["agent", "backup-now", "--wait"]));
    agent.stop();
    assert_eq!(host.owned_by_root(), [""; 0].map(PathBuf::from));

    // Keys, exports and other snapshots stay with root, wherever they are written.
    let private =
        ["state/export.db", "state/key.txt", "snapshots/other.db"].map(|it| host.path(it));
    succeeds(host.as_root(&["archive", "export", &archive, &private[0]]));
    done(["archive", "init", &host.path("other"), "--generate-keys", &private[1]]);
    succeeds(host.as_root(&["save", &private[2]]));
    let mut owned = host.owned_by_root();
    owned.sort();
    assert_eq!(owned, [&private[2], &private[0], &private[1]].map(PathBuf::from));
    assert_eq!(host.remedy(), None);
    for words in writers {
        host.cluster.etcdctl(["put", "key", "value"]);
        succeeds(host.as_service(words));
    }
}

/// The agent may have access to a destination through its group or an ACL.
#[test]
fn needs_root_a_scheduled_snapshot_belongs_to_the_agent_in_a_directory_of_root() {
    let host = Host::new();
    chown(host.path("snapshots"), Some(0), None).unwrap();
    fs::set_permissions(host.path("snapshots"), fs::Permissions::from_mode(0o770)).unwrap();
    let save = ["save", &host.path("snapshots/%Y/latest.db")];
    succeeds(host.as_root(&save));
    assert_eq!(host.owned_by_root(), [PathBuf::from(host.path("snapshots"))]);
    succeeds(host.as_service(&save));
}

#[test]
fn needs_root_no_link_is_followed_that_the_agent_could_have_placed() {
    let host = Host::new();
    let archive = host.path("archive");
    let victim = host.path("victim");
    fs::create_dir(&victim).unwrap();
    fs::write(host.path("victim/file"), "intact").unwrap();
    let check = |link: &str, target: &str, words: &[&str]| {
        let link = host.path(link);
        symlink(target, &link).unwrap();
        lchown(&link, Some(SERVICE), Some(SERVICE)).unwrap();
        let output = host.as_root(words).output().unwrap();
        assert!(!output.status.success(), "{link}: {}", told(&output));
        assert!(told(&output).contains("symbolic link"), "{link}: {}", told(&output));
        assert_eq!(tree(victim.as_ref()).len(), 2, "{link}");
        assert_eq!(fs::read_to_string(host.path("victim/file")).unwrap(), "intact");
        assert_eq!(fs::metadata(host.path("victim/file")).unwrap().uid(), 0);
        fs::remove_file(link).unwrap();
    };
    check("state/clusters", &victim, &["save", &archive]);
    check("archive/timelines", &victim, &["save", &archive]);
    succeeds(host.as_root(&["save", &archive]));
    check("state/clusters/prod/spool/drill.lock", &host.path("victim/file"), &["drill", &archive]);
}

#[test]
fn needs_root_doctor_and_check_print_a_command_that_repairs_the_files() {
    let host = Host::new();
    let archive = host.path("archive");
    succeeds(host.as_root(&["save", &archive]));
    let check = ["agent", "--check", "--strict"];
    succeeds(host.as_root(&check));
    for name in ["archive/timelines", "state/clusters/prod/spool", "etc/identity.txt"] {
        // The released versions left such files.
        for path in tree(host.path(name).as_ref()) {
            chown(path, Some(0), Some(0)).unwrap();
        }
        let remedy = host.remedy().unwrap_or_else(|| panic!("doctor did not find {name}"));
        let command = remedy.split('`').nth(1).unwrap();
        for mut check in [host.as_root(&check), host.as_service(&check)] {
            let output = check.output().unwrap();
            assert!(
                !output.status.success() && told(&output).contains(command),
                "{}",
                told(&output)
            );
        }
        assert!(Command::new("sh").args(["-c", command]).status().unwrap().success(), "{command}");
        assert_eq!(host.remedy(), None);
        succeeds(host.as_service(&["archive", "verify", &archive]));
        succeeds(host.as_service(&["save", &archive]));
    }
}
