//! Defragments the members that have much free space, one at a time.

mod history;
mod permit;
mod plan;

pub(crate) use permit::wait_for_permit;

use crate::access::cluster::connect;
use crate::access::discovery::single_cluster_client;
use crate::access::topology::without_proxies;
use crate::cluster::live_keys::{self, LiveKeys, fills_quota};
use crate::runtime::calls::CallRunner;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::error::suggest;
use crate::runtime::options::ConnectOptions;
use crate::runtime::report::{Field, Output, Report};
use crate::runtime::text;
use clap::Args;
use plan::{DefragmentThresholds, ensure_healthy, plan};
use rekindle_capture::snapshot::{Candidate, query_statuses};
use rekindle_client::{Alarm, AlarmKind, Client, Compaction, Error, EtcdFault, Member, Status};
use rekindle_config::parse_bytes;
use rekindle_os::advice;
use rekindle_os::command::ShellCommand;
use rekindle_os::text::escape_controls;
use rekindle_protocol::exit::Code;
use rekindle_protocol::jobs::{DefragmentOutput, MemberSpace};
use serde::Serialize;
use std::num::NonZeroU64;
use std::time::{Duration, Instant};

/// Timeout for the cluster to become healthy after a member is defragmented.
const HEALTHY_TIMEOUT: Duration = Duration::from_secs(120);
/// Interval between health polls.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The inputs of [`defragment`].
#[derive(Clone, Debug, Args)]
pub struct DefragmentOptions {
    /// Minimum free space in a member's database file for the member to be defragmented
    #[arg(long, value_name = "BYTES", value_parser = parse_bytes, default_value = "100MiB")]
    pub free_bytes: NonZeroU64,
    /// Minimum free space as a percentage of the database file; a member is defragmented only if it
    /// also meets --free-bytes
    #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u64).range(0..=100), default_value_t = 45)]
    pub free_percent: u64,
    /// End a NOSPACE alarm: back up the old revisions to the configured archives, discard them,
    /// defragment every member, and clear the alarm
    #[arg(long, conflicts_with_all = ["free_bytes", "free_percent"])]
    pub clear_nospace: bool,
    /// Discard the old revisions even if they cannot be backed up to an archive
    #[arg(long, requires = "clear_nospace")]
    pub allow_history_loss: bool,
    /// Print the plan without defragmenting
    #[arg(long)]
    pub dry_run: bool,
    /// Skip the confirmation prompt
    #[arg(long)]
    pub yes: bool,
    /// The connection to the cluster.
    #[command(flatten)]
    pub connect: ConnectOptions,
}

/// Defragments each member that reaches the thresholds, the leader last.
///
/// # Errors
/// The cluster is or becomes unhealthy, or the user declines or interrupts.
pub fn defragment(context: &Context, options: &DefragmentOptions) -> Result<Output, Failure> {
    let calls = context.calls()?;
    let client =
        calls.wait(connect_all_members(context, connect(context, &options.connect)?.client))?;
    let thresholds = if options.clear_nospace {
        DefragmentThresholds { bytes: 0, percent: 0 }
    } else {
        DefragmentThresholds { bytes: options.free_bytes.get(), percent: options.free_percent }
    };
    if options.clear_nospace {
        if calls.wait(nospace_alarms(&client))?.is_empty() {
            return Err(Failure::refused("the cluster has no NOSPACE alarm")
                .remedy("to defragment only, run the command without --clear-nospace"));
        }
        context.info("Old revisions will be saved to the configured archives, and then discarded. The current value of each key is kept. The NOSPACE alarm will be cleared.");
    }
    let before = query_members(&calls, &client)?;
    let plan = plan(&before, thresholds).map_err(refusal)?;
    let statuses: Vec<_> = before.iter().filter_map(|member| member.status.as_ref().ok()).collect();
    if options.dry_run || plan.order.is_empty() {
        return Ok(result_output(&client, &statuses, &plan.order, &[]));
    }
    if !options.yes {
        context.show(&result_output(&client, &statuses, &plan.order, &[]).text());
        context.confirm("Each member will be unavailable while it is defragmented.")?;
    }
    if options.clear_nospace {
        let header = calls.wait(client.header())?;
        let lacking = history::back_up(context, &client, header)?;
        if !lacking.is_empty() && !options.allow_history_loss {
            return Err(history_refusal(&lacking, options));
        }
        for archive in lacking {
            context.warn(format!("the old revisions were not saved to {archive}"));
        }
        calls.wait(discard_history(&client, header.revision))?;
    }
    let mut done = Vec::new();
    for number in plan.order {
        let Some((member, status)) = client.members().get(number).zip(statuses.get(number)) else {
            continue;
        };
        // The cluster's health may have changed since the plan was made.
        let is_healthy =
            || ensure_healthy(&query_members(&calls, &client)?).map(drop).map_err(refusal);
        let permit = wait_for_permit(context, &calls, member, status.header.into(), is_healthy)?;
        context.info(format!("defragmenting {}", member.endpoint()));
        let started = Instant::now();
        calls.wait(member.defragment()).map_err(|failure| match failure.code {
            Code::Interrupted => {
                let message = format!(
                    "interrupted; {} continues its defragmentation in the background",
                    member.endpoint()
                );
                Failure::new(Code::Interrupted, message).remedy(
                    advice!("run ", suggest::check_cluster(), " to see when the member responds again; the remaining members were not defragmented"),
                )
            }
            _ => failure,
        })?;
        drop(permit);
        let took = started.elapsed();
        let status = wait_until_healthy(&calls, &client, member)?;
        context.info(format!(
            "defragmented {}: database size is {}, took {:.1} s",
            member.endpoint(),
            text::format_bytes(status.db_size),
            took.as_secs_f64()
        ));
        done.push(DefragmentedMember { number, db_size: status.db_size });
    }
    if options.clear_nospace {
        clear_alarms(context, &calls, &client)?;
    }
    let order: Vec<_> = done.iter().map(|member| member.number).collect();
    Ok(result_output(&client, &statuses, &order, &done))
}

