//! Describes a plan for people.

use super::{Claim, Description, Draft, Kind, Loss, Planner, Source, Step};
use crate::engine::backup::Backup;
use crate::engine::survey::{Answer, CopyId, Doubt, Question, SurveyedHost};
use crate::member::copies::RestoredCopy;
use crate::member::data_dir::DataDirState;
use crate::member::{HostReport, Obstacle, StateAfterUndo};
use crate::plan::members::is_quorum;
use crate::plan::recover::Voter;
use rekindle_archive::position::Relation;
use rekindle_ops::runtime::text::format_bytes;
use rekindle_ops::runtime::time::format_time;
use rekindle_os::text::escape_controls;
use std::collections::BTreeSet;
use std::fmt::Write;
use std::ops::Add;

/// A restore point of less than this age may be that of a quorum which still runs.
const RECENT_MS: i64 = 10 * 60_000;
const IF_REJECTED: &str = ". If etcd rejects that data, the member will be replaced";
const OWN_WRITES: &str = "Writes that only this member has will be missing from the cluster. They \
     stay in the member's old data directory";

/// The source label of a member's data. Hosts store it, so it must not change.
pub(crate) fn member_source_label(name: &str) -> String {
    format!("the data of {name}")
}

impl Planner<'_> {
    pub(super) fn text(&self, draft: &Draft) -> Description {
        let id = &self.goal.id;
        match &draft.kind {
            Kind::Inspect => Description::default(),
            Kind::Start => self.hosts_text(None) + self.start_text(draft),
            Kind::Restore(source) => self.restore_text(draft, source),
            Kind::Resume => {
                let steps = draft.steps.iter().filter(|step| step.is_for_one_member());
                let state = if self.survey.reports().all(|it| it.is_activated) {
                    "every host"
                } else {
                    "some hosts"
                };
                let mut text = Description::from(format!(
                    "Will resume {id}: the restored data is already in place on {state}. etcd will be \
                     started on the hosts where it is not running.\n"
                ));
                text.extend(steps.map(|step| format!("  then: {}\n", self.describe(step))));
                text + self.warnings_text()
            }
            Kind::Repair => {
                Description::from(self.repair_text(draft))
                    + self.losses_text(draft)
                    + self.warnings_text()
                    + self.fixed_settings_text(draft)
            }
            Kind::Replace => self.replace_text(draft) + self.fixed_settings_text(draft),
            Kind::Rollback => {
                self.rollback_text() + self.losses_text(draft) + self.clients_text(draft)
            }
            Kind::RollbackReplace => {
                let host = &self.survey.hosts[0];
                format!(
                    "Will move {} back into place and restart {} with that data.\n",
                    host.set_aside.display(),
                    host.name
                )
                .into()
            }
        }
    }

    pub(super) fn describe(&self, step: &Step) -> String {
        let hosts = &self.survey.hosts;
        let name = |at: &usize| escape_controls(&hosts[*at].name).into_owned();
        let names = |at: &[usize]| at.iter().map(name).collect::<Vec<_>>().join(", ");
        let label = |member: &Voter| escape_controls(&member.label()).into_owned();
        match step {
            Step::Prepare => {
                "restore the data on every host while the cluster still serves requests".to_owned()
            }
            Step::Fence => "stop etcd on every host, and move its data aside".to_owned(),
            Step::Stage if self.survey.prepares(self.goal) => {
                "restore the data again if the members or the revision bump have changed".to_owned()
            }
            Step::Stage => "restore the data on every host".to_owned(),
            Step::Activate(at) => format!("start {} with the restored data", names(at)),
            Step::Release(released) => {
                let states =
                    released.iter().map(|(at, state)| format!("{} {}", name(at), state.as_str()));
                format!(
                    "leave the members with their own data: {}",
                    states.collect::<Vec<_>>().join(", ")
                )
            }
            Step::StartClients(_) => {
                "start the components that were stopped together with etcd".to_owned()
            }
            Step::RestartKubelets(at) if at.is_empty() => "restart no kubelet".to_owned(),
            Step::RestartKubelets(at) => {
                format!("restart the kubelet, if one runs, on the host of {}", names(at))
            }
            Step::Start(at) => format!("start {} with its data", name(at)),
            Step::UpdatePeerUrls(at) => format!("update the peer URLs of {}", name(at)),
            Step::Remove(member) if member.name.is_empty() => {
                format!("remove member {:x} from the cluster", member.id)
            }
            Step::Remove(member) => {
                format!("remove member {:x} ({}) from the cluster", member.id, label(member))
            }
            Step::Promote(_) => {
                "wait for the learner to catch up, then promote it to a voting member".to_owned()
            }
            Step::Replace(at) => format!("replace member {}", name(at)),
            Step::SetAside if hosts[0].contents == Some(DataDirState::Empty) => {
                format!(
                    "stop etcd ({}), and keep it stopped until the member can join the cluster",
                    hosts[0].stops
                )
            }
            Step::SetAside => format!(
                "stop etcd ({}) and move its data to {}",
                hosts[0].stops,
                hosts[0].set_aside.display()
            ),
            Step::AddLearner => format!("add {} as a learner", hosts[0].peer_urls.join(",")),
            Step::Join { has_data: false, .. } if hosts[0].fixed_settings.is_some() => format!(
                "write the learner's ID into a new data directory, and start etcd ({}) with \
                 unchanged settings",
                hosts[0].starts
            ),
            Step::Join { has_data: false, .. } => format!(
                "start etcd ({}) with an empty data directory and --initial-cluster-state=existing",
                hosts[0].starts
            ),
            Step::Join { has_data: true, .. } | Step::PutBack(_) => {
                format!("restart etcd ({})", hosts[0].starts)
            }
        }
    }

    /// What the survey could not find out, and what the user may not expect.
    pub(super) fn warnings(&self) -> Vec<Description> {
        let Self { survey, goal } = *self;
        let mut warnings: Vec<Description> =
            survey.unreached(goal).iter().map(|host| host.describe().into()).collect();
        warnings.extend(survey.learners.iter().filter(|it| !goal.is_excluded(it)).map(|learner| {
            format!(
                "{} is a learner. If this recovery restores or replaces any member, the learner \
                 will become a voting member",
                escape_controls(&learner.label())
            )
            .into()
        }));
        warnings.extend(survey.reports().filter(|it| it.has_moved && goal.all_members()).map(
            |it| {
                format!(
                    "{} has a new address, which will become its peer URL",
                    escape_controls(&it.name)
                )
                .into()
            },
        ));
        warnings.extend(self.doubts().map(Description::from));
        // It may also be a proxy or a host that is gone, so it is no objection.
        let is_unknown = |url: &&String| {
            survey.are_all_stopped(goal) && survey.reports().all(|it| !it.client_urls.contains(url))
        };
        warnings.extend(survey.cluster.silent.iter().filter(is_unknown).map(|url| {
            format!(
                "the endpoint {url} does not answer. If its member is not in this plan, \
                 add the member's host with --host"
            )
            .into()
        }));
        warnings.extend(self.unfinished_rebuild_warning().map(Description::from));
        warnings.extend(self.salvage_warnings().into_iter().map(Description::from));
        warnings
    }

    /// The copies and servers that could not be read.
    fn doubts(&self) -> impl Iterator<Item = Claim> {
        let survey = self.survey;
        let unread =
            survey.unread.iter().map(|failure| Doubt::UnreadBackup(failure.message.clone()));
        let disks = self.unreadable_disks().map(|(_, doubt)| doubt);
        unread.chain(survey.doubts.iter().cloned()).chain(disks).map(Claim::Doubt)
    }

    /// The name of each member whose data may exist but cannot be read, with the doubt about it.
    pub(super) fn unreadable_disks(&self) -> impl Iterator<Item = (&str, Doubt)> {
        self.survey.reports().filter(|host| host.is_unreadable()).map(|host| {
            let cause = host.fault_message().unwrap_or_default().to_owned();
            (&*host.name, Doubt::UnreadableDisk { member: host.name.clone(), cause })
        })
    }

    fn warnings_text(&self) -> Description {
        self.warnings().into_iter().map(Description::warning).fold(Description::default(), Add::add)
    }

    fn fixed_settings_text(&self, draft: &Draft) -> Description {
        let mut text = Description::default();
        for host in draft.replaced().into_iter().map(|at| &self.survey.hosts[at]) {
            let name = escape_controls(&host.name);
            let line = |why| format!("{name} will join with unchanged settings: {why}");
            text.extend(host.fixed_settings.iter().map(line).map(Description::line));
        }
        text.extend(self.fixed_settings_warnings(draft).into_iter().map(Description::warning));
        text
    }

    /// The lines that will change in the settings of the host at position `number` of `question`.
    fn changed_lines(&self, question: &Question, number: usize, indent: &str) -> String {
        let Some(Ok(Answer::Lines(lines))) = self.survey.answer(question) else {
            return String::new();
        };
        lines.get(number).into_iter().flatten().map(|line| format!("{indent}{line}\n")).collect()
    }

    /// The state of each host and of the backup.
    fn hosts_text(&self, salvaged: Option<&Backup>) -> Description {
        let Self { survey, goal } = *self;
        let mut text = format!("Recovery plan ({}):\n", goal.id);
        for host in &survey.hosts {
            let _ = writeln!(text, "  {}: {}", format_host(host), format_host_state(host));
            for RestoredCopy { path, origin, .. } in &host.copies {
                let copy = format!("{} has a copy of {}", path.display(), origin.label);
                let _ =
                    writeln!(text, "    {} (revision {})", escape_controls(&copy), origin.revision);
            }
        }
        let running: Vec<_> =
            survey.reports().filter(|it| it.is_running).map(|it| &*it.name).collect();
        if goal.options.dry_run && !running.is_empty() && !survey.prepares(goal) {
            let _ = writeln!(
                text,
                "  etcd is running on {}. It will be stopped first, and its data inspected again",
                running.join(", ")
            );
        }
        if let Some(Backup { name, revision, time, .. }) =
            survey.backup().filter(|it| salvaged.is_none() && it.kept.is_none())
        {
            let age = time.map(|time| {
                format!(
                    ", {} ({})",
                    format_age(survey.time.0.saturating_sub(time.0)),
                    format_time(time)
                )
            });
            let name = name.location();
            let _ =
                writeln!(text, "  backup ({name}): revision {revision}{}", age.unwrap_or_default());
        }
        for (flag, values) in differing_flags(&survey.hosts) {
            let _ = writeln!(text, "  warning: --{flag} differs between the hosts: {values}");
        }
        text.extend(survey.reports().flat_map(|it| &it.obstacles).map(Obstacle::warning));
        Description::from(text) + self.warnings_text()
    }

    /// Whether a draft that restores nothing sets intact data aside, or a copy may have other writes.
    fn may_lose(&self, draft: &Draft) -> bool {
        let has_writes = |at: &usize| {
            let host = &self.survey.hosts[*at];
            host.evidence().is_some_and(|own| own.revision > 1)
                && host.facts().map_or(host.is_being_replaced(), |data| data.is_intact)
        };
        let is_contained =
            |loss: &Loss| matches!(loss.comparison.relation, Relation::Same | Relation::Behind);
        self.goal.accepts_loss()
            || draft.replaced().iter().any(has_writes)
            || draft.losses.iter().any(|loss| loss.copy == CopyId::Backup && !is_contained(loss))
            || draft.losses.iter().any(|loss| loss.lost().is_some())
            || self.doubts().next().is_some()
            || matches!(self.survey.answer(&Question::Archived), Some(Ok(Answer::Archived(found))) if found.left.is_some())
    }

    fn start_text(&self, draft: &Draft) -> Description {
        let mut text = Description::from(
            "The members with intact data form a quorum and will be started. No restore is needed",
        );
        text += if self.may_lose(draft) { ".\n" } else { ", and no data will be lost.\n" };
        text += self.losses_text(draft);
        for step in &draft.steps {
            if let Step::Remove(_) = step {
                let _ = writeln!(text, "  then: {}", self.describe(step));
            }
            let Step::Release(hosts) = step else { continue };
            for (at, _) in hosts.iter().filter(|(_, state)| *state == StateAfterUndo::Stopped) {
                let HostReport { name, data, fault, .. } = &self.survey.hosts[*at].report;
                if data.is_some() && fault.is_none() {
                    let _ = writeln!(
                        text,
                        "  {name} will not be started, because its data conflicts with the other \
                         members. {name} was started earlier with empty or outdated data. \
                         {OWN_WRITES}"
                    );
                }
                let _ = if self.goal.all_members() {
                    writeln!(
                        text,
                        "  {name} will then be replaced, and will copy the data from the other members"
                    )
                } else {
                    writeln!(text, "  afterwards, run `rekindle replace` on the host of {name}")
                };
            }
        }
        text
    }

    fn restore_text(&self, draft: &Draft, source: &Source) -> Description {
        let Self { survey, goal } = *self;
        let wal = self.unapplied_wal(source).map(|wal| wal.text()).unwrap_or_default();
        let mut text = match source {
            Source::Host(at) => {
                let name = &survey.hosts[*at].name;
                self.hosts_text(None)
                    + Claim::RestoresMember(name.clone())
                    + format!("\n{wal}  any writes that did not reach {name} will be lost\n")
                    + self.losses_text(draft)
            }
            Source::Backup(backup) if backup.is_salvaged => {
                self.hosts_text(Some(backup))
                    + Claim::RestoresLabelled(backup.name.to_string())
                    + "\n  that data is damaged, so some keys may be missing or wrong. The salvage \
                       report in this output has the details\n"
            }
            Source::Backup(backup) => {
                let claim = match backup.kept {
                    Some(_) => Claim::RestoresLabelled(backup.name.to_string()),
                    None => Claim::RestoresBackup,
                };
                self.hosts_text(None) + claim + "\n" + wal + self.backup_loss(draft, backup)
            }
        };
        if goal.options.bump_revision.is_none() && !goal.bumps_only_kubernetes {
            text += "  the revision will be bumped (increased), so that clients that watch keys reload \
                 their data\n";
        }
        let sets = self.voter_sets(source);
        let omitted: BTreeSet<_> =
            sets.iter().flat_map(|it| survey.absent(it)).map(Voter::label).collect();
        if !omitted.is_empty() {
            let _ = writeln!(
                text,
                "  members left out of the recovery: {}. Their data was not inspected. Never \
                 start etcd with that data again",
                Vec::from_iter(omitted).join(", ")
            );
        }
        let age =
            survey.backup().and_then(|backup| Some(survey.time.0.saturating_sub(backup.time?.0)));
        let could_serve = sets.iter().any(|it| is_quorum(survey.absent(it).len(), it.len()));
        if let Some(age) = age.filter(|age| could_serve && *age < RECENT_MS) {
            let _ = writeln!(
                text,
                "  warning: the old cluster still had a quorum {}. If its members are still \
                 running, two clusters will accept writes",
                format_age(age)
            );
        }
        if let Some(warning) = survey.empty_start_warning() {
            let _ = writeln!(text, "  warning: {}", escape_controls(&warning));
        }
        if let Source::Backup(backup) = source
            && let Some(why) = self.newer_backup(backup, rekindle_etcd::Boots::Unsupported)
        {
            let _ = writeln!(text, "  warning: {why}. etcd does not support this downgrade");
        }
        if let Source::Backup(backup) = source {
            text.extend(self.before_rebuild_warning(backup).map(Description::warning));
        }
        let omissions = self.omissions(source.backup());
        text.extend(omissions.descriptions().map(|omitted| format!("  data loss: {omitted}\n")));
        text.extend(source.missing_key().map(|why| format!("  warning: {why}\n")));
        for (name, missing) in survey.lack_of_room(goal).unwrap_or_default() {
            let _ = writeln!(
                text,
                "  etcd will be stopped during the whole restore, because {name} has too little \
                 disk space. For a shorter outage, free at least {} there",
                format_bytes(missing)
            );
        }
        let (before, after) = if survey.prepares(goal) {
            text += "  etcd will keep serving requests while the restore is prepared. Writes during \
                 that time will be lost too\n";
            ("restore into a temporary directory, ", "")
        } else {
            ("", "restore, ")
        };
        for (at, host) in survey.hosts.iter().enumerate() {
            let _ = writeln!(
                text,
                "  {}: will {before}stop etcd ({}), move the old data to another directory, \
                 {after}and start etcd with the restored data ({})",
                host.name, host.stops, host.starts
            );
            text += self.changed_lines(&self.restored_settings(), at, "    ");
        }
        text
    }

    /// What a restore of the backup loses, apart from what the comparisons show.
    fn backup_loss(&self, draft: &Draft, backup: &Backup) -> Description {
        let survey = self.survey;
        let is_running = survey.reports().any(|it| it.is_running);
        let has_data = survey.reports().any(|it| it.data.is_some());
        if self.goal.options.copy {
            let own = "  the data that is on these hosts now will not be used. It will be moved to \
                 another directory and kept\n";
            return format!(
                "{}  these hosts will run a separate copy of the backed-up cluster. No other host \
                 will be changed\n",
                if is_running || has_data { own } else { "" }
            )
            .into();
        }
        let is_older = |loss: &Loss| {
            let [own, of_backup] =
                loss.comparison.surplus.each_ref().map(|it| Some(it.as_ref()?.until));
            own < of_backup
        };
        let summary = if !has_data && is_running {
            "  any writes after this backup will be lost. etcd is running, and its data will be moved \
             aside without inspection\n"
        } else if !has_data {
            "  any writes after this backup will be lost. Their number is unknown, because no \
             member has readable data left\n"
        } else if draft.losses.iter().all(is_older) {
            "  the members' data is older than the backup, and will be moved to another directory \
             and kept\n  the data may be older because the members missed writes, or because etcd \
             was started with an empty or old data directory\n"
        } else {
            ""
        };
        let mut text = Description::from(summary) + self.losses_text(draft);
        text.extend(
            backup.later_changes.iter().cloned().map(Claim::LaterChange).map(Description::line),
        );
        text
    }

    fn repair_text(&self, draft: &Draft) -> String {
        let survey = self.survey;
        let loss = if self.may_lose(draft) { "" } else { ", and no data will be lost" };
        let mut text = format!(
            "Recovery plan:\nThe cluster is serving requests (revision {}). No restore is needed{loss}.\n",
            survey.cluster.revision.unwrap_or_default()
        );
        for step in &draft.steps {
            let (at, action) = match step {
                Step::Start(at) if survey.hosts[*at].is_running => (at, format!("is running with intact data{IF_REJECTED}")),
                Step::Start(at) => (at, format!("will be started with its data{IF_REJECTED}")),
                Step::Replace(at) if survey.member_of(*at).is_some_and(|it| it.is_named_corrupt) => {
                    (at, "will be replaced, because etcd has raised the CORRUPT alarm for this member".to_owned())
                }
                Step::Replace(at) if survey.hosts[*at].is_being_replaced() => {
                    (at, format!("Rekindle will finish the interrupted replacement of this \
                         member. {OWN_WRITES}"))
                }
                Step::Replace(at) => (at, survey.hosts[*at].fault_message().map_or_else(
                    || format!("will be replaced, because its data does not belong to the cluster. {OWN_WRITES}"),
                    |fault| format!("will be replaced ({fault})"),
                )),
                Step::Remove(member) if !survey.hosts.iter().any(|host| host.has(member)) => {
                    let _ = writeln!(
                        text,
                        "  {}: will be removed from the cluster. Afterwards, remove its host from every Rekindle configuration file",
                        escape_controls(&member.label())
                    );
                    continue;
                }
                _ => continue,
            };
            let _ = writeln!(text, "  {}: {action}", format_host(&survey.hosts[*at]));
            text += &self.changed_lines(&self.joining_settings(*at, true), 0, "    ");
        }
        text
    }

    fn replace_text(&self, draft: &Draft) -> Description {
        let host = &self.survey.hosts[0];
        let steps: Vec<_> = draft.steps.iter().filter(|step| step.is_for_one_member()).collect();
        if steps.is_empty() {
            return "The member is healthy. Components that were stopped together with etcd will be started again.\n".into();
        }
        let mut text = Description::from(format!(
            "Will replace member {} ({}) in these steps:\n",
            host.name,
            host.data_dir.display()
        ));
        for (number, step) in steps.into_iter().enumerate() {
            let claim = Claim::Step(step.clone(), self.describe(step));
            text += Description::line(Description::from(format!("{}. ", number + 1)) + claim);
            if let Step::Join { has_data, .. } = step {
                text += self.changed_lines(&self.joining_settings(0, !has_data), 0, "       ");
            }
        }
        if host.evidence().is_some_and(|own| own.revision > 1) {
            let finding = match draft.losses.first().map(|loss| loss.comparison.relation) {
                Some(Relation::Ahead | Relation::Forked { .. }) => {
                    "This member has writes that are not in the cluster. "
                }
                Some(Relation::Unknown) => {
                    "This member's last writes could not be compared with the cluster. "
                }
                Some(Relation::Same | Relation::Behind) | None => "",
            };
            let _ = writeln!(text, "  {finding}{OWN_WRITES}");
        }
        text.extend(host.obstacles.iter().map(Obstacle::warning));
        if host.evidence().is_some_and(|own| own.revision == 0) && !host.is_unreadable() {
            text += "  warning: the member's database cannot be read, so it was not compared with the cluster\n";
        }
        text.extend(self.doubts().map(Description::warning));
        text
    }

    fn rollback_text(&self) -> Description {
        let mut text = Description::from(format!("Rollback plan ({}):\n", self.goal.id));
        for host in &self.survey.hosts {
            let first = if host.is_activated {
                "stop etcd and move the restored data aside, then "
            } else {
                ""
            };
            let action = match host.was_running {
                _ if self.stays_stopped(host) => {
                    "has no old data to move back. etcd will be stopped: do not start it. After \
                     the rollback, run `rekindle replace` on this member's host"
                        .to_owned()
                }
                None if host.is_prepared => {
                    "will delete the unused restored data, if its source can still be read"
                        .to_owned()
                }
                None => "nothing to roll back on this host".to_owned(),
                Some(_) if self.state_after_undo(host) == StateAfterUndo::Stopped => format!(
                    "will {first}move the old data back. etcd will stay stopped, because this \
                     data and the other members' data belong to different clusters"
                ),
                Some(true) => format!(
                    "will {first}move the old data back and start etcd with its earlier settings"
                ),
                Some(false) => format!(
                    "will {first}move the old data back. etcd was not running before, and will stay stopped"
                ),
            };
            let _ = writeln!(text, "  {} ({}): {action}", host.name, host.data_dir.display());
        }
        let unreached = self.survey.unreached(self.goal);
        text.extend(unreached.iter().map(|host| Description::warning(host.describe())));
        text.extend(self.doubts().map(Description::warning));
        text
    }
}

