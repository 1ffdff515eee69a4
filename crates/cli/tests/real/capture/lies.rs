//! Capture with a faulty watch: omitted events are detected, and no event is stored twice.

use crate::capture::following::work;
use crate::capture::harness::{Place, archived_hash, hash, transaction};
use crate::harness::{DEADLINE, done};
use rekindle_archive::format::header::Moment;
use rekindle_archive::{Archive, BaseComparison, Store};
use rekindle_capture::{
    Capture, CaptureEvent, CaptureOutcome, CaptureSettings, CaptureSignals, Notice,
};
use rekindle_client::{Client, Config};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members, Sites};
use rekindle_testkit::watch_proxy::{Lie, WatchProxy};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, channel};
use std::thread::JoinHandle;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// An in-process capture of a single-member cluster, through a proxy that injects watch faults.
struct Scene {
    proxy: WatchProxy,
    cluster: Cluster,
    place: Place,
    told: Receiver<CaptureEvent>,
    stop: Arc<AtomicBool>,
    capture: JoinHandle<CaptureOutcome>,
}

impl Scene {
    fn new(version: Version, settings: CaptureSettings) -> Self {
        let sites = Sites::new(Members(1));
        let site = sites.iter().next().unwrap();
        let proxy = WatchProxy::start(&site.client_url());
        // Advertise only the proxy, so that capture cannot discover the direct URL.
        let advertised = format!("--advertise-client-urls={}", proxy.url());
        let cluster = Cluster::with(version).on(sites).flag(advertised).start();
        let place = Place::new();
        let store = Store::directory(&place.archive()).unwrap();
        let spool = place.path().join("spool");
        std::fs::create_dir(&spool).unwrap();
        let capture = Capture {
            unlock: Arc::new(|archive| archive),
            credential_files: Vec::new(),
            cluster: Arc::new(Client::new(Config::new([proxy.url()])).unwrap()),
            archives: vec![Box::new(move || Ok(Archive::open(store.clone()).unwrap()))],
            spool,
            journal_max: 1 << 30,
            settings,
            host: "host".to_owned(),
            now,
        };
        let (telling, told) = channel();
        let stop = Arc::new(AtomicBool::new(false));
        let theirs = Arc::clone(&stop);
        let capture = std::thread::spawn(move || {
            let tell = &mut |told| telling.send(told).unwrap_or_default();
            let base = AtomicBool::new(false);
            capture.run(CaptureSignals { stop: &theirs, base: &base }, tell).unwrap()
        });
        let scene = Self { proxy, cluster, place, told, stop, capture };
        scene.wait_for(|told| matches!(told, CaptureEvent::BecameWriter { .. }));
        scene
    }

    /// Waits for a matching event, skipping earlier ones.
    fn wait_for(&self, is_it: impl Fn(&CaptureEvent) -> bool) {
        while !is_it(&self.told.recv_timeout(DEADLINE).unwrap()) {}
    }

    /// Stops capture and returns the events that it reported.
    fn end(self) -> (Cluster, Place, Vec<CaptureEvent>) {
        self.stop.store(true, Ordering::Relaxed);
        let ended = self.capture.join().unwrap();
        assert!(ended.is_complete && ended.incomplete_archives.is_empty(), "{ended:?}");
        (self.cluster, self.place, self.told.iter().collect())
    }
}

fn now() -> Moment {
    let passed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    Moment(passed.as_millis().try_into().unwrap())
}

/// Missing or reordered responses are detected by their revisions and requested again. Duplicated
/// or fragmented responses are stored once.
#[test]
fn revisions_skipped_by_watch_are_requested_again() {
    for version in Version::OLDEST_AND_LATEST {
        let settings = CaptureSettings {
            flush_interval: Duration::from_millis(200),
            ..CaptureSettings::default()
        };
        let scene = Scene::new(version, settings);
        let mut known = BTreeMap::new();
        for (round, lie) in (0..).zip(Lie::ALL).filter(|(_, lie)| *lie != Lie::DropEvent) {
            scene.proxy.lie(lie);
            work(&scene.cluster, round, &mut known);
            assert_eq!(scene.proxy.wait_until_told(), lie);
            scene.place.wait_until_it_has(*known.last_key_value().unwrap().0);
        }
        let (_cluster, place, told) = scene.end();
        let lost = |told: &&CaptureEvent| {
            matches!(told, CaptureEvent::Notice(Notice::RevisionsSkipped { .. }))
        };
        assert!(told.iter().filter(lost).count() >= 2, "{version}: {told:#?}");
        assert!(
            !told.iter().any(|told| matches!(told, CaptureEvent::BaseWritten { .. })),
            "{told:#?}"
        );
        for (revision, want) in known {
            assert_eq!(archived_hash(&place.at(revision)), want, "{version}: {revision}");
        }
    }
}

/// An event missing from a multi-key revision cannot be detected in the watch. The next base backup
/// detects and reports it, and starts a complete timeline.
#[test]
fn next_base_detects_incomplete_revision() {
    let settings = CaptureSettings {
        flush_interval: Duration::from_millis(200),
        snapshot_interval: Duration::from_secs(1),
        base_interval: Duration::from_secs(2),
        ..CaptureSettings::default()
    };
    let scene = Scene::new(Version::LATEST, settings);
    scene.proxy.lie(Lie::DropEvent);
    transaction(&scene.cluster, "put a 1\nput b 2\nput c 3\n");
    assert_eq!(scene.proxy.wait_until_told(), Lie::DropEvent);
    scene.place.wait_until_it_has(2);
    let then = jiff::Timestamp::now();
    scene.wait_for(|told| match told {
        CaptureEvent::BaseWritten { written, .. } => match &written.comparison {
            BaseComparison::Contradicted { .. } => true,
            other => {
                let last = written.facts.last.get();
                assert!(last == 1, "{last}: {other:?}");
                false
            }
        },
        _ => false,
    });
    scene.wait_for(|told| matches!(told, CaptureEvent::Notice(Notice::NewTimeline { .. })));
    let (cluster, place, _) = scene.end();
    let latest = place.at("latest");
    let last = cluster.etcdctl_json(["get", "a"])["header"]["revision"].as_i64().unwrap();
    assert_eq!(archived_hash(&latest), hash(&cluster, last));
    let verdict = done(["archive", "verify", "--level=proven", place.archive().to_str().unwrap()]);
    assert!(
        verdict.contains("OK") && verdict.contains("may be wrong from revision 2 "),
        "{verdict}"
    );
    // A restore to that time is refused, because it would use the faulty watch data.
    let (code, told) = place.plan(then, &[]);
    assert!(code == Some(4) && told.contains("may be wrong"), "{told}");
    let dispute = &place.listed()["disputed"][0];
    let named = |which: &str| place.plan(format!("{}:2", dispute[which].as_str().unwrap()), &[]);
    let warns = |(code, told): (_, String)| (code, told.contains("may be wrong"));
    assert_eq!(["timeline", "by"].map(named).map(warns), [(Some(0), true), (Some(0), false)]);
}
