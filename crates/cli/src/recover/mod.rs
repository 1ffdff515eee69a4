//! `rekindle recover`: a whole cluster, from what loses least.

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

/// How long all members have to say how they are.
const OBSERVE_WITHIN: Duration = Duration::from_secs(3);
const LOOK_EVERY: Duration = Duration::from_millis(200);

/// Bring a whole cluster back: from the data of its members where a quorum of them is good, else from what loses least.
///
/// Looks at what each host has and at the backup, says what would be lost, and asks; where an etcd still runs, also before it is
/// stopped to look at what it has. ARCHIVE@POINT, or a flag that says the same, goes back to that point whatever the hosts have. Then every etcd is stopped and its data directory fenced, each member is
/// restored beside it, all are put in place and started, and looked at until they serve and have the HashKV of what was
/// restored; kube-apiserver, controllers and schedulers of static pods are stopped with them, and run again then. What was there is set aside, and nothing is deleted. Whatever fails before the first member is put in place is taken
/// back; later, the same command with --id goes on, or with --id and --undo takes all back.
#[derive(Debug, ClapArgs)]
pub(crate) struct RecoverArgs {
    /// The backup: ARCHIVE[@POINT], or a snapshot file.
    pub source: Option<PathBuf>,
    /// A host of the cluster, as ssh knows it; `here` is this one. Without any it is this one alone.
    #[arg(long = "host", value_name = "TARGET", help_heading = "Hosts")]
    pub hosts: Vec<String>,
    /// What reaches the others.
    #[arg(
        long,
        value_name = "COMMAND",
        default_value = "ssh -o BatchMode=yes",
        help_heading = "Hosts"
    )]
    pub ssh: String,
    /// What is run there: its configuration has the host's member.
    #[arg(
        long,
        value_name = "COMMAND",
        default_value = "rekindle --config /etc/rekindle/config.yaml",
        help_heading = "Hosts"
    )]
    pub remote_command: String,
    /// Bring it back from this, and not from what loses least: start, backup, or a member's name.
    #[arg(long, value_name = "WHAT")]
    pub from: Option<String>,
    /// An etcd of the cluster's version, where it is on a host that is restored from: it applies to a copy what the log has
    /// committed and the database has not [default: etcd, in PATH there]
    #[arg(long, value_name = "FILE")]
    pub etcd: Option<PathBuf>,
    /// No host is reached: a directory for each member, DIR/NAME, to be carried there by hand, and DIR/NAME.txt with what is to be
    /// typed on its host. Needs --initial-cluster.
    #[arg(long, value_name = "DIR", requires = "initial_cluster",
          conflicts_with_all = ["hosts", "from", "id"], help_heading = "Hosts")]
    pub members: Option<PathBuf>,
    /// All members as NAME=PEER-URL,...: with --members.
    #[arg(long, value_name = "MEMBERS", requires = "members", help_heading = "Hosts")]
    pub initial_cluster: Option<String>,
    /// Make the directories although something answers at the peer URLs: the cluster still runs, and is stopped before they are
    /// carried there.
    #[arg(long, requires = "members", help_heading = "Hosts")]
    pub allow_live_peers: bool,
    /// Go on where no etcd is there to apply what only a log has: these entries are lost, and writes that were acknowledged may
    /// be among them.
    #[arg(long)]
    pub allow_lost_log: bool,
    /// Restore from a file that has no SHA-256, such as a db file copied from a data directory.
    #[arg(long)]
    pub skip_hash_check: bool,
    /// The log of a data directory that is the source, where it has a directory of its own.
    #[arg(long, value_name = "DIR")]
    pub source_wal_dir: Option<PathBuf>,
    /// Go on without a member whose host is not among these: its etcd does not run, and never will again. By its name,
    /// peer URL or ID.
    #[arg(long, value_name = "NAME", help_heading = "Hosts")]
    pub without: Vec<String>,
    /// Nobody is brought back now: of these hosts, which are off for good, it is said so to those that bring the cluster back
    /// unasked. By their members' names.
    #[arg(long, value_name = "NAMES", value_delimiter = ',', requires = "reason",
          conflicts_with_all = ["source", "hosts", "id", "members"], help_heading = "Hosts")]
    pub declare_dead: Vec<String>,
    /// Why they are dead: it is written down.
    #[arg(long, value_name = "TEXT", requires = "declare_dead", help_heading = "Hosts")]
    pub reason: Option<String>,
    /// Also where it serves: what it has now is set aside.
    #[arg(long)]
    pub although_it_serves: bool,
    /// Restore only the current version of each key, and mark all history as compacted. Kubernetes data is always
    /// restored this way. Use it if the database would exceed the quota (NOSPACE).
    #[arg(long)]
    pub compact: bool,
    /// Quota that etcd will run with, in bytes. A database that does not fit is refused [default: the quota that
    /// each host's manifest or unit gives etcd; with a start command, 2 GiB unless the backup is larger]
    #[arg(long, value_name = "BYTES")]
    pub quota_backend_bytes: Option<u64>,
    /// Most time until all serve.
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "2m")]
    pub serves_within: Duration,
    /// Go on with one that was interrupted.
    #[arg(long, value_name = "ID")]
    pub id: Option<String>,
    /// Take one back that was interrupted, or has failed.
    #[arg(long, requires = "id")]
    pub undo: bool,
    /// Print the plan and stop.
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask.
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
    /// Whose users, roles and passwords come back of an archive, where those of the point could give anybody rights that he
    /// has no more: of the point, or the latest.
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
        let what = format!("{id} was begun by the agents of the hosts, which count on each other");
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
    let backup = has_backup.then(|| Backup::find(args)).transpose()?;
    let backup = backup.as_ref();
    let seen = recovery.look(backup)?;
    recovery.opened.store(seen.iter().any(|it| it.opened), Ordering::Relaxed);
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
            return Err(Failure::usage("--ssh is empty"));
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

    /// This host's member, as this command was told of it.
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
    /// Something was done already, and can be gone on with or taken back.
    begun: AtomicBool,
    /// What this run has done last, on every host.
    done: Mutex<Option<String>>,
    /// This run has stopped members to look at what they have.
    stopped_to_look: AtomicBool,
    /// Of what was restored something is in place: somebody may have written to it.
    opened: AtomicBool,
    /// The voters that the cluster listed before anything was stopped.
    listed: OnceLock<Vec<Voter>>,
    /// The members that the hosts have started. A host with an older binary does not report a restored one.
    started: Mutex<Vec<Identity>>,
}

