//! A rotation of the key with which Kubernetes encrypts Secrets, on a host with kubeadm's layout.

use crate::agent::harness::{Guarding, Place};
use crate::agent::slow_schedules;
use crate::harness::{BINARY, CleanEnv, done, endpoints, exits, told};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members};
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::process::Command;

const FIRST_KEY: &str = "{name: key1, secret: bWFkZS11cC1rZXktZm9yLXRoZS1maXJzdC1zZWNyZXQ=}";
const SECOND_KEY: &str = "{name: key2, secret: bWFkZS11cC1rZXktZm9yLXRoZS1vdGhlci1zZWNyZXQ=}";
/// A Secret that is encrypted with [`FIRST_KEY`].
const SECRET: &[u8] = b"k8s:enc:aescbc:v1:key1:0123456789abcdef\
    \x19\xa9\xb6\x41\xe1\x85\x8c\x35\x13\x63\xbd\x60\x08\xea\x83\x5f\xd7\x5a\xd6\x67\xfa\xd8\
    \x4e\x06\xac\x67\xf4\xa9\xa5\x12\x80\x4c\x7a\x18\x41\x48\xe6\xbe\xf5\xf8\xa9\x1c\x02\x93\
    \x82\xa3\xaf\x3b\x47\x23\xab\x60\xdc\xd9\xf2\xe1\xc8\x7d\x8f\x5f\x0e\xa5\x6c\x54";

/// Writes the file with its older kind, as Talos does.
fn write_key(place: &Place, key: &str) {
    let text = format!(
        "apiVersion: v1\nkind: EncryptionConfig\nresources:\n\
         - resources: [secrets]\n  providers: [{{aescbc: {{keys: [{key}]}}}}]\n"
    );
    fs::write(place.path("new.yaml"), text).unwrap();
    fs::rename(place.path("new.yaml"), place.path("keys.yaml")).unwrap();
}

/// A shell command in a namespace whose API server manifest names `keys.yaml`.
fn on_control_plane(place: &Place, script: &str) -> Command {
    let script = format!(
        "mount -t tmpfs tmpfs /etc; mkdir -p /etc/kubernetes/manifests
         echo \"- --encryption-provider-config=$PWD/keys.yaml\" >/etc/kubernetes/manifests/kube-apiserver.yaml
         {script}"
    );
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--mount", "sh", "-ec", &script]).current_dir(place.path(""));
    let programs = std::path::Path::new(BINARY).parent().unwrap().display();
    command.clean_env().env("PATH", format!("{programs}:/usr/bin:/bin"));
    command.env("REKINDLE_LOCAL_ETCD", "none").env("HOME", place.path(""));
    command
}

#[test]
fn a_rotated_key_is_saved_at_once_and_a_restore_names_the_old_file() {
    let (cluster, place) = (Cluster::start(Version::LATEST, Members(1)), Place::new());
    let (archive, identity) = (place.path("sealed"), place.path("one.txt"));
    done(["archive", "init", &archive, "--generate-keys", &identity]);
    let key = "/registry/secrets/shop/a";
    cluster.etcdctl([OsStr::new("put"), OsStr::new(key), OsStr::from_bytes(SECRET)]);
    write_key(&place, FIRST_KEY);
    let fields = "  archives:
  - place: HERE/sealed
    identities: [HERE/one.txt]
    hostFiles: {schedule: '@every 24h', host: node-1, paths: [HERE/keys.yaml]}
  capture: {enabled: false, bases: '@every 24h'}
";
    slow_schedules::postpone_in(&place.configure("agent", &cluster, "", fields));
    let mut agent =
        Guarding::run(on_control_plane(&place, "exec rekindle agent --config agent.yaml"));
    agent.wait_for("files-main: job succeeded");
    let (spool, endpoints) = (place.path("spool"), endpoints(&cluster));
    done(["save", &archive, "--name=old", "--spool", &spool, "--endpoints", &endpoints]);
    let run = |script: &str| {
        let output = on_control_plane(&place, script).output().unwrap();
        assert!(output.status.success(), "{}", told(&output));
        told(&output)
    };
    let restore = "rekindle restore $PWD/sealed@old --identity one.txt --data-dir data --dry-run";
    assert!(!run(restore).contains("kube-apiserver will not become ready"));

    let snapshot = place.path("snapshot.db");
    done(["save", &snapshot, "--endpoints", &endpoints]);
    assert!(
        run(&format!("rekindle get snapshot.db {key} --show-secrets")).contains("kind: Secret")
    );
    for what in [&[key][..], &["secret/a", "-n=shop"], &["/registry/", "--prefix"]] {
        assert!(
            !exits(3, [&["get", &snapshot, "--show-secrets"], what].concat())
                .stdout
                .contains("k8s:enc")
        );
    }

    write_key(&place, SECOND_KEY);
    agent.wait_for("files-main: job succeeded");
    agent.stop();
    let plan = run(restore).split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(plan.contains("encrypted with aescbc:key1"), "{plan}");
    let printed = plan.split('`').find(|part| part.starts_with("rekindle restore-files"));
    run(printed.unwrap_or_else(|| panic!("{plan}")));
    let restored = place.path("restored-files") + &place.path("keys.yaml");
    assert!(fs::read_to_string(restored).unwrap().contains(FIRST_KEY));
}
