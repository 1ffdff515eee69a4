//! Writes an archive from a script of events, without etcd and with a simulated clock.

use crate::keyspaces::{HOST, Keyspace, a_spool, revision};
use rekindle_archive::ancestry::RecordSample;
use rekindle_archive::format::TimelineId;
use rekindle_archive::format::header::Moment;
use rekindle_archive::points::MemberEvidence;
use rekindle_archive::{
    Archive, BaseRequest, Change, Journal, LogWriter, SegmentBuilder, SnapshotOrigin, SourceMember,
    WriteProgress, prepare_base,
};
use rekindle_etcd::{ClusterId, KeyValue, MemberId, RaftTerm, schema};
use std::collections::BTreeSet;
use tempfile::TempDir;

/// The time at which every script starts.
pub const START: Moment = Moment(1_700_000_000_000);
/// Seconds between two events.
const EVENT_INTERVAL_S: i64 = 10;

/// Something that happens to a cluster or to its archive.
#[derive(Clone, Copy, Debug)]
pub enum Event {
    /// The cluster writes this many revisions. A running capture archives them as one segment.
    Write(usize),
    /// Like `Write(2)`, but the change log gets a wrong value for the first revision.
    WriteWrongLog,
    /// The cluster compacts up to its current revision.
    Compact,
    /// The cluster's host takes a base backup.
    Save,
    /// A host that knows nothing about the change log takes a base backup.
    SaveElsewhere,
    /// Capture starts with a base backup.
    Capture,
    /// Capture stops, and its host loses the spool.
    Stop,
    /// The current state is remembered for `Revert` and `Restore`.
    Image,
    /// The cluster's disk is reverted to the image.
    Revert,
    /// The image is restored as the cluster with this ID. The replaced cluster is set aside.
    Restore(u64),
    /// The revision is bumped and marked as compacted, as by a restore.
    Bump,
    /// An unrelated cluster with this ID starts empty. The current cluster is set aside.
    Create(u64),
    /// The current cluster and the one that was set aside change places.
    Switch,
    /// etcd starts again, and holds an election.
    Restart,
    /// The cluster's only member gets the peer URL of the host with this number.
    Host(u8),
    /// This many seconds pass.
    Wait(i64),
    /// The host's clock is wrong by this many seconds from here on.
    Skew(i64),
    /// The base backup with this number is deleted.
    DeleteBase(usize),
    /// The header of the base backup with this number is destroyed.
    CorruptBase(usize),
    /// The segment with this number is deleted.
    DeleteSegment(usize),
}

pub struct Cluster {
    pub id: ClusterId,
    pub keyspace: Keyspace,
    spool: TempDir,
    capture: Option<(LogWriter, Journal)>,
}

impl Cluster {
    pub fn new(id: ClusterId, keyspace: Keyspace) -> Self {
        Self { id, keyspace, spool: a_spool(), capture: None }
    }
}

/// What a script has written, each in the order of creation.
#[derive(Default)]
pub struct Contents {
    pub clusters: Vec<ClusterId>,
    pub timelines: Vec<TimelineId>,
    /// The object name, revision and time of each base backup.
    pub bases: Vec<(String, i64, Moment)>,
    /// The revisions that any cluster has had.
    pub revisions: BTreeSet<i64>,
    /// A time shortly after each write and each base backup.
    pub times: Vec<Moment>,
    segments: Vec<String>,
}

pub struct Generator<'a> {
    archive: &'a Archive,
    pub cluster: Cluster,
    /// The timeline of the last base backup.
    pub timeline: Option<TimelineId>,
    aside: Option<Cluster>,
    image: Keyspace,
    pub elapsed_s: i64,
    skew_s: i64,
    contents: Contents,
}

/// Runs a script on a cluster with the ID 0xa1.
pub fn generate(archive: &Archive, script: &[Event]) -> Contents {
    let mut generator = Generator::new(archive);
    script.iter().for_each(|event| generator.apply(*event));
    generator.contents
}

impl<'a> Generator<'a> {
    pub fn new(archive: &'a Archive) -> Self {
        Self {
            archive,
            cluster: Cluster::new(ClusterId(0xa1), Keyspace::new()),
            timeline: None,
            aside: None,
            image: Keyspace::new(),
            elapsed_s: 0,
            skew_s: 0,
            contents: Contents::default(),
        }
    }

    /// What the disk of the cluster's only member shows.
    pub fn evidence(&self) -> MemberEvidence {
        let Cluster { id, keyspace, .. } = &self.cluster;
        MemberEvidence {
            term: 5 + keyspace.elections,
            voters: 1,
            sample: RecordSample::of_database(&keyspace.backend()),
            ..MemberEvidence::of_status(id.0, keyspace.revision)
        }
    }

    /// What the host's clock shows.
    pub fn now(&self) -> Moment {
        Moment(START.0 + (self.elapsed_s + self.skew_s) * 1000)
    }

