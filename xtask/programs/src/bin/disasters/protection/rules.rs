//! Compares what the agents and `doctor` report with what the oracle can restore.

use super::choices::{Decision, HOSTS};
use super::doctor::{Diagnosis, Doctors, command_with};
use super::faults::Incident;
use super::oracle::{Oracle, Shortfall};
use super::receivers::{
    ChatCount, ChatMessage, EXPECTED_WARNING, HEALED_WARNING, RESTORED_WARNING, Receivers,
};
use super::status::Status;
use super::storage::Storage;
use super::{MAX_LAG, Rule, VERIFY_INTERVAL, Violation, event};
use crate::history::Tip;
use crate::terminal;
use crate::world::{WAIT_TIMEOUT, World};
use std::time::{Duration, Instant};

/// The time that the agents have after `alerts.maxLag`, or after the next verification is due.
const DETECTION_MARGIN: Duration = Duration::from_secs(35);
/// How long the agents are judged after the detection time, and must stay green after the repair.
const STEADY_TIME: Duration = Duration::from_secs(10);
/// Timeout for becoming green. A job that has failed runs again within two minutes.
const GREEN_TIMEOUT: Duration = Duration::from_secs(150);
/// Timeout for a restore from a store that is known to answer no request.
const STORE_DOWN_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_secs(2);
const ALL_HOSTS: [usize; HOSTS] = [0, 1, 2];

pub struct Observer<'a> {
    world: &'a World,
    oracle: &'a Oracle<'a>,
    receivers: &'a Receivers,
    /// What each agent said last. Only changes are logged.
    summaries: [String; HOSTS],
    /// The names of the warnings that no rule counts.
    expected: Vec<&'static str>,
    /// The start of the rounds in which all agents have been green without a break.
    green_since: Option<Instant>,
    /// An archived write that a restore by hand loses.
    lost_write: Tip,
}

/// What one agent reported at one time.
struct Report {
    host: usize,
    /// `None` if the agent did not answer.
    status: Option<Status>,
    has_heartbeat: bool,
}

/// The reports of the running agents, from `began` on.
struct Round {
    began: Instant,
    reports: Vec<Report>,
}

impl<'a> Observer<'a> {
    pub fn new(world: &'a World, oracle: &'a Oracle<'a>, receivers: &'a Receivers) -> Self {
        Self {
            world,
            oracle,
            receivers,
            summaries: Default::default(),
            expected: vec![EXPECTED_WARNING, HEALED_WARNING],
            green_since: None,
            lost_write: None,
        }
    }

    /// Waits for one polling interval, and asks the agents of `hosts`.
    fn observe(&mut self, hosts: &[usize]) -> Result<Round, Violation> {
        std::thread::sleep(POLL_INTERVAL);
        let mut round = Round { began: Instant::now(), reports: Vec::new() };
        for &host in hosts {
            let status = Status::of(self.world.node(host), &self.expected);
            let has_heartbeat = self.receivers.has_heartbeat(host);
            let said =
                status.as_ref().map_or_else(|why| format!("nothing ({why})"), Status::summary);
            let summary = format!("{said}{}", if has_heartbeat { "" } else { ", no heartbeat" });
            if summary != self.summaries[host] {
                event(format!("m{host} says {summary}"));
                self.summaries[host] = summary;
            }
            if let Ok(Err(why)) = status.as_ref().map(Status::check_agreement) {
                return Err(Rule::OneVerdict.broken(format!("m{host} says {why}")));
            }
            round.reports.push(Report { host, status: status.ok(), has_heartbeat });
        }
        let is_green = hosts.len() == HOSTS && round.is_green(false);
        self.green_since = self.green_since.or(Some(round.began)).filter(|_| is_green);
        Ok(round)
    }

    fn is_green_since(&self, time: Instant) -> bool {
        self.green_since.is_some_and(|since| since <= time)
    }

    /// Waits until the new agents are green. Returns the host that writes the change log.
    pub fn check_green_at_first(&mut self) -> Result<usize, Violation> {
        let has_one_writer = |round: &Round| round.writers().len() == 1;
        let is_ready = |round: &Round| round.is_green(false) && has_one_writer(round);
        self.wait_until(Rule::GreenAtFirst, Duration::ZERO, is_ready)?;
        self.check_new_write(Rule::GreenAtFirst)?;
        // The second wait also lets the resolutions of earlier messages arrive.
        let round = self.wait_until(Rule::GreenAtFirst, POLL_INTERVAL, is_ready)?;
        for host in 0..HOSTS {
            let count = self.chat_count(host);
            if count.open > 0 {
                let evidence = format!("m{host} has not resolved a message: {count:?}");
                return Err(Rule::GreenAtFirst.broken(evidence));
            }
            self.receivers.inbox(host).messages.clear();
        }
        Ok(round.writers()[0])
    }

