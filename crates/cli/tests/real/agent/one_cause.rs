//! One outage of the storage, as three agents report it.

use crate::agent::harness::{Guarding, Place};
use crate::agent::told::listener;
use crate::harness::{DEADLINE, done, rekindle};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members};
use rekindle_testkit::stores::S3Server;
use std::io::{Read, Write};
use std::net::TcpStream;

fn overview_page(address: &str) -> String {
    let (mut stream, mut page) = (TcpStream::connect(address).unwrap(), String::new());
    write!(stream, "GET /clusters/prod HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
        .unwrap();
    stream.read_to_string(&mut page).unwrap();
    page
}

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
        let (chat, messages) = listener();
        let more = format!(
            "alerts: {{maxLag: 20s}}\nwebhooks: [{{format: slack, url: 'http://{chat}/'}}]\n"
        );
        let config = place.configure(name, &cluster, &more, fields);
        let mut agent = Guarding::run(command(&["agent", "--config", config.to_str().unwrap()]));
        let address = agent.address();
        agent.wait_for_any(&["saved base backup", "standing by"]);
        (agent, address, messages)
    });
    server.proxy().reject(|_| Some((403, "AccessDenied")));
    cluster.etcdctl(["put", "a", "1"]);
    for (_, address, _) in &agents {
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
        let page = overview_page(address);
        assert_eq!(page.matches("<article class=\"bad").count(), 1, "{page}");
    }
    server.proxy().reject(|_| None);
    for (agent, _, messages) in agents {
        let mut titles: Vec<String> = Vec::new();
        while !titles.iter().any(|title| title.starts_with("Resolved")) {
            let body: serde_json::Value =
                serde_json::from_str(&messages.recv_timeout(DEADLINE).unwrap().1).unwrap();
            // The warnings about this setup do not follow from the outage.
            let title = body["text"]
                .as_str()
                .filter(|it| !it.contains("OneDestination") && !it.contains("ArchiveInCluster"));
            titles.extend(title.map(str::to_owned));
        }
        agent.stop();
        assert!(titles.len() == 2 && titles[0].starts_with("Critical"), "{titles:?}");
    }
}
