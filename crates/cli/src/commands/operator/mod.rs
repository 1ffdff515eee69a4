//! `rekindle operator`: runs the Kubernetes operator and prints its manifests.

mod discovery;
mod pod;
mod restore;
mod restore_job;
mod run_now;

use crate::logging::{self, LogFormat, Mode};
use crate::output::print;
use crate::terminal::stop_flag;
use clap::{Args as ClapArgs, Subcommand};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::{Client, Config};
use rekindle_agent::log::{Level, Log, LogLine};
use rekindle_k8s::to_yaml;
use rekindle_operator::controller::{Dashboard, Lease, run_controller};
use rekindle_operator::manifests::{manifests, monitoring, restore_rights};
use rekindle_operator::settings::{Settings, Volume};
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_protocol::exit::Code;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Default namespace of the operator.
const DEFAULT_NAMESPACE: &str = "rekindle";
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Manage etcd backups with Kubernetes resources.
///
/// Install the operator with `rekindle operator manifests | kubectl apply --server-side -f -`, then
/// create an EtcdBackupConfiguration. Without a subcommand, this command runs the operator, which
/// deploys agents for the configurations in its namespace. The agents keep running when the
/// operator stops.
#[derive(Debug, ClapArgs)]
#[command(subcommand_negates_reqs = true, args_conflicts_with_subcommands = true)]
pub(crate) struct OperatorArgs {
    #[command(subcommand)]
    pub command: Option<OperatorCommand>,
    /// Namespace to watch for configurations [default: POD_NAMESPACE, otherwise rekindle]
    #[arg(long, value_name = "NAME")]
    pub namespace: Option<String>,
    /// Container image for the agents [default: REKINDLE_IMAGE]
    #[arg(long)]
    pub image: Option<String>,
    /// Kubeconfig file for the Kubernetes API [default: KUBECONFIG, ~/.kube/config, or the pod's
    /// service account]
    #[arg(long, value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,
    /// Address on which to serve the combined dashboard and metrics of all agents, such as
    /// 0.0.0.0:8379.
    #[arg(long, value_name = "ADDRESS")]
    pub listen: Option<SocketAddr>,
    /// On the operator's first start in the namespace, create a default configuration: a snapshot
    /// every 6 hours on each control-plane node, kept in /var/backups/etcd for 7 days.
    #[arg(long)]
    pub first_configuration: bool,
    #[command(flatten)]
    pub volume: VolumeArgs,
    /// Format of the log lines.
    #[arg(long, value_enum, value_name = "FORMAT", default_value_t)]
    pub log_format: LogFormat,
}

/// Persistent storage for the agents that back up external etcd clusters.
#[derive(Debug, Default, ClapArgs)]
pub(crate) struct VolumeArgs {
    /// Size of a persistent volume for each agent that backs up external etcd clusters, such as
    /// 20Gi.
    ///
    /// An agent handles up to 20 clusters. For each cluster, allow the size of its database plus up
    /// to 2 GiB of buffered changes. Without a volume, a new pod starts with no state: its next
    /// base backup is written in full, and starts a new timeline if the archive is encrypted.
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    pub agent_volume: Option<String>,
    /// Storage class of the agent volumes [default: the cluster's default storage class]
    #[arg(long, value_name = "NAME", requires = "agent_volume")]
    pub agent_storage_class: Option<String>,
}

/// Converts a volume size to a Kubernetes quantity. The API server would reject any other form, and
/// the agents would wait for their volume forever.
fn parse_size(text: &str) -> Result<String, String> {
    let bytes = rekindle_config::Bytes(rekindle_config::parse_bytes(text)?);
    let unit = text.trim_start_matches(|it: char| it.is_ascii_digit());
    if ["", "Ki", "Mi", "Gi", "Ti", "Pi", "k", "M", "G", "T", "P"].contains(&unit) {
        return Ok(text.to_owned());
    }
    Ok(bytes.to_string().replace('B', ""))
}

/// Validates the name of a namespace. `kubectl` would apply an empty name to its current namespace.
fn parse_namespace(text: &str) -> Result<String, String> {
    let is_allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
    let is_label = (1..=63).contains(&text.len()) && text.bytes().all(is_allowed);
    match is_label && text.trim_matches('-') == text {
        true => Ok(text.to_owned()),
        false => Err("expected one namespace, of lowercase letters, digits and hyphens".to_owned()),
    }
}

