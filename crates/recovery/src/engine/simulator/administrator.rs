//! An administrator who follows `doctor`, but first may type any command of the incident page on any host.
//! The statements in its flags are always true.

#![cfg(test)]

use super::api::addresses;
use super::host::{Machine, address_in};
use super::incidents::{BASTION, UNRELATED};
use super::model::Model;
use super::told::{Told, address_of};
use super::world::{ARCHIVE, Countdown, Mishap, SimulatedWorld, command};
use crate::assessment::{ArchiveFacts, check_archive};
use crate::doctor::checks::{DataDirFacts, check_data_dir, conclude};
use crate::engine::plan::Reason;
use crate::engine::{self, Goal, Intent, RecoverOptions, Replacement};
use crate::etcd_calls::{Change, ClusterView};
use crate::health::{FindingKind, evaluate};
use crate::member::Corruption;
use crate::remedy::Action;
use crate::replace::ReplaceOptions;
use clap::{Args, Command, FromArgMatches};
use jiff::Timestamp;
use parking_lot::Mutex;
use rekindle_ops::runtime::error::{Failure, FailureKind};
use rekindle_ops::runtime::recording::{Answer, RecordingUi, UiEvent};
use rekindle_os::command::{Input, ShellCommand};
use rekindle_protocol::exit::Code;
use rekindle_protocol::suggestion::Argument;
use std::cell::RefCell;
use std::time::Duration;

/// After the outside world is repaired, this many commands must lead to one healthy cluster.
const COMMANDS_MAX: usize = 5;
const LASTING_CAUSE: &str = "exit code 5 for a cause that does not pass";
const MISHAPS: [Mishap; 6] = [
    Mishap::CallIsLost,
    Mishap::ReplyIsLost,
    Mishap::Killed,
    Mishap::PowerLoss,
    Mishap::HostDies,
    Mishap::QueriesFail,
];

thread_local! {
    static RECOVER: RefCell<Command> = RecoverOptions::augment_args(Command::new("recover").args_override_self(true)).into();
    static REPLACE: RefCell<Command> = ReplaceOptions::augment_args(Command::new("replace")).into();
}

/// A command line without `rekindle`, and the machine on which it is typed.
type Typed = (usize, Vec<String>);

pub(super) struct Administrator<'a> {
    model: &'a Mutex<Model>,
    /// The IDs of all recoveries so far.
    ids: Vec<String>,
}

pub(super) fn words(line: &str) -> Vec<String> {
    line.split(' ').map(str::to_owned).collect()
}

impl<'a> Administrator<'a> {
    pub(super) fn new(model: &'a Mutex<Model>) -> Self {
        Self { model, ids: Vec::new() }
    }

