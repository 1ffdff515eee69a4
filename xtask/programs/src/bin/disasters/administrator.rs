//! An administrator who knows nothing about Rekindle, and does what it suggests.

use crate::choices::{Interference, Mistake, Power, WrongCommand};
use crate::disaster::Episode;
use crate::invariants::{Invariant, Violation};
use crate::setup::{IDENTITY, configure_password, remove_host_from_configs};
use crate::terminal::{self, CommandResult, PID_FILE, PROMPT};
use crate::world::{CONFIG, WAIT_TIMEOUT, log, poll};
use crate::writer::Writer;
use rekindle_protocol::suggestion::{Argument, Suggestion};
use rekindle_testkit::node::describe;
use serde_json::Value;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// How long the administrator waits for different advice before repeating a command.
const ADVICE_TIMEOUT: Duration = Duration::from_secs(25);
/// How long a host stays off after it has lost power during a command.
const REBOOT_TIME: Duration = Duration::from_secs(5);
/// The flags that declare the named hosts permanently lost.
const HOST_LOSS_FLAGS: [&str; 2] = ["--exclude-member", "--declare-dead"];

#[derive(Debug, PartialEq)]
pub enum Outcome {
    Healthy,
    /// Rekindle has reported that no copy of the data is left.
    NoCopy,
    /// The suggestions did not lead to a healthy cluster, for the given reason.
    Stuck(String),
}

/// What the administrator has agreed to, which limits the data that can be expected.
#[derive(Clone, Copy, Debug, Default)]
pub struct Decisions {
    pub has_accepted_loss: bool,
    pub has_rolled_back: bool,
    /// Whether the administrator still intends a point-in-time recovery.
    pub is_pitr: bool,
    /// Whether a recovery succeeded while some copies were unreachable.
    pub has_recovered_during_outage: bool,
    /// The revision that the last restore reported, and the time at which that restore began.
    pub restored: Option<(i64, Instant)>,
}

/// A command, and the host on which it runs.
type Step = (usize, Vec<String>);

pub struct Administrator<'a> {
    episode: &'a Episode<'a>,
    /// The host on which a second administrator works. `None` for the first administrator.
    fixed_host: Option<usize>,
    /// The pending interference, and the number of output lines before it happens.
    interference: Option<(Interference, usize)>,
    /// The wrong command that the administrator has yet to run.
    mistake: Option<Mistake>,
    last_step: Option<Step>,
    pub decisions: Decisions,
}

impl<'a> Administrator<'a> {
    pub fn new(episode: &'a Episode<'a>) -> Self {
        let decisions = Decisions { is_pitr: episode.disaster.is_pitr, ..Decisions::default() };
        Self {
            episode,
            fixed_host: None,
            interference: episode.disaster.interference,
            mistake: episode.disaster.mistake,
            last_step: None,
            decisions,
        }
    }

