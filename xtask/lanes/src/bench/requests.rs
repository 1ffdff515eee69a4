//! Counts the S3 requests of one writer and two standbys, and prices them.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use xtask::background::Background;

use super::Bench;
use super::archive_rows::Kept;
use super::data::Server;
use super::gateway::{Plan, Writers};
use super::minio::{METRICS_LATE, Minio};
use super::overhead::{Objects, object_names};
use super::report::{Finding, Section};
use super::series::Verdict;

pub const SECTION: Section = Section {
    title: "S3 requests of continuous backup",
    method: "One writer and two standbys run with default settings and an encrypted archive. MinIO counts their \
             requests for at least 6 minutes, which include a merge under load and a heartbeat when idle. The counts \
             are scaled to one hour. The measured requests of one base backup are added, and under load one member \
             hash. Prices are $0.005 per 1,000 PUT, POST or LIST requests and $0.0004 per 1,000 GET or HEAD requests. \
             DELETE is free, and storage is not included.",
    columns: &[
        "Load",
        "PUT",
        "LIST",
        "GET",
        "HEAD",
        "DELETE",
        "Objects created",
        "Cost of 30 days",
    ],
};

const RATE: u64 = 20;
/// Time for the requests of the startup to end.
const STARTUP: Duration = Duration::from_secs(10);
/// The interval of an idle writer's heartbeat, which is longer than the shortest merge period.
const WINDOW: Duration = Duration::from_secs(360);
/// Maximum extension of the window while the heartbeat is missing.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(90);

/// Dollars per request.
const WRITE_PRICE: f64 = 0.005 / 1000.0;
const READ_PRICE: f64 = 0.0004 / 1000.0;
/// Maximum dollars per 30 days.
const BUSY_DOLLARS_MAX: f64 = 6.0;
const IDLE_DOLLARS_MAX: f64 = 1.0;
/// Maximum objects per hour of an idle capture: one in five minutes.
const IDLE_OBJECTS_MAX: f64 = 12.0;

/// Numbers of requests by price class, and of the objects that they created.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Requests {
    put: f64,
    list: f64,
    get: f64,
    head: f64,
    delete: f64,
    objects: f64,
}

impl Requests {
    /// Adds `factor` times the difference between two readings of MinIO's counters.
    fn add(&mut self, before: &Reading, after: &Reading, factor: f64) {
        for (api, count) in &after.counters {
            let earlier = before.counters.get(api).copied().unwrap_or_default();
            self.add_api(api, factor * count.saturating_sub(earlier) as f64);
        }
    }

    /// An unknown API is priced as a PUT.
    fn add_api(&mut self, api: &str, count: f64) {
        *match api {
            _ if api.starts_with("list") => &mut self.list,
            _ if api.starts_with("get") => &mut self.get,
            _ if api.starts_with("head") => &mut self.head,
            "deleteobject" => &mut self.delete,
            _ => &mut self.put,
        } += count;
        if ["putobject", "copyobject", "completemultipartupload"].contains(&api) {
            self.objects += count;
        }
    }

    /// The cost of 30 days in dollars, if these are the requests of one hour.
    fn monthly_dollars(&self) -> f64 {
        30.0 * 24.0 * ((self.put + self.list) * WRITE_PRICE + (self.get + self.head) * READ_PRICE)
    }
}

/// The state of a deployment's storage at one time.
struct Reading {
    at: Instant,
    /// Requests since MinIO started, by API name.
    counters: BTreeMap<String, u64>,
    objects: Objects,
}

/// One etcd, its captures, and a MinIO of their own.
struct Deployment {
    writer: Background,
    standbys: Vec<Background>,
    archive: Kept,
    minio: Minio,
    server: Server,
}

impl Deployment {
    fn read(&self) -> Result<Reading> {
        let (counters, objects) = (self.minio.requests_by_api()?, Objects::count(&self.archive));
        Ok(Reading { at: Instant::now(), counters, objects })
    }

    /// Lists the segments. Those of an idle cluster are empty, and serve as heartbeats.
    fn segments(&self) -> Vec<String> {
        let names = object_names(&self.archive.files).into_iter();
        names.filter(|name| name.ends_with(".seg")).collect()
    }

    /// Fails unless all captures still run in their original roles.
    fn check_roles(&mut self) -> Result<()> {
        ensure!(!self.writer.has_ended()?, "the writer exited:\n{}", self.writer.printed()?);
        for standby in &mut self.standbys {
            let log = standby.printed()?;
            let is_standby = !standby.has_ended()? && !log.contains("writing to archive");
            ensure!(is_standby, "a standby exited or took over:\n{log}");
        }
        Ok(())
    }
}

