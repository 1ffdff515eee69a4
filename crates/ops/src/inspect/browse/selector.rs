//! Selects Kubernetes objects by namespace, label and kind.

use super::objects::{self, ResourceArg};
use crate::runtime::error::Failure;
use clap::Args;
use rekindle_browse::{LabelSelector, Namespaces, Selection, Target};
use rekindle_k8s::Decoder;

/// Criteria that select Kubernetes objects.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Kubernetes")]
pub struct SelectorOptions {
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

impl SelectorOptions {
    /// Whether any flag that selects Kubernetes objects was given.
    pub fn is_set(&self) -> bool {
        self.namespace.is_some()
            || self.all_namespaces
            || !self.selector.is_empty()
            || !self.kind.is_empty()
    }

    /// Parses the values of `--kind`.
    pub fn kinds(&self) -> Result<Vec<ResourceArg>, Failure> {
        let mut all = Vec::new();
        for kind in &self.kind {
            // An empty shell variable must not select everything.
            let named = objects::parse_resource_args(&[kind.into()]).ok_or_else(|| {
                Failure::usage(format!("invalid --kind {kind:?}: not a Kubernetes resource type"))
                    .remedy("use a resource type that kubectl accepts, such as --kind deploy")
            });
            all.extend(named?);
        }
        Ok(all)
    }

    /// Combines these criteria with the resolved resource types and names.
    pub fn selection(&self, targets: Vec<Target>, decoder: &Decoder) -> Result<Selection, Failure> {
        let labels = LabelSelector::parse(&self.selector)
            .map_err(|fault| Failure::usage(fault.to_string()))?;
        let namespaces = match (&self.namespace, self.all_namespaces) {
            (_, true) => Namespaces::All,
            (Some(namespace), _) => Namespaces::One(namespace.clone()),
            (None, _) => Namespaces::One("default".to_owned()),
        };
        Ok(Selection { decoder: decoder.clone(), targets, namespaces, labels })
    }
}