/// Clears the NOSPACE alarms of a defragmented cluster, unless the next write would raise one again.
fn clear_alarms(context: &Context, calls: &CallRunner, client: &Client) -> Result<(), Failure> {
    if let Some(status) = calls.wait(fullest_member(client))? {
        let mut message = format!(
            "the current keys alone fill the quota. After defragmentation, the database still \
             uses {}, and the quota is {}",
            text::format_bytes(status.db_size),
            text::format_bytes(status.db_size_quota)
        );
        // The user may lack the permission to read the keys.
        if let Ok(keys) = LiveKeys::scan(context, client) {
            message += &format!(". {keys}");
        }
        if status.db_size >= status.db_size_quota {
            let remedy =
                format!("{}. Then repeat this command to clear the alarm", live_keys::REMEDY);
            return Err(Failure::new(Code::Failed, message).remedy(remedy.as_str()));
        }
        context.warn(format!("{message}. The alarm will return unless you {}", live_keys::REMEDY));
    }
    for alarm in calls.wait(nospace_alarms(client))? {
        calls.wait(client.disarm(alarm))?;
    }
    context
        .info("cleared the NOSPACE alarm. etcd raises it again if a database is still too large");
    Ok(())
}

/// The status of the member with the least room, among those whose database fills its quota.
async fn fullest_member(client: &Client) -> Result<Option<Status>, Error> {
    let mut full = Vec::new();
    for member in client.members() {
        let mut status = member.status().await?;
        if status.db_size_quota == 0 {
            let quota = member.quota_from_metrics(status.header.member_id).await;
            status.db_size_quota = quota.unwrap_or_default();
        }
        if fills_quota(status.db_size, status.db_size_quota) {
            full.push(status);
        }
    }
    Ok(full.into_iter().min_by_key(|status| status.db_size_quota.saturating_sub(status.db_size)))
}

/// The refusal to compact while the `lacking` archives may not have the old revisions.
fn history_refusal(lacking: &[String], options: &DefragmentOptions) -> Failure {
    let save = ShellCommand::rekindle("save").arg("before-compaction-%Y%m%dT%H%M%SZ.db");
    let clear = ShellCommand::rekindle("defragment")
        .args(["--clear-nospace", "--allow-history-loss"])
        .args(options.yes.then_some("--yes"));
    Failure::refused(format!(
        "cannot back up the old revisions, so they were not discarded:\n  {}",
        lacking.join("\n  ")
    ))
    .remedy(advice!(
        "repair the archive, and repeat this command. If the cluster cannot wait, run ",
        save.purpose("keep the old revisions in a file"),
        " to keep the old revisions in a file. Then run ",
        clear.purpose("end the NOSPACE alarm without the archive")
    ))
}