    /// Waits until the archive has a new write, which the restore by hand will lose.
    pub fn expect_lost_writes(&mut self) -> Result<(), Violation> {
        self.lost_write = self.check_new_write(Rule::GreenAtFirst)?;
        self.expected.push(RESTORED_WARNING);
        Ok(())
    }

    /// Checks the reports of the agents and of `doctor` from the detection time on.
    pub fn check_detection(
        &mut self,
        incident: &Incident<'_>,
        struck_at: Instant,
    ) -> Result<(), Violation> {
        let hosts = incident.running_agents();
        let time_limit = if incident.is_store_down() { STORE_DOWN_TIMEOUT } else { WAIT_TIMEOUT };
        let detection_time = MAX_LAG.max(VERIFY_INTERVAL) + DETECTION_MARGIN;
        let mut doctors = None;
        // The oracle's first attempt ends at about the detection time.
        while struck_at.elapsed() + STORE_DOWN_TIMEOUT + POLL_INTERVAL < detection_time {
            self.observe(&hosts)?;
            // `doctor` sees this fault without an agent's help, but only after its timeouts.
            if incident.is_store_down() && struck_at.elapsed() > MAX_LAG {
                doctors.get_or_insert_with(|| Doctors::start(self.world));
            }
        }
        // After a restore by hand, the archive has two histories, and either may be its latest.
        let has_lost_writes = self.lost_write.is_some();
        let first = if has_lost_writes { None } else { self.oracle.shortfall(time_limit)? };
        let deadline = match first {
            Some(Shortfall::Behind(since)) => since.max(struck_at) + detection_time,
            _ => struck_at + detection_time,
        };
        let mut rounds: Vec<Round> = Vec::new();
        while rounds.first().is_none_or(|round| round.began.elapsed() < STEADY_TIME) {
            rounds.extend(Some(self.observe(&hosts)?).filter(|round| round.began >= deadline));
            if !rounds.is_empty() {
                doctors.get_or_insert_with(|| Doctors::start(self.world));
            }
        }
        let doctors = doctors.unwrap();
        let began = doctors.began;
        let results = self.wait_for_doctors(doctors, &hosts)?;
        if has_lost_writes {
            rounds.iter().try_for_each(|round| round.check_unhealthy(struck_at))?;
            return require(Rule::LostWrites, &results, Diagnosis::objects);
        }
        if incident.causes() == 0 && !self.is_green_since(struck_at) {
            return Err(Rule::NoFlapping.broken("an agent was not green throughout"));
        }
        // The agents may have restored the protection by themselves, with a new base backup.
        if first.is_some() && self.oracle.shortfall(time_limit)?.is_some() {
            rounds.iter().try_for_each(|round| round.check_unprotected(struck_at))?;
            require(Rule::NoFalseHealth, &results, Diagnosis::objects)?;
        } else if self.is_green_since(began) {
            require(Rule::DoctorAgrees, &results, Diagnosis::is_healthy)?;
        }
        Ok(())
    }

    /// Waits until every host reports the lost writes, and runs the command that `doctor` prints.
    pub fn check_decision(&mut self, decision: Decision) -> Result<(), Violation> {
        let began = Instant::now();
        // After the other faults, the answer may be unknown for a while.
        let results = loop {
            let results = self.wait_for_doctors(Doctors::start(self.world), &ALL_HOSTS)?;
            require(Rule::LostWrites, &results, Diagnosis::objects)?;
            match require(Rule::LostWrites, &results, Diagnosis::reports_lost_writes) {
                Err(_) if began.elapsed() < GREEN_TIMEOUT => {}
                reported => break reported.map(|()| results)?,
            }
        };
        let word = match decision {
            Decision::Recover => "recover",
            Decision::AcceptLoss => "--allow-history-loss",
        };
        let argv = results[0].command_for_lost_writes(word).ok_or_else(|| {
            Rule::LostWrites.broken(format!("doctor on m0 suggests no command with {word}"))
        })?;
        let run = |argv: &[String]| {
            event(format!("running {}", argv.join(" ")));
            terminal::run(self.world, 0, argv, |_| {})
        };
        let mut result = run(&argv);
        // If the cluster has passed the archive's revision, `recover` asks which side to keep.
        if let Some(choice) = command_with(&result.suggestions, "--from=backup") {
            result = run(&choice);
        }
        if result.code != Some(0) {
            return Err(Rule::Repaired.broken(result.output));
        }
        let write = self.world.write(0, 1);
        if self.world.history().contains(write, self.lost_write) != (decision == Decision::Recover)
        {
            return Err(Rule::Repaired.broken(format!("{decision:?} has kept the wrong data")));
        }
        Ok(())
    }

