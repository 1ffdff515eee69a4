//! `rekindle defragment`: defragments members with much free space, one at a time.

use crate::args::{ConnectArgs, OutputArgs};
use crate::ops::access::cluster::connect;
use crate::ops::access::discovery::single_cluster_client;
use crate::ops::access::store::parse_bytes;
use crate::ops::calls::CallRunner;
use crate::ops::defragment::{DefragmentThresholds, ensure_healthy, plan, unused_bytes};
use crate::ops::error::Failure;
use crate::ops::text;
use crate::output::Output;
use crate::terminal::{self, confirm};
use clap::Args as ClapArgs;
use rekindle_capture::snapshot::query_statuses;
use rekindle_client::{Client, Member, Status};
use rekindle_protocol::exit::Code;
use serde_json::{Value, json};
use std::num::NonZeroU64;
use std::time::{Duration, Instant};

/// Timeout for the cluster to become healthy after a member is defragmented.
const HEALTHY_TIMEOUT: Duration = Duration::from_secs(120);
/// Interval between health polls.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Defragment members whose database files contain much free space
///
/// A member cannot serve requests while it is defragmented, so members are processed one at a time,
/// and the leader last. Each step starts only if all members are reachable, consistent and up to
/// date. The command stops if a member does not become healthy again. It covers all members in the
/// cluster's member list.
#[derive(Debug, ClapArgs)]
pub(crate) struct DefragmentArgs {
    /// Minimum free space in a member's database file for the member to be defragmented
    #[arg(long, value_name = "BYTES", value_parser = parse_bytes, default_value = "100MiB")]
    pub free_bytes: NonZeroU64,
    /// Minimum free space as a percentage of the database file; a member is defragmented only if it
    /// also meets --free-bytes
    #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u64).range(0..=100), default_value_t = 45)]
    pub free_percent: u64,
    /// Print the plan without defragmenting
    #[arg(long)]
    pub dry_run: bool,
    /// Skip the confirmation prompt
    #[arg(long)]
    pub yes: bool,
    #[command(flatten)]
    pub connect: ConnectArgs,
    #[command(flatten)]
    pub output: OutputArgs,
}

pub(crate) fn run(args: &DefragmentArgs) -> Result<(), Failure> {
    let calls = CallRunner::new(terminal::stop_flag()?)?;
    let client = calls.wait(connect_all_members(connect(&args.connect)?.client))?;
    let worth = DefragmentThresholds { bytes: args.free_bytes.get(), percent: args.free_percent };
    let before = query_members(&calls, &client)?;
    let plan = plan(&before, worth).map_err(refusal)?;
    let statuses: Vec<_> = before.iter().filter_map(|it| it.status.as_ref().ok()).collect();
    if args.dry_run || plan.order.is_empty() {
        return result_output(&client, &statuses, &plan.order, &[]).print(args.output.format());
    }
    if !args.yes {
        eprint!("{}", result_output(&client, &statuses, &plan.order, &[]).text);
        confirm("Each member will be unavailable while it is defragmented.")?;
    }
    let mut done = Vec::new();
    for number in plan.order {
        let Some(member) = client.members().get(number) else { continue };
        if !done.is_empty() {
            // The cluster's health may have changed since the plan was made.
            ensure_healthy(&query_members(&calls, &client)?).map_err(refusal)?;
        }
        eprintln!("defragmenting {}", member.endpoint());
        let began = Instant::now();
        calls.wait(member.defragment()).map_err(|failure| match failure.code {
            Code::Interrupted => {
                let message = format!(
                    "interrupted; {} continues its defragmentation in the background",
                    member.endpoint()
                );
                Failure::new(Code::Interrupted, message).remedy(
                    "run etcdctl endpoint status to see when the member responds again; the \
                     remaining members were not defragmented",
                )
            }
            _ => failure,
        })?;
        let took = began.elapsed();
        let status = wait_until_healthy(&calls, &client, member)?;
        eprintln!(
            "defragmented {}: database size is {}, took {:.1} s",
            member.endpoint(),
            text::format_bytes(status.db_size),
            took.as_secs_f64()
        );
        done.push((number, status, took));
    }
    let order: Vec<_> = done.iter().map(|(number, ..)| *number).collect();
    result_output(&client, &statuses, &order, &done).print(args.output.format())
}

/// One verified endpoint for each member. A member that cannot be checked may be down, and then the quorum is at risk.
async fn connect_all_members(given: Client) -> Result<Client, Failure> {
    let client = single_cluster_client(given).await?;
    let list = client.member_list().await?;
    client.one_endpoint_each(&list).await.map_err(|missing| {
        let missing = missing.iter().map(|member| {
            format!("member {} is unreachable at {}", member.name, member.client_urls.join(", "))
        });
        refusal(missing.collect::<Vec<_>>().join("; ")).remedy(
            "start the members that are down; if their advertised URLs are unreachable from this \
             host, list one endpoint for each member in --endpoints or in the configuration",
        )
    })
}

fn query_members(
    calls: &CallRunner,
    client: &Client,
) -> Result<Vec<rekindle_capture::snapshot::Candidate>, Failure> {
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
    let until = Instant::now() + HEALTHY_TIMEOUT;
    loop {
        let seen = query_members(calls, client)?;
        match ensure_healthy(&seen) {
            Ok(_) => break,
            Err(reason) if Instant::now() >= until => {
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

type DefragmentedMember = (usize, Status, Duration);

fn result_output(
    client: &Client,
    before: &[&Status],
    order: &[usize],
    done: &[DefragmentedMember],
) -> Output {
    let freed: u64 = done
        .iter()
        .filter_map(|(number, after, _)| {
            Some(before.get(*number)?.db_size.saturating_sub(after.db_size))
        })
        .sum();
    let mut out = Output { simple: format!("{}, {freed}", order.len()), ..Output::default() };
    out.add("defragmented", "Defragmented", done.len());
    out.add("freedBytes", "Freed bytes", freed);
    let (mut rows, mut all) = (Vec::<Vec<String>>::new(), Vec::<Value>::new());
    for (number, (member, status)) in client.members().iter().zip(before).enumerate() {
        let after = done.iter().find(|(it, ..)| *it == number).map(|(_, after, _)| after.db_size);
        let fate = match (after, order.contains(&number)) {
            (Some(after), _) => text::format_bytes(after),
            (None, true) => "planned".to_owned(),
            (None, false) => "not needed".to_owned(),
        };
        all.push(json!({
            "endpoint": member.endpoint().to_string(), "dbSize": status.db_size,
            "dbSizeInUse": status.db_size_in_use, "dbSizeAfter": after,
            "chosen": order.contains(&number),
        }));
        let size = text::format_bytes(status.db_size);
        rows.push(vec![
            member.endpoint().to_string(),
            size,
            text::format_bytes(unused_bytes(status)),
            fate,
        ]);
    }
    out.json.insert("members".to_owned(), all.into());
    out.text = text::table(&["ENDPOINT", "DB SIZE", "FREE", "DEFRAGMENTED"], &rows);
    out
}