    /// Runs at most `limit` suggested commands. The count restarts after an interference.
    pub fn follow(&mut self, limit: usize) -> Result<Outcome, Violation> {
        let (mut next, mut count, mut before_rollback) = (None, 0, None);
        let mut pitr_attempts = 0;
        loop {
            let Some(host) = self.fixed_host.or_else(|| self.episode.admin_host()) else {
                return Ok(Outcome::Stuck("all hosts are off".to_owned()));
            };
            self.update_password();
            if let Some(mistake) = self.mistake.take() {
                self.run_mistake(mistake)?;
                continue;
            }
            let step = match next.take().map_or_else(|| self.consult_doctor(host), Ok) {
                Ok(step) => step,
                Err(Outcome::Healthy)
                    if self.decisions.is_pitr && self.decisions.restored.is_none() =>
                {
                    // The cluster is healthy, so the point-in-time recovery is a new task.
                    count = if pitr_attempts < limit { 0 } else { limit };
                    pitr_attempts += 1;
                    self.pitr_command(host)
                }
                Err(outcome) => return Ok(outcome),
            };
            if count == limit {
                return Ok(Outcome::Stuck(format!("{limit} commands were not enough")));
            }
            let was_pending = self.interference.is_some();
            let command_result = self.execute(&step)?;
            let interference = self
                .episode
                .disaster
                .interference
                .filter(|_| was_pending && self.interference.is_none());
            count = if interference.is_some() { 0 } else { count + 1 };
            if command_result.kind == "NothingToRecover" {
                return Ok(Outcome::NoCopy);
            }
            if command_result.output.contains("cannot roll back") {
                self.decisions = before_rollback.take().unwrap_or(self.decisions);
            }
            next = match interference {
                Some((Interference::Rollback, _)) => {
                    before_rollback = Some(self.decisions);
                    self.roll_back(step.0, &command_result)
                }
                _ => self.first_usable(step.0, &command_result.suggestions, &step.1),
            };
            next.take_if(|(_, argv)| argv.get(1).is_some_and(|word| word == "doctor"));
            // A successful repair does not replace the point-in-time recovery.
            if next.is_none()
                && self.decisions.is_pitr
                && self.decisions.restored.is_none()
                && count == 1
                && command_result.code == Some(0)
            {
                next = Some(self.pitr_command(step.0));
            }
            self.last_step = Some(step);
        }
    }

    /// Runs a wrong command, and ignores its advice. It may fail in any way, but must lose nothing.
    fn run_mistake(&mut self, mistake: Mistake) -> Result<(), Violation> {
        let episode = self.episode;
        if episode.may_start_stray() {
            // A cluster on empty or old data makes the command more dangerous.
            let has_stray = || episode.world.history().strays.first().copied().ok_or(());
            let _ = poll(ADVICE_TIMEOUT / 5, has_stray);
        }
        let (host, argv) = mistake.step(episode);
        log("the administrator runs a wrong command");
        let began = Instant::now();
        let command_result = terminal::run(episode.world, host, &argv, |_| {});
        if command_result.code == Some(0) {
            poll(ADVICE_TIMEOUT, || episode.check_intact_members()).map_err(|why| {
                Invariant::NewestData.broken(format!("`{}` succeeded, but {why}", argv.join(" ")))
            })?;
            if command_result.output.contains("Recovered in") {
                self.check_success(&argv)?;
            }
        }
        self.record(host, &argv, &command_result, began);
        // Resuming a finished recovery prints the revision that it restored before this disaster.
        self.decisions.restored.take_if(|_| mistake.command == WrongCommand::Resume);
        episode.check_one_cluster()
    }

    /// The command from the manual for a point-in-time recovery.
    fn pitr_command(&self, host: usize) -> Step {
        let world = self.episode.world;
        let write = world.history().write(self.episode.pitr_target.unwrap()).clone();
        let point = format!("{}@{:016x}:{}", world.archive(), write.cluster, write.revision);
        (
            host,
            ["rekindle", "recover", &point, "--all-members", "--config", CONFIG]
                .map(str::to_owned)
                .into(),
        )
    }

    /// The command from the manual that rolls back the recovery whose ID was printed.
    fn roll_back(&mut self, host: usize, command_result: &CommandResult) -> Option<Step> {
        let id = command_result.recovery_id()?;
        self.decisions =
            Decisions { has_rolled_back: true, is_pitr: false, restored: None, ..self.decisions };
        Some((
            host,
            ["rekindle", "recover", "--resume", id, "--rollback"].map(str::to_owned).into(),
        ))
    }

    /// Configures the old password if a restore has reinstated it.
    fn update_password(&self) {
        let world = self.episode.world;
        for host in world.running().into_iter().filter(|_| world.deployment.has_auth) {
            let mut writer = Writer::new(world, host);
            if writer.applied().is_ok() && writer.password != world.password.load(Ordering::SeqCst)
            {
                log("the administrator configures the password that the cluster accepts");
                return configure_password(world, writer.password);
            }
        }
    }

