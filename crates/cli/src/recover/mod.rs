//! `rekindle recover`: recovers a whole cluster from the source that loses the least data.

mod backup;
mod carried;
mod compaction;
mod hosts;
mod identities;
mod left_out;
mod log_alone;
mod proof;
mod restoring;
mod serving;
mod text;
mod undoing;

use crate::archive::ReadKeys;
use crate::args::{AuthFrom, ConnectArgs, PointArgs, SpoolArgs, StoreArgs};
use crate::connect::connect;
use crate::failure::{Code, Failure};
use crate::member::{HostStepWords, Identity, MemberArgs, Seen, SeenData, Staged, Then};
use crate::output;
use crate::terminal::{self, Calls, confirm};
use crate::time::{self, parse_duration};
use crate::unattended;
use backup::Backup;
use clap::Args as ClapArgs;
use hosts::Reach;
pub(crate) use hosts::quoted;
use rekindle_client::Client;
use rekindle_recovery::health::{Health, Observed, judge, observe};
use rekindle_recovery::recover::{From, Hopeless, HostFacts, Voter, choose, fit, went_back};
use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

/// Timeout for the status of all members.
const OBSERVE_WITHIN: Duration = Duration::from_secs(3);
const LOOK_EVERY: Duration = Duration::from_millis(200);

