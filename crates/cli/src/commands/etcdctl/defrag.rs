//! `defrag`: defragments the given endpoints, whatever their free space.

use super::targets::{query_all, resolve_targets};
use crate::args::ENVIRONMENT_HELP;
use crate::output::print;
use clap::Args as ClapArgs;
use rekindle_client::Identity;
use rekindle_ops::access::cluster::explain;
use rekindle_ops::context::Context;
use rekindle_ops::defragment::wait_for_permit;
use rekindle_ops::error::Failure;
use rekindle_ops::options::ConnectOptions;
use rekindle_protocol::exit::Code;
use std::path::PathBuf;
use std::time::Instant;

/// Defragment the members at the given endpoints, as etcdctl does.
///
/// A member serves no requests while it is defragmented. Members are defragmented one at a time,
/// the leader last. Nothing starts unless every endpoint answers, and the first failure stops the
/// run. A member that is sending a snapshot is waited for. `rekindle defragment` selects the members
/// that need it and waits for each to catch up.
#[derive(Debug, ClapArgs)]
#[command(after_help = ENVIRONMENT_HELP)]
pub(crate) struct DefragArgs {
    /// Print the plan and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Ignored: like etcdctl, this command does not ask for confirmation.
    #[arg(long, hide = true)]
    yes: bool,
    /// Not supported; use etcdutl defrag to defragment a stopped member.
    #[arg(long, hide = true)]
    data_dir: Option<PathBuf>,
    #[command(flatten)]
    connect: ConnectOptions,
}

pub(crate) fn defrag(context: &Context, args: &DefragArgs) -> Result<(), Failure> {
    if args.data_dir.is_some() {
        return Err(Failure::usage("rekindle defrag works only on running members")
            .remedy("run etcdutl defrag --data-dir DIR to defragment a stopped member"));
    }
    let calls = context.calls()?;
    let targets = resolve_targets(context, &args.connect, &calls)?;
    let statuses = query_all(&calls, &targets, async |member| member.status().await)?;
    let mut plan = Vec::new();
    for (target, status) in targets.iter().zip(statuses) {
        let status = status.map_err(|error| explain(error).append("no member was defragmented"))?;
        let id = Identity::from(status.header);
        if plan.iter().all(|(_, planned, _)| *planned != id) {
            plan.push((status.leader == status.header.member_id, id, target));
        }
    }
    plan.sort_by_key(|(is_leader, ..)| *is_leader);
    for (_, id, target) in plan {
        if args.dry_run {
            print(&format!("Will defragment etcd member[{}].\n", target.name))?;
            continue;
        }
        let _permit = wait_for_permit(context, &calls, &target.member, id, || Ok(()))?;
        let began = Instant::now();
        calls.wait(target.member.defragment()).map_err(|mut failure| {
            if failure.code == Code::Interrupted {
                failure.message = format!("interrupted; {} continues to defragment", target.name);
            }
            failure
        })?;
        let took = began.elapsed();
        print(&format!("Finished defragmenting etcd member[{}]. took {took:?}\n", target.name))?;
    }
    Ok(())
}
