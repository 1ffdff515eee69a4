//! Formats a restore's plan and result for display.

use super::highest_revision::served_revision;
use super::history::CompactedSource;
use super::quota::Quota;
use super::separate_hosts::is_placeholder;
use super::target::RestoreSettings;
use crate::inspect::status::{alarm_name, compatibility_line};
use crate::runtime::text;
use crate::runtime::text::group_digits;
use crate::runtime::time::format_time;
use crate::source::{Omissions, Source, SourceKind};
use rekindle_datadir::{Ended, Place, Restored, Target, Undo};
use rekindle_etcd::restore::{AlarmAction, BumpRequest, LeaseAction, Plan, UNKNOWN_LEASE_S};
use rekindle_etcd::{Facts, Revision};
use rekindle_os::command::{ShellCommand, quote_for_display};
use rekindle_os::text::escape_controls;
use std::collections::BTreeSet;

/// Maximum number of key names listed for each kind of change.
const MAX_KEYS_SHOWN: usize = 10;

/// The inputs for formatting a restore plan.
pub(crate) struct PlanFormatter<'a> {
    pub source: &'a Source,
    pub facts: &'a Facts,
    pub settings: &'a RestoreSettings,
    pub plan: &'a Plan,
    pub targets: &'a [Target],
    /// For each target, whether its data directory has contents that will be moved aside.
    pub replaced: &'a [bool],
    pub time: &'a str,
    pub checks_digest: bool,
    /// The lines that describe the changes after the restore point.
    pub later_changes: Vec<String>,
    /// Describes the objects to download, if the source is an archive.
    pub downloads: Option<String>,
    pub history: &'a CompactedSource<'a>,
    pub quota: Quota,
    /// Warnings about this host's deployment and data directories.
    pub host_warnings: Vec<String>,
    pub omissions: &'a Omissions,
}