/// Recover the whole cluster from its members' data or from a backup, with the least data loss
///
/// Inspects every host and the backup, shows what would be lost, and asks for confirmation. If a
/// quorum of members has intact data, they are only restarted. The command also asks before it
/// stops a running etcd to inspect its data. With ARCHIVE@POINT or an equivalent flag, that point
/// is restored whatever data the hosts have.
///
/// Every etcd is then stopped and its data directory is fenced. Each member is restored next to its
/// old data, moved into place and started. The command waits until all members are healthy and
/// report the HashKV of the restored data. Static pods of kube-apiserver, kube-controller-manager
/// and kube-scheduler are stopped with etcd, and started again at the end. Old data is moved aside,
/// never deleted.
///
/// A failure before the first member is moved into place is rolled back. After that, run the same
/// command with --resume ID to continue, or with --resume ID --rollback to return to the old data.
#[derive(Debug, ClapArgs)]
pub(crate) struct RecoverArgs {
    /// Backup to restore from: ARCHIVE[@POINT] or a snapshot file
    pub source: Option<PathBuf>,
    /// ssh destination of a member's host, or `here` for this host. Repeat it for each host
    /// [default: only this host]
    #[arg(long = "host", value_name = "TARGET", help_heading = "Hosts")]
    pub hosts: Vec<String>,
    /// Command that connects to the other hosts
    #[arg(
        long,
        value_name = "COMMAND",
        default_value = "ssh -o BatchMode=yes",
        help_heading = "Hosts"
    )]
    pub ssh: String,
    /// Rekindle command to run on the other hosts. Its configuration must describe that host's
    /// member
    #[arg(
        long,
        value_name = "COMMAND",
        default_value = "rekindle --config /etc/rekindle/config.yaml",
        help_heading = "Hosts"
    )]
    pub remote_command: String,
    /// Source to recover from: `start` (only restart the members), `backup`, or a member's name
    /// [default: the source that loses the least data]
    #[arg(long, value_name = "SOURCE")]
    pub from: Option<String>,
    /// Path of an etcd binary of the cluster's version, on the host whose data is restored. It is
    /// used on a copy of the data, to apply committed writes that are only in the write-ahead log
    /// (WAL) [default: etcd in that host's PATH]
    #[arg(long, value_name = "FILE")]
    pub etcd: Option<PathBuf>,
    /// Do not contact any host. Create a data directory DIR/NAME for each member to copy manually,
    /// and DIR/NAME.txt with the commands to run on its host. Requires --initial-cluster
    #[arg(long, value_name = "DIR", requires = "initial_cluster",
          conflicts_with_all = ["hosts", "from", "id"], help_heading = "Hosts")]
    pub members: Option<PathBuf>,
    /// All members as NAME=PEER-URL,... (with --members)
    #[arg(long, value_name = "MEMBERS", requires = "members", help_heading = "Hosts")]
    pub initial_cluster: Option<String>,
    /// With --members, create the data directories even if a cluster is still running at the peer
    /// URLs. Stop that cluster before you copy the directories
    #[arg(long, requires = "members", help_heading = "Hosts")]
    pub allow_live_peers: bool,
    /// Continue if no etcd binary is available to apply the entries that are only in a WAL. These
    /// entries are lost, and may include acknowledged writes
    #[arg(long = "allow-wal-loss", alias = "allow-lost-log")]
    pub allow_lost_log: bool,
    /// Restore from a file that has no SHA-256, such as a db file copied from a data directory.
    #[arg(long)]
    pub skip_hash_check: bool,
    /// WAL directory of the source, if the source is a data directory with a separate WAL
    #[arg(long, value_name = "DIR")]
    pub source_wal_dir: Option<PathBuf>,
    /// Recover without this member (name, peer URL or ID). Its etcd must be stopped and must never
    /// start again
    #[arg(long = "exclude-member", alias = "without", value_name = "NAME", help_heading = "Hosts")]
    pub without: Vec<String>,
    /// Declare that the hosts of these members are permanently switched off, so that automatic
    /// recovery continues without them. This command then does not run a recovery itself
    #[arg(long, value_name = "NAMES", value_delimiter = ',', requires = "reason",
          conflicts_with_all = ["source", "hosts", "id", "members"], help_heading = "Hosts")]
    pub declare_dead: Vec<String>,
    /// Reason to record for --declare-dead
    #[arg(long, value_name = "TEXT", requires = "declare_dead", help_heading = "Hosts")]
    pub reason: Option<String>,
    /// Continue even if the cluster is serving requests. Its current data is moved aside
    #[arg(long = "allow-healthy-cluster", alias = "although-it-serves")]
    pub although_it_serves: bool,
    /// Restore only the current version of each key, and mark all history as compacted. Kubernetes data is always
    /// restored this way. Use it if the database would exceed the quota (NOSPACE).
    #[arg(long)]
    pub compact: bool,
    /// Database size limit that etcd will run with, in bytes. The recovery is refused if the
    /// database is larger. Defaults to the quota in each host's manifest or systemd unit. On a host
    /// that uses a start command, the default is 2 GiB, unless the backup is already larger
    #[arg(long, value_name = "BYTES")]
    pub quota_backend_bytes: Option<u64>,
    /// Timeout for all members to become healthy
    #[arg(long = "ready-timeout", alias = "serves-within", value_name = "DURATION", value_parser = parse_duration, default_value = "2m")]
    pub serves_within: Duration,
    /// Resume the interrupted recovery with this ID
    #[arg(long = "resume", alias = "id", value_name = "ID")]
    pub id: Option<String>,
    /// Roll back an interrupted or failed recovery. Give its ID with --resume
    #[arg(long = "rollback", alias = "undo", requires = "id")]
    pub undo: bool,
    /// Print the plan and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    pub yes: bool,
    #[command(flatten)]
    pub member: MemberArgs,
    #[command(flatten)]
    pub store: StoreArgs,
    #[command(flatten)]
    pub keys: ReadKeys,
    #[command(flatten)]
    pub point: PointArgs,
    /// Which users, roles and passwords to restore: `point` (those at the restore point) or
    /// `latest` (those in the newest base backup). Required if the restore would give back access
    /// that was later revoked
    #[arg(long, value_name = "WHICH", value_enum)]
    pub accept_auth_from: Option<AuthFrom>,
    #[command(flatten)]
    pub spool: SpoolArgs,
    #[command(flatten)]
    pub connect: ConnectArgs,
}