/// Compacts to `revision`, and waits until every member has deleted the old versions.
async fn discard_history(client: &Client, revision: i64) -> Result<(), Error> {
    for member in client.members() {
        // A member answers a repeated compaction when it has finished the first.
        let only = client.only(|endpoint| endpoint == member.endpoint())?;
        match only.compact(revision, Compaction::Finished).await {
            Err(error) if error.etcd_fault() != Some(EtcdFault::Compacted) => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

async fn nospace_alarms(client: &Client) -> Result<Vec<Alarm>, Error> {
    Ok(client.alarms().await?.into_iter().filter(|it| it.kind == AlarmKind::NoSpace).collect())
}

/// One verified endpoint for each member. A member that cannot be checked may be down, and
/// then the quorum is at risk.
async fn connect_all_members(context: &Context, given: Client) -> Result<Client, Failure> {
    let given = without_proxies(context, given, "defragment").await?;
    let client = single_cluster_client(context, given).await?;
    let list = client.member_list().await?;
    client.one_endpoint_each(&list).await.map_err(|missing| {
        if missing.iter().all(|member| list.own_urls(member).next().is_none()) {
            let names: Vec<_> =
                missing.iter().map(|member| escape_controls(&member.name)).collect();
            return refusal(format!(
                "members that share a client URL are not reachable from here: {}",
                names.join(", ")
            ))
            .remedy(
                "list one endpoint for each member in --endpoints, or run `etcdctl defrag` on each \
                 host, one host at a time",
            );
        }
        let missing = missing.iter().map(|member| {
            format!(
                "member {} is unreachable at {}",
                escape_controls(&member.name),
                member.client_urls.join(", ")
            )
        });
        refusal(missing.collect::<Vec<_>>().join("; ")).remedy(
            "start the members that are down. If their advertised URLs are unreachable from this \
             host, list one endpoint for each member in --endpoints or in the configuration",
        )
    })
}

fn query_members(calls: &CallRunner, client: &Client) -> Result<Vec<Candidate>, Failure> {
    calls.wait(async { Ok::<_, Failure>(query_statuses(client).await) })
}

fn refusal(reason: String) -> Failure {
    Failure::refused(format!("cannot defragment the cluster: {reason}"))
        .remedy("fix this problem first; defragmentation requires all members to be healthy")
}

/// Waits until all members respond and have caught up, then returns the status of `member`.
fn wait_until_healthy(
    calls: &CallRunner,
    client: &Client,
    member: &Member,
) -> Result<Status, Failure> {
    let deadline = Instant::now() + HEALTHY_TIMEOUT;
    loop {
        let members = query_members(calls, client)?;
        match ensure_healthy(&members) {
            Ok(_) => break,
            Err(reason) if Instant::now() >= deadline => {
                let message = format!(
                    "the cluster is unhealthy after the defragmentation of {}: {reason}",
                    member.endpoint()
                );
                return Err(Failure::new(Code::Failed, message)
                    .remedy("check the log of this member; no further member was defragmented"));
            }
            Err(_) => std::thread::sleep(POLL_INTERVAL),
        }
    }
    calls.wait(member.status())
}

/// A member after its defragmentation.
struct DefragmentedMember {
    /// The member's index in the client's member list.
    number: usize,
    /// The new size of its database, in bytes.
    db_size: u64,
}

fn result_output(
    client: &Client,
    before: &[&Status],
    order: &[usize],
    done: &[DefragmentedMember],
) -> Output {
    let freed: u64 = done
        .iter()
        .filter_map(|after| Some(before.get(after.number)?.db_size.saturating_sub(after.db_size)))
        .sum();
    let members = client.members().iter().zip(before).enumerate();
    let members = members.map(|(number, (member, status))| MemberSpace {
        endpoint: member.endpoint().to_string(),
        db_size: status.db_size,
        db_size_in_use: status.db_size_in_use,
        db_size_after: done.iter().find(|after| after.number == number).map(|after| after.db_size),
        chosen: order.contains(&number),
    });
    let members = members.collect();
    Output::of(&DefragmentOutput { defragmented: done.len(), freed_bytes: freed, members })
}

impl Report for DefragmentOutput {
    const FIELDS: &'static [Field] =
        &[("defragmented", "Defragmented"), ("freedBytes", "Freed bytes")];

    fn json(&self) -> impl Serialize {
        self
    }

    fn text(&self) -> String {
        let row = |member: &MemberSpace| {
            let result = match member.db_size_after {
                Some(after) => text::format_bytes(after),
                None if member.chosen => "planned".to_owned(),
                None => "not needed".to_owned(),
            };
            let free = text::format_bytes(member.db_size.saturating_sub(member.db_size_in_use));
            vec![member.endpoint.clone(), text::format_bytes(member.db_size), free, result]
        };
        let rows: Vec<_> = self.members.iter().map(row).collect();
        text::table(&["ENDPOINT", "DB SIZE", "FREE", "DEFRAGMENTED"], &rows)
    }

    fn simple(&self) -> String {
        let chosen = self.members.iter().filter(|member| member.chosen).count();
        format!("{chosen}, {}", self.freed_bytes)
    }
}