    /// Returns whether the cluster is healthy again, so that the seed can go on.
    pub(super) fn handle_incident(&mut self) -> bool {
        let early_commands = self.model.lock().below(4);
        let mut next = None;
        for _ in 0..early_commands {
            if self.model.lock().is_exempt() {
                return false;
            }
            let is_wrong = self.model.lock().one_in(2);
            let typed = if is_wrong {
                self.any_command()
            } else {
                next.take().or_else(|| self.doctor_advice())
            };
            let Some(typed) = typed else { continue };
            let mishap = self.model.lock().mishap();
            self.hesitate();
            next = self
                .run(&typed, mishap)
                .err()
                .and_then(|failure| self.follow(&typed, &failure))
                .filter(|_| !is_wrong);
        }
        self.model.lock().repair_outside_world();
        let successor = self.model.lock().provide_successor().map(|at| (at, words("replace")));
        if let Some(typed) = successor {
            // It may be told to remove the old member first.
            let refusal = self.run(&typed, None).err();
            if let Some(removal) = refusal.as_ref().and_then(|failure| self.follow(&typed, failure))
            {
                let _ = self.run(&removal, None).and_then(|()| self.run(&typed, None));
            } else if let Some(failure) = refusal.filter(|failure| failure.code == Code::Transient)
            {
                self.model.lock().fail(LASTING_CAUSE, failure.message);
            }
        }
        next = None;
        let mut commands = 0;
        // The count starts again after something that a person must do by hand.
        for _ in 0..4 * COMMANDS_MAX {
            if self.model.lock().is_exempt() || self.model.lock().fault.is_some() {
                return false;
            }
            let Some(typed) = next.take().or_else(|| self.doctor_advice()) else {
                return self.model.lock().check_result();
            };
            commands = if is_known(&typed.1) { commands + 1 } else { 0 };
            if commands > COMMANDS_MAX {
                break;
            }
            self.hesitate();
            let result = self.run(&typed, None);
            self.model.lock().configure_password();
            let Err(failure) = result else {
                // As in the disaster test, the count starts again after a rollback.
                commands *= usize::from(!typed.1.iter().any(|word| word == "--rollback"));
                continue;
            };
            let told = self.model.lock().told.clone();
            if told.objects(Reason::ForcesNewCluster) || failure.kind == FailureKind::QuotaExceeded
            {
                commands = 0;
            }
            if failure.kind == FailureKind::NothingToRecover {
                let mut model = self.model.lock();
                if model.best_copy(|_| true) > 0 {
                    model.fail("a copy is left, but Rekindle says that none is", failure.message);
                    return false;
                }
            }
            next = if told.objects(Reason::RunningMembersDiverged) {
                Some((typed.0, words("compare")))
            } else {
                self.follow(&typed, &failure)
            };
            if failure.code == Code::Transient && next.is_none() {
                self.model.lock().fail(LASTING_CAUSE, failure.message);
            }
        }
        self.model.lock().fail("five commands do not lead to a healthy cluster", "");
        false
    }

    /// Clients may write between a piece of advice and its command.
    fn hesitate(&self) {
        let mut model = self.model.lock();
        if model.one_in(8) {
            model.let_clients_write();
        }
    }

    /// Any command of the incident page, on any host.
    fn any_command(&mut self) -> Option<Typed> {
        let mut model = self.model.lock();
        let hosts = model.select(|it| it.has_power && !it.is_unrelated);
        let here = model.pick(&hosts)?;
        let id = model.pick(&self.ids).unwrap_or_else(|| "recover-1".to_owned());
        let machine = &model.machines[here];
        let knows_its_cluster = machine.initial_cluster.len() > 1
            || machine.data.as_ref().is_some_and(|it| it.writes.len() > 1);
        let is_fenced = machine.fence.is_some();
        let points = model.archive.as_ref().map_or(0, Vec::len);
        let silent = model.hosts_with_power().into_iter().filter(|at| !model.reaches(here, *at));
        let exclusions = String::from_iter(silent.map(|at| format!(" --exclude-member=m{at}")));
        let line = match model.below(16) {
            _ if model.archive_shows_quorum(here) && model.one_in(2) => {
                format!("recover --all-members{exclusions}")
            }
            14 if points > 0 => "recover --all-members --from=backup".to_owned(),
            0..=2 if here != BASTION => "replace".to_owned(),
            3 if here != BASTION && knows_its_cluster && !is_fenced => {
                format!("replace --endpoints=h{UNRELATED}")
            }
            4 if here != BASTION => "replace --rollback".to_owned(),
            5 if here != BASTION => "recover".to_owned(),
            6 => format!("recover --resume={id}"),
            7 => format!("recover --resume={id} --rollback"),
            8 | 12 | 13 => format!("recover --resume={id} --rollback --allow-healthy-cluster"),
            9 if points > 0 => format!(
                "recover {ARCHIVE}@{} --all-members --allow-healthy-cluster",
                model.below(points)
            ),
            10 if points > 0 => format!("recover {ARCHIVE} --all-members"),
            _ => "recover --all-members".to_owned(),
        };
        let line = if here == BASTION && !line.contains("--all-members") {
            line + " --all-members"
        } else {
            line
        };
        Some((here, words(&line)))
    }