pub(crate) fn run(args: &RecoverArgs) -> Result<(), Failure> {
    if let Some(folder) = &args.members {
        return carried::write(args, folder);
    }
    if !args.declare_dead.is_empty() {
        let reason = args.reason.as_deref().unwrap_or_default();
        return unattended::declare_dead(&args.declare_dead, reason, args.yes);
    }
    let id = args.id.clone().unwrap_or_else(|| format!("recover-{}", time::for_names()));
    if id.starts_with(unattended::FENCE) {
        let what = format!(
            "{id} is an automatic recovery that the agents coordinate, so it cannot be resumed or \
             rolled back manually"
        );
        return Err(Failure::refused(what).remedy(unattended::LEAVE_IT));
    }
    let hosts = args.reach()?;
    let calls = Calls::new(terminal::stop_flag()?)?;
    let client = connect(&args.connect)?.client;
    let begun = AtomicBool::new(args.id.is_some());
    let (stopped_to_look, opened) = (AtomicBool::new(false), AtomicBool::new(false));
    let (done, listed) = (Mutex::default(), OnceLock::new());
    let recovery = Recovery {
        args,
        id,
        hosts,
        calls,
        client,
        begun,
        done,
        stopped_to_look,
        opened,
        listed,
        started: Mutex::default(),
    };
    if args.undo {
        return recovery.undo();
    }
    if args.id.is_some() && recovery.end_what_is_in_place()? {
        return Ok(());
    }
    let has_backup = args.source.is_some() || args.store.storage_provider.is_some();
    let source = has_backup.then(|| args.store.source(args.source.as_deref())).transpose()?;
    let (backup, seen) = recovery.find_sources(source)?;
    let backup = backup.as_ref();
    check_no_other_was_begun(&seen)?;
    check_all_are_fit(&seen)?;
    compaction::check_hosts(args, &seen, backup)?;
    recovery.check_it_does_not_serve(&seen, backup)?;
    let seen = recovery.stop_first(seen, backup);
    seen.and_then(|seen| recovery.bring_back(&seen, backup))
        .map_err(|failure| recovery.with_id(failure))?;
    if !args.dry_run {
        unattended::brought_back(&args.connect);
    }
    Ok(())
}

impl RecoverArgs {
    fn reach(&self) -> Result<Vec<Reach>, Failure> {
        let program = std::env::current_exe();
        let program = program.map_err(|error| Failure::new(Code::Failed, error.to_string()))?;
        let ConnectArgs { user, password, .. } = &self.connect;
        let env = [("ETCDCTL_USER", user), ("ETCDCTL_PASSWORD", password)];
        let env =
            env.into_iter().filter_map(|(name, value)| Some((name, value.clone()?))).collect();
        let here = Reach::Here { program, words: self.member_words(), env };
        let ssh: Vec<_> = self.ssh.split_whitespace().map(str::to_owned).collect();
        if ssh.is_empty() {
            return Err(Failure::usage("--ssh must not be empty"));
        }
        let there = |target: &String| match &**target {
            "here" => here.clone(),
            _ => Reach::There {
                ssh: ssh.clone(),
                target: target.clone(),
                command: self.remote_command.clone(),
            },
        };
        Ok(if self.hosts.is_empty() { vec![here] } else { self.hosts.iter().map(there).collect() })
    }

    /// The arguments that pass this host's member and connection settings to a local `on-host`
    /// step.
    fn member_words(&self) -> Vec<OsString> {
        let MemberArgs { name, data_dir, wal_dir, initial_advertise_peer_urls, .. } = &self.member;
        let MemberArgs { unit, start_command, stop_command, .. } = &self.member;
        let path = |path: &Option<PathBuf>| path.as_ref().map(|path| path.clone().into_os_string());
        let text = |text: &Option<String>| text.as_ref().map(OsString::from);
        let ConnectArgs { endpoints, cacert, cert, key, from_manifest, .. } = &self.connect;
        let flags = [
            ("--name", text(name)),
            ("--data-dir", path(data_dir)),
            ("--wal-dir", path(wal_dir)),
            ("--initial-advertise-peer-urls", text(initial_advertise_peer_urls)),
            ("--unit", text(unit)),
            ("--start-command", text(start_command)),
            ("--stop-command", text(stop_command)),
            ("--from-manifest", path(from_manifest)),
            ("--endpoints", text(endpoints)),
            ("--cacert", path(cacert)),
            ("--cert", path(cert)),
            ("--key", path(key)),
        ];
        let mut words = crate::configured::words();
        for (flag, value) in flags {
            if let Some(value) = value {
                let mut word = OsString::from(format!("{flag}="));
                word.push(value);
                words.push(word);
            }
        }
        words
    }
}

struct Recovery<'a> {
    args: &'a RecoverArgs,
    id: String,
    hosts: Vec<Reach>,
    calls: Calls,
    client: Client,
    /// Whether any host has been changed, so that the recovery can be resumed or rolled back.
    begun: AtomicBool,
    /// Description of the last step that this run completed on all hosts.
    done: Mutex<Option<String>>,
    /// Whether this run stopped members to inspect their data.
    stopped_to_look: AtomicBool,
    /// Whether restored data is in place on any host, so that clients may have written to it.
    opened: AtomicBool,
    /// The voters that the cluster listed before anything was stopped.
    listed: OnceLock<Vec<Voter>>,
    /// The members that the hosts have started. A host with an older binary does not report a restored one.
    started: Mutex<Vec<Identity>>,
}

