//! Names the routine deletions that `undo` leaves out, because one of them may be the user's loss.

use super::report::display_name;
use super::{TIME_SHIFT_MS, UndoOptions};
use crate::inspect::browse::objects::parse_resource_args;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::text::count;
use crate::runtime::time::format_time;
use rekindle_archive::format::header::Moment;
use rekindle_browse::printable;
use rekindle_browse::undo::Deletion;
use rekindle_k8s::ObjectKey;
use rekindle_os::advice;
use rekindle_os::command::ShellCommand;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of deletions that get a line each.
const LINES_MAX: usize = 20;
/// Maximum number of objects that one command names. It selects more by their types.
const NAMES_MAX: usize = 10;

/// What one command can select.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Scope<'a> {
    Namespace(Option<&'a String>),
    Prefix(&'a [u8]),
}

impl<'a> Scope<'a> {
    fn of(deletion: &'a Deletion) -> Self {
        match (&deletion.name, deletion.kind()) {
            (Some(name), _) => Self::Namespace(name.namespace.as_ref()),
            (None, []) => Self::Prefix(&deletion.key),
            (None, prefix) => Self::Prefix(prefix),
        }
    }
}

/// Routine deletions, in revision order.
pub(super) struct Routine<'a> {
    pub context: &'a Context,
    pub options: &'a UndoOptions,
    pub deletions: &'a [Deletion],
}

impl Routine<'_> {
    /// The commands that undo the deletions.
    pub(super) fn commands(&self) -> Vec<ShellCommand> {
        let mut scopes: BTreeMap<_, Vec<_>> = BTreeMap::new();
        self.deletions.iter().for_each(|it| scopes.entry(Scope::of(it)).or_default().push(it));
        let command = |(scope, own): (Scope<'_>, Vec<&Deletion>)| {
            let undo = ShellCommand::rekindle("undo").location(self.options.source.display());
            let undo = match scope {
                Scope::Prefix(prefix) => undo.flag("--prefix", printable(prefix)),
                Scope::Namespace(namespace) => undo
                    .args(selectors(&Vec::from_iter(own.iter().flat_map(|it| &it.name))))
                    .optional_flag("--namespace", namespace),
            };
            let times = || own.iter().map(|it| it.at);
            let undo = undo
                .flag("--since", format_time(Moment(times().min()?)))
                .flag("--until", format_time(Moment(times().max()?.saturating_add(TIME_SHIFT_MS))))
                .args(self.options.skip_gc_reset.then_some("--skip-gc-reset"));
            Some(self.options.with_decoding(self.context, undo))
        };
        scopes.into_iter().filter_map(command).collect()
    }

    /// One line for each of the latest deletions.
    fn lines(&self) -> String {
        let hidden = self.deletions.len().saturating_sub(LINES_MAX);
        let line = |it: &Deletion| {
            let name = display_name(&it.key, it.name.as_ref());
            format!("\n  {}  {name}", format_time(Moment(it.at)))
        };
        let earlier = (hidden > 0).then(|| format!("\n  ({})", count(hidden, "earlier deletion")));
        earlier.into_iter().chain(self.deletions.iter().skip(hidden).map(line)).collect()
    }

    /// The part of the plan and the result for the deletions during the incident.
    pub(super) fn text(&self) -> String {
        if self.deletions.is_empty() {
            return String::new();
        }
        let commands = self.commands().into_iter().take(LINES_MAX);
        format!(
            "Not restored: {} at the same time looked routine.{}\nIf you need these too, run:\n{}",
            count(self.deletions.len(), "deletion"),
            self.lines(),
            String::from_iter(commands.map(|it| format!("  {}\n", self.context.shorten(&it))))
        )
    }

    /// The refusal for a selection that has no other deletions. `None` if there are no deletions.
    pub(super) fn refusal(&self) -> Option<Failure> {
        let latest = std::slice::from_ref(self.deletions.last()?);
        let example = Routine { deletions: latest, ..*self }.commands().pop()?;
        let message = format!(
            "only routine deletions match, so nothing was restored. Objects or keys like these are \
             deleted and replaced all the time:{}",
            self.lines()
        );
        Some(Failure::refused(message).remedy(advice!(
            "to look for an earlier deletion, add --until TIME. To undo a routine one, give its \
             name, its type or a --prefix. For the latest, run ",
            example.purpose("undo the latest routine deletion")
        )))
    }
}

/// The arguments that select these objects by name, or else by type.
fn selectors(names: &[&ObjectKey]) -> Vec<String> {
    let objects = BTreeSet::from_iter(names.iter().map(|name| name.kubectl_name()));
    let is_valid = |object: &String| parse_resource_args(&[object.into()]).is_some();
    if objects.len() <= NAMES_MAX && objects.iter().all(is_valid) {
        return Vec::from_iter(objects);
    }
    let types = BTreeSet::from_iter(objects.iter().filter_map(|it| it.split('/').next()));
    vec![Vec::from_iter(types).join(",")]
}
