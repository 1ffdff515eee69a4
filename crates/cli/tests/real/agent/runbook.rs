//! The commands in the printed runbook must recover the cluster.

use crate::agent::harness::Place;
use crate::harness::{BINARY, CleanEnv, done, rekindle, told};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members, Sites};
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

/// Runs the runbook's restore commands as printed, only filling in the placeholders and adding
/// `--yes`.
#[test]
fn runbook_commands_recover_the_cluster() {
    let cluster = Cluster::with(Version::LATEST)
        .on(Sites::new(Members(3)).renamed(2, "m2 $(touch ran)"))
        .start();
    let place = Place::new();
    let (one, other) = (place.path("one.txt"), place.path("other.txt"));
    let sealed = place.path("well sealed");
    done(["archive", "init", &sealed, "--generate-keys", &one, "--generate-keys", &other]);
    let fields = "  archives:
  - {place: HERE/archive}
  - {name: far, place: HERE/well sealed, identities: [HERE/one.txt], hostFiles: {}}
  snapshots:
  - {name: daily, schedule: '@daily', to: [HERE/etcd-%Y.db]}
";
    let config = place.configure("agent", &cluster, "", fields);
    let config = config.to_str().unwrap();
    cluster.etcdctl(["put", "a", "before"]);
    done(["save", &sealed, "--config", config]);
    cluster.etcdctl(["put", "a", "after"]);
    let paper = done(["runbook", "--config", config]);
    let id = cluster.etcdctl_json(["member", "list"])["header"]["cluster_id"].as_u64().unwrap();
    for want in [
        &*format!("Cluster ID {id:x}"),
        "key fingerprint",
        "/one.txt`\n",
        "systemctl stop rekindle",
        "/well sealed' --host=HOST --to=/ --identity=",
        "rekindle archive list ",
        "is etcd's data directory",
        "etcd-%Y.db",
    ] {
        assert!(paper.contains(want), "{want}: {paper}");
    }
    assert!(!paper.contains("incomplete"), "{paper}");
    assert_eq!(paper.matches("for public key age1").count(), 2, "{paper}");
    let secret = fs::read_to_string(&one).unwrap();
    let secret = secret.lines().find(|line| line.starts_with("AGE-SECRET-KEY-")).unwrap();
    assert!(!paper.contains(secret), "{paper}");

    (0..3).for_each(|number| cluster.member(number).kill());
    let lines = paper.lines().map(str::trim).filter(|line| line.starts_with("rekindle restore "));
    let (plain, commands): (Vec<_>, Vec<_>) =
        lines.partition(|line| line.contains("/archive@POINT "));
    assert_eq!((plain.len(), commands.len()), (3, 3), "{paper}");
    assert!(plain.iter().all(|command| !command.contains("--identity")), "{paper}");
    for number in 0..3 {
        let member = cluster.member(number);
        let own = format!("--name={}", member.name());
        let command = commands.iter().find(|command| command.contains(&own)).unwrap();
        let data_dir = format!("--data-dir={}", member.data_dir().display());
        // The members have a later write, which only a chosen point gives up.
        let line = command.replace("--data-dir=DATA-DIR", &data_dir).replace("@POINT", "@2");
        let mut bash = Command::new("/bin/bash");
        // There is no terminal for the confirmation.
        bash.args(["-c", &format!("{line} --yes")])
            .current_dir(place.path(""))
            .stdin(Stdio::null());
        let path = Path::new(BINARY).parent().unwrap();
        let restored =
            bash.clean_env().env("REKINDLE_LOCAL_ETCD", "none").env("PATH", path).output().unwrap();
        assert!(restored.status.success(), "{command}: {}", told(&restored));
    }
    // Start the members concurrently, because each becomes ready only with a quorum.
    let cluster = &cluster;
    std::thread::scope(|scope| {
        (0..3).for_each(|number| _ = scope.spawn(move || cluster.member(number).start()));
    });
    let got = cluster.etcdctl_json(["get", "a"]);
    // "before" in base64.
    assert_eq!(got["kvs"][0]["value"], "YmVmb3Jl", "{got}");
}

/// A runbook may be printed during an outage, so unreachable details become blanks to fill in.
#[test]
fn runbook_has_placeholders_for_unreachable_sources() {
    let directory = tempfile::tempdir().unwrap();
    let config = directory.path().join("agent.yaml");
    let yaml = "clusters:
- name: prod
  endpoints: ['127.0.0.1:1']
  archives:
  - place: s3://bucket/etcd
    store: {endpointUrl: 'http://127.0.0.1:1', region: here}
";
    fs::write(&config, yaml).unwrap();
    let mut runbook = rekindle(["runbook", "--config", config.to_str().unwrap()]);
    // Without credentials, the S3 client would ask the cloud's metadata service.
    runbook.envs([("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "secret")]);
    let output = runbook.output().unwrap();
    assert!(output.status.success(), "{}", told(&output));
    let paper = String::from_utf8(output.stdout).unwrap();
    for want in [
        "This runbook is incomplete",
        "Cluster ID ____",
        "key fingerprint ____",
        "encrypted (yes or no)? ____",
        "rekindle restore s3://bucket/etcd@POINT --endpoint-url=http://127.0.0.1:1 --region=here --name=NAME",
        "--identity=IDENTITY-FILE",
    ] {
        assert!(paper.contains(want), "{want}: {paper}");
    }
}
