//! Commands that inspect a keyspace (`keys`, `get`, `history`, `diff`).

use crate::args::OutputArgs;
use crate::output::{print_report, stdout_lines};
use clap::Args as ClapArgs;
use rekindle_ops::inspect::browse::diff::{self, DiffOptions};
use rekindle_ops::inspect::browse::get::{self, GetOptions};
use rekindle_ops::inspect::browse::history::{self, HistoryOptions};
use rekindle_ops::inspect::browse::keys::{self, KeysOptions};
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;

/// List the keys in a snapshot, a stopped member, a restore point or a running cluster.
///
/// With --tree, shows the number of keys and bytes under each prefix. Each key is printed on one
/// line. Control characters are printed as \xNN, and a backslash is doubled. Other commands
/// accept a key in this form.
#[derive(Debug, ClapArgs)]
pub(crate) struct KeysArgs {
    #[command(flatten)]
    pub options: KeysOptions,
    #[command(flatten)]
    pub output: OutputArgs,
}

/// Print keys or Kubernetes objects from a snapshot, a stopped member, a restore point or a running
/// cluster.
///
/// Select objects as in kubectl: `deploy/web -n shop` or `pods -A -l app=web`. The contents of
/// Secrets are hidden unless you pass --show-secrets.
#[derive(Debug, ClapArgs)]
pub(crate) struct GetArgs {
    #[command(flatten)]
    pub options: GetOptions,
    #[command(flatten)]
    pub output: OutputArgs,
}

/// Show every version of a key, or everything that changed in a period.
///
/// The table folds an object's status updates into one line. The other formats list them all.
///
/// Each time is when continuous backup received the change. For a change that was not received
/// live, the time is an estimate ("about") or an upper bound ("before"). A snapshot or a stopped
/// member has only the versions that were not compacted, and no times.
#[derive(Debug, ClapArgs)]
pub(crate) struct HistoryArgs {
    #[command(flatten)]
    pub options: HistoryOptions,
    #[command(flatten)]
    pub output: OutputArgs,
}

/// Compare the keys of two snapshots, stopped members, restore points or running clusters.
///
/// A key is marked + if only B has it, - if only A has it, and ~ if its value or lease differs. A
/// summary groups Kubernetes objects by kind and namespace, and other keys by prefix. For two
/// restore points in the same history of an archive, only the change log between them is read. In
/// that case, a rewritten key counts as changed even if its value is the same.
#[derive(Debug, ClapArgs)]
pub(crate) struct DiffArgs {
    #[command(flatten)]
    pub options: DiffOptions,
    #[command(flatten)]
    pub output: OutputArgs,
}

pub(crate) fn keys(context: &Context, args: &KeysArgs) -> Result<(), Failure> {
    if args.options.tree {
        return print_report(&keys::usage(context, &args.options)?, args.output.format());
    }
    keys::list(context, &args.options, args.output.format(), &mut stdout_lines())
}

pub(crate) fn get(context: &Context, args: &GetArgs) -> Result<(), Failure> {
    get::run(context, &args.options, args.output.format, &mut stdout_lines())
}

pub(crate) fn history(context: &Context, args: &HistoryArgs) -> Result<(), Failure> {
    history::run(context, &args.options, args.output.format(), &mut stdout_lines())
}

pub(crate) fn diff(context: &Context, args: &DiffArgs) -> Result<(), Failure> {
    diff::run(context, &args.options, args.output.format(), &mut stdout_lines())
}
