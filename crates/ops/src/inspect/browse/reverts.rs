//! The commands that revert what `history` lists. They select as little else as they can.

use super::history::{HistoryOptions, HistoryReport};
use super::suggest::{SourceCommands, with_key};
use super::typed_key::TypedKey;
use crate::runtime::context::Context;
use crate::runtime::time::format_time;
use rekindle_archive::WriteTime;
use rekindle_archive::format::header::Moment;
use rekindle_browse::undo::kind_of;
use rekindle_browse::{ChangeAction, ChangeList, ListedChange, VersionKind, printable};
use rekindle_etcd::Revision;
use rekindle_k8s::{ObjectKey, is_routine};
use rekindle_os::command::ShellCommand;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of namespaces or keys that get a command each.
const COMMANDS_MAX: usize = 4;
/// Maximum number of objects that one command names.
const NAMES_MAX: usize = 10;

pub(super) struct Reverts<'a> {
    pub options: &'a HistoryOptions,
    pub coverage: &'a HistoryReport,
    /// The last revision of the period.
    pub end: Revision,
    /// Whether KEY names Kubernetes resources.
    pub has_targets: bool,
}

/// The result of [`Reverts::commands`].
pub(super) struct RevertCommands {
    pub commands: Vec<ShellCommand>,
    /// One change of each key that needs a command of its own, and got none because of [`COMMANDS_MAX`].
    pub omitted: Vec<ListedChange>,
}

/// One version of a key.
pub(super) struct SingleChange<'a> {
    pub key: &'a [u8],
    /// The object that the key names.
    pub name: Option<ObjectKey>,
    pub kind: VersionKind,
    pub revision: Revision,
    pub time: WriteTime,
}

impl SingleChange<'_> {
    /// The command that reverts this change, if one does.
    pub(super) fn revert(
        &self,
        coverage: &HistoryReport,
        source: &SourceCommands,
    ) -> Option<ShellCommand> {
        let command = match (self.kind, &self.name) {
            (VersionKind::Deletion | VersionKind::Terminating, Some(_)) => {
                ShellCommand::rekindle("undo")
                    .location(coverage.source())
                    .flag("--until", format_time(self.time.moment()))
                    .arg("--whole-burst")
                    .args(
                        (self.kind == VersionKind::Terminating).then_some("--include-terminating"),
                    )
            }
            // `undo` selects other keys only by a prefix, which could match more than this one.
            (VersionKind::Deletion | VersionKind::Edit, _) => {
                let gap = coverage.gap_at(self.revision);
                let until = gap.map_or(Some(self.revision), |gap| gap.last.later(1))?;
                put_back_period(coverage, self.revision, until)?
            }
            _ => return None,
        };
        let command = source.with_decoding(command);
        Some(match &self.name {
            Some(name) => command
                .optional_flag("--namespace", name.namespace.as_ref())
                .location(object_argument(name)),
            None => with_key(command.flag("--as", "raw"), printable(self.key)),
        })
    }
}

/// A `put-back`, still without its selection, that reverts the revisions from `first` to `last`.
fn put_back_period(
    coverage: &HistoryReport,
    first: Revision,
    last: Revision,
) -> Option<ShellCommand> {
    let before = coverage.source_at(Revision::new(first.get() - 1)?)?;
    Some(ShellCommand::rekindle("put-back").location(before).flag("--until", last))
}

fn object_argument(name: &ObjectKey) -> String {
    let group = name.group.as_ref().map(|group| format!(".{group}")).unwrap_or_default();
    format!("{}{group}/{}", name.resource, name.name)
}

