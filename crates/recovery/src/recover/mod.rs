//! `rekindle recover`: recovers a whole cluster in the way that loses the least data.

mod offline;
#[cfg(test)]
mod tests;

use crate::advice::{Topic, advise_unobserved};
use crate::auto_recovery;
pub use crate::engine::{
    DataOptions, HostOptions, InterruptedOptions, LostMemberOptions, OfflineOptions,
    RecoverOptions, RecoveryReport,
};
use crate::engine::{Goal, Intent, RealWorld, recall};
use crate::remedy::do_not_intervene;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::time;
use rekindle_ops::runtime::ui::STANDARD_STREAM;

/// Inspects the hosts and the backup, prints a plan, and recovers the cluster after confirmation. With
/// `prints_report`, nothing is printed to standard output.
///
/// # Errors
/// The recovery is unsafe, is declined, or fails. The failure says whether it was rolled back, or how to
/// resume it.
pub fn recover(
    context: &Context,
    options: &RecoverOptions,
    prints_report: bool,
) -> Result<RecoveryReport, Failure> {
    if options.source.as_ref().is_some_and(|it| it.as_os_str() == STANDARD_STREAM) {
        return Err(Failure::usage(
            "cannot recover from standard input, because an interrupted recovery must be able to \
             read the snapshot again",
        )
        .remedy("write the snapshot to a file, and specify that file"));
    }
    if prints_report && (options.offline.members.is_some() || !options.lost.declare_dead.is_empty())
    {
        return Err(Failure::usage("--members and --declare-dead print only text")
            .remedy("remove --write-out"));
    }
    let given = (context.clone(), Goal { options: options.clone(), ..Goal::default() });
    let (context, goal) = recall(context, options)?.unwrap_or(given);
    let mut options = goal.options.clone().with_configured_bump(&context)?;
    if let Some(directory) = &options.offline.members {
        return offline::write_member_dirs(&context, &options, directory)
            .map(|()| RecoveryReport::default());
    }
    if !options.lost.declare_dead.is_empty() {
        let reason = options.lost.reason.as_deref().unwrap_or_default();
        let declared =
            auto_recovery::declare_dead(&context, &options.lost.declare_dead, reason, options.yes);
        return declared.map(|()| RecoveryReport::default());
    }
    let id = options.interrupted.id.clone().unwrap_or_else(|| time::new_operation_id("recover-"));
    if id.starts_with(auto_recovery::FENCE_PREFIX) {
        let message = format!(
            "{id} is an automatic recovery that the agents coordinate, so it cannot be resumed or rolled \
             back manually"
        );
        let RecoverOptions { connect, member, .. } = &options;
        let remedy = advise_unobserved(
            &context,
            connect,
            member,
            Vec::new(),
            &do_not_intervene(),
            Topic::default(),
        );
        return Err(Failure::refused(message).remedy(remedy));
    }
    let unless_newer = options.data.unless_newer;
    options.data.from.take_if(|from| from == "backup" && unless_newer);
    if options.copy && options.data.from.get_or_insert_with(|| "backup".to_owned()) != "backup" {
        return Err(Failure::usage(
            "--copy always restores from a backup, so --from cannot select another source",
        )
        .remedy("remove --from"));
    }
    let intent = if options.interrupted.rollback { Intent::Rollback } else { Intent::Recover };
    RealWorld::recover(&context, Goal { intent, id, options, prints_report, ..goal })
}
