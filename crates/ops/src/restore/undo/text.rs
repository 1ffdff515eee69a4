//! The plan and the result of `undo` as text. Both count against the whole incident.

use super::TIME_SHIFT_MS;
use super::report::{Item, Report, Share, display_name, sample};
use crate::inspect::browse::history::format_gap;
use crate::restore::put_back::plan_title;
use crate::runtime::text::{count, group_digits, name_some};
use crate::runtime::time::format_time;
use rekindle_archive::format::header::Moment;
use rekindle_browse::undo::{BurstRole, UndoAction, UndoNote, UndoSkip, is_container};
use rekindle_browse::{printable, resource_noun};
use rekindle_etcd::Revision;
use rekindle_k8s::Decoder;
use rekindle_os::command::ShellCommand;
use std::collections::BTreeMap;

const CLAIMS: &str = "persistentvolumeclaims";
/// Maximum number of claims and Secrets with reused names that get a line each.
const REUSED_SHOWN_MAX: usize = 30;

/// A plan names all its writes up to this number. Otherwise it names this many of those that grant access.
const WRITES_SHOWN_MAX: usize = 20;
const OLDEST_SHOWN: usize = 5;
/// The resources that grant access, the most direct ones first.
const ACCESS: [&str; 6] =
    ["clusterrolebindings", "rolebindings", "clusterroles", "roles", "serviceaccounts", "secrets"];

fn describe_skip(reason: UndoSkip) -> &'static str {
    match reason {
        UndoSkip::Terminating => {
            "they, or their namespace, CRD or owner, are still terminating or uninstalled"
        }
        UndoSkip::EncryptionKey => {
            "the API server may be unable to decrypt them. Pass its current \
             EncryptionConfiguration with --encryption-config, or restore them with put-back. \
             With KMS, the cause is that no existing object uses their key"
        }
        UndoSkip::StorageVersion => "the cluster no longer uses their API version",
        UndoSkip::AddressInUse => "another object has their IP address, node port or pod CIDR",
        UndoSkip::VolumeOrDeviceInUse => "another object has their volume or device",
        UndoSkip::MissingParent => {
            "their namespace, CRD or owner is missing or was replaced, so Kubernetes would delete them"
        }
        UndoSkip::NameReused => "Kubernetes has created them again",
        UndoSkip::Lease => {
            "keys with a lease are temporary, and a restored copy would never expire"
        }
        UndoSkip::Pod => "controllers start these pods again",
        UndoSkip::Controller => "a controller will create a replacement",
    }
}

fn describe_note(note: UndoNote) -> &'static str {
    match note {
        UndoNote::VolumeData => {
            "the data of these volumes was probably deleted, and is not restored"
        }
        UndoNote::VolumeAtRisk => {
            "if the deletion of these claims or volumes finishes, Kubernetes deletes their disks"
        }
        UndoNote::Uncertain => {
            "these objects cannot be decrypted, so their last version may already be terminating. If \
             Helm then shows a release as uninstalling, use `helm rollback` with its revision"
        }
    }
}

/// The number of items of each resource. Keys of other applications count as `keys`.
fn count_kinds<'i, 'a: 'i>(items: impl Iterator<Item = &'i Item<'a>>) -> BTreeMap<String, usize> {
    let mut kinds = BTreeMap::new();
    for item in items {
        let resource = item.step.state().name.as_ref().map_or("keys", |name| &name.resource);
        *kinds.entry(printable(resource.as_bytes())).or_default() += 1;
    }
    kinds
}