impl Reverts<'_> {
    /// `undo` comes first, because it keeps the UIDs of deleted objects.
    pub(super) fn commands(&self, context: &Context, list: &ChangeList<'_>) -> RevertCommands {
        let lasting = || list.changes.iter().filter(|it| !it.is_temporary);
        let is_undone = |change: &&ListedChange| {
            change.action == ChangeAction::Deleted && !change.name.as_ref().is_some_and(is_routine)
        };
        let is_created = |change: &&ListedChange| change.action == ChangeAction::Created;
        let deleted = Vec::from_iter(lasting().filter(is_undone));
        // A key that does not exist at both ends of the period is reverted over the period of its own changes.
        let partial = lasting().filter(|it| is_created(it) || is_undone(it));
        let partial = BTreeSet::from_iter(partial.map(|it| &it.key));
        let (mut shared, mut own) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
        for change in lasting().filter(|it| !is_created(it) && !is_undone(it)) {
            if !partial.contains(&change.key) {
                shared.push(change);
            } else if change.action == ChangeAction::Changed {
                own.entry(&change.key).or_default().push(change);
            }
        }
        let source = self.options.commands(context);
        let put_back = |changes: &[&ListedChange], until: Revision| {
            let command = put_back_period(self.coverage, changes.first()?.revision, until)?;
            let command = source.with_decoding(command);
            Some(if changes.first()?.name.is_some() {
                self.for_objects(command, changes)
            } else {
                self.for_keys(&command.flag("--as", "raw"), changes)
            })
        };
        let (objects, keys): (Vec<_>, Vec<_>) =
            shared.into_iter().partition(|it| it.name.is_some());
        let omitted =
            own.values().skip(COMMANDS_MAX).map(|changes| ListedChange::clone(changes[0]));
        let omitted = omitted.collect();
        let own = own.into_values().take(COMMANDS_MAX);
        let own = own.filter_map(|changes| put_back(&changes, changes.last()?.revision));
        let shared = [objects, keys].into_iter().filter_map(|changes| put_back(&changes, self.end));
        let undo = self.undo(&deleted).map(|it| source.with_decoding(it));
        let commands = undo.into_iter().chain(own.chain(shared).flatten()).collect();
        RevertCommands { commands, omitted }
    }

    fn undo(&self, deleted: &[&ListedChange]) -> Option<ShellCommand> {
        let HistoryOptions { namespace, key, .. } = self.options;
        let undo = ShellCommand::rekindle("undo")
            .location(self.coverage.source())
            .flag("--since", format_time(Moment(deleted.first()?.at)))
            .flag("--until", format_time(Moment(deleted.last()?.at)))
            .arg("--whole-burst")
            .optional_flag("--namespace", namespace.as_ref());
        let typed = (!key.is_empty()).then(|| TypedKey::new(key).argument());
        Some(if self.has_targets {
            undo.args(typed)
        } else {
            undo.optional_flag("--prefix", typed.filter(|_| namespace.is_none()))
        })
    }

    fn for_objects(&self, put_back: ShellCommand, changes: &[&ListedChange]) -> Vec<ShellCommand> {
        let HistoryOptions { namespace, key, .. } = self.options;
        let mut names = BTreeMap::<_, BTreeSet<_>>::new();
        for name in changes.iter().flat_map(|change| &change.name) {
            names.entry(name.namespace.as_ref()).or_default().insert(object_argument(name));
        }
        if names.len() <= COMMANDS_MAX && names.values().all(|own| own.len() <= NAMES_MAX) {
            let named = names.into_iter().map(|(namespace, objects)| {
                objects.iter().fold(
                    put_back.clone().optional_flag("--namespace", namespace),
                    ShellCommand::location,
                )
            });
            return named.collect();
        }
        let only = names.keys().next().copied().flatten().filter(|_| names.len() == 1);
        let namespace = namespace.as_ref().or(only);
        let selection = put_back
            .optional_flag("--namespace", namespace)
            .args((self.has_targets && namespace.is_none()).then_some("--all-namespaces"))
            .args(self.has_targets.then(|| TypedKey::new(key).argument()));
        vec![selection]
    }

    fn for_keys(&self, put_back: &ShellCommand, changes: &[&ListedChange]) -> Vec<ShellCommand> {
        let keys: BTreeSet<_> = changes.iter().map(|change| &*change.key).collect();
        let command = |name: &[u8], is_prefix: bool| {
            with_key(put_back.clone().args(is_prefix.then_some("--prefix")), printable(name))
        };
        if keys.len() <= COMMANDS_MAX {
            return keys.iter().map(|key| command(key, false)).collect();
        }
        if !self.options.key.is_empty() {
            return vec![with_key(
                put_back.clone().arg("--prefix"),
                TypedKey::new(&self.options.key).argument(),
            )];
        }
        // A shorter prefix would select Kubernetes's objects too.
        let selections = keys.into_iter().map(|key| match kind_of(key, false) {
            prefix @ [_, _, ..] => (prefix, true),
            _ => (key, false),
        });
        BTreeSet::from_iter(selections)
            .into_iter()
            .map(|(name, is_prefix)| command(name, is_prefix))
            .collect()
    }
}