impl Recovery<'_> {
    /// Runs `what` on all hosts in parallel. Waits for all of them, then returns the first failure,
    /// if any.
    fn on_all<T: Send>(
        &self,
        what: impl Fn(usize, &Reach) -> Result<T, Failure> + Sync,
    ) -> Result<Vec<T>, Failure> {
        let what = &what;
        let all = std::thread::scope(|threads| {
            let hosts = self.hosts.iter().enumerate();
            let begun: Vec<_> =
                hosts.map(|(at, host)| threads.spawn(move || what(at, host))).collect();
            let panicked =
                |_| Err(Failure::new(Code::Failed, "internal error: a worker thread panicked"));
            begun.into_iter().map(|it| it.join().unwrap_or_else(panicked)).collect::<Vec<_>>()
        });
        all.into_iter().collect()
    }

    /// Like [`Self::on_all`], and prints `done` for each host that succeeds.
    fn say_on_all<T: Send>(
        &self,
        done: &str,
        what: impl Fn(usize, &Reach) -> Result<T, Failure> + Sync,
    ) -> Result<Vec<T>, Failure> {
        let all = self.on_all(|at, host| {
            let result = what(at, host)?;
            eprintln!("{}: {done}", host.name());
            Ok(result)
        })?;
        *self.done.lock().unwrap_or_else(PoisonError::into_inner) = Some(done.to_owned());
        Ok(all)
    }

    fn step<const N: usize>(&self, words: [&str; N]) -> HostStepWords {
        let id = ["--id", &self.id];
        HostStepWords::new(words.into_iter().chain(id))
    }

    fn look(&self, backup: Option<&Backup>) -> Result<Vec<Seen>, Failure> {
        self.look_as(self.step(["look"]), backup)
    }

    fn look_as(
        &self,
        mut words: HostStepWords,
        backup: Option<&Backup>,
    ) -> Result<Vec<Seen>, Failure> {
        if let Some(backup) = backup {
            words.add(["--since", &backup.revision.to_string()]);
        }
        let seen: Vec<Seen> = self.on_all(|_, host| host.ask(&words))?;
        let mut names: Vec<_> = seen.iter().map(|it| &*it.name).collect();
        names.sort_unstable();
        names.dedup();
        match names.len() == seen.len() {
            true => Ok(seen),
            false => Err(Failure::usage("duplicate member: two hosts report the same member name")
                .remedy("check member.name and member.peerUrls in the configuration of each host")),
        }
    }

    fn observe(&self) -> Result<(Observed, Health), Failure> {
        let observed = observe(&self.client, OBSERVE_WITHIN, false);
        let observed = self.calls.wait(async { Ok::<_, Failure>(observed.await) })?;
        let health = judge(&observed);
        Ok((observed, health))
    }

    /// Stops running members if the choice of source depends on their data, which is final only
    /// after etcd has exited. Returns the updated state of the hosts.
    fn stop_first(&self, seen: Vec<Seen>, backup: Option<&Backup>) -> Result<Vec<Seen>, Failure> {
        let is_named = backup.is_some_and(|backup| backup.is_named);
        let is_chosen = self.args.from.as_deref().map_or(is_named, |from| from == "backup");
        let running: Vec<_> = seen.iter().filter(|it| it.runs && !it.opened).collect();
        if !running.is_empty() || self.args.although_it_serves {
            self.check_who_lists_others(&seen)?;
        }
        if running.is_empty() {
            return Ok(seen);
        }
        if is_chosen {
            // The source is already chosen. The data is read only to report what will be lost.
            return self.look_as(self.step(["look", "--beside-etcd"]), backup);
        }
        if self.args.dry_run {
            // Read the live data, so that the plan matches that of a real run.
            return self.look_as(self.step(["look", "--beside-etcd"]), backup);
        }
        let names: Vec<_> = running.iter().map(|it| &*it.name).collect();
        let question = format!(
            "etcd is running on {}. It will be stopped so that its data can be inspected.",
            names.join(", ")
        );
        if !self.args.yes {
            confirm(&question)?;
        }
        self.fence()?;
        self.stopped_to_look.store(true, Ordering::Relaxed);
        self.look(backup)
    }

    fn fence(&self) -> Result<(), Failure> {
        self.begun.store(true, Ordering::Relaxed);
        let fence = |_: usize, host: &Reach| host.take(&self.step(["fence"]), None);
        self.or_undo(self.say_on_all("stopped etcd and fenced its data directory", fence)).map(drop)
    }

    fn bring_back(&self, seen: &[Seen], backup: Option<&Backup>) -> Result<(), Failure> {
        let planned = self.plan(seen, backup).and_then(|planned| match (planned.0, backup) {
            (From::Backup, Some(backup)) => self.check_all_can_read(seen, backup).map(|()| planned),
            (From::Start, _) if self.args.compact => Err(compaction::nothing_is_restored(seen)),
            _ => Ok(planned),
        });
        let (from, text) = planned.map_err(|failure| self.start_those_stopped(seen, failure))?;
        output::print(&text)?;
        if self.args.dry_run {
            return Ok(());
        }
        let log = self.log_alone(from, seen, backup);
        let asked = self.check_it_may_be_lost(log.as_ref()).and_then(|()| match self.args.yes {
            true => Ok(()),
            false => confirm("The cluster will be recovered as shown above."),
        });
        asked.map_err(|failure| self.start_those_stopped(seen, failure))?;
        let began = Instant::now();
        let staged = match from {
            From::Start => self.start(seen).map(|()| None)?,
            From::Host(at) => {
                let data = self.of_host(seen, at, log.as_ref())?;
                Some(self.restore(seen, &data, None)?)
            }
            From::Backup => {
                let backup = backup.ok_or_else(no_backup)?;
                Some(self.restore(seen, backup, log.as_ref())?)
            }
        };
        self.end(from, seen, staged.as_ref(), began)
    }

    /// Finishes a resumed recovery whose restored data is in place on every host. Returns false if
    /// that is not the case.
    ///
    /// The source is not opened, because it may be gone, or may already hold backups of the
    /// recovered cluster.
    fn end_what_is_in_place(&self) -> Result<bool, Failure> {
        let seen = self.look(None)?;
        // An explicit restore point may differ from the one that is in place.
        if !seen.iter().all(|it| it.opened) || backup::names_a_point(self.args)? {
            return Ok(false);
        }
        self.opened.store(true, Ordering::Relaxed);
        let id = &self.id;
        output::print(&format!(
            "Will resume {id}: the restored data is already in place on every host. etcd will be \
             started on the hosts where it is not running.\n"
        ))?;
        if self.args.dry_run {
            return Ok(true);
        }
        if !self.args.yes {
            confirm("The recovery will be resumed.")?;
        }
        let began = Instant::now();
        let from = seen.iter().find_map(|it| it.restored_from.clone()).unwrap_or_default();
        let ended = self
            .put_in_place(&seen, &from, Vec::new())
            .and_then(|staged| self.end(From::Backup, &seen, Some(&staged), began));
        ended.map_err(|failure| self.with_id(failure))?;
        unattended::brought_back(&self.args.connect);
        Ok(true)
    }

    /// Waits until the cluster is available, verifies the restored data, and restarts the
    /// components that were stopped with etcd.
    fn end(
        &self,
        from: From,
        seen: &[Seen],
        staged: Option<&Staged>,
        began: Instant,
    ) -> Result<(), Failure> {
        let served = self.wait_until_it_serves(from, seen);
        let (observed, health) = match from {
            From::Start => served?,
            From::Host(_) | From::Backup => self.or_undo(served)?,
        };
        let took = began.elapsed().as_secs_f64();
        let proof = staged.map(|staged| self.prove(staged, &observed)).transpose()?;
        output::print(&text::result(&observed, &health, took, &self.id))?;
        if let Some((staged, proof)) = staged.zip(proof) {
            output::print(&text::restored(staged, &proof))?;
        }
        let fit = fit(&facts(seen));
        self.on_all(|at, host| match from == From::Start && !fit.contains(&at) {
            // etcd was not started on this host, so its clients stay stopped.
            true => Ok(()),
            false => host.take(&self.step(["finish"]), None).map(drop),
        })
        .map(drop)
    }

    /// Chooses the source, and returns it with the text of the plan.
    fn plan(&self, seen: &[Seen], backup: Option<&Backup>) -> Result<(From, String), Failure> {
        let from = self.choose(seen, backup)?;
        let (left_out, changes) = match from {
            From::Start => (Vec::new(), Vec::new()),
            From::Host(_) | From::Backup => {
                (self.check_who_is_left_out(seen, backup)?, self.compare(seen)?)
            }
        };
        let facts = facts(seen);
        let plan = text::Plan {
            id: &self.id,
            left_out: &left_out,
            seen,
            fit: &fit(&facts),
            changes: &changes,
            hosts: &self.hosts,
            from,
            backup,
            log: self.log_alone(from, seen, backup),
            is_dry: self.args.dry_run,
            went_back: went_back(&facts, backup.map(Backup::facts)),
        };
        Ok((from, plan.text()))
    }

    /// For each host, the lines of its unit or manifest that will change.
    fn compare(&self, seen: &[Seen]) -> Result<Vec<Vec<String>>, Failure> {
        let mut words = HostStepWords::new(["compare"]);
        words.add(["--initial-cluster", &text::initial_cluster(seen)]);
        self.on_all(|_, host| host.ask(&words))
    }

    fn choose(&self, seen: &[Seen], backup: Option<&Backup>) -> Result<From, Failure> {
        if let Some(before) = seen.iter().find_map(|it| it.restored_from.as_deref()) {
            // All members must be restored from the same source.
            let is_host = |it: &Seen| before == text::member(&it.name);
            return match backup {
                Some(backup) if backup.name == before => Ok(From::Backup),
                _ => seen.iter().position(is_host).map(From::Host).ok_or_else(|| {
                    Failure::refused(format!(
                        "cannot resume with a different source: this recovery was started from \
                         {before}"
                    ))
                    .remedy(
                        "give the same source again, or add --rollback. If the restored data \
                             is already in place on every host, omit the restore point",
                    )
                }),
            };
        }
        match self.args.from.as_deref() {
            None => choose(&facts(seen), backup.map(Backup::facts))
                .map_err(|hopeless| hopeless_of(hopeless, seen)),
            Some("start") => match choose(&facts(seen), None) {
                Ok(From::Start) => Ok(From::Start),
                Err(several @ Hopeless::SeveralClusters) => Err(hopeless_of(several, seen)),
                // The data of running members is known only after they are stopped.
                _ if seen.iter().any(|it| it.runs) => Ok(From::Start),
                _ => Err(Failure::refused(
                    "cannot use --from start: the members with intact data do not form a quorum",
                )
                .remedy("remove --from to use the source that loses the least data")),
            },
            Some("backup") => backup.map(|_| From::Backup).ok_or_else(no_backup),
            Some(name) => {
                let at = seen.iter().position(|it| it.name == name).ok_or_else(|| {
                    Failure::usage(format!(
                        "invalid --from {name}: none of the hosts has a member with that name"
                    ))
                })?;
                match (&seen[at].data, &seen[at].fault) {
                    (Some(_), None) => Ok(From::Host(at)),
                    _ if seen[at].runs => Ok(From::Host(at)),
                    (_, fault) => {
                        let why = fault.as_deref().unwrap_or("the member has no data");
                        Err(Failure::refused(format!(
                            "cannot use --from {name}, because the member's data is not intact: \
                             {why}"
                        ))
                        .remedy("remove --from to use the source that loses the least data"))
                    }
                }
            }
        }
    }

    /// Starts only the members that share one history. Another member would add a conflicting
    /// history, or would have forgotten writes that it acknowledged.
    fn start(&self, seen: &[Seen]) -> Result<(), Failure> {
        let fit = fit(&facts(seen));
        self.on_all(|at, host| {
            let then = if fit.contains(&at) { Then::Started } else { Then::Stopped };
            let mut undo = self.step(["undo"]);
            undo.add(["--then", then.word()]);
            host.take(&undo, None)?;
            let data =
                seen[at].data.as_ref().filter(|_| then == Then::Started).map(SeenData::facts);
            self.note_started(data.map(|it| Identity { cluster: it.cluster, member: it.member }));
            eprintln!("{}: {}", host.name(), then.word());
            Ok(())
        })
        .map(drop)
    }

    fn wait_until_it_serves(
        &self,
        from: From,
        seen: &[Seen],
    ) -> Result<(Observed, Health), Failure> {
        let until = Instant::now() + self.args.serves_within;
        loop {
            let (observed, _) = self.observe()?;
            let (observed, others) = self.only_started_cluster(observed);
            let health = judge(&observed);
            let is_well = match from {
                From::Start => health.serving > health.voters / 2,
                // Other findings, such as a certificate that expires soon, do not fail a recovery.
                From::Host(_) | From::Backup => {
                    health.leader.is_some() && health.serving == seen.len()
                }
            };
            if is_well {
                return Ok((observed, health));
            }
            if Instant::now() >= until {
                let worst = others.or_else(|| Some(health.findings.first()?.what.clone()));
                let worst = worst.unwrap_or_default();
                let what = format!(
                    "timed out waiting for the cluster: {} of {} members are healthy after {} s: \
                     {worst}",
                    health.serving,
                    seen.len(),
                    self.args.serves_within.as_secs()
                );
                return Err(Failure::new(Code::Failed, what).remedy(
                    "check etcd's log on the unhealthy members, and run `rekindle check` for \
                     details",
                ));
            }
            self.calls.wait(async {
                tokio::time::sleep(LOOK_EVERY).await;
                Ok::<_, Failure>(())
            })?;
        }
    }
}