impl Recovery<'_> {
    /// Does something on all hosts at once; the first failure, if there is one, once all have ended.
    fn on_all<T: Send>(
        &self,
        what: impl Fn(usize, &Reach) -> Result<T, Failure> + Sync,
    ) -> Result<Vec<T>, Failure> {
        let what = &what;
        let all = std::thread::scope(|threads| {
            let hosts = self.hosts.iter().enumerate();
            let begun: Vec<_> =
                hosts.map(|(at, host)| threads.spawn(move || what(at, host))).collect();
            let panicked = |_| Err(Failure::new(Code::Failed, "a thread has panicked"));
            begun.into_iter().map(|it| it.join().unwrap_or_else(panicked)).collect::<Vec<_>>()
        });
        all.into_iter().collect()
    }

    /// The same, and says of each host that it is done.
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
            false => Err(Failure::usage("two hosts say that they have the same member")
                .remedy("look at member in their configurations: name and peerUrls")),
        }
    }

    fn observe(&self) -> Result<(Observed, Health), Failure> {
        let observed = observe(&self.client, OBSERVE_WITHIN, false);
        let observed = self.calls.wait(async { Ok::<_, Failure>(observed.await) })?;
        let health = judge(&observed);
        Ok((observed, health))
    }

    /// What an etcd has is known once it has ended.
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
            // Nothing depends on what they have, but what is lost with it is said.
            return self.look_as(self.step(["look", "--beside-etcd"]), backup);
        }
        if self.args.dry_run {
            // So that the plan is that which comes once they are stopped.
            return self.look_as(self.step(["look", "--beside-etcd"]), backup);
        }
        let names: Vec<_> = running.iter().map(|it| &*it.name).collect();
        let question = format!("{} runs, and is stopped to look at its data.", names.join(", "));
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
        self.or_undo(self.say_on_all("its etcd is stopped, and its data are fenced", fence))
            .map(drop)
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
            false => confirm("The cluster is brought back so."),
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

    /// Each host has what was restored: where that came from may be gone by now, or have gone on with the cluster that came
    /// of it, and is not asked any more.
    fn end_what_is_in_place(&self) -> Result<bool, Failure> {
        let seen = self.look(None)?;
        // Who names a point may mean another one than what is in place.
        if !seen.iter().all(|it| it.opened) || backup::names_a_point(self.args)? {
            return Ok(false);
        }
        self.opened.store(true, Ordering::Relaxed);
        let id = &self.id;
        output::print(&format!(
            "Go on with {id}: what was restored is in place on every host, and is started where it does not run.\n"
        ))?;
        if self.args.dry_run {
            return Ok(true);
        }
        if !self.args.yes {
            confirm("It is gone on with.")?;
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

    /// Waits until it serves, has it proven, and lets those run again that were stopped with it.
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
            // Where nothing was started, those that would read it have nothing to read.
            true => Ok(()),
            false => host.take(&self.step(["finish"]), None).map(drop),
        })
        .map(drop)
    }

    /// What it is brought back from, and all that this means.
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

    /// What changes of what each etcd is told.
    fn compare(&self, seen: &[Seen]) -> Result<Vec<Vec<String>>, Failure> {
        let mut words = HostStepWords::new(["compare"]);
        words.add(["--initial-cluster", &text::initial_cluster(seen)]);
        self.on_all(|_, host| host.ask(&words))
    }

    fn choose(&self, seen: &[Seen], backup: Option<&Backup>) -> Result<From, Failure> {
        if let Some(before) = seen.iter().find_map(|it| it.restored_from.as_deref()) {
            // Members of one cluster come from one source.
            let is_host = |it: &Seen| before == text::member(&it.name);
            return match backup {
                Some(backup) if backup.name == before => Ok(From::Backup),
                _ => seen.iter().position(is_host).map(From::Host).ok_or_else(|| {
                    Failure::refused(format!("it was begun from {before}"))
                        .remedy(
                            "name the same again, or no point where it is in place on every host; or --undo it",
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
                // What these have is known once they are stopped.
                _ if seen.iter().any(|it| it.runs) => Ok(From::Start),
                _ => Err(Failure::refused(
                    "those with good data are no quorum: started, they would wait for ever",
                )
                .remedy("leave --from out, and what loses least is taken")),
            },
            Some("backup") => backup.map(|_| From::Backup).ok_or_else(no_backup),
            Some(name) => {
                let at = seen.iter().position(|it| it.name == name).ok_or_else(|| {
                    Failure::usage(format!("--from {name}: no host has a member of that name"))
                })?;
                match (&seen[at].data, &seen[at].fault) {
                    (Some(_), None) => Ok(From::Host(at)),
                    _ if seen[at].runs => Ok(From::Host(at)),
                    (_, fault) => {
                        let why = fault.as_deref().unwrap_or("it has none");
                        Err(Failure::refused(format!(
                            "--from {name}: its data are not good: {why}"
                        ))
                        .remedy("leave --from out, and what loses least is taken"))
                    }
                }
            }
        }
    }

    /// Those of one history: another one would be a second history among them, and one with nothing a member that forgets.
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
                // A certificate that expires soon, say, was nothing that this could have mended.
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
                    "{} of {} members serve after {} s: {worst}",
                    health.serving,
                    seen.len(),
                    self.args.serves_within.as_secs()
                );
                return Err(Failure::new(Code::Failed, what)
                    .remedy("look at the logs of those that do not; rekindle check says more"));
            }
            self.calls.wait(async {
                tokio::time::sleep(LOOK_EVERY).await;
                Ok::<_, Failure>(())
            })?;
        }
    }
}

