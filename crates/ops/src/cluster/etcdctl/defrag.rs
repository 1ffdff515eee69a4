//! `defrag`: defragments the given endpoints, whatever their free space.

use super::targets::{query_all, resolve_targets};
use crate::access::cluster::explain;
use crate::cluster::defragment::wait_for_permit;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::options::ConnectOptions;
use rekindle_client::Identity;
use rekindle_protocol::exit::Code;
use std::path::PathBuf;
use std::time::Instant;

/// The options of `rekindle defrag`.
#[derive(Clone, Debug, clap::Args)]
pub struct DefragOptions {
    /// Print the plan and change nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Ignored: like etcdctl, this command does not ask for confirmation.
    #[arg(long, hide = true)]
    pub yes: bool,
    /// Not supported; use etcdutl defrag to defragment a stopped member.
    #[arg(long, hide = true)]
    pub data_dir: Option<PathBuf>,
    /// The connection to the cluster.
    #[command(flatten)]
    pub connect: ConnectOptions,
}

/// Defragments each endpoint, the leader last.
pub fn defrag(context: &Context, options: &DefragOptions) -> Result<(), Failure> {
    if options.data_dir.is_some() {
        return Err(Failure::usage("rekindle defrag works only on running members")
            .remedy("run etcdutl defrag --data-dir DIR to defragment a stopped member"));
    }
    let calls = context.calls()?;
    let targets = resolve_targets(context, &options.connect, &calls)?;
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
        if options.dry_run {
            context.print(&format!("Will defragment etcd member[{}].\n", target.name))?;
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
        context.print(&format!(
            "Finished defragmenting etcd member[{}]. took {took:?}\n",
            target.name
        ))?;
    }
    Ok(())
}
