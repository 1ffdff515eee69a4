//! Parses kubectl-style object arguments, and configures the object decoder.

use super::halt::ignore_early_stop;
use super::open::{BrowseOptions, BrowseSource};
use super::prefix::{self, Choice, PrefixSearch, Subject};
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::source::at_rest;
use clap::Args;
use rekindle_archive::HistoryReader;
use rekindle_archive::points::Catalog;
use rekindle_browse::{KeyFilter, Keyspace, Secrets, StoredValue, Target};
use rekindle_etcd::{KeyValue, Revision};
use rekindle_k8s::{Decoder, Keys, Resource};
use rekindle_protocol::exit::Code;
use std::ffi::OsString;
use std::path::PathBuf;

/// Key prefix of CustomResourceDefinitions, relative to the API server's etcd prefix.
const CRD_PREFIX: &str = "/apiextensions.k8s.io/customresourcedefinitions/";

/// Controls how Kubernetes objects are decoded.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Kubernetes")]
pub struct KubernetesOptions {
    /// Key prefix under which the API server stores objects (its --etcd-prefix flag) [default:
    /// the only one in the data, or that of this host's API server]
    #[arg(long, value_name = "PREFIX")]
    pub etcd_prefix: Option<String>,
    /// Print the contents of Secrets.
    #[arg(long)]
    pub show_secrets: bool,
    /// The API server's EncryptionConfiguration file, to decrypt objects that are encrypted at
    /// rest [default: that of this host's API server, and the one in the archive's host files]
    #[arg(long, value_name = "FILE")]
    pub encryption_config: Option<PathBuf>,
}

impl KubernetesOptions {
    /// Builds the decoder for the cluster that a command means. Also returns the options with which a
    /// suggested command selects the same cluster.
    pub(crate) fn resolve(
        &self,
        (context, access): (&Context, &BrowseOptions),
        source: &BrowseSource,
        subject: Subject<'_>,
    ) -> Result<(Decoder, Self), Failure> {
        let (flag, selector) = (self.etcd_prefix.as_deref(), access.connect.selector());
        let Choice { decoder, needs_flag } =
            PrefixSearch { context, source, flag, selector }.choose(subject)?;
        let mut keys = self.present_keys()?;
        let archived = source.archived().filter(|point| point.base.is_kubernetes);
        if let Some(point) = archived.filter(|_| self.encryption_config.is_none()) {
            at_rest::archived_keys(point).take(2).for_each(|(_, more)| keys.extend(more));
        }
        let mut options = self.clone();
        if needs_flag {
            options.etcd_prefix = Some(prefix::display(decoder.prefix()));
        }
        Ok((decoder.with_keys(keys), options))
    }

    /// The encryption keys that the API server has now, as far as they are known.
    pub(crate) fn present_keys(&self) -> Result<Keys, Failure> {
        match &self.encryption_config {
            Some(path) => at_rest::read_keys(path),
            None => Ok(at_rest::keys_of_host().unwrap_or_default()),
        }
    }

    /// Whether Secrets are shown or masked.
    pub fn secrets(&self) -> Secrets {
        if self.show_secrets { Secrets::Shown } else { Secrets::Hidden }
    }
}

/// A resource type as the user typed it, with an optional object name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResourceArg {
    resource: String,
    name: Option<String>,
}

/// Parses kubectl's argument forms: `deploy/web svc/web`, `deploy web api` and `pods,services`.
/// Returns `None` for other arguments, which are then etcd keys.
pub(crate) fn parse_resource_args(typed: &[OsString]) -> Option<Vec<ResourceArg>> {
    let is_word = |word: &str| {
        !word.is_empty() && word.chars().all(|it| it.is_ascii_alphanumeric() || "-.:_".contains(it))
    };
    let texts: Option<Vec<&str>> = typed.iter().map(|it| it.to_str()).collect();
    let texts = texts?;
    let named = |resource: &str, name: Option<&str>| {
        let is_it = is_word(resource) && name.is_none_or(is_word);
        is_it.then(|| ResourceArg { resource: resource.to_owned(), name: name.map(str::to_owned) })
    };
    if texts.iter().any(|text| text.contains('/')) {
        let pair =
            |text: &&str| text.split_once('/').and_then(|(kind, name)| named(kind, Some(name)));
        return texts.iter().map(pair).collect();
    }
    let (kinds, names) = texts.split_first()?;
    let of_kind = |kind: &str| match names {
        [] => vec![named(kind, None)],
        names => names.iter().map(|name| named(kind, Some(name))).collect(),
    };
    kinds.split(',').flat_map(of_kind).collect()
}

/// Whether all types in kubectl's arguments are built in. `None` if the arguments have another form.
pub fn names_built_in_types(typed: &[OsString]) -> Option<bool> {
    let names = parse_resource_args(typed)?;
    Some(resolve_targets(&names, &Vec::from_iter(Resource::built_in())).is_some())
}