impl PlanFormatter<'_> {
    pub(crate) fn render(&self) -> String {
        let plan = self.plan;
        let (id, token) = (&plan.cluster.id, &plan.cluster.token);
        let mut rows = vec![
            ("source", self.source_line()),
            ("revision", self.revision_line()),
            ("etcd", compatibility_line(self.facts)),
            ("cluster", format!("{id} is the new cluster ID (initial-cluster-token: {token})")),
            ("members", self.member_lines()),
            ("target", self.target_lines()),
        ];
        if let Some(line) = self.wal_line() {
            rows.insert(1, ("WAL", line));
        }
        if let Some(reads) = &self.downloads {
            rows.insert(1, ("download", reads.clone()));
        }
        if let SourceKind::Base(base) = &self.source.kind {
            let own = base
                .describe_later_changes()
                .map(|own| [&[own], &*self.later_changes].concat().join("\n"));
            let left_out: Vec<_> = own.into_iter().chain(base.describe_successors()).collect();
            if !left_out.is_empty() {
                rows.insert(3, ("not restored", left_out.join("\n")));
            }
        }
        if let SourceKind::Base(base) = &self.source.kind
            && let Some(at) = base.auth_time
        {
            let users = format!(
                "users, roles and passwords will be restored as of {}. Later changes to them are \
                 not in the backup",
                format_time(at)
            );
            rows.insert(3, ("users", users));
        }
        if let Some(revision) = self.history.compact_revision {
            rows.push((
                "versions",
                match self.history.is_live_only() {
                    true => "each key will be restored without its older versions".to_owned(),
                    false => format!(
                        "revisions before {revision} will not be readable (already compacted in the backup)"
                    ),
                },
            ));
        }
        match plan.leases {
            LeaseAction::Restore => {}
            LeaseAction::Expire => {
                rows.push((
                    "leases",
                    "will expire within seconds after etcd starts, and their keys will be deleted"
                        .to_owned(),
                ));
            }
            LeaseAction::Detach => {
                rows.push((
                    "leases",
                    "will be removed; the keys attached to them will be kept".to_owned(),
                ));
            }
        }
        let omitted: Vec<_> = self.omissions.descriptions().collect();
        if !omitted.is_empty() {
            rows.push(("data loss", omitted.join("\n")));
        }
        let warnings = self.warnings();
        if !warnings.is_empty() {
            rows.push(("warning", warnings.join("\n")));
        }
        format!("Restore plan\n{}", text::key_value_lines(&rows))
    }

    fn source_line(&self) -> String {
        let digest = match (&self.source.kind, self.checks_digest) {
            (_, true) => ", SHA-256 will be verified during the restore",
            (SourceKind::Snapshot(_), false) => {
                ", SHA-256 will not be verified (--skip-hash-check)"
            }
            _ => "",
        };
        format!("{}: {}{digest}", self.source.path.display(), self.source.describe())
    }

    /// Describes the entries of a data directory's WAL that the restore applies.
    fn wal_line(&self) -> Option<String> {
        let outcome = self.source.replayed.as_ref()?.outcome;
        let uncommitted = match outcome.uncommitted {
            0 => String::new(),
            entries => format!(
                ",\nincluding {} that the member did not yet know to be committed",
                group_digits(entries)
            ),
        };
        let applied = text::count(outcome.applied, "entry");
        (outcome.applied > 0)
            .then(|| format!("{applied} will be applied to the database{uncommitted}"))
    }

    fn revision_line(&self) -> String {
        let plan = self.plan;
        match plan.bump {
            None => plan.revision.to_string(),
            Some(bump) => format!(
                "{}, will be bumped by {} to {}.\nAll earlier revisions will be marked as compacted{}",
                plan.revision,
                group_digits(bump.amount),
                bump.to,
                match self.settings.bump {
                    BumpRequest::Automatic =>
                        ",\nso that clients that watch keys reload their data.\nTo keep the original \
                         revision instead, add --bump-revision 0",
                    _ => "",
                }
            ),
        }
    }

    fn member_lines(&self) -> String {
        let member = |member: &rekindle_etcd::Member| {
            let line = format!("{} {} {}", member.id, member.name, member.peer_urls.join(","));
            escape_controls(&line).into_owned()
        };
        self.plan.cluster.members.iter().map(member).collect::<Vec<_>>().join("\n")
    }

    fn target_lines(&self) -> String {
        let mut lines = Vec::new();
        for (target, replaced) in self.targets.iter().zip(self.replaced) {
            let place = &target.place;
            let mut line = format!(
                "{} for member \"{}\"",
                place.data_dir.display(),
                escape_controls(&target.member.name)
            );
            if let Some(wal) = &place.wal {
                line += &format!(", with the WAL in {}", wal.wal_dir.display());
            }
            if *replaced {
                let at = served_revision(&place.data_dir).map(|at| format!(" (revision {at})"));
                let (at, before) = (at.unwrap_or_default(), place.before(self.time));
                line += &format!("\n  the existing data{at} will be moved to {}", before.display());
                if let Some(wal) = &place.wal {
                    line += &format!(" and {}", wal.before(self.time).display());
                }
            }
            if *replaced && place.swapped() != place.data_dir {
                line += "\n  other files in the data directory will stay in place";
            }
            lines.push(line);
        }
        lines.join("\n")
    }

    fn warnings(&self) -> Vec<String> {
        let plan = self.plan;
        let mut warnings = Vec::new();
        warnings.extend(self.membership_warning());
        if let Some(highest) = plan.not_above {
            warnings.push(format!(
                "clients may miss changes. The old cluster had already reached revision {highest}. Its clients will get no changes until the restored cluster reaches that revision. To prevent this, use a larger --bump-revision"
            ));
        }
        if let Some((data_dir, seen)) = self.newer_data_dir().filter(|_| self.omissions.is_empty())
        {
            warnings.push(format!(
                "{data_dir} is at revision {seen}, which is newer than this backup (revision {}). \
                 If the existing data is intact, you may not need a restore. Before you restore, check it with `{}`",
                plan.revision,
                ShellCommand::rekindle("status").location(&data_dir)
            ));
        }
        if reuses_ids(self.facts, plan) {
            warnings.push(
                "members of the old cluster could accept the restored members as peers. The \
                 restored members will reuse their old member IDs. Omit --initial-cluster-token, \
                 or use a new token"
                    .into(),
            );
        }
        for action in &plan.alarms {
            warnings.push(match action {
                AlarmAction::Cleared(alarm) => format!(
                    "etcd had a {} alarm at the time of this backup. The restore will clear the \
                     alarm if the restored database is smaller than the quota ({})",
                    alarm_name(alarm.kind),
                    text::format_bytes(self.quota.bytes())
                ),
                AlarmAction::Kept(alarm) => format!(
                    "the {} alarm will stay active and block the cluster. Fix its cause, and then \
                     run etcdctl alarm disarm",
                    alarm_name(alarm.kind)
                ),
            });
        }
        warnings.extend(self.quota.warning(self.facts, self.history));
        if let Some(target) = &plan.downgrade_dropped {
            warnings.push(format!(
                "the backup's unfinished downgrade to etcd {target} will be cancelled"
            ));
        }
        if self.facts.auth.enabled {
            warnings.push(
                "authentication is enabled: the restored cluster will use the users and passwords \
                 from the backup"
                    .into(),
            );
        }
        if let SourceKind::Database = &self.source.kind {
            warnings.push(
                "this db file has no checksum, so its integrity cannot be verified. Use it only if it was copied completely while etcd was stopped"
                    .into(),
            );
        }
        warnings.extend(self.host_warnings.iter().cloned());
        warnings
    }

    /// A warning if the new cluster has other members than the source's.
    fn membership_warning(&self) -> Option<String> {
        let new = &self.plan.cluster.members;
        // A backup can lack the name of a promoted learner.
        let name = |member: &rekindle_etcd::Member| {
            let same = new.iter().find(|new| {
                BTreeSet::from_iter(&new.peer_urls) == BTreeSet::from_iter(&member.peer_urls)
            });
            match (member.name.is_empty() || is_placeholder(&member.name), same) {
                (true, Some(same)) => escape_controls(&same.name).into_owned(),
                (true, None) => member.peer_urls.join(","),
                (false, _) => escape_controls(&member.name).into_owned(),
            }
        };
        let names = |members: &[rekindle_etcd::Member]| {
            let names: BTreeSet<_> = members.iter().map(name).collect();
            Vec::from_iter(names).join(", ")
        };
        let (old, new) = (names(&self.facts.members), names(new));
        (!old.is_empty() && old != new).then(|| {
            format!(
                "the member list will change from \"{old}\" (in the backup) to \"{new}\". Check that \
                 --initial-cluster lists all members"
            )
        })
    }

    /// The path and revision of a replaced data directory that is newer than the backup. `None` if
    /// the user deliberately selected an earlier restore point.
    fn newer_data_dir(&self) -> Option<(String, Revision)> {
        let replaced = self.targets.iter().zip(self.replaced).filter(|(_, replaced)| **replaced);
        let seen = replaced.filter_map(|(target, _)| {
            let data_dir = &target.place.data_dir;
            Some((data_dir.display().to_string(), served_revision(data_dir)?))
        });
        let newest = seen.max_by_key(|(_, seen)| *seen)?;
        // Evaluated last, because it reads from the archive.
        let is_earlier = || matches!(&self.source.kind, SourceKind::Base(base) if base.describe_later_changes().is_some());
        Some(newest).filter(|(_, seen)| *seen > self.plan.revision && !is_earlier())
    }
}

