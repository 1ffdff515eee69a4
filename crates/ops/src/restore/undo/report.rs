//! The state of each key of an incident, the command's status, and its JSON. It holds names, never
//! values.

use super::UndoOptions;
use super::routine::Routine;
use super::search::Found;
use crate::inspect::browse::history::format_gap;
use crate::inspect::browse::prefix;
use crate::restore::put_back::{PutBackFormat, format_object_key};
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::text::name_some;
use crate::runtime::time::format_time;
use rekindle_archive::format::header::Moment;
use rekindle_browse::undo::{BurstRole, KeyState, UndoAction, UndoNote, UndoSkip, UndoStep};
use rekindle_browse::{printable, printable_json};
use rekindle_k8s::ObjectKey;
use rekindle_os::command::ShellCommand;
use rekindle_protocol::exit::Code;
use serde::Serialize;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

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

/// How a key counts against its incident.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Share {
    /// It was restored, or will be.
    Returning,
    /// It exists.
    Existing,
    /// A controller, or the holder of its lease, creates it again if it is needed.
    LeftToController,
    /// A new object has its name.
    NameReused,
    /// It cannot be restored for another reason, or did not stay.
    Failed,
    /// It is missing, and is not selected.
    Outside,
}

pub(super) struct Item<'a> {
    pub name: String,
    /// The step in the plan that was shown.
    pub step: UndoStep<'a>,
    pub is_selected: bool,
    pub deleted_at: Option<Moment>,
    pub outcome: Option<Outcome>,
    /// Whether the object is gone after the writes, and no controller explains that.
    is_lost: bool,
}

impl Item<'_> {
    pub(super) fn share(&self, is_finished: bool) -> Share {
        use UndoSkip::{Controller, Lease, NameReused, Pod, Terminating};
        let is_replaceable = self.step.state().is_replaceable();
        match (self.outcome, self.step.action) {
            (Some(Outcome::Restored), _) => Share::Returning,
            (Some(Outcome::Planned), _) => {
                if is_finished {
                    Share::Failed
                } else {
                    Share::Returning
                }
            }
            (Some(Outcome::Removed), _) if self.is_lost => Share::Failed,
            (Some(Outcome::Conflict), _) if !is_replaceable => Share::Failed,
            (Some(_), _) | (None, UndoAction::Skip(Pod | Controller | Lease)) => {
                Share::LeftToController
            }
            (None, UndoAction::Unchanged) => Share::Existing,
            (None, UndoAction::Skip(reason)) if is_replaceable && reason != Terminating => {
                Share::LeftToController
            }
            (None, UndoAction::Skip(NameReused)) => Share::NameReused,
            (None, _) if self.is_selected => Share::Failed,
            (None, _) => Share::Outside,
        }
    }

    fn json(&self) -> Value {
        let action = match self.step.action {
            UndoAction::Create => "create",
            UndoAction::Revive(_) => "replace",
            UndoAction::Unchanged => "unchanged",
            UndoAction::Skip(_) => "skip",
        };
        let mut json =
            json!({"key": printable(&self.step.state().key), "name": self.name, "action": action});
        if let UndoAction::Skip(reason) = self.step.action {
            json["reason"] = reason_id(reason).into();
        }
        if let Some(note) = self.step.note {
            json["note"] = json!(match note {
                UndoNote::VolumeData => "volumeData",
                UndoNote::VolumeAtRisk => "volumeAtRisk",
                UndoNote::Uncertain => "uncertain",
            });
        }
        json["deletedAt"] = json!(self.deleted_at.map(format_time));
        json["result"] = json!(self.outcome);
        json
    }
}

fn reason_id(reason: UndoSkip) -> &'static str {
    match reason {
        UndoSkip::Terminating => "terminating",
        UndoSkip::EncryptionKey => "encryptionKey",
        UndoSkip::StorageVersion => "storageVersion",
        UndoSkip::AddressInUse => "addressInUse",
        UndoSkip::VolumeOrDeviceInUse => "volumeOrDeviceInUse",
        UndoSkip::MissingParent => "missingParent",
        UndoSkip::NameReused => "nameReused",
        UndoSkip::Lease => "lease",
        UndoSkip::Pod => "pod",
        UndoSkip::Controller => "controller",
    }
}

pub(super) fn display_name(key: &[u8], name: Option<&ObjectKey>) -> String {
    name.map_or_else(|| printable(key), format_object_key)
}