    /// Runs `doctor` on the hosts until one has advice, and returns the first command of that.
    fn doctor_advice(&self) -> Option<Typed> {
        let mut hosts = self.model.lock().hosts_with_power();
        let first = self.model.lock().below(hosts.len().max(1));
        hosts.rotate_left(first);
        hosts.into_iter().find_map(|here| {
            let (summary, line) = self.doctor(here)?;
            self.model.lock().tell(format!("m{here}$ doctor\n  {summary}"));
            Some((here, line))
        })
    }

    /// The verdict and the command, unless the verdict is "Healthy".
    fn doctor(&self, here: usize) -> Option<(String, Vec<String>)> {
        let endpoints = self.model.lock().configured_endpoints(here);
        let observed = self.model.lock().observe(here, &endpoints);
        let cluster = ClusterView::of(&observed);
        let goal = Goal { intent: Intent::Replace, has_local_member: true, ..Goal::default() };
        let ((recording, ui), countdown) =
            (&RecordingUi::with_context(Answer::No), &Countdown::default());
        let world = SimulatedWorld {
            model: self.model,
            ui,
            recording,
            goal: &goal,
            here,
            endpoints: &endpoints.into(),
            countdown,
        };
        let expected = self.model.lock().expected_history(&cluster);
        let is_well = cluster
            .member_at(&[super::host::peer_url(here)])
            .is_some_and(|it| it.is_voter && it.is_serving());
        let replacement = if is_well {
            Replacement::Refused
        } else {
            engine::preview_replacement(&world, ui, &goal, cluster)
        };
        let machine = self.model.lock().machines[here].clone();
        let data_dir = DataDirFacts {
            fence: machine.fence.clone(),
            wal_ids: machine.data.as_ref().map(|data| (data.cluster, data.member)),
            corruption: machine
                .data
                .as_ref()
                .filter(|data| data.is_corrupt)
                .map(|_| Corruption::MetaPages),
            is_running: machine.is_running,
            is_empty: machine.data.is_none(),
            replacement,
            ..DataDirFacts::default()
        };
        let ids: Vec<_> = observed.members.iter().filter_map(|member| member.id).collect();
        let now = Timestamp::UNIX_EPOCH;
        let archive = ArchiveFacts {
            newest: expected.map(|end| (end.revision.get(), now)),
            expected,
            left_history: self.model.lock().left_history(&observed),
            ..ArchiveFacts::default()
        };
        let mut findings = evaluate(&observed).findings;
        findings.extend(check_data_dir(&data_dir, observed.cluster.map(|id| (id, &*ids))));
        findings.extend(
            check_archive(
                &archive,
                &rekindle_protocol::protection::Protection::default(),
                observed.revision(),
                now,
            )
            .into_iter()
            .filter(|it| it.kind == FindingKind::WentBack),
        );
        findings.sort_by_key(|finding| (finding.severity, finding.kind != FindingKind::Damaged));
        let verdict = conclude(&mut findings, &observed, false, None);
        let model = self.model.lock();
        let cause = verdict.cause?;
        let is_true =
            model.true_leader().is_some_and(|at| observed.cluster == Some(model.data(at).cluster));
        if is_true
            && cause.kind == FindingKind::Foreign
            && observed.members.iter().any(|it| !it.is_listed())
        {
            return Some((verdict.summary, words("stop")));
        }
        if cause.kind == FindingKind::Diverged {
            return Some((verdict.summary, words("compare")));
        }
        let latest = model.archive.as_ref().map_or(0, |points| points.len() - 1);
        let subject = if cause.kind == FindingKind::WentBack {
            format!("{ARCHIVE}@{latest}")
        } else {
            cause.subject.clone().unwrap_or_default()
        };
        let actions = cause.remedy.actions().map(|action| command(action, &subject).words());
        let mut lines: Vec<_> = actions.map(|words| words[1..].to_vec()).collect();
        lines.sort_by_key(|line| !is_known(line));
        Some((verdict.summary, lines.into_iter().next().unwrap_or_default()))
    }