impl Bench<'_> {
    /// Measures a busy and an idle deployment at the same time.
    pub fn s3_requests(&self) -> Result<[Finding; 2]> {
        let mut busy = self.deploy("busy")?;
        let load = Writers::start(&busy.server.endpoint(), Plan::steady(RATE, 1000))?;
        let mut idle = self.deploy("idle")?;
        self.pause(STARTUP)?;
        let (start, segments) = ([busy.read()?, idle.read()?], idle.segments());
        self.pause(WINDOW)?;
        self.runner.interrupt.until("no heartbeat was written", HEARTBEAT_TIMEOUT, || {
            Ok(idle.segments().into_iter().find(|name| !segments.contains(name)))
        })?;
        // Let the writer finish the requests that follow a heartbeat.
        self.pause(Duration::from_secs(1))?;
        let end = [busy.read()?, idle.read()?];
        let merges = end[0].objects.since(start[0].objects).merged_segments;
        ensure!(merges > 0, "no segment was merged:\n{}", busy.writer.printed()?);
        self.take_base_backup(&busy.writer)?;
        self.take_base_backup(&idle.writer)?;
        self.pause(METRICS_LATE)?;
        let mut under_load = hourly(&start[0], &end[0], &busy.read()?);
        let at_rest = hourly(&start[1], &end[1], &idle.read()?);
        // The hash of a revision is stored only once, so an idle capture does not repeat it.
        under_load.add_api("putobject", 1.0);
        load.stop()?;
        busy.check_roles()?;
        idle.check_roles()?;
        let mut idle = finding("idle", &at_rest, IDLE_DOLLARS_MAX);
        let objects = |count: f64| format!("{count:.1} objects per hour");
        idle.verdicts.push(Verdict::amount(at_rest.objects, IDLE_OBJECTS_MAX, objects).to_string());
        Ok([finding(&format!("{RATE} writes/s"), &under_load, BUSY_DOLLARS_MAX), idle])
    }

    fn deploy(&self, name: &str) -> Result<Deployment> {
        let (name, interrupt) = (format!("requests-{name}"), self.runner.interrupt);
        let server = self.store.empty_server()?;
        let first_keys = Plan { puts: 1000, rate: None, ..Plan::steady(RATE, 1000) };
        Writers::start(&server.endpoint(), first_keys)?.finish(interrupt)?;
        let minio = Minio::start(&self.store.kept(&name))?;
        let archive = minio.archive(self.in_folder(&name, true));
        self.init(&archive)?;
        let mut writer = self.start_capture("writer", &server, &archive, &[])?;
        writer.wait_for("writing to archive", interrupt)?;
        let mut standbys = Vec::new();
        for host in ["standby-1", "standby-2"] {
            standbys.push(self.start_capture(host, &server, &archive, &[])?);
        }
        for standby in &mut standbys {
            standby.wait_for("standing by", interrupt)?;
        }
        Ok(Deployment { writer, standbys, archive, minio, server })
    }
}

/// Scales the window from `start` to `end` to one hour, and adds the base backup that followed it. Member hashes are
/// left out, because the first hourly check falls into the window.
fn hourly(start: &Reading, end: &Reading, after_base: &Reading) -> Requests {
    let factor = 3600.0 / (end.at - start.at).as_secs_f64();
    let mut requests = Requests::default();
    requests.add(start, end, factor);
    requests.add_api("putobject", -factor * end.objects.since(start.objects).witnesses as f64);
    requests.add(end, after_base, 1.0);
    requests
}

fn finding(load: &str, requests: &Requests, dollars_max: f64) -> Finding {
    let Requests { put, list, get, head, delete, objects } = *requests;
    let dollars = |amount: f64| format!("${amount:.2}");
    let mut cells = vec![load.to_owned()];
    cells.extend([put, list, get, head, delete, objects].map(|count| format!("{count:.0}/h")));
    cells.push(dollars(requests.monthly_dollars()));
    let verdict = Verdict::amount(requests.monthly_dollars(), dollars_max, dollars);
    Finding { section: &SECTION, cells, verdicts: vec![verdict.to_string()] }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_is_scaled_and_hourly_work_is_not() {
        let began = Instant::now();
        let reading = |seconds, puts, lists, heads, witnesses| Reading {
            at: began + Duration::from_secs(seconds),
            counters: [("putobject", puts), ("listobjectsv2", lists), ("headobject", heads)]
                .map(|(api, count)| (api.to_owned(), count))
                .into(),
            objects: Objects { witnesses, merged_segments: 0 },
        };
        let (start, end) = (reading(0, 5, 5, 0, 0), reading(360, 16, 14, 100, 1));
        let found = hourly(&start, &end, &reading(380, 19, 21, 100, 1));
        let expected = Requests {
            put: 103.0,
            list: 97.0,
            head: 1000.0,
            objects: 103.0,
            ..Requests::default()
        };
        assert_eq!(found, expected);
        assert_eq!(format!("{:.3}", found.monthly_dollars()), "1.008");
    }
}
