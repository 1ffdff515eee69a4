//! One outage of the storage, as three agents report it.

use crate::agent::chat::{Chat, assert_in_manual, page};
use crate::agent::harness::{Guarding, Place};
use crate::harness::{done, rekindle};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members};
use rekindle_testkit::stores::S3Server;

#[test]
fn an_outage_of_the_storage_gives_one_message_and_one_card_on_each_agent() {
    let (cluster, place, server) =
        (Cluster::start(Version::LATEST, Members(1)), Place::new(), S3Server::minio());
    let bucket = server.bucket("backup");
    let command = |words: &[&str]| {
        let mut command = rekindle(words);
        command.envs(bucket.variables.clone()).env("AWS_ENDPOINT_URL", &bucket.endpoint_url);
        command
    };
    done(command(&["archive", "init", "s3://backup/etcd", "--unencrypted"]));
    let fields = "  archives:
  - {url: 's3://backup/etcd', prune: {schedule: '@every 10s'}, verify: {schedule: '@every 10s'}}
  capture: {flushInterval: 1s, baseBackupSchedule: '@every 1m'}
  snapshots: [{name: s, schedule: '@every 10s', destinations: ['s3://backup/snapshot.db']}]
";
    let agents = ["a", "b", "c"].map(|name| {
        let chat = Chat::start();
        let more = format!(
            "alerts: {{maxLag: 20s, accept: [OneDestination, ArchiveInCluster]}}\nwebhooks: [{}]\n",
            chat.webhook()
        );
        let config = place.configure(name, &cluster, &more, fields);
        let mut agent = Guarding::run(command(&["agent", "--config", config.to_str().unwrap()]));
        let address = agent.address();
        agent.wait_for_any(&["saved base backup", "standing by"]);
        (agent, address, chat)
    });
    server.proxy().reject(|_| Some((403, "AccessDenied")));
    cluster.etcdctl(["put", "a", "1"]);
    let mut advised = Vec::new();
    for (_, address, chat) in &agents {
        for job in ["prune-main", "verify-main", "snapshot-s"] {
            let labels = format!(
                "name=\"JobOverdue\",severity=\"critical\",cluster=\"prod\",subject=\"{job}\""
            );
            Guarding::wait_for_metric(address, &format!("rekindle_alarm{{{labels}"));
        }
        let metrics = Guarding::metrics(address);
        let mut alerts = metrics
            .lines()
            .filter(|line| line.starts_with("rekindle_alarm{") && line.contains("Job"));
        assert!(alerts.all(|it| it.contains("cause=\"storage s3://backup\"")), "{metrics}");
        let page = page(address, "/clusters/prod");
        assert_eq!(page.matches("<article class=\"bad").count(), 1, "{page}");
        advised = chat.expect("Critical").commands;
        assert!(page.contains(&advised[0]), "{advised:?}: {page}");
        assert_in_manual(&advised[0]);
    }
    let words: Vec<_> = advised[0].split(' ').skip(1).collect();
    assert!(done(command(&words)).contains("FAILED  archive"));
    server.proxy().reject(|_| None);
    for (agent, _, chat) in agents {
        chat.expect("Resolved");
        agent.stop();
        chat.expect_no_more();
    }
}
