//! Flag groups of the commands that read keys and Kubernetes objects.

use crate::args::keys::ReadKeyArgs;
use crate::args::{ConnectArgs, SpoolArgs};
use clap::Args as ClapArgs;
use rekindle_ops::browse::objects::KubernetesOptions;
use rekindle_ops::browse::open::BrowseOptions;
use rekindle_ops::browse::selector::SelectorOptions;
use std::path::PathBuf;

/// Flags for opening a source: the spool, private keys and the cluster connection.
#[derive(Debug, ClapArgs)]
pub(crate) struct SourceArgs {
    #[command(flatten)]
    pub spool: SpoolArgs,
    #[command(flatten)]
    pub keys: ReadKeyArgs,
    #[command(flatten)]
    pub connect: ConnectArgs,
}

impl From<&SourceArgs> for BrowseOptions {
    fn from(args: &SourceArgs) -> Self {
        let SourceArgs { spool, keys, connect } = args;
        Self {
            spool: spool.directory().map(Into::into),
            keys: keys.into(),
            connect: connect.into(),
        }
    }
}

/// Flags that control how Kubernetes objects are decoded.
#[derive(Debug, ClapArgs)]
#[command(next_help_heading = "Kubernetes")]
pub(crate) struct KubernetesArgs {
    /// Key prefix under which the API server stores objects (its --etcd-prefix flag).
    #[arg(long, value_name = "PREFIX", default_value = "/registry")]
    pub etcd_prefix: String,
    /// Print the contents of Secrets.
    #[arg(long)]
    pub show_secrets: bool,
    /// The API server's EncryptionConfiguration file, to decrypt objects that are encrypted at
    /// rest.
    #[arg(long, value_name = "FILE")]
    pub encryption_config: Option<PathBuf>,
}

impl From<&KubernetesArgs> for KubernetesOptions {
    fn from(args: &KubernetesArgs) -> Self {
        let KubernetesArgs { etcd_prefix, show_secrets, encryption_config } = args;
        Self {
            etcd_prefix: etcd_prefix.clone(),
            show_secrets: *show_secrets,
            encryption_config: encryption_config.clone(),
        }
    }
}

/// Flags that select Kubernetes objects.
#[derive(Debug, ClapArgs)]
#[command(next_help_heading = "Kubernetes")]
pub(crate) struct SelectorArgs {
    /// Namespace of the objects [default: default]
    #[arg(short, long, value_name = "NAME")]
    pub namespace: Option<String>,
    /// Select objects in all namespaces.
    #[arg(short = 'A', long, conflicts_with = "namespace")]
    pub all_namespaces: bool,
    /// Select objects by label, such as app=web,tier!=cache.
    #[arg(short = 'l', long, value_name = "LABELS", default_value = "")]
    pub selector: String,
    /// Select all objects of this kind; can be repeated.
    #[arg(long, value_name = "KIND")]
    pub kind: Vec<String>,
}

impl From<&SelectorArgs> for SelectorOptions {
    fn from(args: &SelectorArgs) -> Self {
        let SelectorArgs { namespace, all_namespaces, selector, kind } = args;
        Self {
            namespace: namespace.clone(),
            all_namespaces: *all_namespaces,
            selector: selector.clone(),
            kind: kind.clone(),
        }
    }
}