    /// Returns the first usable suggestion of `doctor`. Waits a while if there is none, or if it
    /// repeats the last command. If `doctor` has no advice but some host is not in the cluster,
    /// runs `doctor` on that host.
    fn consult_doctor(&self, mut host: usize) -> Result<Step, Outcome> {
        let is_repaired = self.episode.repaired_at.lock().unwrap().is_some();
        let (began, mut visited) = (Instant::now(), Vec::new());
        let consulted = poll(if is_repaired { WAIT_TIMEOUT } else { Duration::ZERO }, || {
            let checked_host = host;
            let output =
                self.episode.world.node(host).shell("rekindle doctor -w json").output().unwrap();
            let report: Value =
                serde_json::from_slice(&output.stdout).map_err(|_| describe(&output))?;
            let verdict = report["verdict"].as_str().unwrap_or_default();
            log(format!("m{host}$ rekindle doctor: {verdict}"));
            let mut move_on = || {
                let (other, why) =
                    poll(ADVICE_TIMEOUT / 5, || self.episode.check_serving()).err()?;
                visited.push(host);
                let hosts = std::iter::once(other).chain(self.episode.world.running());
                host = hosts.min_by_key(|it| visited.iter().filter(|seen| *seen == it).count())?;
                self.episode.ensure_configured(host);
                Some(why)
            };
            // An unknown answer never asks for a repair.
            if matches!(output.status.code(), Some(0 | 5)) {
                return move_on()
                    .map_or(Ok(None), |why| Err(format!("doctor finds no problem, but {why}")));
            }
            // The report's own suggestions end before the choice between the sides of a split.
            let findings = report["findings"].as_array().into_iter().flatten();
            let splits = findings.filter(|finding| finding["name"] == "Split");
            let step = std::iter::once(&report).chain(splits.clone()).find_map(|part| {
                let suggestions: Vec<Suggestion> =
                    serde_json::from_value(part["suggestions"].clone()).unwrap();
                self.first_usable(checked_host, &suggestions, &[])
            });
            // The advice for a split is to stop etcd first. Without that, `replace` may have refused.
            if let Some((stale, argv)) = step.as_ref().filter(|_| step == self.last_step)
                && splits.count() > 0
                && argv.get(1).is_some_and(|word| word == "replace")
            {
                self.episode.ensure_configured(*stale);
                self.episode.world.stop_etcd(*stale);
                return Ok(step);
            }
            if step.is_some() && (step != self.last_step || began.elapsed() > ADVICE_TIMEOUT) {
                return Ok(step);
            }
            if step.is_none() && is_repaired {
                move_on();
            }
            Err(format!("doctor has no usable suggestion: {verdict} {}", report["remedy"]))
        });
        consulted.map_err(Outcome::Stuck)?.ok_or(Outcome::Healthy)
    }

