//! `rekindle undo`: undoes a deletion in a running cluster.

use clap::Args as ClapArgs;
use rekindle_ops::restore::undo::UndoOptions;

/// Undo a deletion in a running cluster, without downtime.
///
/// Writes the deleted keys back into etcd as they were before the deletion began. Kubernetes objects
/// keep their UIDs, status and owners. A selection includes what was deleted with it: the contents
/// of a namespace, the objects of a CRD, and owned objects. Other keys are not changed. The plan
/// names what else the same incident removed, and prints the command that restores it.
///
/// Without a selection, the command lists the recent deletions and plans the latest. It asks for
/// confirmation before it writes.
#[derive(Debug, ClapArgs)]
pub(crate) struct UndoArgs {
    #[command(flatten)]
    pub options: UndoOptions,
}