impl VolumeArgs {
    fn volume(&self) -> Option<Volume> {
        let size = self.agent_volume.clone()?;
        Some(Volume { size, class: self.agent_storage_class.clone() })
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum OperatorCommand {
    Manifests(ManifestsArgs),
    /// Take an on-demand backup through the operator, and wait for the result.
    Backup(run_now::RunNowArgs),
    /// Run an on-demand drill (test restore) through the operator, and wait for the result.
    Drill(run_now::RunNowArgs),
    Restore(restore::RestoreArgs),
    #[command(hide = true)]
    Pod(pod::PodArgs),
    /// Find the node's etcd inside a pod that the operator created.
    #[command(hide = true)]
    Discovery {
        /// Do nothing. The DaemonSets of version 0.4 have a container with this flag.
        #[arg(long, hide = true)]
        compare: bool,
    },
    #[command(hide = true)]
    RestoreJob(restore_job::RestoreJobArgs),
}

/// Print the manifests that install the operator: the CRDs, the Deployment and its RBAC rules.
#[derive(Debug, ClapArgs)]
pub(crate) struct ManifestsArgs {
    /// Namespace for the operator and its configurations.
    #[arg(long, value_name = "NAME", default_value = DEFAULT_NAMESPACE)]
    pub namespace: String,
    /// Container image for the operator and the agents.
    #[arg(long, default_value = concat!("rekindle:", env!("CARGO_PKG_VERSION")))]
    pub image: String,
    /// Let the operator create a default configuration on its first start: a snapshot every 6 hours
    /// on each control-plane node, kept in /var/backups/etcd for 7 days.
    #[arg(long)]
    pub first_configuration: bool,
    #[command(flatten)]
    pub volume: VolumeArgs,
    /// Allow the operator to restore StatefulSets in this namespace, which must exist. Repeat the
    /// flag for several namespaces.
    ///
    /// Anyone who can create an EtcdRestore can then replace the data of etcd in that namespace.
    /// The operator's own namespace is always allowed.
    #[arg(long, value_name = "NAME", value_parser = parse_namespace, conflicts_with = "monitoring")]
    pub restore_namespace: Vec<String>,
    /// Print the monitoring manifests instead: a ServiceMonitor, a PrometheusRule and a ConfigMap
    /// with the Grafana dashboard.
    #[arg(long)]
    pub monitoring: bool,
}

pub(crate) fn run(context: &Context, args: &OperatorArgs) -> Result<(), Failure> {
    match &args.command {
        None => run_operator(args),
        Some(OperatorCommand::Manifests(args)) => print(&render_manifests(args)),
        Some(OperatorCommand::Backup(args)) => run_now::backup(args),
        Some(OperatorCommand::Drill(args)) => run_now::drill(args),
        Some(OperatorCommand::Restore(args)) => restore::run(context, args),
        Some(OperatorCommand::Discovery { compare: false }) => discovery::run(),
        Some(OperatorCommand::Discovery { compare: true }) => Ok(()),
        Some(OperatorCommand::Pod(args)) => pod::run(context, args),
        Some(OperatorCommand::RestoreJob(args)) => restore_job::run(context, args),
    }
}

/// Renders the manifests as YAML. With default arguments, the result is
/// `dist/kubernetes/rekindle.yaml`.
fn render_manifests(args: &ManifestsArgs) -> String {
    let (namespace, image) = (args.namespace.clone(), args.image.clone());
    let (begins, volume) = (args.first_configuration, args.volume.volume());
    let settings = Settings { namespace, image, creates_default: begins, volume };
    let mut documents = match args.monitoring {
        true => monitoring(&settings),
        false => manifests(&settings),
    };
    let mut granted = BTreeSet::from([&args.namespace]);
    for namespace in args.restore_namespace.iter().filter(|name| granted.insert(*name)) {
        documents.extend(restore_rights(&settings, namespace));
    }
    documents.iter().map(to_yaml).collect::<Vec<_>>().join("---\n")
}

fn run_operator(args: &OperatorArgs) -> Result<(), Failure> {
    let env = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    let image = args.image.clone().or_else(|| env("REKINDLE_IMAGE")).ok_or_else(|| {
        Failure::usage("no container image is set for the agents").remedy(
            "pass --image or set REKINDLE_IMAGE; the manifests from `rekindle operator manifests` \
             set this variable",
        )
    })?;
    let namespace = args.namespace.clone().or_else(|| env("POD_NAMESPACE"));
    let namespace = namespace.unwrap_or_else(|| DEFAULT_NAMESPACE.to_owned());
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    // The process ID distinguishes two operators on the same host.
    let process = || format!("{host}-{}", std::process::id());
    let identity = env("POD_NAME").unwrap_or_else(process);
    logging::set_mode(Mode::Service(args.log_format));
    let log: Log = Arc::new(logging::log);
    let stop = stop_flag()?;
    let dashboard =
        args.listen.map(|listen| serve_dashboard(listen, &identity, &log)).transpose()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| {
        Failure::new(Code::Failed, format!("cannot start the async runtime: {error}"))
    })?;
    runtime.block_on(async {
        let client = kube_client(args.kubeconfig.as_deref()).await?;
        let (begins, volume) = (args.first_configuration, args.volume.volume());
        let settings = Settings { namespace, image, creates_default: begins, volume };
        run_as_leader(client, settings, identity, dashboard.as_ref(), log, &stop).await;
        Ok(())
    })
}

fn serve_dashboard(listen: SocketAddr, identity: &str, log: &Log) -> Result<Dashboard, Failure> {
    let served = Dashboard::serve(listen, identity.to_owned(), Arc::clone(log));
    let (dashboard, address) = served.map_err(|error| {
        Failure::new(Code::Failed, format!("cannot listen on {listen}: {error}"))
            .remedy("choose another address with --listen")
    })?;
    let text = format!(
        "serving the dashboard of all agents at http://{address}/ (local connections only)"
    );
    log(LogLine { level: Level::Info, cluster: None, job: None, text });
    Ok(dashboard)
}

/// Runs the controller whenever this operator holds the Lease, until `stop` is set.
async fn run_as_leader(
    client: Client,
    settings: Settings,
    identity: String,
    dashboard: Option<&Dashboard>,
    log: Log,
    stop: &AtomicBool,
) {
    let note = |text: String| log(LogLine { level: Level::Info, cluster: None, job: None, text });
    let mut lease = Lease::new(client.clone(), &settings.namespace, identity.clone());
    note(format!(
        "operator {identity} is waiting for the leader lease in namespace {}",
        settings.namespace
    ));
    loop {
        tokio::select! {
            () = lease.acquire() => {}
            () = wait_for_stop(stop) => return,
        }
        note(format!("operator {identity} acquired the leader lease"));
        tokio::select! {
            () = lease.renew_until_lost() => note("lost the leader lease: another operator holds it, or the \
                                       API server is unreachable".to_owned()),
            () = run_controller(client.clone(), settings.clone(), dashboard, Arc::clone(&log)) => {}
            () = wait_for_stop(stop) => {
                lease.release().await;
                return;
            }
        }
        if let Some(dashboard) = dashboard {
            dashboard.clear();
        }
    }
}

async fn wait_for_stop(stop: &AtomicBool) {
    while !stop.load(Ordering::Relaxed) {
        tokio::time::sleep(STOP_POLL_INTERVAL).await;
    }
}

/// Creates a Kubernetes API client from `kubeconfig`, or from the environment.
async fn kube_client(kubeconfig: Option<&Path>) -> Result<Client, Failure> {
    let _ = rustls::crypto::ring::default_provider().install_default();
    let unusable = |error: &dyn std::fmt::Display| {
        Failure::usage(format!("cannot configure the Kubernetes API client: {error}"))
            .remedy("pass a valid kubeconfig with --kubeconfig FILE")
    };
    let config = match kubeconfig {
        Some(path) => {
            let read = Kubeconfig::read_from(path).map_err(|error| unusable(&error))?;
            let config = Config::from_custom_kubeconfig(read, &KubeConfigOptions::default()).await;
            config.map_err(|error| unusable(&error))?
        }
        None => Config::infer().await.map_err(|error| unusable(&error))?,
    };
    rekindle_ops::access::kubernetes::client(config).map_err(|error| unusable(&error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_of_volumes_are_kubernetes_quantities() {
        for size in ["20Gi", "500Mi", "1", "3T"] {
            assert_eq!(parse_size(size).as_deref(), Ok(size));
        }
        for (size, quantity) in [("1.5GiB", "1536Mi"), ("20 Gi", "20Gi"), ("5KB", "5000")] {
            assert_eq!(parse_size(size).as_deref(), Ok(quantity));
        }
        for nonsense in ["", "Gi", "0Gi", "20XB", "-1Gi", "99999999999999999999Gi"] {
            assert!(parse_size(nonsense).is_err(), "{nonsense}");
        }
    }

    /// `dist/kubernetes` is a kustomize base and must match the program's output.
    #[test]
    fn dist_manifests_are_up_to_date() {
        let kept = include_str!("../../../../../dist/kubernetes/rekindle.yaml");
        let image = concat!("rekindle:", env!("CARGO_PKG_VERSION")).to_owned();
        let namespace = DEFAULT_NAMESPACE.to_owned();
        let volume = VolumeArgs::default();
        let args = ManifestsArgs {
            namespace,
            image,
            first_configuration: false,
            volume,
            restore_namespace: Vec::new(),
            monitoring: false,
        };
        let remedy = "dist/regenerate.sh";
        assert!(kept == render_manifests(&args), "regenerate the manifests: {remedy}");
    }
}