    /// The first suggestion whose host is on, whose inputs are known and whose statements are true.
    fn first_usable(
        &self,
        here: usize,
        suggestions: &[Suggestion],
        failed: &[String],
    ) -> Option<Step> {
        let world = self.episode.world;
        // A read-only command precedes an override, and shows what this administrator already knows.
        let is_check = |it: &Suggestion| {
            it.argv
                .get(1)
                .is_some_and(|word| ["check", "status", "archive"].contains(&&*word.text()))
        };
        let suggestions = match suggestions {
            [first, rest @ ..] if is_check(first) && !rest.is_empty() => rest,
            all => all,
        };
        // If there is other advice, listing the hosts helps only if some have a new address.
        let has_moved = self.episode.disaster.hosts.iter().any(|faults| faults.has_new_address);
        let names_hosts =
            |suggestion: &&Suggestion| suggestion.argv.iter().any(|it| it.text() == "HOSTS");
        // The administrator has decided to keep the recovered side of a split, and compares nothing.
        let compares =
            |it: &&Suggestion| it.argv.iter().any(|word| word.text().starts_with("split-"));
        let useful =
            suggestions.iter().filter(|it| has_moved || suggestions.len() == 1 || !names_hosts(it));
        let mut useful = useful.filter(|it| !compares(it));
        useful.find_map(|suggestion| {
            let host = match &suggestion.host {
                Some(host) => self.host_named(&host.text())?,
                None => here,
            };
            let words = suggestion.argv.iter().map(|argument| match argument {
                Argument::Literal(word) => Some(vec![word.clone()]),
                Argument::Input { input, .. } if input == "COMMAND" => Some(failed.to_vec()),
                Argument::Input { input, prefix, suffix, .. } => {
                    Some(vec![format!("{prefix}{}{suffix}", self.answer(host, input)?)])
                }
            });
            let argv = words.collect::<Option<Vec<_>>>()?.concat();
            (world.running().contains(&host) && self.has_true_statements(&argv))
                .then_some((host, argv))
        })
    }

    /// Returns the value for a placeholder in a suggestion, if an administrator would know it.
    fn answer(&self, here: usize, input: &str) -> Option<String> {
        let world = self.episode.world;
        match input {
            "ARCHIVE" | "BACKUP" => world.deployment.has_archive().then(|| world.archive()),
            "IDENTITY-FILE" => Some(IDENTITY.to_owned()),
            "TEXT" => Some("the host is gone".to_owned()),
            "HOSTS" => {
                let hosts = self.episode.surviving_hosts().into_iter();
                let name =
                    |host| if host == here { "here".to_owned() } else { world.address(host) };
                Some(hosts.map(name).collect::<Vec<_>>().join(","))
            }
            _ => None,
        }
    }

    /// The host with this name, or with the present or former address in `text`.
    fn host_named(&self, text: &str) -> Option<usize> {
        (0..self.episode.world.hosts.len()).find(|host| {
            let has_address = |has_moved| text.contains(&crate::network::address(*host, has_moved));
            text == format!("m{host}") || has_address(false) || has_address(true)
        })
    }

    /// Whether every host that the command excludes is permanently lost, or is listed by its new
    /// address.
    fn has_true_statements(&self, argv: &[String]) -> bool {
        let words: Vec<_> = argv.iter().flat_map(|word| word.splitn(2, '=')).collect();
        let statements = words.windows(2).filter(|pair| HOST_LOSS_FLAGS.contains(&pair[0]));
        let names_hosts = words.contains(&"--host");
        let is_gone = |host: usize| {
            // The host may have moved in an earlier incident.
            let has_moved =
                self.episode.world.address(host) != crate::network::address(host, false);
            self.episode.disaster.hosts[host].power == Power::Gone || (has_moved && names_hosts)
        };
        statements
            .flat_map(|pair| pair[1].split(','))
            .all(|name| self.host_named(name).is_some_and(is_gone))
    }

    /// Runs a command, and checks that it is valid and agrees with its dry run.
    fn execute(&mut self, (host, argv): &Step) -> Result<CommandResult, Violation> {
        let world = self.episode.world;
        let has_plan =
            ["recover", "replace"].iter().any(|it| argv.get(1).is_some_and(|word| word == it));
        let dry_run = [&argv[..], &["--dry-run".to_owned()]].concat();
        let passes_dry_run = || terminal::run(world, *host, &dry_run, |_| {}).code == Some(0);
        let has_passed = has_plan
            && self.episode.disaster.has_dry_runs
            && self.fixed_host.is_none()
            && passes_dry_run();
        // Check now, because a rollback clears the recorded forks.
        self.episode.check_one_cluster()?;
        let (began, was_pending) = (Instant::now(), self.interference.is_some());
        let command_result = self.run_with_interference(*host, argv)?;
        let is_undisturbed = was_pending == self.interference.is_some();
        if command_result.code == Some(2) && argv[0] == "rekindle" {
            return Err(Invariant::Usable.broken(format!("`{}` is a usage error", argv.join(" "))));
        }
        if command_result.code == Some(4) && has_passed && is_undisturbed && passes_dry_run() {
            return Err(Invariant::Usable
                .broken(format!("`{}` is refused, but its dry run passes", argv.join(" "))));
        }
        if command_result.output.contains("Recovered in")
            && command_result.code == Some(0)
            && is_undisturbed
            && self.fixed_host.is_none()
        {
            self.check_success(argv)?;
        }
        if argv.iter().any(|word| word == "--rollback") && command_result.code == Some(0) {
            // A rollback deliberately returns to an abandoned history.
            let _ = poll(ADVICE_TIMEOUT / 5, || self.episode.check_serving());
            world.history().forks.clear();
            self.decisions.restored = None;
        }
        self.record(*host, argv, &command_result, began);
        Ok(command_result)
    }