    /// The first suggestion of a failure whose statements are true. Does what the failure asks of a person.
    pub(super) fn follow(&self, (here, line): &Typed, failure: &Failure) -> Option<Typed> {
        let mut model = self.model.lock();
        if model.told.objects(Reason::ForcesNewCluster) {
            model.tell("force-new-cluster is removed from the settings");
            model.machines.iter_mut().for_each(|machine| machine.forces_new_cluster = false);
            return Some((*here, line.clone()));
        }
        if failure.kind == FailureKind::QuotaExceeded {
            model.tell("the quota is raised");
            model.is_near_quota = false;
            return Some((*here, line.clone()));
        }
        let mut remedies = model.told.objections.iter().flat_map(|it| &it.remedy);
        if remedies.any(|it| it.suggests(Action::KeepData)) && model.true_leader().is_some() {
            model.tell("the current data is kept, with a backup");
            model.back_up();
            return None;
        }
        let mut hosts = model.hosts_with_power();
        let mut named = model.select(|it| it.has_power);
        let noticed = model.told.noticed_members();
        named.retain(|at| noticed.contains(at));
        let has_hosts = line.iter().any(|it| it.starts_with("--host"));
        if has_hosts && !named.is_empty() && model.told.objects(Reason::QuorumLeftOut) {
            let more = named.iter().map(|at| format!("--host=h{at}"));
            return Some((*here, line.iter().cloned().chain(more).collect()));
        }
        hosts.extend(Vec::from_iter(named.into_iter().filter(|at| !hosts.contains(at))));
        let hosts: Vec<_> = hosts
            .iter()
            .map(|at| if at == here { "here".to_owned() } else { format!("h{at}") })
            .collect();
        let has_moved = |it: &Machine| {
            it.moved_to.is_some_and(|at| at != *here && model.machines[at].has_power)
        };
        let is_renumbered = model.machines.iter().any(has_moved) && !has_hosts;
        let mut suggestions = failure
            .remedy
            .iter()
            .flat_map(rekindle_os::advice::Advice::suggestions)
            .filter_map(|suggestion| {
                let word = |argument: &Argument| match (argument, &*argument.text()) {
                    (Argument::Literal(word), _) => Some(word.clone()),
                    (_, "HOSTS")
                        if (is_renumbered || !model.told.has_uninspected_host())
                            && !line.contains(&"--host".to_owned()) =>
                    {
                        Some(hosts.join(","))
                    }
                    _ if *argument == Input::COMMAND.into() => {
                        Some(format!("rekindle {}", line.join(" ")))
                    }
                    _ => None,
                };
                let typed =
                    words(&suggestion.argv.iter().map(word).collect::<Option<Vec<_>>>()?.join(" "));
                let there = suggestion.host.as_ref().map_or(*here, |host| address_in(&host.text()));
                let is_true = |word: &str| model.is_true(word, line);
                let is_gone = |id: u64| {
                    let mut listed = model
                        .machines
                        .iter()
                        .flat_map(|it| &it.data)
                        .flat_map(|data| &data.members);
                    listed.any(|member| member.id == id && model.machines[member.address].is_gone)
                };
                let is_possible = match &*typed {
                    [_, member, _, id] if member == "member" => {
                        is_gone(u64::from_str_radix(id, 16).unwrap())
                    }
                    _ => {
                        is_known(&typed[1..])
                            && typed
                                .join(" ")
                                .replace("--from ", "--from=")
                                .replace("-member ", "-member=")
                                .split(' ')
                                .all(is_true)
                    }
                };
                (is_possible && typed[1..] != line[..]).then(|| (there, typed[1..].to_vec()))
            });
        suggestions.next()
    }

