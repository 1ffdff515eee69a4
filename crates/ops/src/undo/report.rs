//! The plan and the result of `undo`. They hold names, never values.

use super::UndoOptions;
use super::search::ListedBurst;
use crate::context::Context;
use crate::error::Failure;
use crate::put_back::{PutBackFormat, format_object_key};
use crate::text::group_digits;
use crate::time::format_time;
use rekindle_browse::undo::{UndoAction, UndoNote, UndoSkip, UndoStep};
use rekindle_browse::{printable, printable_json};
use rekindle_k8s::is_routine;
use rekindle_protocol::exit::Code;
use serde::Serialize;
use std::collections::BTreeMap;

/// Maximum number of objects or keys that a line of the text names.
const NAMES_SHOWN_MAX: usize = 5;

/// The state of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Outcome {
    Planned,
    Restored,
    /// Another client wrote the key first.
    Conflict,
    /// Kubernetes has deleted the object again.
    Removed,
}

struct Item {
    name: String,
    /// The resource, or `keys` for another application.
    kind: String,
    action: UndoAction,
    note: Option<UndoNote>,
    outcome: Option<Outcome>,
    /// Whether a controller creates such an object by itself.
    is_recreated: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct UndoJson<'a> {
    target: &'a str,
    dry_run: bool,
    deletions: Vec<BurstJson<'a>>,
    planned: usize,
    restored: usize,
    items: Vec<ItemJson<'a>>,
}

#[derive(Serialize)]
struct BurstJson<'a> {
    since: String,
    until: String,
    description: &'a str,
    selected: bool,
}

#[derive(Serialize)]
struct ItemJson<'a> {
    key: String,
    name: &'a str,
    action: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    note: Option<&'static str>,
    result: Option<Outcome>,
}

/// The JSON name of a reason, and its explanation.
fn describe_skip(reason: UndoSkip) -> (&'static str, &'static str) {
    match reason {
        UndoSkip::Terminating => {
            ("terminating", "they, or their namespace, CRD or owner, are still terminating")
        }
        UndoSkip::EncryptionKey => (
            "encryptionKey",
            "the API server may be unable to decrypt them. Pass its present file with \
             --encryption-config, or restore them with put-back",
        ),
        UndoSkip::StorageVersion => {
            ("storageVersion", "the cluster no longer uses their API version")
        }
        UndoSkip::AddressInUse => {
            ("addressInUse", "another Service has their cluster IP address or node port")
        }
        UndoSkip::MissingParent => (
            "missingParent",
            "their namespace, CRD or owner is missing or was replaced, so Kubernetes would delete them",
        ),
        UndoSkip::NameReused => (
            "nameReused",
            "their names are in use again. To restore one, delete the new one, and add --until with \
             a time before that",
        ),
        UndoSkip::Lease => ("lease", "they had a lease, and would never expire"),
        UndoSkip::Pod => ("pod", "controllers start these pods again"),
    }
}

fn describe_note(note: UndoNote) -> (&'static str, &'static str) {
    match note {
        UndoNote::VolumeData => {
            ("volumeData", "the data of these volumes was probably deleted, and is not restored")
        }
        UndoNote::Uncertain => (
            "uncertain",
            "these objects cannot be decrypted, so their last version may already be terminating",
        ),
    }
}

fn sample<'a>(items: impl Iterator<Item = &'a Item>) -> Option<String> {
    let names: Vec<_> = items.map(|item| item.name.as_str()).collect();
    let shown = names[..names.len().min(NAMES_SHOWN_MAX)].join(", ");
    match names.len() {
        0 => None,
        1..=NAMES_SHOWN_MAX => Some(shown),
        count => Some(format!("{shown} and {} more", group_digits(count - NAMES_SHOWN_MAX))),
    }
}

pub(super) struct Report<'a> {
    context: &'a Context,
    options: &'a UndoOptions,
    target: String,
    bursts: &'a [ListedBurst],
    items: BTreeMap<Box<[u8]>, Item>,
}