/// What another recovery has stopped and set aside would count as nothing.
fn check_no_other_was_begun(seen: &[Seen]) -> Result<(), Failure> {
    let fenced = |it: &Seen| Some((it.name.clone(), it.fenced_by.clone()?));
    let Some((name, id)) = seen.iter().find_map(fenced) else { return Ok(()) };
    let what = format!("{name} is fenced by {id}, which was begun there and has not ended");
    let remedy = match &*id {
        id if id.starts_with("replace") => {
            "end that first: rekindle replace on its host".to_owned()
        }
        id if id.starts_with(unattended::FENCE) => unattended::LEAVE_IT.to_owned(),
        _ => format!("go on with it: --id {id}; or take it back: --id {id} --undo"),
    };
    Err(Failure::refused(what).remedy(remedy))
}

/// Found out before anything is stopped: what came would not be what their etcds start with.
fn check_all_are_fit(seen: &[Seen]) -> Result<(), Failure> {
    let unfit: Vec<_> = seen.iter().filter_map(|it| it.unfit.as_deref()).collect();
    match unfit.is_empty() {
        true => Ok(()),
        false => Err(Failure::refused(unfit.join("\n"))
            .remedy("on that host, make member in the configuration say what its etcd is told")),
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
                format!("{name} of {:x} up to revision {}", data.cluster, data.revision)
            });
            let of = of.collect::<Vec<_>>().join(", ");
            Failure::refused(format!("the hosts have data of several clusters: {of}")).remedy(
                "name the member whose data are the right ones with --from, or leave the hosts of the others out",
            )
        }
        Hopeless::LogMayKnowMore(at) => {
            let host =
                seen.get(at).map(|it| (&*it.name, it.data.as_ref().map_or(0, |it| it.beyond)));
            let (name, entries) = host.unwrap_or_default();
            Failure::refused(format!(
                "the backup is newer than the database of {name}, whose log has {entries} entries more: which of the two knows \
                 more is not known before an etcd has applied them"
            ))
            .remedy(format!(
                "--from {name} restores what it has (an etcd there applies its log), --from backup the backup"
            ))
        }
        Hopeless::NothingLeft => Failure::refused("no host has good data, and no backup is named")
            .remedy("name one: rekindle recover ARCHIVE, or a snapshot file"),
    }
}

fn no_backup() -> Failure {
    Failure::usage("no backup is named").remedy("rekindle recover ARCHIVE[@POINT]")
}