    /// Checks that, after a successful recovery, some cluster accepts writes and has every member
    /// that it lists.
    fn check_success(&self, argv: &[String]) -> Result<(), Violation> {
        let world = self.episode.world;
        let is_complete = |host: usize| {
            let mut writer = Writer::new(world, host);
            writer.write(0)?;
            let list = writer
                .call(async |client| client.member_list().await)
                .map_err(|it| it.to_string())?;
            let hosts = list
                .members
                .iter()
                .filter_map(|member| self.host_named(&member.peer_urls.concat()));
            let mut hosts = hosts.filter(|host| world.running().contains(host));
            hosts.try_for_each(|host| {
                Writer::new(world, host).role().map(drop).map_err(|why| format!("m{host}: {why}"))
            })
        };
        let any_is_complete = || {
            let results: Result<Vec<_>, ()> =
                world.running().into_iter().map(|host| is_complete(host).err().ok_or(())).collect();
            results.map_or(Ok(()), |reasons| Err(reasons.join("; ")))
        };
        poll(ADVICE_TIMEOUT, any_is_complete).map_err(|why| {
            Invariant::Recovered.broken(format!("`{}` succeeded, but: {why}", argv.join(" ")))
        })
    }

    fn record(
        &mut self,
        host: usize,
        argv: &[String],
        command_result: &CommandResult,
        began: Instant,
    ) {
        let has = |flag: &str| argv.iter().any(|word| word == flag);
        let is_confirmed = has("--yes") || command_result.output.contains(PROMPT);
        if let Some(id) = command_result.recovery_id().filter(|_| is_confirmed) {
            *self.episode.world.last_recovery.lock().unwrap() = Some((host, id.to_owned()));
        }
        if has("--accept-loss") && is_confirmed {
            self.decisions.has_accepted_loss = true;
        }
        let excludes_hosts = argv.iter().any(|word| word.starts_with(HOST_LOSS_FLAGS[0]))
            || command_result.output.contains("members left out of the recovery:");
        let has_removed = is_confirmed && command_result.output.contains("remove member ");
        let has_recovered =
            ["Recovered in", "Recovery ID: "].iter().any(|it| command_result.output.contains(it));
        if excludes_hosts && (has_removed || has_recovered) {
            let Episode { world, disaster, .. } = self.episode;
            let gone = (0..world.hosts.len()).filter(|it| disaster.hosts[*it].power == Power::Gone);
            gone.for_each(|host| remove_host_from_configs(world, host));
        }
        let repaired_at = *self.episode.repaired_at.lock().unwrap();
        if is_confirmed && repaired_at.is_none_or(|at| began < at) {
            self.decisions.has_recovered_during_outage |=
                command_result.output.contains("Recovered in");
        }
        let result = command_result
            .output
            .lines()
            .find(|line| line.starts_with("restored") && line.contains("HashKV"));
        let revision =
            result.and_then(|line| line.split("revision ").nth(1)?.split(',').next()?.parse().ok());
        let is_target = !self.decisions.is_pitr
            || command_result.output.contains(&format!("revision {}", self.target_revision()));
        if let Some(revision) = revision.filter(|_| is_target) {
            // The interrupted run may have started the cluster already.
            let is_resumed = argv.iter().any(|word| word.starts_with("--resume"));
            let began = if is_resumed { self.episode.struck_at } else { began };
            self.decisions.restored = Some((revision, began));
        }
    }