/// Formats the first [`MAX_KEYS_SHOWN`] keys and the number of remaining ones.
pub(super) fn format_key_sample(keys: &[Vec<u8>]) -> String {
    let shown = keys.iter().take(MAX_KEYS_SHOWN);
    let shown = shown.map(|key| format!("\"{}\"", rekindle_browse::printable(key)));
    let more = match keys.len().saturating_sub(MAX_KEYS_SHOWN) {
        0 => String::new(),
        more => format!(" and {} more", group_digits(more)),
    };
    shown.collect::<Vec<_>>().join(", ") + &more
}

/// Whether a member has the ID of a member in the source, and the cluster ID follows from the member
/// IDs. The cluster token was then reused.
pub(crate) fn reuses_ids(facts: &Facts, plan: &Plan) -> bool {
    let old = |id| facts.members.iter().any(|member| member.id == id);
    let mut ids = plan.cluster.members.iter().map(|member| member.id);
    rekindle_etcd::ClusterId::of_members(ids.clone()) == plan.cluster.id && ids.any(old)
}

/// Formats the result of a restore.
pub(crate) fn result_text(plan: &Plan, targets: &[Target], restored: &Restored) -> String {
    let mut lines = vec![format!(
        "restored {} up to revision {}; database size is {} per member",
        text::count(restored.records, "key version"),
        plan.final_revision(),
        text::format_bytes(restored.size)
    )];
    for (target, aside) in targets.iter().zip(&restored.set_aside) {
        lines.push(format!(
            "{}: {}",
            escape_controls(&target.member.name),
            target.place.data_dir.display()
        ));
        if let Some(aside) = aside {
            let back = rollback_command(&target.place);
            lines.push(format!(
                "  old data moved to {}\n  to roll back, run: {back}",
                aside.display()
            ));
        }
    }
    if restored.unknown_leases > 0 {
        lines.push(format!(
            "the backup has no recorded TTL for {}. The attached keys will be deleted {UNKNOWN_LEASE_S} s after etcd starts, unless a client renews their lease",
            text::count(restored.unknown_leases, "lease")
        ));
    }
    if !restored.repaired.is_empty() {
        lines.push(format!(
            "the source database had {} in its page metadata. The restored database has none",
            text::count(restored.repaired.len(), "error")
        ));
        lines.push(match restored.repaired.iter().any(|damage| damage.page.0 < 2) {
            true => "one error was in a database header (meta page), so the newest transaction \
                     may be missing"
                .to_owned(),
            false => "this caused no data loss".to_owned(),
        });
    }
    lines.join("\n") + "\n"
}

