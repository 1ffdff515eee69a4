//! A hypervisor returns whole hosts to an earlier state, with their journals. Every timeline must
//! have the clients' writes of one history, and no journaled write may be lost.
//!
//! `REKINDLE_SEEDS` sets the number of random plans, and `REKINDLE_SEED=N` runs only that one.

use crate::capture::harness::{Capturing, Place, put, revision_of};
use crate::harness::{BINARY, CleanEnv, DEADLINE, done, rekindle, shift_clock, told};
use crate::save::cleanup::{delete, files_in, write_key};
use rekindle_archive::{Identity, Journal, now};
use rekindle_testkit::etcd::{Cluster, Members};
use rekindle_testkit::{Version, poll_again};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

const HOSTS: [&str; 2] = ["writer", "standby"];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Reverted {
    Writer,
    Standby,
    /// Both hosts and etcd.
    All,
}

#[derive(Clone, Copy, Debug)]
struct Plan {
    version: Version,
    reverted: Reverted,
    /// The number of writes between the image and the revert, and after the revert.
    writes: (usize, usize),
    /// Whether the archive is unreachable from the revert until the end.
    has_outage: bool,
    /// Whether the captures are killed and started after those writes.
    has_restart: bool,
    /// Whether etcd then loses its data, so that the captures leave their journals.
    has_loss: bool,
}

impl Plan {
    fn from_seed(seed: u64) -> Self {
        let choose = |choice: &str, count: usize| {
            let mut hasher = DefaultHasher::new();
            (seed, choice).hash(&mut hasher);
            hasher.finish() as usize % count
        };
        Self {
            version: Version::ALL[choose("version", Version::ALL.len())],
            reverted: [Reverted::Writer, Reverted::Standby, Reverted::All][seed as usize % 3],
            writes: (4 + choose("before", 4), 3 + choose("after", 8)),
            has_outage: choose("outage", 2) == 0,
            has_restart: choose("restart", 2) == 0,
            has_loss: choose("loss", 2) == 0,
        }
    }
}

/// The keys at each revision.
type History = BTreeMap<i64, BTreeSet<String>>;

struct Scene {
    cluster: Cluster,
    place: Place,
    identity: PathBuf,
    captures: [Option<Capturing>; 2],
    /// The histories that the clients have written. The last one is the present.
    histories: Vec<History>,
    writes: usize,
    /// Whether the captures that start get the private key.
    has_key: bool,
    /// The number of days by which the clock of the captures that start is ahead.
    days_later: u32,
}

fn copy(from: &Path, to: &Path) {
    let _ = fs::remove_dir_all(to);
    done(Command::new("cp").arg("-a").args([from, to]));
}

/// libfaketime leaves its shared memory behind if its process is killed.
fn remove_clock_files(capture: &Capturing) {
    for name in ["faketime_shm", "sem.faketime_sem"] {
        let _ = fs::remove_file(format!("/dev/shm/{name}_{}", capture.pid()));
    }
}

fn listed_keys(text: &str) -> BTreeSet<String> {
    text.split_whitespace().filter(|word| word.starts_with("key-")).map(str::to_owned).collect()
}