    pub fn apply(&mut self, event: Event) {
        let store = self.archive.store();
        match event {
            Event::Write(count) => self.write(count, false),
            Event::WriteWrongLog => self.write(2, true),
            Event::Compact => self.compact(),
            Event::Save => {
                let timeline = self.save();
                let capture = self.cluster.capture.as_ref();
                if capture.is_some_and(|(writer, _)| writer.timeline() != timeline) {
                    self.start_capture(timeline);
                }
            }
            Event::SaveElsewhere => {
                let elsewhere = Cluster::new(self.cluster.id, self.cluster.keyspace.clone());
                let own = std::mem::replace(&mut self.cluster, elsewhere);
                self.save();
                self.cluster = own;
            }
            Event::Capture => {
                let timeline = self.save();
                self.start_capture(timeline);
            }
            Event::Stop => {
                self.cluster = Cluster::new(self.cluster.id, self.cluster.keyspace.clone());
            }
            Event::Image => self.image = self.cluster.keyspace.clone(),
            Event::Revert => self.cluster = Cluster::new(self.cluster.id, self.image.clone()),
            Event::Restore(id) => self.replace(id, self.image.restored_as(id)),
            Event::Bump => {
                self.cluster.keyspace.raise(1000);
                self.compact();
            }
            Event::Create(id) => self.replace(id, Keyspace::new()),
            Event::Switch => {
                if let Some(aside) = &mut self.aside {
                    std::mem::swap(&mut self.cluster, aside);
                }
            }
            Event::Restart => self.cluster.keyspace.elections += 1,
            Event::Host(number) => {
                let member = format!(r#"{{"id":2,"peerURLs":["http://10.0.0.{number}:2380"]}}"#);
                self.cluster.keyspace.small.insert((schema::MEMBERS, b"2".to_vec()), member.into());
            }
            Event::Wait(seconds) => self.elapsed_s += seconds,
            Event::Skew(seconds) => self.skew_s = seconds,
            Event::DeleteBase(number) => store.remove(&self.contents.bases[number].0).unwrap(),
            Event::CorruptBase(number) => {
                let name = &self.contents.bases[number].0;
                store.remove(name).unwrap();
                store.create(name, vec![0; 500]).unwrap();
            }
            Event::DeleteSegment(number) => store.remove(&self.contents.segments[number]).unwrap(),
        }
    }

    /// Advances the time, and returns what the host's clock shows.
    fn tick(&mut self) -> Moment {
        self.elapsed_s += EVENT_INTERVAL_S;
        self.contents.times.push(Moment(START.0 + (self.elapsed_s + 1) * 1000));
        self.contents.revisions.insert(self.cluster.keyspace.revision);
        self.now()
    }

    fn replace(&mut self, id: u64, keyspace: Keyspace) {
        let cluster = Cluster::new(ClusterId(id), keyspace);
        self.aside = Some(std::mem::replace(&mut self.cluster, cluster));
    }

    fn compact(&mut self) {
        let keyspace = &mut self.cluster.keyspace;
        keyspace.compact(keyspace.revision);
        keyspace.finished = keyspace.revision;
    }

    fn write(&mut self, count: usize, is_log_wrong: bool) {
        let mut builder = SegmentBuilder::new(revision(self.cluster.keyspace.revision + 1));
        let mut now = START;
        for index in 0..count {
            // The time in the key makes the writes of different histories differ.
            self.cluster.keyspace.put(&format!("/key/{}", self.elapsed_s));
            now = self.tick();
            let (_, record) = self.cluster.keyspace.pairs().pop().unwrap();
            let mut kv = KeyValue::parse(&record).unwrap();
            if is_log_wrong && index == 0 {
                kv.value = b"wrong";
            }
            builder.add(&[Change { kv, is_delete: false }], now).unwrap();
        }
        let Some((writer, journal)) = &mut self.cluster.capture else { return };
        let term = RaftTerm(5 + self.cluster.keyspace.elections);
        let member = SourceMember { cluster: self.cluster.id, member: MemberId(2), term };
        let segment = builder.take_segment(member, now).unwrap();
        journal.add(&segment).unwrap();
        writer.append(&segment, now).unwrap();
        for object in self.archive.store().list("timelines").unwrap() {
            if object.name.ends_with(".seg") && !self.contents.segments.contains(&object.name) {
                self.contents.segments.push(object.name);
            }
        }
    }

    fn save(&mut self) -> TimelineId {
        let now = self.tick();
        let Cluster { id, keyspace, spool, capture } = &self.cluster;
        let origin = SnapshotOrigin {
            cluster: *id,
            member: MemberId(2),
            etcd_version: "3.6.16".to_owned(),
            state_at: now,
            is_linearizable: true,
        };
        let view = capture
            .as_ref()
            .map(|(writer, journal)| journal.view(writer.timeline(), revision(keyspace.revision)));
        let progress = WriteProgress { bytes_done: &0.into(), stop: &false.into() };
        let prior_log = self.archive.log_ranges().unwrap();
        let clock = move || now;
        let request = BaseRequest {
            table_dir: Some(spool.path()),
            journal: view.as_ref(),
            is_continuous: view.is_some(),
            prior_log: &prior_log,
            ..BaseRequest::new(self.archive, &origin, &clock, progress)
        };
        let base = prepare_base(&request, &keyspace.backend()).unwrap().publish(now).unwrap();
        let timeline = base.facts.timeline;
        if !self.contents.clusters.contains(id) {
            self.contents.clusters.push(*id);
        }
        if !self.contents.timelines.contains(&timeline) {
            self.contents.timelines.push(timeline);
        }
        self.timeline = Some(timeline);
        self.contents.bases.push((base.name, keyspace.revision, now));
        timeline
    }

    fn start_capture(&mut self, timeline: TimelineId) {
        let now = self.now();
        self.cluster.capture = None;
        let directory = self.cluster.spool.path().join(format!("journal-{}", self.elapsed_s));
        let journal = Journal::open(&directory, 1 << 30).unwrap();
        let writer = self.archive.claim(timeline, HOST, "here", now).unwrap();
        self.cluster.capture = Some((writer, journal));
    }
}