pub(super) fn sample<'i, 'a: 'i>(items: impl IntoIterator<Item = &'i Item<'a>>) -> Option<String> {
    let names: Vec<_> = items.into_iter().map(|item| item.name.as_str()).collect();
    (!names.is_empty()).then(|| name_some(&names))
}

pub(super) struct Report<'a> {
    pub context: &'a Context,
    pub options: &'a UndoOptions,
    pub target: String,
    /// The key prefix of the Kubernetes cluster.
    prefix: &'a str,
    pub found: &'a Found,
    items: BTreeMap<&'a [u8], Item<'a>>,
    /// Whether the writes are over, so that a planned one has not happened.
    is_finished: bool,
}

impl<'a> Report<'a> {
    pub(super) fn new(
        context: &'a Context,
        options: &'a UndoOptions,
        (target, prefix): (String, &'a str),
        found: &'a Found,
    ) -> Self {
        Self { context, options, target, prefix, found, items: BTreeMap::new(), is_finished: false }
    }

    pub(super) fn add(&mut self, steps: &[UndoStep<'a>], is_selected: bool) {
        for step in steps {
            let state = step.state();
            let outcome =
                step.expected_revision().filter(|_| is_selected).map(|_| Outcome::Planned);
            let name = display_name(&state.key, state.name.as_ref());
            let deleted_at = self.found.times.get(&state.key).copied().map(Moment);
            // The write ends the deletion.
            let note =
                step.note.filter(|note| *note != UndoNote::VolumeAtRisk || outcome.is_none());
            let step = UndoStep { note, ..*step };
            self.items.insert(
                &state.key,
                Item { name, step, is_selected, deleted_at, outcome, is_lost: false },
            );
        }
    }

    pub(super) fn selected(&self) -> impl Iterator<Item = &Item<'a>> {
        self.items.values().filter(|item| item.is_selected)
    }

    pub(super) fn with_share(&self, share: Share) -> impl Iterator<Item = &Item<'a>> {
        self.items.values().filter(move |item| item.share(self.is_finished) == share)
    }

    /// The number of keys in the incident.
    pub(super) fn total(&self) -> usize {
        self.items.len() + self.found.without_version.len()
    }

    /// The number of keys that are neither back nor outside the selection.
    pub(super) fn not_restored(&self) -> usize {
        let failed = self.with_share(Share::NameReused).chain(self.with_share(Share::Failed));
        failed.count() + self.found.without_version.len()
    }

    pub(super) fn planned(&self) -> usize {
        self.items.values().filter(|item| item.outcome.is_some()).count()
    }

    fn restored(&self) -> usize {
        self.items.values().filter(|item| item.outcome == Some(Outcome::Restored)).count()
    }