/// Resolves `names` against `resources`. Returns `None` if any resource type is unknown.
pub(crate) fn resolve_targets(
    names: &[ResourceArg],
    resources: &[Resource],
) -> Option<Vec<Target>> {
    let mut targets = Vec::new();
    for ResourceArg { resource: called, name } in names {
        let found: Vec<_> = resources.iter().filter(|it| it.is_called(called)).collect();
        // A built-in resource takes precedence over a custom resource with the same name.
        let is_built_in = |it: &&Resource| Resource::built_in().any(|own| own == **it);
        let own: Vec<_> = found.iter().copied().filter(is_built_in).collect();
        let matching = if own.is_empty() { found } else { own };
        if matching.is_empty() {
            return None;
        }
        targets.extend(
            matching.into_iter().map(|it| Target { resource: it.clone(), name: name.clone() }),
        );
    }
    Some(targets)
}

/// Resolves `names` against the built-in resources and, if necessary, the source's custom
/// resources.
pub(crate) fn resolve_targets_with_crds(
    names: &[ResourceArg],
    source: &BrowseSource,
    decoder: &Decoder,
) -> Result<Option<Vec<Target>>, Failure> {
    let mut resources: Vec<_> = Resource::built_in().collect();
    if let Some(targets) = resolve_targets(names, &resources) {
        return Ok(Some(targets));
    }
    resources.extend(custom_resources(source, decoder)?);
    Ok(resolve_targets(names, &resources))
}

/// Like [`resolve_targets_with_crds`], but also knows deleted CRDs and OpenShift's resources.
pub(crate) fn resolve_targets_in_history(
    names: &[ResourceArg],
    source: &BrowseSource,
    decoder: &Decoder,
) -> Result<Option<Vec<Target>>, Failure> {
    if let Some(targets) = resolve_targets_with_crds(names, source, decoder)? {
        return Ok(Some(targets));
    }
    let prefix = decoder.prefix().to_owned() + CRD_PREFIX;
    let is_definition = |key: &[u8]| key.starts_with(prefix.as_bytes());
    let mut resources: Vec<_> = Resource::built_in().collect();
    let mut add = |kv: &KeyValue<'_>| {
        let definition = is_definition(kv.key).then(|| decoder.decode(kv.key, kv.value, 0).ok());
        let resource = definition.flatten().as_ref().and_then(Resource::of_definition);
        let resource = resource.filter(|resource| !resources.contains(resource));
        resources.extend(resource);
    };
    match source.archived() {
        Some(point) => {
            let catalog = Catalog::read(&point.archive)?;
            let timelines = HistoryReader::new(&catalog)?.ancestry(
                point.entry.timeline(),
                &point.base,
                point.revision(),
            )?;
            point.archive.scan_versions(
                &timelines,
                Revision::default(),
                is_definition,
                |_, kv, _| add(kv),
            )?;
        }
        None => ignore_early_stop(source.for_each_version(&mut |_, kv| {
            add(kv);
            Ok(())
        }))?,
    }
    resources.extend(Resource::of_openshift().filter(|_| decoder.openshift_prefix().is_some()));
    Ok(resolve_targets(names, &resources))
}

/// Returns the custom resources that are defined in `source`.
pub(crate) fn custom_resources(
    source: &BrowseSource,
    decoder: &Decoder,
) -> Result<Vec<Resource>, Failure> {
    let prefix = decoder.prefix().to_owned() + CRD_PREFIX;
    let key_filter = KeyFilter::prefix(prefix.as_bytes());
    let mut definitions = Keyspace::with_values(key_filter.clone());
    ignore_early_stop(source.for_each(&key_filter, &mut |key, kv| {
        definitions.add(key, kv);
        Ok(())
    }))?;
    let mut resources = Vec::new();
    for (key, entry) in definitions.finish() {
        let value = entry.value.as_deref().unwrap_or_default();
        let definition = decoder.decode(&key, value, entry.mod_revision);
        resources.extend(definition.ok().as_ref().and_then(Resource::of_definition));
    }
    Ok(resources)
}

/// Builds the error for a value that cannot be shown, because it is undecodable or a Secret.
pub(crate) fn unreadable_value_error(
    stored: &StoredValue<'_>,
    decoder: &Decoder,
    shown: &str,
) -> Failure {
    match decoder.decode(stored.key, stored.value, stored.mod_revision) {
        Err(fault) => Failure::new(Code::BadData, format!("{shown}: {fault}")),
        Ok(_) => Failure::refused(format!(
            "{shown} is a Secret, and printing its raw bytes would reveal its contents"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_kubectl_object_arguments() {
        let check = |typed: &[&str], want: &str| {
            let typed: Vec<OsString> = typed.iter().map(OsString::from).collect();
            let text =
                |it: &ResourceArg| format!("{}/{}", it.resource, it.name.as_deref().unwrap_or("*"));
            let got = parse_resource_args(&typed).map_or("keys".to_owned(), |names| {
                names.iter().map(text).collect::<Vec<_>>().join(" ")
            });
            assert_eq!(got, want, "{typed:?}");
        };
        check(&["deploy/web", "svc/api"], "deploy/web svc/api");
        check(&["deploy", "web", "api"], "deploy/web deploy/api");
        check(&["pods,services"], "pods/* services/*");
        check(&["clusterroles/system:node"], "clusterroles/system:node");
        check(&["/registry/pods/shop/web"], "keys");
        check(&["a/b/c"], "keys");
        check(&["with space"], "keys");
        check(&[], "keys");
    }
}