fn format_host(host: &SurveyedHost) -> String {
    format!("{} ({} on {})", escape_controls(&host.name), host.data_dir.display(), host.host.name())
}

fn format_age(milliseconds: i64) -> String {
    // The clock of the host that took the backup may be ahead.
    let seconds = milliseconds.max(0) / 1000;
    match seconds {
        0 => "just now".to_owned(),
        1..120 => format!("{seconds} s ago"),
        120..7200 => format!("{} min ago", seconds / 60),
        7200..172_800 => format!("{} h ago", seconds / 3600),
        _ => format!("{} days ago", seconds / 86400),
    }
}

/// The flags that differ between hosts, each with the value on every host.
fn differing_flags(reports: &[SurveyedHost]) -> Vec<(&str, String)> {
    let known: Vec<_> =
        reports.iter().filter_map(|it| Some((it.flags.as_ref()?, &it.name))).collect();
    let flags: BTreeSet<_> = known.iter().flat_map(|(flags, _)| flags.keys()).collect();
    let mut found = Vec::new();
    for flag in flags {
        let values: Vec<_> = known.iter().map(|(flags, name)| (flags.get(flag), *name)).collect();
        let differ = values.iter().any(|(value, _)| *value != values[0].0);
        let by_host = values.iter().map(|(value, name)| {
            format!("{name} {}", value.map_or("etcd's default", String::as_str))
        });
        if differ {
            found.push((&**flag, by_host.collect::<Vec<_>>().join(", ")));
        }
    }
    found
}

fn format_host_state(report: &HostReport) -> String {
    let fault = report.fault_message().unwrap_or_default().to_owned();
    match &report.data {
        Some(data) if report.fault.is_none() => {
            let facts = data.to_facts();
            format!(
                "intact data up to revision {} (WAL index {}, cluster ID {:x})",
                facts.revision, facts.last_entry.1, facts.cluster
            )
        }
        Some(data) => format!("data up to revision {}; {fault}", data.revision),
        None if report.is_unreadable() => format!("unreadable data: {fault}"),
        None => fault,
    }
}
