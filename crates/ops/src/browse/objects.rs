//! Parses kubectl-style object arguments, and configures the object decoder.

use super::halt::ignore_early_stop;
use super::open::BrowseSource;
use crate::error::Failure;
use clap::Args;
use rekindle_browse::{KeyFilter, Keyspace, Secrets, StoredValue, Target};
use rekindle_k8s::{Decoder, Keys, Resource};
use rekindle_protocol::exit::Code;
use serde_json::Value;
use std::ffi::OsString;
use std::path::PathBuf;

/// Key prefix of CustomResourceDefinitions, relative to the API server's etcd prefix.
const CRD_PREFIX: &str = "/apiextensions.k8s.io/customresourcedefinitions/";

/// Controls how Kubernetes objects are decoded.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Kubernetes")]
pub struct KubernetesOptions {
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

impl KubernetesOptions {
    /// Builds the decoder, with the keys for encryption at rest if there are any.
    pub fn decoder(&self) -> Result<Decoder, Failure> {
        let decoder = Decoder::new(&self.etcd_prefix);
        let Some(path) = &self.encryption_config else { return Ok(decoder) };
        let text = rekindle_os::fs::read_small_text(path)
            .map_err(|error| Failure::io("reading", path, &error))?;
        // Do not include the parser's error, which could quote an encryption key.
        let invalid = |what: &str| Failure::usage(format!("{}: {what}", path.display()));
        let value: Value =
            serde_saphyr::from_str(&text).map_err(|_| invalid("the file is not valid YAML"))?;
        let keys = Keys::of_configuration(&value).map_err(|fault| invalid(&fault.to_string()))?;
        Ok(decoder.with_keys(keys))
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
pub fn parse_resource_args(typed: &[OsString]) -> Option<Vec<ResourceArg>> {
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

/// Resolves `names` against `resources`. Returns `None` if any resource type is unknown.
pub fn resolve_targets(names: &[ResourceArg], resources: &[Resource]) -> Option<Vec<Target>> {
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
pub fn resolve_targets_with_crds(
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
pub fn unreadable_value_error(stored: &StoredValue<'_>, decoder: &Decoder, shown: &str) -> Failure {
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