    /// Checks that everything is green again. If data is lost, its alert must stay.
    pub fn check_repaired(&mut self, is_data_lost: bool) -> Result<(), Violation> {
        let is_green = |round: &Round| round.is_green(is_data_lost);
        self.wait_until(Rule::Repaired, Duration::ZERO, is_green)?;
        let doctors = (!is_data_lost).then(|| Doctors::start(self.world));
        self.wait_until(Rule::Repaired, STEADY_TIME.saturating_sub(POLL_INTERVAL), is_green)?;
        self.check_new_write(Rule::Repaired)?;
        doctors.map_or(Ok(()), |doctors| self.check_doctors_agree(doctors))
    }

    /// Checks the results of `doctors`. They run again if the agents were not green throughout.
    fn check_doctors_agree(&mut self, mut doctors: Doctors) -> Result<(), Violation> {
        let first_began = doctors.began;
        loop {
            let began = doctors.began;
            let results = self.wait_for_doctors(doctors, &ALL_HOSTS)?;
            let checked = require(Rule::DoctorAgrees, &results, Diagnosis::is_healthy);
            if checked.is_ok() || self.is_green_since(began) || began - first_began > GREEN_TIMEOUT
            {
                return checked;
            }
            self.wait_until(Rule::Repaired, Duration::ZERO, |round| round.is_green(false))?;
            doctors = Doctors::start(self.world);
        }
    }

    /// Observes the agents of `hosts` until `doctors` have ended.
    fn wait_for_doctors(
        &mut self,
        doctors: Doctors,
        hosts: &[usize],
    ) -> Result<Vec<Diagnosis>, Violation> {
        while !doctors.are_finished() {
            self.observe(hosts)?;
        }
        Ok(doctors.finish())
    }

    /// Waits until the small files are back. The agents may be green before, because of the copies.
    pub fn check_written_back(&mut self, storage: &Storage<'_>) -> Result<(), Violation> {
        let is_complete = |_: &Round| storage.missing_small_file().is_none();
        self.wait_until(Rule::Repaired, Duration::ZERO, is_complete).map(drop).map_err(|late| {
            let missing = storage.missing_small_file();
            missing.map_or(late, |name| {
                Rule::Repaired.broken(format!("no agent has written back {name}"))
            })
        })
    }

    /// Runs the command that the alert about lost data prints, which must end the alert.
    pub fn check_loss_accepted(&mut self) -> Result<(), Violation> {
        let round = self.observe(&[0])?;
        let mut alerts = round.statuses().flat_map(|(_, status)| status.alerts());
        let remedy =
            alerts.find(|it| it["name"] == "BackupLost").and_then(|it| it["remedy"].as_str());
        let command =
            remedy.and_then(|text| text.split('`').find(|it| it.contains("--accept-loss")));
        let command =
            command.ok_or_else(|| Rule::Repaired.broken("m0 prints no command for the loss"))?;
        event(format!("running {command}"));
        let output = self.world.node(0).shell(&format!("{command} --yes 2>&1")).output().unwrap();
        if !output.status.success() {
            return Err(Rule::Repaired.broken(String::from_utf8_lossy(&output.stdout)));
        }
        self.check_repaired(false)
    }

    /// Checks the chat messages of the agents that ran throughout.
    pub fn check_chat(&self, incident: &Incident<'_>, is_data_lost: bool) -> Result<(), Violation> {
        let faults = incident.causes();
        for host in incident.running_agents() {
            let count = self.chat_count(host);
            let problem = if count.alerts.max(count.resolutions) > faults {
                "more messages than there were faults"
            } else if count.alerts == 0 && incident.must_report(host) {
                "no message"
            } else if count.open > usize::from(is_data_lost) {
                "a message that it has not resolved"
            } else if count.open == 0 && is_data_lost {
                "no message about the lost data that stays open"
            } else if count.resolutions > count.alerts {
                "a resolution without a message"
            } else {
                continue;
            };
            return Err(Rule::OneMessage.broken(format!("m{host} wrote {problem}: {count:?}")));
        }
        Ok(())
    }