    /// The selected Services that exist after the writes.
    pub(super) fn existing_services(&self) -> Vec<&'a KeyState> {
        let exists =
            |item: &&Item<'a>| matches!(item.share(true), Share::Returning | Share::Existing);
        let states = self.selected().filter(exists).map(|item| item.step.state());
        states.filter(|state| state.is_service()).collect()
    }

    pub(super) fn has_objects(&self) -> bool {
        self.items.values().any(|item| item.step.state().name.is_some())
    }

    /// The key prefix of the Kubernetes objects, if there are any.
    pub(super) fn etcd_prefix(&self) -> Option<&str> {
        self.has_objects().then_some(self.prefix)
    }

    pub(super) fn record_write(&mut self, key: &[u8], is_written: bool) {
        if let Some(item) = self.items.get_mut(key) {
            item.outcome = Some(if is_written { Outcome::Restored } else { Outcome::Conflict });
        }
    }

    /// Records what a new plan says about a key after the writes.
    pub(super) fn record_final_state(&mut self, step: &UndoStep<'_>, is_missing: bool) {
        let Some(item) = self.items.get_mut(&*step.state().key) else { return };
        let is_expendable = step.state().is_replaceable() || step.state().has_finished();
        item.outcome = match (item.outcome, step.action) {
            (Some(_), UndoAction::Unchanged) => Some(Outcome::Restored),
            (Some(Outcome::Restored), _) => Some(Outcome::Removed),
            (Some(_), _) => Some(Outcome::Conflict),
            (None, _) if is_missing && item.step.action == UndoAction::Unchanged => {
                Some(Outcome::Removed)
            }
            (None, _) => None,
        };
        item.is_lost = is_missing || !is_expendable;
    }

    /// The command that undoes what is outside the selection.
    pub(super) fn command_for_rest(&self) -> Option<ShellCommand> {
        let is_terminating = |item: &Item<'_>| {
            matches!(
                item.step.action,
                UndoAction::Revive(_) | UndoAction::Skip(UndoSkip::Terminating)
            )
        };
        self.with_share(Share::Outside).next()?;
        let (first, last) = self.found.incident.span();
        let command = ShellCommand::rekindle("undo")
            .location(self.options.source.display())
            .flag("--since", format_time(Moment(first)))
            .flag("--until", format_time(Moment(last)))
            .arg("--whole-burst")
            .args(
                self.with_share(Share::Outside)
                    .any(is_terminating)
                    .then_some("--include-terminating"),
            )
            .args(self.options.skip_gc_reset.then_some("--skip-gc-reset"));
        Some(self.options.with_decoding(self.context, command))
    }

    /// The routine deletions during the incident.
    pub(super) fn routine(&self) -> Routine<'a> {
        Routine {
            context: self.context,
            options: self.options,
            deletions: &self.found.incident.routine,
        }
    }

    /// The names of the keys that have this note. A disk that can still be saved counts even if it is not selected.
    pub(super) fn with_note(&self, note: UndoNote) -> Option<String> {
        let items = self.items.values().filter(|item| item.step.note == Some(note));
        sample(items.filter(|item| item.is_selected || note == UndoNote::VolumeAtRisk))
    }

    pub(super) fn needs_flag(&self) -> bool {
        let is_terminating =
            |item: &Item<'_>| item.step.action == UndoAction::Skip(UndoSkip::Terminating);
        !self.options.include_terminating && self.selected().any(is_terminating)
    }

    fn prints_json(&self) -> bool {
        self.options.format == PutBackFormat::Json
    }

    /// Whether the text of the result follows the plan without a question in between.
    pub(super) fn prints_result_at_once(&self) -> bool {
        self.options.yes && !self.options.dry_run && !self.prints_json() && self.planned() > 0
    }

    pub(super) fn show_plan(&self) -> Result<(), Failure> {
        if self.options.dry_run && !self.prints_json() {
            return self.context.print(&self.plan_text());
        }
        self.context.show(&self.plan_text());
        Ok(())
    }

    /// Fails unless every selected key exists again, or is not meant to.
    fn ensure_complete(&self) -> Result<(), Failure> {
        let failed =
            |outcome| sample(self.with_share(Share::Failed).filter(|it| it.outcome == outcome));
        if let Some(names) = failed(Some(Outcome::Removed)) {
            let message = format!(
                "these objects or keys were deleted again after they were restored: {names}"
            );
            return Err(Failure::new(Code::Failed, message).remedy(
                "pause the GitOps tool or controller that deletes them. Then run the command again",
            ));
        }
        if let Some(names) = failed(Some(Outcome::Conflict)) {
            let message = format!(
                "these were not restored, because the cluster changed after the plan was made: {names}"
            );
            return Err(
                Failure::new(Code::Failed, message).remedy("run the command again for a new plan")
            );
        }
        if self.needs_flag() {
            let is_left = |item: &Item<'_>| {
                !item.is_selected && item.step.note == Some(UndoNote::VolumeAtRisk)
            };
            let select = if self.items.values().any(is_left) {
                ", and also run the command above"
            } else {
                ""
            };
            let remedy = match self.with_note(UndoNote::VolumeAtRisk) {
                Some(names) => format!(
                    "add --include-terminating now{select}. Do not wait, and do not delete the pods: if the \
                     deletion finishes, Kubernetes deletes the disks of {names}"
                ),
                None => "add --include-terminating, or run the command again when the deletion has finished".to_owned(),
            };
            return Err(Failure::refused(
                "the deletion was not fully undone, because objects are still terminating",
            )
            .remedy(remedy)
            .or_again_with(["--include-terminating"], "stop the deletion, and undo it"));
        }
        if let Some(names) = failed(None) {
            return Err(Failure::new(Code::Failed, format!("these were not restored: {names}")).remedy(
                "see the plan for the reasons. `rekindle put-back` creates such objects through the API \
                 server, with new UIDs",
            ));
        }
        if let Some(names) = sample(self.with_share(Share::NameReused).filter(|it| it.is_selected))
        {
            let message =
                format!("these were not restored, because their names are in use again: {names}");
            return Err(Failure::new(Code::Failed, message).remedy(
                "check whether the new ones have what you need. To replace their contents, use \
                 `rekindle put-back` with a restore point before the deletion",
            ));
        }
        let selected = BTreeSet::from_iter(self.found.incident.selected.iter().map(|it| &it.key));
        let unknown = self.found.without_version.iter().filter(|it| selected.contains(&it.key));
        let unknown = Vec::from_iter(unknown.map(|it| display_name(&it.key, it.name.as_ref())));
        if !unknown.is_empty() {
            let message = format!(
                "these were not restored, because the archive has no version from before their deletion: {}",
                name_some(&unknown)
            );
            return Err(Failure::new(Code::Failed, message)
                .remedy("restore them from an older backup with `rekindle put-back`"));
        }
        if let Some(gap) = self.found.gaps.first() {
            let message = format!("the deletion may not be fully undone: {}", format_gap(gap));
            return Err(Failure::new(Code::Failed, message).remedy(
                "compare a restore point before the gap with the cluster (`rekindle diff`), and \
                 restore what is missing with `rekindle put-back`",
            ));
        }
        if self.found.is_under_way {
            return Err(Failure::new(
                Code::Failed,
                "the deletions have not ended, and the newest ones were not undone",
            )
            .remedy(
                "to undo the newest deletions too, stop the tool that deletes the objects, \
                and run the command again",
            ));
        }
        Ok(())
    }

    /// Prints the result, also of a run that failed, and returns the command's status.
    pub(super) fn finish(mut self, result: Result<(), Failure>) -> Result<(), Failure> {
        self.is_finished = !self.options.dry_run;
        let restored = self.restored();
        if self.prints_json() {
            self.context.print_data(&format!("{}\n", printable_json(&self.json().to_string())))?;
        } else if restored > 0 || (self.is_finished && self.planned() > 0 && result.is_ok()) {
            self.context.print(&self.result_text())?;
        }
        if restored > 0 && self.has_objects() {
            self.context.info(
                "A GitOps tool may delete the objects again. If you use one, pause it or correct its Git repository.",
            );
        }
        if self.options.dry_run { result } else { result.and_then(|()| self.ensure_complete()) }
    }

    fn json(&self) -> Value {
        let time = |at: i64| format_time(Moment(at));
        let bursts = self.found.incident.bursts.iter().filter(|it| it.role != BurstRole::Later);
        let deletions = bursts.map(|burst| {
            let is_selected = burst.role == BurstRole::Selected;
            let (since, until) = (time(burst.first), time(burst.last));
            json!({"since": since, "until": until, "description": burst.description, "selected": is_selected})
        });
        let count = |share| self.with_share(share).count();
        let (first, last) = self.found.incident.span();
        let without_version =
            self.found.without_version.iter().map(|deletion| printable(&deletion.key));
        let routine = self.found.incident.routine.iter().map(|it| {
            let name = display_name(&it.key, it.name.as_ref());
            json!({"key": printable(&it.key), "name": name, "deletedAt": time(it.at)})
        });
        let incident = json!({
            "since": time(first),
            "until": time(last),
            "total": self.total(),
            "returning": count(Share::Returning),
            "existing": count(Share::Existing),
            "leftToControllers": count(Share::LeftToController),
            "notRestored": self.not_restored(),
            "unrelated": self.found.incident.unrelated.values().sum::<usize>(),
            "routine": routine.collect::<Value>(),
            "routineCommands": self.routine().commands().iter().map(ShellCommand::words).collect::<Value>(),
            "outsideSelection": count(Share::Outside),
            "withoutVersion": without_version.collect::<Value>(),
            "command": self.command_for_rest().map(|command| command.words()),
        });
        let others = self.items.values().filter(|item| !item.is_selected);
        json!({
            "target": self.target,
            "etcdPrefix": self.etcd_prefix().map(prefix::display),
            "dryRun": self.options.dry_run,
            "deletions": deletions.collect::<Value>(),
            "planned": self.planned(),
            "restored": self.restored(),
            "items": self.selected().map(Item::json).collect::<Value>(),
            "incident": incident,
            "otherItems": others.map(Item::json).collect::<Value>(),
        })
    }
}
