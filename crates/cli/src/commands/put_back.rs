//! `rekindle put-back`: restores objects and keys from a backup into a running cluster.

use super::browse::flags::{KubernetesArgs, SelectorArgs, SourceArgs};
use crate::args::StoreArgs;
use clap::{Args as ClapArgs, ValueEnum};
use rekindle_ops::context::Context;
use rekindle_ops::error::Failure;
use rekindle_ops::put_back::{self, PutBackOptions};
use std::ffi::OsString;
use std::io::IsTerminal;
use std::path::PathBuf;

/// Restore Kubernetes objects or keys from a backup into a running cluster.
///
/// Select objects as in kubectl: `deploy/web -n shop` or `secrets -n shop`. With only -n, the whole
/// namespace is restored, except events, leases, finished pods and jobs, and objects that
/// controllers recreate. The command prints a plan of the missing and changed objects, then asks
/// for confirmation. It never deletes an object, and skips any object that changes after the plan
/// was printed.
#[derive(Debug, ClapArgs)]
pub(crate) struct PutBackArgs {
    /// Backup to restore from: a snapshot file or URL, a db file, a stopped member's data
    /// directory, or ARCHIVE[@POINT]
    pub source: PathBuf,
    /// Kubernetes objects as RESOURCE/NAME..., RESOURCE NAME... or RESOURCE[,RESOURCE...]; with
    /// --as raw, etcd keys are also accepted
    #[arg(value_name = "OBJECT")]
    pub what: Vec<OsString>,
    /// Method used to restore the objects.
    #[arg(long = "as", value_enum, value_name = "METHOD", default_value = "api")]
    pub way: PutBackMethod,
    /// Print the plan without changing anything.
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask for confirmation.
    #[arg(long)]
    pub yes: bool,
    /// Kubeconfig file for the Kubernetes API [default: KUBECONFIG, ~/.kube/config, or
    /// /etc/kubernetes/admin.conf]
    #[arg(long, value_name = "FILE", help_heading = "Kubernetes")]
    pub kubeconfig: Option<PathBuf>,
    /// Kubeconfig context to use [default: the current context]
    #[arg(long, value_name = "NAME", help_heading = "Kubernetes")]
    pub context: Option<String>,
    /// With --as raw, treat each given key as a prefix.
    #[arg(long)]
    pub prefix: bool,
    /// Output format of the plan and the result.
    #[arg(
        short = 'w',
        long = "write-out",
        value_enum,
        value_name = "FORMAT",
        default_value = "table",
        help_heading = "Output"
    )]
    pub format: PutBackFormat,
    #[command(flatten)]
    pub filter: SelectorArgs,
    #[command(flatten)]
    pub kubernetes: KubernetesArgs,
    #[command(flatten)]
    pub store: StoreArgs,
    #[command(flatten)]
    pub access: SourceArgs,
}

/// Method used to restore the objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum PutBackMethod {
    /// Write the objects through the Kubernetes API.
    #[value(alias = "apply")]
    Api,
    /// Print the objects as manifests to standard output.
    Manifest,
    /// Write directly to etcd, bypassing all Kubernetes validation.
    Raw,
}

/// Output format of `put-back`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum PutBackFormat {
    /// Human-readable text.
    Table,
    /// One JSON object with names and field paths, but no values.
    Json,
}

impl From<PutBackMethod> for put_back::PutBackMethod {
    fn from(method: PutBackMethod) -> Self {
        match method {
            PutBackMethod::Api => Self::Api,
            PutBackMethod::Manifest => Self::Manifest,
            PutBackMethod::Raw => Self::Raw,
        }
    }
}

impl From<&PutBackArgs> for PutBackOptions {
    fn from(args: &PutBackArgs) -> Self {
        let PutBackArgs {
            source,
            what,
            way,
            dry_run,
            yes,
            kubeconfig,
            context,
            prefix,
            format,
            filter,
            kubernetes,
            store,
            access,
        } = args;
        Self {
            source: source.clone(),
            what: what.clone(),
            way: (*way).into(),
            dry_run: *dry_run,
            yes: *yes,
            kubeconfig: kubeconfig.clone(),
            context: context.clone(),
            prefix: *prefix,
            json: *format == PutBackFormat::Json,
            filter: filter.into(),
            kubernetes: kubernetes.into(),
            store: store.into(),
            access: access.into(),
            escape_manifests: std::io::stdout().is_terminal(),
        }
    }
}

pub(crate) fn run(context: &Context, args: &PutBackArgs) -> Result<(), Failure> {
    put_back::run(context, &args.into())
}