    /// Runs a command, and checks that it has lost nothing and that its exit code is true.
    pub(super) fn run(
        &mut self,
        (here, line): &Typed,
        mishap: Option<(usize, Mishap)>,
    ) -> Result<(), Failure> {
        self.model.lock().tell(format!("m{here}$ {}", line.join(" ")));
        self.model.lock().told = Told::default();
        let line_text = line.join(" ").replace("-member ", "-member=");
        for name in line_text.split(' ').filter_map(|word| word.strip_prefix("--exclude-member=")) {
            let (mut model, at) = (self.model.lock(), address_of(name));
            // The administrator may take silence for death only if the archive contradicts that.
            if model.reaches(*here, at) || !model.archive_shows_quorum(*here) || mishap.is_some() {
                model.cut_power(at, true);
            }
        }
        if !is_known(line) {
            return self.model.lock().do_by_hand(line);
        }
        let goal = self.parse(*here, line).inspect_err(|failure| {
            self.model.lock().fail("a suggested command is a usage error", &*failure.message);
        })?;
        let before = self.model.lock().begin_command(&goal, *here);
        let (result, events) = execute(self.model, &goal, *here, mishap);
        let mut model = self.model.lock();
        for event in &events {
            if let UiEvent::Printed(text) | UiEvent::Info(text) | UiEvent::Warning(text) = event {
                model.story.push(format!("  {}", text.trim_end().replace('\n', "\n  ")));
            }
        }
        if let Err(failure) = &result {
            model.story.push(format!(
                "  exit {}: {}",
                failure.code as u8,
                failure.to_string().trim_end().replace('\n', "\n  ")
            ));
        }
        if model.earlier_truth.contains_key(&goal.id) && !self.ids.contains(&goal.id) {
            self.ids.push(goal.id.clone());
        }
        model.check_command(&before, &goal, result.is_ok());
        if let Err(failure) = &result
            && mishap.is_none()
            && !before.is_disturbed()
        {
            model.check_failure(&goal, failure);
            let shown = Vec::from_iter(events.iter().filter(|it| !matches!(it, UiEvent::Info(_))));
            let is_confirmed = matches!(shown[..], [.., UiEvent::Printed(_), UiEvent::Question(_)]);
            if failure.code == Code::Refused && is_confirmed {
                let quiet = Mutex::new(before);
                quiet.lock().command.is_quiet_after_plan = true;
                if execute(&quiet, &goal, *here, None).0.is_ok() {
                    model.fail("writes after the plan caused a refusal", &*failure.message);
                }
            }
        }
        result
    }

