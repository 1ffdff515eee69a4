//! `rekindle recover`: recovers a whole cluster from the source that loses the least data.

mod absent;
mod compaction;
mod identities;
mod offline;
mod readiness;
mod report;
mod restore;
mod source;
mod transport;
mod undo;
mod verify;
mod wal_only;

use super::member::{
    HostReport, HostStepArgs, MemberArgs, MemberDataReport, MemberIdentity, StagedSummary,
    StateAfterUndo,
};
use super::participant;
use crate::args::keys::ReadKeyArgs;
use crate::args::{AuthFrom, ConnectArgs, PointArgs, SpoolArgs, StoreArgs};
use crate::ops::access::cluster::connect;
use crate::ops::calls::CallRunner;
use crate::ops::error::Failure;
use crate::ops::time::{self, parse_duration};
use crate::output;
use crate::terminal::{self, confirm};
use clap::Args as ClapArgs;
use rekindle_client::Client;
use rekindle_protocol::exit::Code;
use rekindle_recovery::health::{Health, ObservedCluster, evaluate, observe};
use rekindle_recovery::plan::recover::{
    HostFacts, NoSource, RecoverySource, Voter, choose_source, is_older_than_backup,
    startable_hosts,
};
use source::RecoveryBackup;
use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};
use transport::Transport;
pub(crate) use transport::shell_quote;

/// Timeout for the status of all members.
const OBSERVE_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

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
    pub keys: ReadKeyArgs,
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
        return offline::write_member_dirs(args, folder);
    }
    if !args.declare_dead.is_empty() {
        let reason = args.reason.as_deref().unwrap_or_default();
        return participant::declare_dead(&args.declare_dead, reason, args.yes);
    }
    let id = args.id.clone().unwrap_or_else(|| format!("recover-{}", time::filename_timestamp()));
    if id.starts_with(participant::FENCE_PREFIX) {
        let what = format!(
            "{id} is an automatic recovery that the agents coordinate, so it cannot be resumed or \
             rolled back manually"
        );
        return Err(Failure::refused(what).remedy(participant::DO_NOT_INTERVENE));
    }
    let hosts = args.transports()?;
    let calls = CallRunner::new(terminal::stop_flag()?)?;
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
        has_begun: begun,
        last_step: done,
        stopped_to_inspect: stopped_to_look,
        is_activated: opened,
        listed_voters: listed,
        started: Mutex::default(),
    };
    if args.undo {
        return recovery.undo();
    }
    if args.id.is_some() && recovery.finish_if_activated()? {
        return Ok(());
    }
    let has_backup = args.source.is_some() || args.store.storage_provider.is_some();
    let source = has_backup.then(|| args.store.source_path(args.source.as_deref())).transpose()?;
    let (backup, reports) = recovery.find_sources(source)?;
    let backup = backup.as_ref();
    ensure_no_foreign_fence(&reports)?;
    ensure_hosts_can_start(&reports)?;
    compaction::ensure_hosts_can_compact(args, &reports, backup)?;
    recovery.ensure_not_serving(&reports, backup)?;
    let reports = recovery.stop_and_reinspect(reports, backup);
    reports
        .and_then(|reports| recovery.execute(&reports, backup))
        .map_err(|failure| recovery.with_resume_advice(failure))?;
    if !args.dry_run {
        participant::adopt_or_warn(&args.connect);
    }
    Ok(())
}

impl RecoverArgs {
    fn transports(&self) -> Result<Vec<Transport>, Failure> {
        let program = std::env::current_exe();
        let program = program.map_err(|error| Failure::new(Code::Failed, error.to_string()))?;
        let ConnectArgs { user, password, .. } = &self.connect;
        let env = [("ETCDCTL_USER", user), ("ETCDCTL_PASSWORD", password)];
        let env =
            env.into_iter().filter_map(|(name, value)| Some((name, value.clone()?))).collect();
        let here = Transport::Local { program, words: self.local_step_args(), env };
        let ssh: Vec<_> = self.ssh.split_whitespace().map(str::to_owned).collect();
        if ssh.is_empty() {
            return Err(Failure::usage("--ssh must not be empty"));
        }
        let there = |target: &String| match &**target {
            "here" => here.clone(),
            _ => Transport::Ssh {
                ssh: ssh.clone(),
                target: target.clone(),
                command: self.remote_command.clone(),
            },
        };
        Ok(if self.hosts.is_empty() { vec![here] } else { self.hosts.iter().map(there).collect() })
    }