impl<'a> Report<'a> {
    pub(super) fn new(
        context: &'a Context,
        options: &'a UndoOptions,
        target: String,
        bursts: &'a [ListedBurst],
        steps: &[UndoStep<'_>],
    ) -> Self {
        let item = |step: &UndoStep<'_>| {
            let name = step.state.name.as_ref();
            let item = Item {
                name: name.map_or_else(|| printable(&step.state.key), format_object_key),
                kind: name
                    .map_or_else(|| "keys".to_owned(), |it| printable(it.resource.as_bytes())),
                action: step.action,
                note: step.note,
                outcome: step.expected_revision().map(|_| Outcome::Planned),
                is_recreated: step.state.is_created_with_namespace()
                    || name.is_some_and(|it| is_routine(it) && it.resource != "persistentvolumes"),
            };
            (step.state.key.clone(), item)
        };
        Self { context, options, target, bursts, items: steps.iter().map(item).collect() }
    }

    pub(super) fn planned(&self) -> usize {
        self.items.values().filter(|item| item.outcome.is_some()).count()
    }

    fn with_outcome(&self, outcome: Outcome) -> impl Iterator<Item = &Item> {
        self.items.values().filter(move |item| item.outcome == Some(outcome))
    }

    fn skipped(&self) -> BTreeMap<UndoSkip, Vec<&Item>> {
        let mut skipped: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for item in self.items.values() {
            if let UndoAction::Skip(reason) = item.action {
                skipped.entry(reason).or_default().push(item);
            }
        }
        skipped
    }

    pub(super) fn record(&mut self, key: &[u8], outcome: Outcome) {
        if let Some(item) = self.items.get_mut(key) {
            item.outcome = Some(outcome);
        }
    }

    /// Records what a new plan says about a key after the writes.
    pub(super) fn record_final_state(&mut self, step: &UndoStep<'_>, is_missing: bool) {
        let Some(item) = self.items.get_mut(&step.state.key) else { return };
        item.outcome = match (item.outcome, step.action) {
            (Some(_), UndoAction::Unchanged) => Some(Outcome::Restored),
            (
                Some(Outcome::Restored),
                UndoAction::Skip(UndoSkip::NameReused | UndoSkip::MissingParent),
            ) if !item.is_recreated => Some(Outcome::Removed),
            (Some(Outcome::Planned), UndoAction::Skip(_)) => Some(Outcome::Conflict),
            (Some(Outcome::Restored), _) if is_missing => Some(Outcome::Removed),
            (None, _) if is_missing && item.action == UndoAction::Unchanged => {
                Some(Outcome::Removed)
            }
            (outcome, _) => outcome,
        };
    }

    fn burst_lines(&self) -> String {
        let mut text = "Deletions (* will be undone):\n".to_owned();
        for burst in self.bursts {
            let mark = if burst.is_selected { '*' } else { ' ' };
            text += &format!("{mark} {}  {}\n", format_time(burst.first), burst.description);
        }
        if let Some(earlier) = self.bursts.iter().rfind(|burst| !burst.is_selected) {
            text += &format!(
                "To undo an earlier one, select its objects, or add its time: --until {}\n",
                format_time(earlier.last)
            );
        }
        text
    }

    fn plan_lines(&self) -> String {
        let mut text = format!("Plan for {}:\n", self.target);
        let mut kinds: BTreeMap<&str, usize> = BTreeMap::new();
        let with =
            |test: fn(&UndoAction) -> bool| self.items.values().filter(move |it| test(&it.action));
        for item in with(|action| *action == UndoAction::Create) {
            *kinds.entry(&item.kind).or_default() += 1;
        }
        let width = kinds.values().map(|count| group_digits(count).len()).max().unwrap_or_default();
        for (kind, count) in kinds {
            text += &format!("  create  {:>width$} {kind}\n", group_digits(count));
        }
        if let Some(names) = sample(with(|action| matches!(action, UndoAction::Revive(_)))) {
            text += &format!("  replace these terminating objects: {names}\n");
        }
        if let count @ 1.. = with(|action| *action == UndoAction::Unchanged).count() {
            text += &format!("  keep {} that still exist\n", group_digits(count));
        }
        for (reason, items) in self.skipped() {
            let (count, why) = (group_digits(items.len()), describe_skip(reason).1);
            let names = sample(items.into_iter()).unwrap_or_default();
            text += &format!("  skip {count}, because {why}:\n    {names}\n");
        }
        for note in [UndoNote::VolumeData, UndoNote::Uncertain] {
            if let Some(names) = sample(self.items.values().filter(|it| it.note == Some(note))) {
                text += &format!("  warning: {}:\n    {names}\n", describe_note(note).1);
            }
        }
        if self.planned() == 0 {
            text += "  nothing to restore\n";
        }
        if self.needs_flag() {
            text += "To stop the deletion of terminating objects, add --include-terminating.\n";
        }
        text
    }

