//! Measures the effect of heavy dashboard use on continuous backup.

use std::fs;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use xtask::background::Background;
use xtask::etcd;

use super::Bench;
use super::cost::median;
use super::data::{self, Server};
use super::follow::{OTHER, STEADY_RATE};
use super::rate;
use super::report::Finding;
use super::series::Verdict;

const LOOKED_AT: &str = "dashboard under load";

/// Maximum archive lag under dashboard load, as a multiple of the lag without it. The margin covers only noise.
const LOOKED_AT_MAX: f64 = 1.1;
/// Duration of the dashboard load.
const LOOKED_AT_SECONDS: u64 = 10;
/// The dashboard token in the agent's configuration.
const TOKEN: &str = "made-up-0123456789";

impl Bench<'_> {
    /// Measures the average archive lag without dashboard requests and with 200 page requests per second.
    pub fn looked_at(&self) -> Result<Finding> {
        eprintln!("{LOOKED_AT}");
        let server = self.store.empty_server()?;
        let [archive, state, config] =
            ["looked", "looked-state", "looked.yaml"].map(|it| self.store.kept(it));
        self.init_anew(&archive)?;
        fs::write(
            &config,
            format!(
                "state: {}\nlisten: 127.0.0.1:0\nhttp: {{access: [{{name: all, token: {TOKEN}, roles: [view]}}]}}\nclusters:\n- name: one\n  \
                 endpoints: ['{}']\n  archives: [{{place: {}}}]\n  capture: {{flushInterval: 1s}}\n",
                state.display(),
                server.endpoint(),
                archive.display()
            ),
        )?;
        let mut command = etcd::command(&[&self.programs.rekindle, "agent", "--config"]);
        command.arg(&config);
        let mut agent = Background::start(command, &self.store.kept("agent.log"))?;
        let line = agent.wait_for("the dashboard is at ", self.runner.interrupt)?;
        let url = line.split("the dashboard is at ").nth(1).unwrap_or_default();
        let url = url.split('/').take(3).collect::<Vec<_>>().join("/");
        agent.wait_for("continuous backup started", self.runner.interrupt)?;
        let mut lags = [const { Vec::new() }; 2];
        for _ in 0..self.runner.runs {
            lags[0].push(self.lag(&server, &url)?);
            let looks = thread::spawn({
                let url = url.clone();
                move || rate::slowest_of_most(&url, "/clusters/one", TOKEN)
            });
            lags[1].push(self.lag(&server, &url)?);
            looks.join().map_err(|_| anyhow!("the dashboard clients panicked"))??;
        }
        drop(agent);
        data::remove(&state)?;
        let [alone, looked_at] = lags.map(median);
        Ok(Finding {
            section: &OTHER,
            cells: vec![
                format!("{LOOKED_AT}, 200 requests/s, capture at {STEADY_RATE} writes/s"),
                format!("average archive lag {looked_at:.2} s; {alone:.2} s without requests"),
            ],
            verdicts: vec![
                Verdict::at_most(looked_at / alone, LOOKED_AT_MAX, "of that").to_string(),
            ],
        })
    }

    /// Returns the average archive lag in seconds under write load.
    fn lag(&self, server: &Server, url: &str) -> Result<f64> {
        let mut load = self.puts(server, STEADY_RATE, LOOKED_AT_SECONDS)?;
        let (mut sum, mut count) = (0.0, 0.0);
        while !load.has_ended()? {
            self.runner.interrupt.check()?;
            let page = rate::get(url, "/metrics", TOKEN)?;
            let line = page.lines().find(|line| line.starts_with("rekindle_archive_lag_seconds{"));
            let lag: f64 = line
                .and_then(|line| line.rsplit(' ').next()?.parse().ok())
                .context("no lag in the metrics")?;
            (sum, count) = (sum + lag, count + 1.0);
            thread::sleep(Duration::from_millis(100));
        }
        Ok(sum / f64::max(count, 1.0))
    }
}
