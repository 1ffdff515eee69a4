//! Manual overrides for automatic recovery.

use super::advice::advise;
use super::ledger::Ledger;
use super::local_state::{self, DurableState, auto_recovery, not_configured};
use super::messages::{
    Adoption, ClusterOrigin, DeadDeclaration, DecisionRecord, LedgerContents, LivenessCall,
    Succession,
};
use super::{empty_start, local_member};
use crate::plan::auto_recovery::Epoch;
use crate::plan::recover::Voter;
use crate::remedy::{Action, Host, do_not_intervene};
use rekindle_config::{AutoRecovery, AutoRecoveryHost};
use rekindle_ops::access::cluster::connect;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::options::ConnectOptions;
use rekindle_os::url::authority;
use std::net::{TcpStream, ToSocketAddrs};
use std::time::{Duration, Instant};

const SWITCH_OFF_FIRST: &str =
    "switch the host off first. A host that is declared dead must not accept any more writes";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for an agent's reply. An idle agent reads the shared recovery ledger once a minute.
const REPLY_TIMEOUT: Duration = Duration::from_secs(130);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Reads the shared recovery ledger. Also returns the settings and the current recovery attempt
/// (epoch).
fn open_ledger(
    context: &Context,
) -> Result<(&AutoRecovery, Ledger, LedgerContents, Epoch), Failure> {
    let (cluster, settings) = auto_recovery(context).ok_or_else(not_configured)?;
    let mut ledger = Ledger::open(cluster, settings)?;
    let contents = ledger.read()?;
    let open = contents.to_view(&settings.hosts, None)?.open_epoch();
    Ok((settings, ledger, contents, open))
}

/// `rekindle recover --declare-dead`: records that hosts are permanently off, so that automatic
/// recovery does not wait for their votes.
pub fn declare_dead(
    context: &Context,
    names: &[String],
    reason: &str,
    yes: bool,
) -> Result<(), Failure> {
    let (settings, mut ledger, contents, epoch) = open_ledger(context)?;
    if reason.trim().is_empty() {
        return Err(Failure::usage("--reason must not be empty").remedy(
            "use --reason to explain to other administrators why these hosts are declared dead",
        ));
    }
    for name in names {
        let host = settings.hosts.iter().find(|host| host.name == *name);
        let host = host.ok_or_else(|| {
            Failure::usage(format!(
                "unknown host {name}: it is not in autoRecovery.hosts in the configuration"
            ))
        })?;
        if contents.epoch(epoch).is_some_and(|records| records.has_voted(name)) {
            return Err(Failure::refused(format!(
                "cannot declare {name} dead: it has already reported its data in this recovery \
                 attempt"
            )));
        }
        ensure_unreachable(host)?;
    }
    ensure_no_agent_replies(context, names, settings, &mut ledger, epoch)?;
    let hosts = names.join(", ");
    context.print(&format!(
        "The cluster will continue without the data on {hosts}. etcd must never start with that \
         data again.\nErase etcd's data on {hosts} before you let etcd start there.\nYou can skip \
         this only if that host has autoRecovery configured, and etcd's service runs `rekindle \
         reconfigure` before every start. That command first checks whether the cluster was \
         recovered.\n"
    ))?;
    if !yes {
        context.confirm(&format!("{hosts} will be declared dead (permanently switched off)."))?;
    }
    for name in names {
        ledger.publish(
            &format!("{:05}/dead/{name}", epoch.0),
            &DeadDeclaration { reason: reason.to_owned() },
        )?;
    }
    context.print(&format!(
        "Declared {hosts} dead. The current recovery will continue without {hosts}.\n"
    ))
}

fn ensure_unreachable(host: &AutoRecoveryHost) -> Result<(), Failure> {
    for url in &host.peer_urls {
        let mut addresses = authority(url).to_socket_addrs().map_err(|error| {
            Failure::refused(format!(
                "cannot check whether {} is off: cannot resolve {url}: {error}",
                host.name
            ))
            .remedy("fix name resolution, or use the host's IP address in the configuration")
        })?;
        if addresses.any(|address| TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).is_ok()) {
            return Err(Failure::refused(format!(
                "cannot declare {} dead: {url} still accepts connections",
                host.name
            ))
            .remedy(SWITCH_OFF_FIRST));
        }
    }
    Ok(())
}

/// Asks the hosts through the shared recovery ledger whether they are alive, and refuses if an
/// agent replies. A direct probe is not enough, because this host may be cut off.
fn ensure_no_agent_replies(
    context: &Context,
    names: &[String],
    settings: &AutoRecovery,
    ledger: &mut Ledger,
    epoch: Epoch,
) -> Result<(), Failure> {
    let contents = ledger.read()?;
    let last_call = |contents: &LedgerContents, name: &str| {
        contents.epoch(epoch).and_then(|records| records.last_call(name))
    };
    for name in names {
        let number = last_call(&contents, name).map_or(0, |(number, _)| number + 1);
        ledger.publish(&format!("{:05}/called/{name}/{number:05}", epoch.0), &LivenessCall {})?;
    }
    let timeout = REPLY_TIMEOUT.min(settings.within.0);
    context.info(format!(
        "checking that no Rekindle agent still runs on {} (up to {} s)",
        names.join(", "),
        timeout.as_secs()
    ));
    let until = Instant::now() + timeout;
    while Instant::now() < until {
        std::thread::sleep(POLL_INTERVAL);
        let contents = ledger.read()?;
        let answers =
            |name: &&String| last_call(&contents, name).is_some_and(|(_, answered)| answered);
        if let Some(name) = names.iter().find(answers) {
            return Err(Failure::refused(format!(
                "cannot declare {name} dead: its agent still responds"
            ))
            .remedy(SWITCH_OFF_FIRST));
        }
    }
    Ok(())
}

