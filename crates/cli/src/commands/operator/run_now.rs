//! `kubectl rekindle backup` and `drill`: creates an `EtcdBackup` or `EtcdDrill` and waits for its
//! result.

use super::{DEFAULT_NAMESPACE, kube_client};
use crate::output::print;
use crate::terminal::stop_flag;
use clap::Args as ClapArgs;
use kube::api::{ListParams, ObjectMeta, PostParams};
use kube::{Api, Client, Resource, ResourceExt};
use rekindle_config::parse_duration;
use rekindle_operator::resources::{
    EtcdBackup, EtcdBackupConfiguration, EtcdBackupSpec, EtcdDrill, EtcdDrillSpec, Phase, RunStatus,
};
use rekindle_operator::workloads::MANAGER;
use rekindle_ops::runtime::calls::CallRunner;
use rekindle_ops::runtime::error::Failure;
use rekindle_os::command::ShellCommand;
use rekindle_protocol::exit::Code;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fmt::Debug;
use std::path::PathBuf;
use std::time::{Duration, Instant};

pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Time for which the CRD's default status is not shown. Every resource has it for a moment after its
/// creation.
pub(super) const UNHANDLED_GRACE_PERIOD: Duration = Duration::from_secs(10);

/// Run a job on the operator's agents now, and wait for the result.
#[derive(Debug, ClapArgs)]
pub(crate) struct RunNowArgs {
    /// Name of the EtcdBackupConfiguration [default: the only configuration in the namespace]
    pub configuration: Option<String>,
    /// Namespace of the EtcdBackupConfiguration.
    #[arg(long, short, value_name = "NAME", default_value = DEFAULT_NAMESPACE)]
    pub namespace: String,
    /// Kubeconfig file for the Kubernetes API [default: KUBECONFIG, or ~/.kube/config]
    #[arg(long, value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,
    /// Create the request and exit without waiting for the result.
    #[arg(long)]
    pub no_wait: bool,
    /// Maximum time to wait for the result.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "10m")]
    pub timeout: Duration,
}

pub(super) fn backup(args: &RunNowArgs) -> Result<(), Failure> {
    let make = |metadata, configuration| {
        let spec = EtcdBackupSpec { configuration, ..Default::default() };
        EtcdBackup { metadata, spec, status: None }
    };
    request_run(args, make, |it| it.status.clone())
}

pub(super) fn drill(args: &RunNowArgs) -> Result<(), Failure> {
    let make = |metadata, configuration| {
        let spec = EtcdDrillSpec { configuration, ttl_seconds_after_finished: None };
        EtcdDrill { metadata, spec, status: None }
    };
    request_run(args, make, |it| it.status.clone())
}

fn request_run<K>(
    args: &RunNowArgs,
    make: impl FnOnce(ObjectMeta, String) -> K,
    status: impl Fn(&K) -> Option<RunStatus>,
) -> Result<(), Failure>
where
    K: Resource<DynamicType = (), Scope = kube::core::NamespaceResourceScope>,
    K: Clone + Debug + Serialize + DeserializeOwned,
{
    let calls = CallRunner::new(stop_flag()?)?;
    let client = calls.wait(kube_client(args.kubeconfig.as_deref()))?;
    let configuration = match &args.configuration {
        Some(name) => name.clone(),
        None => calls.wait(find_only_configuration(client.clone(), &args.namespace))?,
    };
    let metadata =
        ObjectMeta { generate_name: Some(format!("{configuration}-")), ..ObjectMeta::default() };
    let api: Api<K> = Api::namespaced(client, &args.namespace);
    let object = make(metadata, configuration);
    let made = calls
        .wait(async { api.create(&PostParams::default(), &object).await.map_err(api_failure) })?;
    let name = made.name_any();
    print(&format!("{} {name} created\n", K::kind(&())))?;
    if args.no_wait {
        return Ok(());
    }
    let started = Instant::now();
    let until = started + args.timeout;
    let mut last = String::new();
    loop {
        let now = calls.wait(async { api.get(&name).await.map_err(api_failure) })?;
        let status = status(&now).unwrap_or_default();
        let is_shown = is_handled(now.meta()) || started.elapsed() >= UNHANDLED_GRACE_PERIOD;
        if is_shown && status.message != last {
            print(&format!("{}\n", status.message))?;
            last.clone_from(&status.message);
        }
        match status.phase {
            Phase::Done => return print(&status_table(&status)),
            Phase::Failed => return Err(Failure::new(Code::Failed, status.message)),
            Phase::Waiting | Phase::Running if Instant::now() >= until => {
                let kind = K::kind(&()).to_lowercase();
                let message = format!("timed out waiting for {name} to finish: {last}");
                return Err(Failure::new(Code::Transient, message).remedy(format!(
                    "check the request later (it was not cancelled): {}",
                    ShellCommand::new("kubectl")
                        .flag("-n", &args.namespace)
                        .arg("describe")
                        .arg(kind)
                        .arg(&name)
                )));
            }
            Phase::Waiting | Phase::Running => {}
        }
        calls.sleep(POLL_INTERVAL)?;
    }
}

fn status_table(status: &RunStatus) -> String {
    let line = |run: &rekindle_operator::resources::Run| {
        let revision = || run.revision.map(|revision| format!("revision {revision}"));
        let made = run.file_name.clone().or_else(revision).unwrap_or_default();
        format!("{}  {}  {}  {made}\n", run.node, run.job, run.result)
    };
    status.records.iter().map(line).collect()
}

async fn find_only_configuration(client: Client, namespace: &str) -> Result<String, Failure> {
    let api: Api<EtcdBackupConfiguration> = Api::namespaced(client, namespace);
    let found = api.list(&ListParams::default()).await.map_err(api_failure)?;
    match &found.items[..] {
        [only] => Ok(only.name_any()),
        [] => Err(Failure::new(
            Code::NotFound,
            format!("no EtcdBackupConfiguration found in namespace {namespace}"),
        )
        .remedy("select another namespace with --namespace")),
        _ => Err(Failure::usage("the namespace has more than one EtcdBackupConfiguration")
            .remedy("pass the name of one configuration as an argument")),
    }
}

pub(super) fn api_failure(error: kube::Error) -> Failure {
    match error {
        kube::Error::Api(answer) if answer.code == 404 => {
            Failure::new(Code::NotFound, answer.message.clone()).remedy(
                "install the operator: rekindle operator manifests | kubectl apply --server-side \
                 -f -",
            )
        }
        kube::Error::Api(answer) => Failure::refused(answer.message.clone()),
        error => Failure::new(
            Code::Transient,
            format!("cannot reach the Kubernetes API server: {error}"),
        ),
    }
}

/// Whether an operator has written the status. Until then, the API server shows the CRD's default.
fn is_handled(metadata: &ObjectMeta) -> bool {
    let mut writers = metadata.managed_fields.iter().flatten();
    writers.any(|writer| writer.manager.as_deref() == Some(MANAGER))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn request_is_handled_once_the_operator_has_written_to_it() {
        let metadata = |writers| serde_json::from_value(json!({"managedFields": writers})).unwrap();
        let creator = json!({"manager": "unknown", "operation": "Update"});
        let operator = json!({"manager": MANAGER, "operation": "Apply", "subresource": "status"});
        assert!(!is_handled(&metadata(json!([creator]))));
        assert!(is_handled(&metadata(json!([creator, operator]))));
    }
}