    /// The arguments that pass this host's member and connection settings to a local `on-host`
    /// step.
    fn local_step_args(&self) -> Vec<OsString> {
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
        let mut words = crate::ops::configured::child_args();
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
    hosts: Vec<Transport>,
    calls: CallRunner,
    client: Client,
    /// Whether any host has been changed, so that the recovery can be resumed or rolled back.
    has_begun: AtomicBool,
    /// Description of the last step that this run completed on all hosts.
    last_step: Mutex<Option<String>>,
    /// Whether this run stopped members to inspect their data.
    stopped_to_inspect: AtomicBool,
    /// Whether restored data is in place on any host, so that clients may have written to it.
    is_activated: AtomicBool,
    /// The voters that the cluster listed before anything was stopped.
    listed_voters: OnceLock<Vec<Voter>>,
    /// The members that the hosts have started. A host with an older binary does not report a restored one.
    started: Mutex<Vec<MemberIdentity>>,
}

impl Recovery<'_> {
    /// Runs `what` on all hosts in parallel. Waits for all of them, then returns the first failure,
    /// if any.
    fn run_on_all<T: Send>(
        &self,
        what: impl Fn(usize, &Transport) -> Result<T, Failure> + Sync,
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

    /// Like [`Self::run_on_all`], and prints `done` for each host that succeeds.
    fn report_on_all<T: Send>(
        &self,
        done: &str,
        what: impl Fn(usize, &Transport) -> Result<T, Failure> + Sync,
    ) -> Result<Vec<T>, Failure> {
        let all = self.run_on_all(|at, host| {
            let result = what(at, host)?;
            eprintln!("{}: {done}", host.name());
            Ok(result)
        })?;
        *self.last_step.lock().unwrap_or_else(PoisonError::into_inner) = Some(done.to_owned());
        Ok(all)
    }

    fn step_args<const N: usize>(&self, words: [&str; N]) -> HostStepArgs {
        let id = ["--id", &self.id];
        HostStepArgs::new(words.into_iter().chain(id))
    }

    fn inspect_hosts(&self, backup: Option<&RecoveryBackup>) -> Result<Vec<HostReport>, Failure> {
        self.inspect_hosts_with(self.step_args(["look"]), backup)
    }

    fn inspect_hosts_with(
        &self,
        mut words: HostStepArgs,
        backup: Option<&RecoveryBackup>,
    ) -> Result<Vec<HostReport>, Failure> {
        if let Some(backup) = backup {
            words.add(["--since", &backup.revision.to_string()]);
        }
        let reports: Vec<HostReport> = self.run_on_all(|_, host| host.run_json(&words))?;
        let mut names: Vec<_> = reports.iter().map(|it| &*it.name).collect();
        names.sort_unstable();
        names.dedup();
        match names.len() == reports.len() {
            true => Ok(reports),
            false => Err(Failure::usage("duplicate member: two hosts report the same member name")
                .remedy("check member.name and member.peerUrls in the configuration of each host")),
        }
    }

    fn observe(&self) -> Result<(ObservedCluster, Health), Failure> {
        let observed = observe(&self.client, OBSERVE_TIMEOUT, false);
        let observed = self.calls.wait(async { Ok::<_, Failure>(observed.await) })?;
        let health = evaluate(&observed);
        Ok((observed, health))
    }

    /// Stops running members if the choice of source depends on their data, which is final only
    /// after etcd has exited. Returns the updated state of the hosts.
    fn stop_and_reinspect(
        &self,
        reports: Vec<HostReport>,
        backup: Option<&RecoveryBackup>,
    ) -> Result<Vec<HostReport>, Failure> {
        let is_named = backup.is_some_and(|backup| backup.is_explicit);
        let is_chosen = self.args.from.as_deref().map_or(is_named, |from| from == "backup");
        let running: Vec<_> = reports.iter().filter(|it| it.runs && !it.opened).collect();
        if !running.is_empty() || self.args.although_it_serves {
            self.check_listed_voters(&reports)?;
        }
        if running.is_empty() {
            return Ok(reports);
        }
        if is_chosen {
            // The source is already chosen. The data is read only to report what will be lost.
            return self.inspect_hosts_with(self.step_args(["look", "--beside-etcd"]), backup);
        }
        if self.args.dry_run {
            // Read the live data, so that the plan matches that of a real run.
            return self.inspect_hosts_with(self.step_args(["look", "--beside-etcd"]), backup);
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
        self.stopped_to_inspect.store(true, Ordering::Relaxed);
        self.inspect_hosts(backup)
    }

    fn fence(&self) -> Result<(), Failure> {
        self.has_begun.store(true, Ordering::Relaxed);
        let fence = |_: usize, host: &Transport| host.run(&self.step_args(["fence"]), None);
        self.roll_back_on_error(
            self.report_on_all("stopped etcd and fenced its data directory", fence),
        )
        .map(drop)
    }

    fn execute(
        &self,
        reports: &[HostReport],
        backup: Option<&RecoveryBackup>,
    ) -> Result<(), Failure> {
        let planned = self.plan(reports, backup).and_then(|planned| match (planned.0, backup) {
            (RecoverySource::BackupFacts, Some(backup)) => {
                self.ensure_all_can_read(reports, backup).map(|()| planned)
            }
            (RecoverySource::Restart, _) if self.args.compact => {
                Err(compaction::compact_without_restore(reports))
            }
            _ => Ok(planned),
        });
        let (from, text) = planned.map_err(|failure| self.restart_stopped(reports, failure))?;
        output::print(&text)?;
        if self.args.dry_run {
            return Ok(());
        }
        let log = self.unapplied_wal(from, reports, backup);
        let asked = self.ensure_wal_loss_allowed(log.as_ref()).and_then(|()| match self.args.yes {
            true => Ok(()),
            false => confirm("The cluster will be recovered as shown above."),
        });
        asked.map_err(|failure| self.restart_stopped(reports, failure))?;
        let began = Instant::now();
        let staged = match from {
            RecoverySource::Restart => self.start_members(reports).map(|()| None)?,
            RecoverySource::Host(at) => {
                let data = self.fetch_host_database(reports, at, log.as_ref())?;
                Some(self.restore(reports, &data, None)?)
            }
            RecoverySource::BackupFacts => {
                let backup = backup.ok_or_else(no_backup_failure)?;
                Some(self.restore(reports, backup, log.as_ref())?)
            }
        };
        self.finish(from, reports, staged.as_ref(), began)
    }

    /// Finishes a resumed recovery whose restored data is in place on every host. Returns false if
    /// that is not the case.
    ///
    /// The source is not opened, because it may be gone, or may already hold backups of the
    /// recovered cluster.
    fn finish_if_activated(&self) -> Result<bool, Failure> {
        let reports = self.inspect_hosts(None)?;
        // An explicit restore point may differ from the one that is in place.
        if !reports.iter().all(|it| it.opened) || source::selects_point(self.args)? {
            return Ok(false);
        }
        self.is_activated.store(true, Ordering::Relaxed);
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
        let from = reports.iter().find_map(|it| it.restored_from.clone()).unwrap_or_default();
        let ended = self.stage_and_activate(&reports, &from, Vec::new()).and_then(|staged| {
            self.finish(RecoverySource::BackupFacts, &reports, Some(&staged), began)
        });
        ended.map_err(|failure| self.with_resume_advice(failure))?;
        participant::adopt_or_warn(&self.args.connect);
        Ok(true)
    }

    /// Waits until the cluster is available, verifies the restored data, and restarts the
    /// components that were stopped with etcd.
    fn finish(
        &self,
        from: RecoverySource,
        reports: &[HostReport],
        staged: Option<&StagedSummary>,
        began: Instant,
    ) -> Result<(), Failure> {
        let served = self.wait_until_serving(from, reports);
        let (observed, health) = match from {
            RecoverySource::Restart => served?,
            RecoverySource::Host(_) | RecoverySource::BackupFacts => {
                self.roll_back_on_error(served)?
            }
        };
        let took = began.elapsed().as_secs_f64();
        let proof = staged.map(|staged| self.verify_hashes(staged, &observed)).transpose()?;
        output::print(&report::format_result(&observed, &health, took, &self.id))?;
        if let Some((staged, proof)) = staged.zip(proof) {
            output::print(&report::format_restored(staged, &proof))?;
        }
        let fit = startable_hosts(&host_facts(reports));
        self.run_on_all(|at, host| match from == RecoverySource::Restart && !fit.contains(&at) {
            // etcd was not started on this host, so its clients stay stopped.
            true => Ok(()),
            false => host.run(&self.step_args(["finish"]), None).map(drop),
        })
        .map(drop)
    }

    /// Chooses the source, and returns it with the text of the plan.
    fn plan(
        &self,
        reports: &[HostReport],
        backup: Option<&RecoveryBackup>,
    ) -> Result<(RecoverySource, String), Failure> {
        let from = self.choose_source(reports, backup)?;
        let (left_out, changes) = match from {
            RecoverySource::Restart => (Vec::new(), Vec::new()),
            RecoverySource::Host(_) | RecoverySource::BackupFacts => {
                (self.check_omitted_voters(reports, backup)?, self.settings_changes(reports)?)
            }
        };
        let facts = host_facts(reports);
        let plan = report::RecoveryPlanText {
            id: &self.id,
            omitted_voters: &left_out,
            reports,
            startable: &startable_hosts(&facts),
            changes: &changes,
            hosts: &self.hosts,
            source: from,
            backup,
            unapplied_wal: self.unapplied_wal(from, reports, backup),
            is_dry_run: self.args.dry_run,
            is_older_than_backup: is_older_than_backup(&facts, backup.map(RecoveryBackup::facts)),
        };
        Ok((from, plan.render()))
    }

    /// For each host, the lines of its unit or manifest that will change.
    fn settings_changes(&self, reports: &[HostReport]) -> Result<Vec<Vec<String>>, Failure> {
        let mut words = HostStepArgs::new(["compare"]);
        words.add(["--initial-cluster", &report::initial_cluster(reports)]);
        self.run_on_all(|_, host| host.run_json(&words))
    }

    fn choose_source(
        &self,
        reports: &[HostReport],
        backup: Option<&RecoveryBackup>,
    ) -> Result<RecoverySource, Failure> {
        if let Some(before) = reports.iter().find_map(|it| it.restored_from.as_deref()) {
            // All members must be restored from the same source.
            let is_host = |it: &HostReport| before == report::member_source_label(&it.name);
            return match backup {
                Some(backup) if backup.name == before => Ok(RecoverySource::BackupFacts),
                _ => reports.iter().position(is_host).map(RecoverySource::Host).ok_or_else(|| {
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
            None => choose_source(&host_facts(reports), backup.map(RecoveryBackup::facts))
                .map_err(|hopeless| no_source_failure(hopeless, reports)),
            Some("start") => match choose_source(&host_facts(reports), None) {
                Ok(RecoverySource::Restart) => Ok(RecoverySource::Restart),
                Err(several @ NoSource::SeveralClusters) => {
                    Err(no_source_failure(several, reports))
                }
                // The data of running members is known only after they are stopped.
                _ if reports.iter().any(|it| it.runs) => Ok(RecoverySource::Restart),
                _ => Err(Failure::refused(
                    "cannot use --from start: the members with intact data do not form a quorum",
                )
                .remedy("remove --from to use the source that loses the least data")),
            },
            Some("backup") => {
                backup.map(|_| RecoverySource::BackupFacts).ok_or_else(no_backup_failure)
            }
            Some(name) => {
                let at = reports.iter().position(|it| it.name == name).ok_or_else(|| {
                    Failure::usage(format!(
                        "invalid --from {name}: none of the hosts has a member with that name"
                    ))
                })?;
                match (&reports[at].data, &reports[at].fault) {
                    (Some(_), None) => Ok(RecoverySource::Host(at)),
                    _ if reports[at].runs => Ok(RecoverySource::Host(at)),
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
    fn start_members(&self, reports: &[HostReport]) -> Result<(), Failure> {
        let fit = startable_hosts(&host_facts(reports));
        self.run_on_all(|at, host| {
            let then =
                if fit.contains(&at) { StateAfterUndo::Started } else { StateAfterUndo::Stopped };
            let mut undo = self.step_args(["undo"]);
            undo.add(["--then", then.as_str()]);
            host.run(&undo, None)?;
            let data = reports[at]
                .data
                .as_ref()
                .filter(|_| then == StateAfterUndo::Started)
                .map(MemberDataReport::to_facts);
            self.record_started(
                data.map(|it| MemberIdentity { cluster: it.cluster, member: it.member }),
            );
            eprintln!("{}: {}", host.name(), then.as_str());
            Ok(())
        })
        .map(drop)
    }

    fn wait_until_serving(
        &self,
        from: RecoverySource,
        reports: &[HostReport],
    ) -> Result<(ObservedCluster, Health), Failure> {
        let deadline = Instant::now() + self.args.serves_within;
        loop {
            let (observed, _) = self.observe()?;
            let (observed, others) = self.filter_started_cluster(observed);
            let health = evaluate(&observed);
            let is_healthy = match from {
                RecoverySource::Restart => health.serving > health.voters / 2,
                // Other findings, such as a certificate that expires soon, do not fail a recovery.
                RecoverySource::Host(_) | RecoverySource::BackupFacts => {
                    health.leader.is_some() && health.serving == reports.len()
                }
            };
            if is_healthy {
                return Ok((observed, health));
            }
            if Instant::now() >= deadline {
                let worst = others.or_else(|| Some(health.findings.first()?.what.clone()));
                let worst = worst.unwrap_or_default();
                let what = format!(
                    "timed out waiting for the cluster: {} of {} members are healthy after {} s: \
                     {worst}",
                    health.serving,
                    reports.len(),
                    self.args.serves_within.as_secs()
                );
                return Err(Failure::new(Code::Failed, what).remedy(
                    "check etcd's log on the unhealthy members, and run `rekindle check` for \
                     details",
                ));
            }
            self.calls.wait(async {
                tokio::time::sleep(POLL_INTERVAL).await;
                Ok::<_, Failure>(())
            })?;
        }
    }
}

/// Refuses if another operation has fenced a host, because the data that it moved aside would count
/// as lost.
fn ensure_no_foreign_fence(reports: &[HostReport]) -> Result<(), Failure> {
    let fenced = |it: &HostReport| Some((it.name.clone(), it.fenced_by.clone()?));
    let Some((name, id)) = reports.iter().find_map(fenced) else { return Ok(()) };
    let what = format!("{name} is fenced by another operation that has not finished ({id})");
    let remedy = match &*id {
        id if id.starts_with("replace") => {
            "finish the replacement first: run `rekindle replace` on that member's host".to_owned()
        }
        id if id.starts_with(participant::FENCE_PREFIX) => participant::DO_NOT_INTERVENE.to_owned(),
        _ => format!(
            "add `--resume {id}` to continue that recovery, or `--resume {id} --rollback` to roll \
             it back"
        ),
    };
    Err(Failure::refused(what).remedy(remedy))
}

/// Refuses, before anything is stopped, if etcd on a host would not start with the restored data.
fn ensure_hosts_can_start(reports: &[HostReport]) -> Result<(), Failure> {
    let unfit: Vec<_> = reports.iter().filter_map(|it| it.unfit.as_deref()).collect();
    match unfit.is_empty() {
        true => Ok(()),
        false => Err(Failure::refused(unfit.join("\n"))
            .remedy("change `member` in that host's configuration to match etcd's own settings")),
    }
}

fn host_facts(reports: &[HostReport]) -> Vec<HostFacts> {
    let facts = |it: &HostReport| HostFacts {
        name: it.name.clone(),
        data: it.data.as_ref().map(MemberDataReport::to_facts),
        is_running: it.runs,
        peer_urls: it.peer_urls.clone(),
    };
    reports.iter().map(facts).collect()
}

fn no_source_failure(hopeless: NoSource, reports: &[HostReport]) -> Failure {
    match hopeless {
        NoSource::SeveralClusters => {
            let of = reports.iter().filter_map(|it| Some((&it.name, it.data.as_ref()?.to_facts())));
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
        NoSource::WalMayBeNewer(at) => {
            let host =
                reports.get(at).map(|it| (&*it.name, it.data.as_ref().map_or(0, |it| it.beyond)));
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
        NoSource::NoData => Failure::refused(
            "nothing to recover from: no host has intact data, and no backup was given",
        )
        .remedy("give an archive or a snapshot file: `rekindle recover ARCHIVE`"),
    }
}

fn no_backup_failure() -> Failure {
    Failure::usage("no backup was given to recover from")
        .remedy("give a backup: `rekindle recover ARCHIVE[@POINT]`")
}