    fn chat_count(&self, host: usize) -> ChatCount {
        let inbox = self.receivers.inbox(host);
        // A restore by hand can stop the cluster for longer than `MAX_LAG`, which is another cause.
        let was_stopped = self.expected.contains(&RESTORED_WARNING);
        let counts = |message: &&ChatMessage| {
            let is_of_stop = was_stopped && message.title.contains("Archive lags");
            !message.is_about_clock()
                && !is_of_stop
                && !self.expected.iter().any(|name| message.title.contains(name))
        };
        ChatCount::of(inbox.messages.iter().filter(counts))
    }

    /// Waits until `is_reached` has held in every round for `duration`, and returns the last round.
    fn wait_until(
        &mut self,
        rule: Rule,
        duration: Duration,
        is_reached: impl Fn(&Round) -> bool,
    ) -> Result<Round, Violation> {
        let began = Instant::now();
        let mut reached_at = None;
        loop {
            let round = self.observe(&ALL_HOSTS)?;
            if is_reached(&round) {
                if round.began - *reached_at.get_or_insert(round.began) >= duration {
                    return Ok(round);
                }
            } else if began.elapsed() < GREEN_TIMEOUT {
                reached_at = None;
            } else {
                let said = self.summaries.join("; ");
                return Err(rule.broken(format!("after {GREEN_TIMEOUT:?}, the agents say {said}")));
            }
        }
    }

    /// Makes a write, which the oracle must be able to restore within `alerts.maxLag`, and returns it.
    fn check_new_write(&mut self, rule: Rule) -> Result<Tip, Violation> {
        let write = self.world.write(0, 1);
        let written_at = Instant::now();
        loop {
            self.observe(&ALL_HOSTS)?;
            let is_due = written_at.elapsed() >= MAX_LAG;
            let restored = self.oracle.restore(WAIT_TIMEOUT)?.map_err(|why| {
                rule.broken(format!("the agents are green, but the restore fails: {why}"))
            })?;
            if self.world.history().contains(restored, write) {
                return Ok(write);
            }
            if is_due {
                return Err(rule.broken(format!("the restore lacks the new write {write:?}")));
            }
        }
    }
}

/// Fails with the first result of `doctor` for which `holds` is false.
fn require(
    rule: Rule,
    results: &[Diagnosis],
    holds: fn(&Diagnosis) -> bool,
) -> Result<(), Violation> {
    results.iter().find(|it| !holds(it)).map_or(Ok(()), |it| Err(rule.broken(it.to_string())))
}

impl Round {
    fn statuses(&self) -> impl Iterator<Item = (usize, &Status)> {
        self.reports.iter().filter_map(|report| Some((report.host, report.status.as_ref()?)))
    }

    fn writers(&self) -> Vec<usize> {
        self.statuses().filter(|(_, status)| !status.stands_by()).map(|(host, _)| host).collect()
    }

    /// Whether every agent reports full protection. After a loss of data it must have an alert, and
    /// otherwise be healthy, with no alert and a heartbeat.
    fn is_green(&self, is_data_lost: bool) -> bool {
        self.reports.iter().all(|report| {
            let Some(status) = &report.status else { return false };
            let has_alert = status.alerts().next().is_some();
            let is_healthy = status.is_healthy() && report.has_heartbeat;
            status.is_protected()
                && has_alert == is_data_lost
                && (is_healthy || status.has_critical_alert())
        })
    }

    /// Checks a round in which the cluster lacked archived writes.
    fn check_unhealthy(&self, struck_at: Instant) -> Result<(), Violation> {
        let claims_health = |report: &&Report| {
            report.has_heartbeat || report.status.as_ref().is_some_and(Status::is_healthy)
        };
        self.reports.iter().find(claims_health).map_or(Ok(()), |Report { host, .. }| {
            let seconds = (self.began - struck_at).as_secs();
            let evidence =
                format!("{seconds} s after the faults, m{host} is healthy or sends heartbeats");
            Err(Rule::LostWrites.broken(evidence))
        })
    }

    /// Checks a round in which the oracle could not restore to within `alerts.maxLag`.
    fn check_unprotected(&self, struck_at: Instant) -> Result<(), Violation> {
        let when = format!("{} s after the faults", (self.began - struck_at).as_secs());
        if let Some((host, status)) = self.statuses().find(|(_, status)| status.is_protected()) {
            let evidence = format!("{when}, m{host} says {}", status.summary());
            return Err(Rule::NoFalseProtection.broken(evidence));
        }
        let has_critical_alert = self.statuses().any(|(_, status)| status.has_critical_alert());
        match self.reports.iter().find(|report| report.has_heartbeat) {
            Some(Report { host, .. }) if !has_critical_alert => Err(Rule::Alerted
                .broken(format!("{when}, no critical alert fires, and m{host} sends heartbeats"))),
            _ => Ok(()),
        }
    }
}