impl Scene {
    fn new(version: Version) -> Self {
        let key = Identity::generate();
        let place = Place::with(&["--recipient", &key.public().to_string()]);
        let identity = place.path().join("identity.txt");
        write_key(&identity, &key);
        let cluster = Cluster::start(version, Members(1));
        let histories = vec![History::from([(1, BTreeSet::new())])];
        let captures = [None, None];
        Self {
            cluster,
            place,
            identity,
            captures,
            histories,
            writes: 0,
            has_key: true,
            days_later: 0,
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.place.path().join(name)
    }

    fn command(&self, words: &[&str]) -> Command {
        let mut command = rekindle(words);
        command.env("REKINDLE_IDENTITY", &self.identity);
        command
    }

    /// Starts a host's capture. Its second archive is always reachable, so that it can start.
    fn start(&mut self, host: usize, expected: &[&str]) {
        let (endpoints, spare) = (self.cluster.client_urls().join(","), self.path("spare"));
        if !spare.exists() {
            done(rekindle(["archive", "init", "--unencrypted"]).arg(&spare));
        }
        let mut command =
            self.command(&["capture", "--flush-interval=1s", "--endpoints", &endpoints]);
        command.arg("--archive").arg(self.place.archive()).arg("--archive").arg(spare);
        command.arg("--spool").arg(self.path(HOSTS[host]));
        if !self.has_key {
            command.env_remove("REKINDLE_IDENTITY");
        }
        if self.days_later > 0 {
            shift_clock(&mut command, self.days_later.into());
        }
        let mut capture = Capturing::start(command);
        capture.wait_for_all(&[&["continuous backup started"], expected].concat());
        remove_clock_files(&capture);
        self.captures[host] = Some(capture);
    }

    fn kill(&mut self, host: usize) {
        self.captures[host].take().unwrap().kill();
    }

    /// Writes and deletes keys of equal length, and waits until the running captures have the changes.
    fn write(&mut self, count: usize) {
        let history = self.histories.last_mut().unwrap();
        for _ in 0..count {
            self.writes += 1;
            let mut keys = history.last_key_value().unwrap().1.clone();
            let revision = if self.writes.is_multiple_of(4) && keys.len() > 1 {
                revision_of(&self.cluster.etcdctl_json(["del", &keys.pop_first().unwrap()]))
            } else {
                let key = format!("key-{:04}", self.writes);
                keys.insert(key.clone());
                put(&self.cluster, &key, "value")
            };
            history.insert(revision, keys);
        }
        let (last, deadline) = (*history.last_key_value().unwrap().0, Instant::now() + DEADLINE);
        let running = HOSTS.into_iter().zip(&self.captures).filter(|(_, it)| it.is_some());
        for (host, _) in running {
            let has_last = || {
                let journals = fs::read_dir(self.path(host)).unwrap().map(|it| it.unwrap().path());
                let mut journals = journals.filter(|path| path.extension().is_none());
                journals.any(|path| {
                    matches!(Journal::newest_in(&path), Ok(Some(it)) if it.last.get() == last)
                })
            };
            while !has_last() {
                assert!(poll_again(deadline), "the journal of {host} lacks revision {last}");
            }
        }
    }

    /// The keys at each base backup and at the end of each range of the change log, by timeline.
    fn archived(&self) -> BTreeMap<String, History> {
        let listed = self.place.listed();
        let mut timelines = BTreeMap::<_, History>::new();
        for (list, field) in [("restorePoints", "revision"), ("log", "last")] {
            for point in listed[list].as_array().unwrap() {
                let timeline = point["timeline"].as_str().unwrap();
                let revision = point[field].as_i64().unwrap();
                let point = self.place.at(format!("{timeline}:{revision}"));
                let output = self.command(&["keys", &point]).output().unwrap();
                assert!(output.status.success(), "{point}: {}\n{listed:#}", told(&output));
                let history = timelines.entry(timeline.to_owned()).or_default();
                history.insert(revision, listed_keys(&String::from_utf8(output.stdout).unwrap()));
            }
        }
        timelines
    }

    /// Waits until the archive has the last write of each history. No timeline may mix two.
    fn check(&self) {
        let deadline = Instant::now() + DEADLINE;
        loop {
            let archived = self.archived();
            for (timeline, points) in &archived {
                let has_all = |history: &History| {
                    points.iter().all(|(revision, keys)| history.get(revision) == Some(keys))
                };
                let histories = &self.histories;
                assert!(histories.iter().any(has_all), "{timeline}: {points:?}\n{histories:?}");
            }
            let is_archived = |history: &History| {
                let (revision, keys) = history.last_key_value().unwrap();
                archived.values().any(|points| points.get(revision) == Some(keys))
            };
            if self.histories.iter().all(is_archived) {
                return;
            }
            assert!(poll_again(deadline), "{archived:?}\n{:?}", self.histories);
        }
    }

    /// Copies the disks of all hosts at one moment.
    fn take_images(&self) {
        let (member, captures) = (self.cluster.member(0), self.captures.iter().flatten());
        captures.clone().for_each(Capturing::freeze);
        member.freeze();
        copy(member.data_dir(), &self.path("etcd.image"));
        HOSTS.iter().for_each(|host| copy(&self.path(host), &self.path(&format!("{host}.image"))));
        member.thaw();
        captures.for_each(Capturing::thaw);
    }

    /// Restarts etcd from a copy of its disk, on which `history` ends.
    fn revert_etcd(&mut self, image: &str, history: History) {
        let member = self.cluster.member(0);
        member.kill();
        copy(&self.path(image), member.data_dir());
        member.start();
        self.cluster.wait_until_they_serve();
        self.histories.push(history);
    }
}

fn run(plan: Plan) {
    eprintln!("{plan:?}");
    let mut scene = Scene::new(plan.version);
    let empty = scene.histories[0].clone();
    scene.cluster.member(0).stop();
    copy(scene.cluster.member(0).data_dir(), &scene.path("empty.image"));
    scene.cluster.member(0).start();
    scene.start(0, &["writing to archive"]);
    scene.start(1, &["standing by"]);
    // The standby can take over without a base backup once both have observed a few seconds.
    (0..6).for_each(|_| scene.write(2));
    scene.check();
    scene.take_images();
    let past = scene.histories[0].clone();
    scene.write(plan.writes.0);
    scene.check();

    let hosts: &[usize] = match plan.reverted {
        Reverted::Writer => &[0],
        Reverted::Standby => &[1],
        Reverted::All => &[0, 1],
    };
    for &host in hosts {
        scene.kill(host);
        copy(&scene.path(&format!("{}.image", HOSTS[host])), &scene.path(HOSTS[host]));
    }
    if plan.reverted == Reverted::All {
        scene.revert_etcd("etcd.image", past);
    }
    if plan.has_outage {
        fs::rename(scene.place.archive(), scene.path("away")).unwrap();
    }
    hosts.iter().for_each(|host| scene.start(*host, &[]));
    scene.write(plan.writes.1);
    for host in [0, 1].into_iter().filter(|_| plan.has_restart) {
        scene.kill(host);
        scene.start(host, &[]);
    }
    if plan.has_loss {
        scene.revert_etcd("empty.image", empty);
        scene.captures.iter_mut().flatten().for_each(|it| _ = it.wait_for("differs from"));
        scene.captures.iter_mut().flatten().for_each(|it| _ = it.wait_for("backup started"));
        scene.write(2);
    }
    if plan.has_outage {
        fs::rename(scene.path("away"), scene.place.archive()).unwrap();
    }
    scene.check();
    // A capture leaves nothing for later that would change a timeline.
    for capture in &mut scene.captures {
        capture.take().unwrap().kill();
    }
    scene.check();
    let archive = scene.place.archive().display().to_string();
    done(scene.command(&["archive", "verify", &archive, "--level=proven"]));
}

const ALL: Plan = Plan {
    version: Version::LATEST,
    reverted: Reverted::All,
    writes: (5, 9),
    has_outage: false,
    has_restart: false,
    has_loss: false,
};

/// The standby's journal has the new history, and its link names the old timeline.
#[test]
fn a_reverted_standby_does_not_extend_the_old_timeline() {
    run(Plan { has_loss: true, ..ALL });
}

/// The writer's journal passes the old timeline's end before the archive is reachable.
#[test]
fn a_reverted_writer_does_not_extend_the_old_timeline() {
    run(Plan { has_outage: true, has_restart: true, ..ALL });
}

/// Only the journals ever had the history after the revert.
#[test]
fn a_journal_that_continues_no_timeline_starts_one() {
    run(Plan { has_outage: true, has_loss: true, ..ALL });
}

/// Without the private key, no timeline can start at the last common revision. The journal then
/// waits for the key, however long that takes.
#[test]
fn a_journal_is_kept_until_it_can_start_a_timeline() {
    let mut scene = Scene::new(Version::LATEST);
    scene.has_key = false;
    let empty = scene.histories[0].clone();
    scene.cluster.member(0).stop();
    copy(scene.cluster.member(0).data_dir(), &scene.path("empty.image"));
    scene.cluster.member(0).start();
    scene.start(0, &["writing to archive"]);
    fs::create_dir(scene.path(HOSTS[1])).unwrap();
    scene.write(3);
    scene.check();
    scene.take_images();
    let past = scene.histories[0].clone();
    scene.write(5);
    scene.check();

    scene.kill(0);
    copy(&scene.path("writer.image"), &scene.path(HOSTS[0]));
    scene.revert_etcd("etcd.image", past);
    fs::rename(scene.place.archive(), scene.path("away")).unwrap();
    scene.start(0, &[]);
    scene.write(9);
    scene.kill(0);
    scene.revert_etcd("empty.image", empty);
    fs::rename(scene.path("away"), scene.place.archive()).unwrap();
    for days_later in [0, 2] {
        scene.days_later = days_later;
        scene.start(0, &["They are kept there"]);
        scene.write(1);
        scene.kill(0);
    }
    // The journal may hold keys that were erased since, so capture does not resume from it after a day.
    let journals = fs::read_dir(scene.path(HOSTS[0])).unwrap().map(|it| it.unwrap().path());
    let mut own = journals.filter(|path| path.is_dir() && path.extension().is_none());
    let journal = Journal::open(&own.next().unwrap(), u64::MAX).unwrap();
    let oldest = journal.entry_containing(journal.first().unwrap()).unwrap();
    assert!(oldest.state_at > now(), "{oldest:?}");
    drop(journal);
    scene.has_key = true;
    scene.start(0, &[]);
    scene.check();
}

/// Only a standby has the changes from before a revert, because the archive was unreachable. It
/// returns after the writer has continued the timeline with other changes.
#[test]
fn a_journal_that_arrives_after_a_later_history_starts_a_detached_timeline() {
    for is_linked in [true, false] {
        let mut scene = Scene::new(Version::LATEST);
        scene.start(0, &["writing to archive"]);
        scene.start(1, &["standing by"]);
        scene.write(3);
        scene.check();
        scene.take_images();
        let past = scene.histories[0].clone();
        scene.kill(0);
        fs::rename(scene.place.archive(), scene.path("away")).unwrap();
        scene.write(5);
        scene.kill(1);
        let left_at = now();
        if !is_linked {
            let is_link =
                |it: &&PathBuf| it.extension().is_some_and(|it| it == "beside" || it == "feeds");
            delete(files_in(&scene.path(HOSTS[1])).iter().filter(is_link));
        }
        scene.revert_etcd("etcd.image", past);
        fs::rename(scene.path("away"), scene.place.archive()).unwrap();
        // Times that are two seconds apart count as equal.
        let deadline = Instant::now() + DEADLINE;
        while now().0 <= left_at.0 + 2000 {
            assert!(poll_again(deadline));
        }
        scene.start(0, &[]);
        scene.write(9);
        let present = scene.histories[1].last_key_value().unwrap();
        let (revision, keys) = (*present.0, present.1.clone());
        scene.place.wait_until_it_has(revision);
        scene.kill(0);

        (scene.has_key, scene.days_later) = (false, 2);
        scene.start(1, &["They are kept there"]);
        scene.kill(1);
        scene.has_key = true;
        scene.start(1, &[]);
        scene.check();
        scene.kill(1);

        let (archive, copy) = (scene.place.archive(), scene.path("copy"));
        done(scene.command(&["archive", "copy"]).args([&archive, &copy]));
        for archive in [archive, copy] {
            let run = |words: &[&str]| done(scene.command(words).arg(&archive));
            run(&["archive", "prune", "--pitr-window=7d", "--keep-last=1", "--yes"]);
            run(&["archive", "verify", "--level=proven"]);
            assert_eq!(listed_keys(&run(&["keys"])), keys);
            let data = archive.with_extension("restored").display().to_string();
            run(&["restore", "--data-dir", &data]);
        }
        scene.check();
    }
}

/// The oldest changes make room for the new journal, and the others are kept.
#[test]
fn an_old_journal_survives_a_full_spool() {
    let mut scene = Scene::new(Version::LATEST);
    scene.start(0, &["writing to archive"]);
    (0..6).for_each(|_| scene.write(1));
    scene.check();
    fs::rename(scene.place.archive(), scene.path("away")).unwrap();
    scene.write(3);
    scene.kill(0);
    fs::rename(scene.path("away"), scene.place.archive()).unwrap();

    let spool = scene.path("small");
    fs::create_dir(&spool).unwrap();
    let script = r#"mount -t tmpfs -o size=1m none "$1" && cp -a "$2"/. "$1" &&
        ! cat /dev/zero > "$1/filler" 2> /dev/null && shift 2 && exec "$@""#;
    let mut command = Command::new("unshare");
    command.clean_env().args(["--map-root-user", "--mount", "sh", "-c", script, "sh"]);
    command.args([&spool, &scene.path(HOSTS[0])]).arg("env");
    let mut shifted = Command::new(BINARY);
    shift_clock(&mut shifted, 2);
    for (name, value) in shifted.get_envs() {
        command.arg(format!("{}={}", name.display(), value.unwrap().display()));
    }
    command
        .args([BINARY, "capture", "--flush-interval=1s", "--archive"])
        .arg(scene.place.archive());
    command.arg(format!("--endpoints={}", scene.cluster.client_urls().join(",")));
    command.arg("--spool").arg(&spool);
    let mut capture = Capturing::start(command);
    capture.wait_for_all(&["deleted from an old journal", "wrote the missing changes"]);
    remove_clock_files(&capture);
    scene.check();
}

/// The writer keeps its memory, and does not know of the segments that were written meanwhile.
#[test]
fn a_writer_that_resumes_after_a_revert_does_not_extend_the_old_timeline() {
    let mut scene = Scene::new(Version::LATEST);
    scene.start(0, &["writing to archive"]);
    scene.start(1, &["standing by"]);
    (0..6).for_each(|_| scene.write(2));
    scene.check();
    scene.take_images();
    let past = scene.histories[0].clone();
    let writer = scene.captures[0].take().unwrap();
    writer.freeze();
    // The frozen writer must not receive these changes from its connection later.
    scene.cluster.member(0).kill();
    scene.cluster.member(0).start();
    scene.cluster.wait_until_they_serve();
    scene.write(3);
    scene.check();
    scene.kill(1);
    scene.revert_etcd("etcd.image", past);
    scene.write(9);
    writer.thaw();
    scene.captures[0] = Some(writer);
    scene.write(1);
    scene.check();
}

/// While capture is stopped, another host saves a base backup, and then etcd restarts. It continues
/// that backup, or else it has returned to the past and passed the backup's revision again.
#[test]
fn a_restart_after_another_hosts_backup_starts_a_timeline_only_after_a_revert() {
    for is_reverted in [false, true] {
        let mut scene = Scene::new(Version::LATEST);
        scene.start(0, &["writing to archive"]);
        scene.start(1, &["standing by"]);
        scene.write(3);
        scene.check();
        scene.take_images();
        let past = scene.histories[0].clone();
        [1, 0].into_iter().for_each(|host| _ = scene.captures[host].take().unwrap().stop());
        scene.write(2);
        let (archive, endpoints) = (scene.place.archive(), scene.cluster.client_urls().join(","));
        let mut save = scene.command(&["save", "--endpoints", &endpoints]);
        done(save.arg(archive).arg("--spool").arg(scene.path("other")));
        if is_reverted {
            scene.revert_etcd("etcd.image", past);
        } else {
            scene.cluster.member(0).stop();
            scene.cluster.member(0).start();
        }
        scene.write(5);
        scene.start(0, &[]);
        scene.write(1);
        scene.check();
        assert_eq!(scene.archived().len(), 1 + usize::from(is_reverted));
    }
}

#[test]
fn randomly_reverted_hosts_keep_histories_apart() {
    for seed in rekindle_testkit::seeds(2) {
        eprintln!("REKINDLE_SEED={seed}");
        run(Plan::from_seed(seed));
    }
}
