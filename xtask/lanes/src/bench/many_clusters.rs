//! Measures one agent that backs up many small clusters.

use std::fs;
use std::time::{Duration, SystemTime};

use anyhow::Result;
use serde_json::{Value, json};
use xtask::background::Background;
use xtask::etcd;

use super::overhead::object_names;
use super::report::{Finding, Section};
use super::series::Verdict;
use super::{Bench, measure};

pub const SECTION: Section = Section {
    title: "Many clusters in one agent",
    method: "Each cluster is one idle etcd with its own encrypted archive in a directory, with default settings. Memory \
             (`RssAnon`) and CPU of the agent and its child processes are measured for a minute after the first \
             base backups, and divided by the number of clusters. All clusters then get a schedule that saves a snapshot at the start of each minute, for \
             two minutes.",
    columns: &["Clusters", "Threads", "Memory per cluster", "CPU per cluster", "Missed snapshots"],
};

const CLUSTERS: usize = 100;
const MEGABYTES_MAX: f64 = 10.0;
const PERCENT_OF_A_CORE_MAX: f64 = 0.2;
const MINUTE: Duration = Duration::from_secs(60);
const SCHEDULED_MINUTES: usize = 2;
/// Time for the work of a startup or a reload to end.
const STARTUP: Duration = Duration::from_secs(15);

impl Bench<'_> {
    pub fn many_clusters(&self) -> Result<Finding> {
        let (mut servers, mut clusters) = (Vec::new(), Vec::new());
        for number in 0..CLUSTERS {
            let name = format!("cluster-{number}");
            let (server, archive) = (self.store.empty_server()?, self.in_folder(&name, true));
            self.init(&archive)?;
            let archive = json!({"url": archive.place, "identityFiles": [archive.identity]});
            let endpoint = format!("http://{}", server.endpoint());
            clusters.push(json!({"name": name, "endpoints": [endpoint], "archives": [archive]}));
            servers.push(server);
        }
        let (file, state) = (self.store.kept("agent.yaml"), self.store.kept("agent"));
        let write = |clusters: &[Value]| {
            let config = json!({"stateDir": state, "listen": "off", "clusters": clusters});
            fs::write(&file, config.to_string())
        };
        write(&clusters)?;
        let words = [&*self.programs.rekindle, "agent", "--config", &file.display().to_string()];
        let agent = Background::start(etcd::command(&words), &self.store.kept("agent.log"))?;
        self.runner.interrupt.until("a cluster has no base backup", 5 * MINUTE, || {
            Ok((agent.printed()?.matches("saved base backup").count() >= CLUSTERS).then_some(()))
        })?;
        self.pause(STARTUP)?;
        let before = measure::cpu_seconds(agent.pid())?;
        self.pause(MINUTE)?;
        let cores = (measure::cpu_seconds(agent.pid())? - before) / MINUTE.as_secs_f64();
        let processes = measure::family(agent.pid());
        let memory = measure::memory(&processes);
        let threads = processes.into_iter().flat_map(measure::threads).count();

        let saved = self.store.kept("snapshots");
        for (number, cluster) in clusters.iter_mut().enumerate() {
            let directory = saved.join(number.to_string());
            fs::create_dir_all(&directory)?;
            let destinations = [directory.join("%Y%m%d-%H%M.db")];
            cluster["snapshots"] =
                json!([{"name": "often", "schedule": "* * * * *", "destinations": destinations}]);
        }
        write(&clusters)?;
        agent.signal("-HUP")?;
        self.pause(STARTUP)?;
        // Count from just before the start of a minute, when no snapshot is running.
        let second = SystemTime::UNIX_EPOCH.elapsed()?.as_secs() % 60;
        self.pause(Duration::from_secs((118 - second) % 60))?;
        let count = || object_names(&saved).iter().filter(|name| name.ends_with(".db")).count();
        let before = count();
        self.pause(MINUTE * SCHEDULED_MINUTES as u32)?;
        let missed = (CLUSTERS * SCHEDULED_MINUTES).saturating_sub(count() - before);
        agent.stop()?;

        let megabytes = memory as f64 / 1e6 / CLUSTERS as f64;
        let percent = 100.0 * cores / CLUSTERS as f64;
        let (as_megabytes, as_percent) =
            (|it: f64| format!("{it:.1} MB"), |it: f64| format!("{it:.2} % of a core"));
        let verdicts = [
            Verdict::amount(megabytes, MEGABYTES_MAX, as_megabytes),
            Verdict::amount(percent, PERCENT_OF_A_CORE_MAX, as_percent),
            Verdict::amount(missed as f64, 0.0, |it| format!("{it} missed")),
        ];
        let cells = vec![
            CLUSTERS.to_string(),
            threads.to_string(),
            as_megabytes(megabytes),
            as_percent(percent),
            format!("{missed} of {}", CLUSTERS * SCHEDULED_MINUTES),
        ];
        Ok(Finding { section: &SECTION, cells, verdicts: verdicts.map(|it| it.to_string()).into() })
    }
}