/// Refuses if another operation has fenced a host, because the data that it moved aside would count
/// as lost.
fn check_no_other_was_begun(seen: &[Seen]) -> Result<(), Failure> {
    let fenced = |it: &Seen| Some((it.name.clone(), it.fenced_by.clone()?));
    let Some((name, id)) = seen.iter().find_map(fenced) else { return Ok(()) };
    let what = format!("{name} is fenced by another operation that has not finished ({id})");
    let remedy = match &*id {
        id if id.starts_with("replace") => {
            "finish the replacement first: run `rekindle replace` on that member's host".to_owned()
        }
        id if id.starts_with(unattended::FENCE) => unattended::LEAVE_IT.to_owned(),
        _ => format!(
            "add `--resume {id}` to continue that recovery, or `--resume {id} --rollback` to roll \
             it back"
        ),
    };
    Err(Failure::refused(what).remedy(remedy))
}

/// Refuses, before anything is stopped, if etcd on a host would not start with the restored data.
fn check_all_are_fit(seen: &[Seen]) -> Result<(), Failure> {
    let unfit: Vec<_> = seen.iter().filter_map(|it| it.unfit.as_deref()).collect();
    match unfit.is_empty() {
        true => Ok(()),
        false => Err(Failure::refused(unfit.join("\n"))
            .remedy("change `member` in that host's configuration to match etcd's own settings")),
    }
}