    fn target_revision(&self) -> i64 {
        self.episode
            .pitr_target
            .map_or(0, |pitr_target| self.episode.world.history().write(pitr_target).revision)
    }

    fn run_with_interference(
        &mut self,
        host: usize,
        argv: &[String],
    ) -> Result<CommandResult, Violation> {
        let episode = self.episode;
        std::thread::scope(|threads| {
            let (mut is_confirmed, mut disturber) = (false, None);
            let command_result = terminal::run(episode.world, host, argv, |line| {
                is_confirmed |= line.contains(PROMPT);
                match &mut self.interference {
                    Some((kind, 0)) if is_confirmed => {
                        let kind = *kind;
                        self.interference = None;
                        disturber = Some(threads.spawn(move || interfere(episode, kind, host)));
                    }
                    Some((_, lines)) if is_confirmed => *lines -= 1,
                    _ => {}
                }
            });
            // The decision to roll back can also come after a recovery has ended.
            self.interference.take_if(|(kind, _)| is_confirmed && *kind == Interference::Rollback);
            if let Some(other) =
                disturber.map(|thread| thread.join().unwrap()).transpose()?.flatten()
            {
                self.decisions.has_accepted_loss |= other.has_accepted_loss;
                self.decisions.has_recovered_during_outage |= other.has_recovered_during_outage;
            }
            Ok(command_result)
        })
    }
}

/// Disturbs the command that runs on `host`. Returns the decisions of a second administrator.
fn interfere(
    episode: &Episode<'_>,
    kind: Interference,
    host: usize,
) -> Result<Option<Decisions>, Violation> {
    let world = episode.world;
    log(format!("interference: {kind:?}"));
    let pick =
        |hosts: Vec<usize>| hosts.get(episode.disaster.selector / 60 % hosts.len().max(1)).copied();
    match kind {
        Interference::Killed => {
            _ = world.node(host).run(&format!("kill -KILL $(cat {PID_FILE}) || :"));
        }
        Interference::Rollback => {
            _ = world.node(host).run(&format!("kill -INT $(cat {PID_FILE}) || :"));
        }
        Interference::SshCut => {
            let kill = r#"for process in /proc/[0-9]*; do
                if read -r name <$process/comm && [ "$name" = ssh ]; then kill -KILL ${process#/proc/} && exit; fi
            done; exit 1"#;
            let cut = || {
                world
                    .node(host)
                    .shell(kill)
                    .output()
                    .unwrap()
                    .status
                    .success()
                    .then_some(())
                    .ok_or(())
            };
            let _ = poll(REBOOT_TIME, cut);
        }
        Interference::PowerLoss => {
            let victim = pick(world.running()).unwrap();
            log(format!("m{victim} loses power"));
            world.power_off(victim);
            std::thread::sleep(REBOOT_TIME);
            world.power_on(victim);
        }
        Interference::Repair => episode.repair_outside_world(),
        Interference::SecondAdministrator => {
            let Some(fixed_host) =
                pick(world.running().into_iter().filter(|it| *it != host).collect())
            else {
                return Ok(None);
            };
            episode.ensure_configured(fixed_host);
            let mut second = Administrator {
                fixed_host: Some(fixed_host),
                interference: None,
                mistake: None,
                decisions: Decisions::default(),
                ..Administrator::new(episode)
            };
            second.follow(2)?;
            return Ok(Some(second.decisions));
        }
    }
    Ok(None)
}