/// Whether automatic recovery has registered a successor of `cluster`, so that the agents fence its
/// members. If the ledger is unreadable, this host's last knowledge counts, because the storage may
/// be part of the outage.
pub(crate) fn is_superseded(context: &Context, cluster: u64) -> bool {
    if auto_recovery(context).is_none() {
        return false;
    }
    match open_ledger(context) {
        Ok((_, _, contents, _)) => contents.superseded_clusters().contains(&cluster),
        Err(_) if local_state::superseded_clusters(context).contains(&cluster) => true,
        Err(failure) => {
            context.warn(format!(
                "cannot check whether automatic recovery will accept cluster {cluster:x}: {}",
                failure.message
            ));
            false
        }
    }
}

/// The members in `autoRecovery.hosts`, without IDs.
pub(crate) fn configured_members(context: &Context) -> Vec<Voter> {
    let hosts = auto_recovery(context).into_iter().flat_map(|(_, settings)| &settings.hosts);
    hosts
        .map(|host| Voter { id: 0, name: host.name.clone(), peer_urls: host.peer_urls.clone() })
        .collect()
}

/// Registers a manually recovered cluster for automatic recovery. A failure is only a warning.
pub(crate) fn adopt_or_warn(context: &Context, options: &ConnectOptions) {
    if auto_recovery(context).is_none() {
        return;
    }
    if let Err(failure) = adopt(context, options) {
        let adopt = advise(context, &Action::Adopt.into());
        context.warn(format!(
            "cannot register the recovered cluster for automatic recovery: {}. Run {adopt} on a \
             host with a healthy member",
            failure.message
        ));
    }
}

/// `rekindle unattended --adopt`: registers the running cluster as the current one.
pub fn adopt(context: &Context, options: &ConnectOptions) -> Result<(), Failure> {
    let (settings, ledger, contents, epoch) = open_ledger(context)?;
    let local = local_member(context, options)?;
    let client = connect(context, options)?.client;
    let calls = context.calls()?;
    calls.wait(client.linearizable_revision())?;
    let cluster = calls.wait(client.member_list())?.header.cluster_id;
    let is_newest = match contents.successions().next() {
        Some((_, newest)) => newest.cluster == cluster,
        None => contents.clusters().contains(&cluster),
    };
    if is_newest {
        // If etcd started on an empty directory, the administrator now confirms that this was
        // intended.
        empty_start::accept_data(&local.paths.data_dir)?;
        return context.print(&format!(
            "Cluster {cluster:x} is already registered for automatic recovery.\n"
        ));
    }
    // A cluster that started empty may reuse the ID of an earlier cluster.
    let is_emptied = DurableState::load(context)?.emptied.is_some();
    let is_known = contents.origin(cluster) != ClusterOrigin::Unknown;
    if is_known && !is_emptied && contents.successions().next().is_some() {
        let remedy = remedy![
            "stop the members of the old cluster (",
            Action::Check,
            " lists them), then run ",
            Action::ReplaceOther.on(Host::OfMember),
            " on their hosts to join the current cluster"
        ];
        return Err(Failure::refused(format!(
            "cannot adopt cluster {cluster:x}: a recovery has replaced it with a newer cluster"
        ))
        .remedy(advise(context, &remedy)));
    }
    let is_fenced = |host: &AutoRecoveryHost| {
        contents.epoch(epoch).is_some_and(|records| records.has_voted(&host.name))
    };
    if let Some(host) = settings.hosts.iter().find(|host| is_fenced(host)) {
        return Err(Failure::refused(format!(
            "cannot adopt the cluster: {} is already taking part in an automatic recovery attempt",
            host.name
        ))
        .remedy(advise(context, &do_not_intervene())));
    }
    let mut replaces = contents.clusters();
    replaces.remove(&cluster);
    let members = settings.hosts.iter().map(|host| host.name.clone()).collect();
    let succession = Succession { cluster, replaces: replaces.clone() };
    let adopted = Adoption { members, succession };
    match ledger.publish(&format!("{:05}/decision", epoch.0), &DecisionRecord::Adopted(adopted))? {
        true => {
            local_state::remember_superseded(context, &replaces);
            empty_start::accept_data(&local.paths.data_dir)?;
            context.print(&format!(
                "{}: automatic recovery stays enabled, now with the ID of the recovered cluster \
                 ({cluster:x}).\n",
                local.name
            ))
        }
        false => Err(Failure::refused(
            "cannot adopt the cluster: another host has just recorded a different recovery \
             decision",
        )
        .remedy(advise(context, &remedy!["run ", Action::Check, " to see the current state"]))),
    }
}