fn facts(seen: &[Seen]) -> Vec<HostFacts> {
    let facts = |it: &Seen| HostFacts {
        name: it.name.clone(),
        data: it.data.as_ref().map(SeenData::facts),
        runs: it.runs,
        peer_urls: it.peer_urls.clone(),
    };
    seen.iter().map(facts).collect()
}

fn hopeless_of(hopeless: Hopeless, seen: &[Seen]) -> Failure {
    match hopeless {
        Hopeless::SeveralClusters => {
            let of = seen.iter().filter_map(|it| Some((&it.name, it.data.as_ref()?.facts())));
            let of = of.map(|(name, data)| {
                format!(
                    "{name} has data of cluster {:x} up to revision {}",
                    data.cluster, data.revision
                )
            });
            let of = of.collect::<Vec<_>>().join(", ");
            Failure::refused(format!("the hosts have data from different clusters: {of}")).remedy(
                "select the member with the correct data with --from NAME, or omit the hosts of \
                 the other clusters",
            )
        }
        Hopeless::LogMayKnowMore(at) => {
            let host =
                seen.get(at).map(|it| (&*it.name, it.data.as_ref().map_or(0, |it| it.beyond)));
            let (name, entries) = host.unwrap_or_default();
            Failure::refused(format!(
                "cannot determine the newest source: the backup is newer than the database of \
                 {name}, but that member's write-ahead log (WAL) has {entries} more entries, \
                 which may be newer than the backup"
            ))
            .remedy(format!(
                "add `--from {name}` to restore that member's data including its WAL, or `--from \
                 backup` to restore the backup"
            ))
        }
        Hopeless::NothingLeft => Failure::refused(
            "nothing to recover from: no host has intact data, and no backup was given",
        )
        .remedy("give an archive or a snapshot file: `rekindle recover ARCHIVE`"),
    }
}

fn no_backup() -> Failure {
    Failure::usage("no backup was given to recover from")
        .remedy("give a backup: `rekindle recover ARCHIVE[@POINT]`")
}