    fn parse(&self, here: usize, line: &[String]) -> Result<Goal, Failure> {
        let usage = |error: clap::Error| Failure::usage(error.to_string());
        let mut model = self.model.lock();
        let mut goal = if line[0] == "replace" {
            let matches =
                REPLACE.with_borrow_mut(|it| it.try_get_matches_from_mut(line)).map_err(usage)?;
            let goal = Goal::from(ReplaceOptions::from_arg_matches(&matches).map_err(usage)?);
            Goal { etcdctl: Some(ShellCommand::new("etcdctl")), ..goal }
        } else {
            let matches =
                RECOVER.with_borrow_mut(|it| it.try_get_matches_from_mut(line)).map_err(usage)?;
            let given = RecoverOptions::from_arg_matches(&matches).map_err(usage)?;
            let id = given
                .interrupted
                .id
                .clone()
                .unwrap_or_else(|| format!("recover-{}", model.unique()));
            let record = model.records.get(&(here, id.clone()));
            let mut options = given.clone();
            if let Some(record) = record.filter(|_| given.hosts.targets.is_empty()) {
                options = record.options.clone();
                options.lost.excluded.extend(given.lost.excluded);
                options.hosts.all_members |= given.hosts.all_members;
                options.data.from = given.data.from.or(options.data.from);
                options.allow_healthy_cluster = given.allow_healthy_cluster
                    || (options.allow_healthy_cluster && !given.interrupted.rollback);
                options.data.accept_loss = given.data.accept_loss
                    || (options.data.accept_loss && !given.interrupted.rollback);
                (options.interrupted.id, options.interrupted.rollback) =
                    (given.interrupted.id, given.interrupted.rollback);
            }
            let selects_point =
                options.source.as_ref().is_some_and(|source| source.to_str() != Some(ARCHIVE));
            Goal {
                intent: if options.interrupted.rollback {
                    Intent::Rollback
                } else {
                    Intent::Recover
                },
                is_recalled: record.is_some() && given.hosts.targets.is_empty(),
                was_serving: record.is_some_and(|record| record.was_serving),
                archives: model.archive.iter().map(|_| ARCHIVE.to_owned()).collect(),
                names_point: selects_point,
                selects_point,
                id,
                options,
                ..Goal::default()
            }
        };
        let targets = &goal.options.hosts.targets;
        goal.has_local_member =
            here != BASTION && (targets.is_empty() || targets.iter().any(|it| it == "here"));
        (goal.options.ready_timeout, goal.catch_up_timeout) =
            (Duration::from_secs(30), Some(Duration::from_secs(30)));
        Ok(goal)
    }
}

/// Runs the engine on the machine `here`, and confirms each plan.
fn execute(
    model: &Mutex<Model>,
    goal: &Goal,
    here: usize,
    mishap: Option<(usize, Mishap)>,
) -> (Result<(), Failure>, Vec<UiEvent>) {
    let given =
        goal.options.connect.endpoints.as_ref().map(|urls| addresses(std::slice::from_ref(urls)));
    let endpoints = &given.unwrap_or_else(|| model.lock().configured_endpoints(here)).into();
    let ((recording, ui), countdown) =
        (&RecordingUi::with_context(Answer::Yes), &Countdown::new(mishap));
    let world = SimulatedWorld { model, ui, recording, goal, here, endpoints, countdown };
    (engine::run(&world, ui, goal.clone()).map(drop), recording.events())
}

fn is_known(line: &[String]) -> bool {
    line.first().is_some_and(|word| word == "recover" || word == "replace")
}

impl Model {
    fn mishap(&mut self) -> Option<(usize, Mishap)> {
        let most = self.pick(&[3, 8, 16]).unwrap();
        let mishap = (1 + self.below(most), self.pick(&MISHAPS).unwrap());
        (!self.one_in(3)).then_some(mishap)
    }

    /// Whether a word of a suggestion states the truth. The command `line` has just failed.
    fn is_true(&self, word: &str, line: &[String]) -> bool {
        let forked = self.told.named(Reason::ForkedFromBackup);
        match word.split_once('=') {
            Some(("--exclude-member", name)) => {
                let at = address_of(name);
                let machine = &self.machines[self.machines[at].moved_to.unwrap_or(at)];
                machine.is_gone || machine.is_retired
            }
            Some(("--from", name)) if name.starts_with('m') => {
                self.has_best_copy(name[1..].parse().unwrap())
            }
            Some(("--from", "start")) if !forked.is_empty() => {
                forked.iter().any(|at| self.has_best_copy(*at))
            }
            Some(("--from", "start")) => {
                self.hosts_with_power().iter().any(|at| self.has_best_copy(*at))
            }
            Some(("--from", "kept")) => {
                let hosts = self.machines.iter().filter(|machine| machine.has_power);
                let kept = hosts.flat_map(Machine::current_copies).map(|copy| &copy.data.writes);
                kept.max_by_key(|writes| writes.len()).is_some_and(|it| it.starts_with(&self.truth))
            }
            Some(("--from", "backup")) => self.archived_part() == self.best_copy(|_| true),
            _ if word == "--allow-live-peers" => false,
            _ if word.starts_with("data.fenced-") => {
                let is_holder =
                    |it: &Machine| it.fence.as_ref().is_some_and(|id| word.ends_with(id));
                self.select(is_holder).into_iter().any(|at| self.has_best_copy(at))
            }
            _ if word != "--accept-loss" || line.iter().any(|it| it == word) => true,
            _ if line.iter().any(|it| it == "--rollback") => {
                let id = line.iter().find_map(|it| it.strip_prefix("--resume="));
                id.and_then(|id| self.earlier_truth.get(id))
                    .is_some_and(|it| it.starts_with(&self.truth))
            }
            _ if !forked.is_empty() => self
                .hosts_with_power()
                .iter()
                .any(|at| self.group_of(*at).is_some() && self.has_best_copy(*at)),
            _ => self.told.member_at_risk().is_some_and(|at| !self.has_best_copy(at)),
        }
    }