/// Formats the steps that start the restored cluster.
pub(crate) fn next_steps(source: &Source, plan: &Plan, targets: &[Target]) -> String {
    let others = plan.cluster.members.len() - targets.len();
    if others > 0 {
        let hosts = if others == 1 { "host".to_owned() } else { format!("{others} hosts") };
        let point = match &source.kind {
            SourceKind::Base(base) if source.is_moved_by_journal => format!(
                "exactly this restore point, also on the hosts that are restored already: {}",
                quote_for_display(&base.timeline_argument())
            ),
            // An exact point would leave out the writes that only another host's journal has.
            SourceKind::Base(_) if source.is_newest_wanted && !source.is_temporary() => {
                "the same source. If a host uploads its journal, it prints the restore point for all hosts"
                    .to_owned()
            }
            // A time could select a different restore point on each host.
            SourceKind::Base(base) => {
                format!("exactly this restore point: {}", quote_for_display(&base.exact_argument()))
            }
            _ => "the same backup".to_owned(),
        };
        format!(
            "next:\n  1. On the other {hosts}, run the same restore. Set --name to the member \
             that runs there. Use {point}\n  2. Check that each plan shows cluster {}.\n  3. \
             Start etcd on all hosts.\n",
            plan.cluster.id
        )
    } else {
        "next: start etcd\n".to_owned()
    }
}

/// The command that rolls back a restore of `place`.
fn rollback_command(place: &Place) -> ShellCommand {
    ShellCommand::rekindle("restore")
        .arg("--rollback")
        .flag("--data-dir", place.data_dir.display())
        .optional_flag("--wal-dir", place.wal.as_ref().map(|wal| wal.wal_dir.display()))
}

/// Formats the plan of `--resume`.
pub(crate) fn resume_plan(place: &Place) -> String {
    format!("will finish the interrupted restore of {}\n", place.data_dir.display())
}

/// Formats the plan of `--rollback`.
pub(crate) fn rollback_plan(place: &Place, undo: &Undo, now: &str) -> String {
    let data_dir = place.data_dir.display();
    match undo {
        Undo::Interrupted => format!("will roll back the interrupted restore of {data_dir}\n"),
        Undo::Finished { before, time } => format!(
            "will put back the old data from {} (moved there at {time})\nthe current contents of \
             {} will be moved to {}\nif the cluster has other members, roll them back \
             too\nthe revision goes back, so you must restart the clients that watch keys. To keep them \
             working, restore every member from one member's old data directory instead\n",
            before.display(),
            place.swapped().display(),
            place.undone(now).display()
        ),
    }
}

/// Formats the result of `--resume` or `--rollback`.
pub(crate) fn completion_text(place: &Place, ended: &Ended) -> String {
    let data_dir = place.data_dir.display();
    match ended {
        Ended::Completed => format!("finished the restore of {data_dir}\n"),
        Ended::Undone => {
            format!("rolled back {data_dir} to its state before the interrupted restore\n")
        }
        Ended::RolledBack { undone } => format!(
            "rolled back {data_dir} to its state before the restore; the restored data was moved \
             to {}\n",
            undone.display()
        ),
    }
}