    fn needs_flag(&self) -> bool {
        !self.options.include_terminating && self.skipped().contains_key(&UndoSkip::Terminating)
    }

    fn prints_json(&self) -> bool {
        self.options.format == PutBackFormat::Json
    }

    pub(super) fn show_plan(&self) -> Result<(), Failure> {
        let text = self.burst_lines() + &self.plan_lines();
        if self.options.dry_run && !self.prints_json() {
            return self.context.print(&text);
        }
        self.context.show(&text);
        Ok(())
    }

    /// Fails unless every deleted key exists again, or is not meant to.
    fn ensure_complete(&self) -> Result<(), Failure> {
        if let Some(names) = sample(self.with_outcome(Outcome::Removed)) {
            let message = format!("these were deleted again after they were restored: {names}");
            return Err(Failure::new(Code::Failed, message).remedy(
                "stop what deletes them, such as a GitOps tool or an operator, and run the command again",
            ));
        }
        if let Some(names) =
            sample(self.with_outcome(Outcome::Conflict).filter(|it| !it.is_recreated))
        {
            let message = format!(
                "these were not restored, because another client wrote them first: {names}"
            );
            return Err(Failure::new(Code::Failed, message).remedy(
                "check the new versions. To revert their fields, use `rekindle put-back`",
            ));
        }
        if self.needs_flag() {
            return Err(Failure::refused("the deletion was not fully undone, because objects are still terminating")
                .remedy("add --include-terminating, or run the command again when the deletion has finished")
                .or_again_with(["--include-terminating"], "stop the deletion, and undo it"));
        }
        let is_expected = |reason: &UndoSkip| {
            matches!(reason, UndoSkip::NameReused | UndoSkip::Lease | UndoSkip::Pod)
        };
        let skipped = self.skipped().into_iter().filter(|(reason, _)| !is_expected(reason));
        let Some(names) =
            sample(skipped.flat_map(|(_, items)| items).filter(|it| !it.is_recreated))
        else {
            return Ok(());
        };
        Err(Failure::new(Code::Failed, format!("these were not restored: {names}")).remedy(
            "see the plan for the reasons. `rekindle put-back` creates such objects through the API \
             server, with new UIDs",
        ))
    }

    /// Prints the result, also of a run that failed, and returns the command's status.
    pub(super) fn finish(&self, result: Result<(), Failure>) -> Result<(), Failure> {
        let restored = self.with_outcome(Outcome::Restored).count();
        let has_objects = self.items.values().any(|item| item.kind != "keys");
        if self.prints_json() {
            let json = serde_json::to_string(&self.json(restored)).unwrap_or_default();
            self.context.print_data(&format!("{}\n", printable_json(&json)))?;
        } else if restored > 0 {
            let unit = if has_objects { "objects" } else { "keys" };
            let (restored, planned) = (group_digits(restored), group_digits(self.planned()));
            self.context.print(&format!("Restored {restored} of {planned} {unit}.\n"))?;
        }
        if restored > 0 && has_objects {
            self.context.info(
                "If a GitOps tool deleted the objects, it may delete them again. Correct its source or pause it.",
            );
        }
        if self.options.dry_run { result } else { result.and_then(|()| self.ensure_complete()) }
    }

    fn json(&self, restored: usize) -> UndoJson<'_> {
        let deletions = self.bursts.iter().map(|burst| BurstJson {
            since: format_time(burst.first),
            until: format_time(burst.last),
            description: &burst.description,
            selected: burst.is_selected,
        });
        let items = self.items.iter().map(|(key, item)| {
            let (action, reason) = match item.action {
                UndoAction::Create => ("create", None),
                UndoAction::Revive(_) => ("replace", None),
                UndoAction::Unchanged => ("unchanged", None),
                UndoAction::Skip(reason) => ("skip", Some(describe_skip(reason).0)),
            };
            let note = item.note.map(|note| describe_note(note).0);
            ItemJson {
                key: printable(key),
                name: &item.name,
                action,
                reason,
                note,
                result: item.outcome,
            }
        });
        UndoJson {
            target: &self.target,
            dry_run: self.options.dry_run,
            deletions: deletions.collect(),
            planned: self.planned(),
            restored,
            items: items.collect(),
        }
    }
}