    /// The hosts that are meant to have members.
    pub(super) fn hosts_with_power(&self) -> Vec<usize> {
        let copies = self
            .machines
            .iter()
            .flat_map(Machine::live_copies)
            .filter(|it| it.cluster != self.data(UNRELATED).cluster);
        let newest = copies
            .max_by_key(|data| (self.true_part(&data.writes), data.is_restored, data.log.len()));
        let serving = self.true_leader().map(|at| self.data(at));
        let archived = self.archive.iter().flat_map(|points| points.last()).next();
        let archived = archived.filter(|it| {
            newest.is_none_or(|data| self.true_part(&data.writes) < self.true_part(&it.writes))
        });
        let members = serving
            .map(|it| &it.members)
            .or(archived.map(|it| &it.members))
            .or(newest.map(|it| &it.members));
        let mut hosts: Vec<_> =
            members.into_iter().flatten().map(|member| member.address).collect();
        hosts.extend(self.select(|it| it.fence.is_some() || (it.is_running && !it.is_unrelated)));
        hosts.extend(self.machines.iter().filter_map(|it| it.moved_to));
        hosts.sort_unstable();
        hosts.dedup();
        hosts.retain(|at| self.machines[*at].has_power);
        hosts
    }

    /// Ends the disturbances, and returns the power.
    fn repair_outside_world(&mut self) {
        self.end_disturbances();
        self.select(|it| !it.is_gone).into_iter().for_each(|at| self.machines[at].has_power = true);
        self.settle();
        let state = self.describe();
        self.tell(format!("The power is back. {state}"));
    }

    /// The commands that are not Rekindle's, and the comparison of diverged members.
    fn do_by_hand(&mut self, line: &[String]) -> Result<(), Failure> {
        if let ([_, _, id], Some(group)) =
            (line, self.true_leader().and_then(|at| self.group_of(at)).cloned())
        {
            self.change_members(&group, &Change::Remove(u64::from_str_radix(id, 16).unwrap()), 0)?;
        }
        if let Some(leader) = self.true_leader().filter(|_| line == ["stop"]) {
            for at in self.select(|it| it.is_running && !it.is_unrelated) {
                if !self.data(leader).members.iter().any(|member| member.address == at) {
                    (self.machines[at].is_running, self.machines[at].is_enabled) = (false, false);
                }
            }
        }
        let diverged = self.select(|it| it.data.as_ref().is_some_and(|data| data.has_skipped));
        for at in diverged.into_iter().filter(|_| line == ["compare"]) {
            self.tell(format!("a comparison shows that m{at} has diverged, and it is emptied"));
            (self.machines[at].data, self.machines[at].is_running, self.machines[at].is_enabled) =
                (None, false, false);
        }
        self.configure_password();
        self.settle();
        self.accept_destruction();
        Ok(())
    }

    fn configure_password(&mut self) {
        if !self.locked.is_empty() {
            self.tell("the password of the backup is configured");
            (self.locked, self.has_old_password) = Default::default();
        }
    }
}