impl Report<'_> {
    pub(super) fn plan_text(&self) -> String {
        let reused = self.reused_lines(
            "These objects or keys will NOT be restored, because new ones with the same names exist:",
        );
        reused + &self.burst_lines() + &self.step_lines() + &self.total_lines(false)
    }

    pub(super) fn result_text(&self) -> String {
        self.reused_lines(
            "These objects or keys were NOT restored, because new ones with the same names exist:",
        ) + &self.warning_lines("", &[UndoNote::VolumeData, UndoNote::VolumeAtRisk])
            + &self.unrelated_line()
            + &self.total_lines(true)
    }

    fn warning_lines(&self, indent: &str, notes: &[UndoNote]) -> String {
        let lines = |note: &UndoNote| {
            let names = self.with_note(*note)?;
            Some(format!("{indent}warning: {}:\n{indent}  {names}\n", describe_note(*note)))
        };
        notes.iter().filter_map(lines).collect()
    }

    /// Lists claims and Secrets first, because their new versions lack the old data.
    fn reused_lines(&self, title: &str) -> String {
        let rank = |item: &&Item<'_>| {
            [CLAIMS, "secrets"].iter().position(|it| item.step.state().is_resource(it))
        };
        let mut reused: Vec<_> = self.with_share(Share::NameReused).collect();
        if reused.is_empty() {
            return String::new();
        }
        reused.sort_by_key(|item| rank(item).unwrap_or(usize::MAX));
        let urgent = reused.iter().take(REUSED_SHOWN_MAX).take_while(|item| rank(item).is_some());
        let (urgent, others) = reused.split_at(urgent.count());
        let mut text = format!("{title}\n");
        for item in urgent {
            let volume = item.step.state().allocations().first().map(|it| printable(it.as_bytes()));
            let volume =
                volume.map(|name| format!(" (the deleted claim was bound to volume \"{name}\")"));
            text += &format!("  {}{}\n", item.name, volume.unwrap_or_default());
        }
        text.extend(sample(others.iter().copied()).map(|names| format!("  {names}\n")));
        let (nodes, others): (Vec<_>, Vec<_>) =
            reused.into_iter().partition(|item| item.step.state().is_resource("nodes"));
        for (items, limit, title) in [
            (nodes, REUSED_SHOWN_MAX, "To give each Node its labels and taints again, run:"),
            (
                others,
                1,
                "To replace an existing object with the deleted one, use put-back, for example:",
            ),
        ] {
            let commands = items.iter().filter_map(|item| self.put_back_command(item)).take(limit);
            let lines =
                String::from_iter(commands.map(|it| format!("  {}\n", self.context.shorten(&it))));
            text.extend((!lines.is_empty()).then(|| format!("{title}\n{lines}")));
        }
        text
    }

    /// A command that overwrites the new object with the contents of the deleted one.
    fn put_back_command(&self, item: &Item<'_>) -> Option<ShellCommand> {
        let (state, began) = (item.step.state(), item.step.deleted.began);
        let point = self.found.history.source_at(Revision::new(began.get() - 1)?)?;
        let command = self
            .options
            .with_decoding(self.context, ShellCommand::rekindle("put-back").location(point));
        let name = state.name.as_ref()?;
        // A claim cannot change its volume, a namespace has no contents of its own, a kubelet knows its
        // present drivers, and Helm keeps its own history.
        if state.facts.is_none()
            || state.is_resource(CLAIMS)
            || state.is_resource("csinodes")
            || is_container(name)
            || Decoder::is_helm_release(&state.key)
        {
            return None;
        }
        Some(command.arg(name.kubectl_name()).optional_flag("--namespace", name.namespace.as_ref()))
    }

    fn burst_lines(&self) -> String {
        let bursts = &self.found.incident.bursts;
        let mut text = "Deletions (* is selected):\n".to_owned();
        for burst in bursts {
            let mark = if burst.role == BurstRole::Selected { '*' } else { ' ' };
            text +=
                &format!("{mark} {}  {}\n", format_time(Moment(burst.first)), burst.description);
        }
        if let Some(earlier) = bursts.iter().rfind(|burst| burst.role == BurstRole::Earlier) {
            let end = earlier.last.saturating_add(TIME_SHIFT_MS);
            // The end of an incident that overlaps the selected one would select that again.
            let (until, whole) = if end < self.found.incident.span().0 {
                (end, "")
            } else {
                (earlier.first, " --whole-burst")
            };
            text += &format!(
                "To undo an earlier deletion, select its objects, or add its time: --until {}{whole}\n",
                format_time(Moment(until))
            );
        }
        if bursts.iter().any(|burst| burst.role == BurstRole::Later) {
            text += "To undo the later deletions too, remove --until.\n";
        }
        if self.prints_result_at_once() { text } else { text + &self.unrelated_line() }
    }

    /// Counts the routine deletions since the incident began. The user may have meant a later one.
    fn unrelated_line(&self) -> String {
        let (unrelated, mut text) = (&self.found.incident.unrelated, String::new());
        if !unrelated.is_empty() {
            text += &format!(
                "Left out as routine: {} ({}). To undo routine deletions, give their resource \
                 type or prefix, and --since.\n",
                count(unrelated.values().sum::<usize>(), "deletion"),
                name_some(&Vec::from_iter(unrelated.keys()))
            );
        }
        text
    }

    /// Names the keys that will be created, because one of them may have been deleted on purpose.
    fn name_lines(&self) -> String {
        let mut items =
            Vec::from_iter(self.selected().filter(|it| it.step.action == UndoAction::Create));
        items.sort_by_key(|item| item.deleted_at);
        let total = items.len();
        if total > WRITES_SHOWN_MAX {
            let rank =
                |item: &&Item<'_>| ACCESS.iter().position(|it| item.step.state().is_resource(it));
            let mut granting = items.split_off(OLDEST_SHOWN);
            granting.retain(|item| rank(item).is_some());
            granting.sort_by_key(rank);
            items.extend(granting.into_iter().take(WRITES_SHOWN_MAX));
        }
        let line = |item: &&Item<'_>| {
            format!(
                "    {}  {}\n",
                item.deleted_at.map_or_else(|| "(time unknown)".to_owned(), format_time),
                item.name
            )
        };
        let lines: String = items.iter().map(line).collect();
        match total - items.len() {
            0 if total == 0 => lines,
            0 => format!("  deletion times:\n{lines}"),
            more => format!(
                "  deletion times of {} of the {} objects:\n{lines}    and {} more (--dry-run -w \
                 json lists all of them)\n",
                items.len(),
                group_digits(total),
                group_digits(more)
            ),
        }
    }

    fn step_lines(&self) -> String {
        let mut text = plan_title(&self.target, self.etcd_prefix());
        if !self.options.skip_gc_reset && self.selected().any(|item| item.step.recreates_owner()) {
            text += "  will first make sure that the Kubernetes garbage collector does not delete \
                 the restored objects\n    this takes 10 to 40 s, and creates a temporary Lease \
                 in kube-system\n";
        }
        let with =
            |test: fn(&UndoAction) -> bool| self.selected().filter(move |it| test(&it.step.action));
        let mut created = with(|action| *action == UndoAction::Create);
        if created.any(|item| item.step.state().service_addresses().next().is_some()) {
            text += "  will reserve the IP addresses and node ports of the Services\n";
        }
        let kinds = count_kinds(with(|action| *action == UndoAction::Create));
        let width = kinds.values().map(|count| group_digits(count).len()).max().unwrap_or_default();
        for (kind, count) in kinds {
            let noun = resource_noun(count, &kind);
            text += &format!("  will create  {:>width$} {noun}\n", group_digits(count));
        }
        text += &self.name_lines();
        if let Some(names) = sample(with(|action| matches!(action, UndoAction::Revive(_)))) {
            text += &format!("  will replace these terminating objects: {names}\n");
        }
        let mut skipped: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for item in self.selected().filter(|item| item.share(false) != Share::NameReused) {
            if let UndoAction::Skip(reason) = item.step.action {
                skipped.entry(describe_skip(reason)).or_default().push(item.name.clone());
            }
        }
        for deletion in &self.found.without_version {
            let names =
                skipped.entry("the archive has no version from before their deletion").or_default();
            names.push(display_name(&deletion.key, deletion.name.as_ref()));
        }
        for (why, names) in skipped {
            text += &format!(
                "  will skip {}, because {why}:\n    {}\n",
                count(names.len(), if self.has_objects() { "object" } else { "key" }),
                name_some(&names)
            );
        }
        text += &self.warning_lines(
            "  ",
            &[UndoNote::VolumeData, UndoNote::VolumeAtRisk, UndoNote::Uncertain],
        );
        for gap in &self.found.gaps {
            text += &format!("  cannot find all deletions: {}\n", format_gap(gap));
        }
        if self.planned() == 0 {
            text += "  nothing to restore\n";
        }
        if self.needs_flag() {
            text += "To stop the deletion of terminating objects, add --include-terminating.\n";
        }
        text
    }

    fn total_lines(&self, is_result: bool) -> String {
        let total = count(self.total(), if self.has_objects() { "object" } else { "key" });
        let count = |share| self.with_share(share).count();
        let (verb, failed) = if is_result {
            ("Restored", "not restored")
        } else {
            ("Will restore", "cannot be restored")
        };
        let returning = group_digits(count(Share::Returning));
        let mut text = format!("{verb} {returning} of {total}.\n");
        for (count, label) in [
            (count(Share::Existing), "already present"),
            (
                count(Share::LeftToController),
                "skipped (a controller or client is expected to create these again)",
            ),
            (self.not_restored(), failed),
        ] {
            text.extend((count > 0).then(|| format!("  {} {label}\n", group_digits(count))));
        }
        if !is_result && self.prints_result_at_once() {
            return text;
        }
        if let Some(command) = self.command_for_rest().map(|it| self.context.shorten(&it)) {
            let outside = || self.with_share(Share::Outside);
            let kinds = count_kinds(outside()).into_iter();
            let kinds: Vec<_> = kinds
                .map(|(kind, count)| {
                    format!("{} {}", group_digits(count), resource_noun(count, &kind))
                })
                .collect();
            text += &format!(
                "  Not selected, but deleted at about the same time: {}\n    {}\nTo restore those \
                 too, run:\n  {command}\n",
                kinds.join(", "),
                sample(outside()).unwrap_or_default(),
            );
        }
        text + &self.routine().text()
    }
}
