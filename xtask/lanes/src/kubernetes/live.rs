//! Decodes the objects that an API server stores in etcd and compares them with kubectl's output.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail, ensure};
use rekindle_k8s::{Decoder, Keys, Object, Resource, to_yaml};
use serde_json::{Value, json};
use xtask::interrupt::Interrupt;

use super::server::{ApiServer, Record};

/// Key prefixes that are internal to the API server and not exposed by the API.
const INTERNAL: &[&str] =
    &["/registry/ranges/", "/registry/masterleases/", "/registry/peerserverleases/"];

/// Returns an EncryptionConfiguration that uses each provider for some of the resources.
fn encryption() -> Value {
    let keys = |byte: char| json!({"keys": [{"name": "key1", "secret": byte.to_string().repeat(43) + "="}]});
    json!({"kind": "EncryptionConfiguration", "apiVersion": "apiserver.config.k8s.io/v1", "resources": [
        {"resources": ["secrets", "configmaps", "pods"], "providers": [{"aescbc": keys('B')}, {"identity": {}}]},
        {"resources": ["*.apps", "*.batch", "widgets.shop.example"], "providers": [{"aesgcm": keys('C')}]},
        {"resources": ["*.*"], "providers": [{"secretbox": keys('D')}]}
    ]})
}

pub fn check(version: &str, interrupt: &Interrupt) -> Result<()> {
    println!("{version}");
    let server = ApiServer::start(version, None, interrupt)?;
    server.fill()?;
    compare(&server, &Decoder::default(), interrupt)?;
    drop(server);
    println!("{version}, encrypted");
    let encryption = encryption();
    let server = ApiServer::start(version, Some(&encryption.to_string()), interrupt)?;
    server.fill()?;
    let records = server.records("/registry/")?;
    for provider in ["aescbc", "aesgcm", "secretbox"] {
        let prefix = format!("k8s:enc:{provider}:v1:key1:");
        let count =
            records.iter().filter(|record| record.value.starts_with(prefix.as_bytes())).count();
        println!("  {count} objects encrypted with {provider}");
        ensure!(count > 0, "the API server has encrypted nothing with {provider}");
    }
    compare(&server, &Decoder::default().with_keys(Keys::of_configuration(&encryption)?), interrupt)
}

/// Maps each versioned resource name, in kubectl's syntax, to its etcd key prefix.
type Kinds = BTreeMap<String, String>;

fn compare(server: &ApiServer, decoder: &Decoder, interrupt: &Interrupt) -> Result<()> {
    let resources = resources(server, decoder)?;
    let mut kinds = Kinds::new();
    for record in server.records("/registry/")? {
        let name = String::from_utf8_lossy(&record.key).into_owned();
        if INTERNAL.iter().any(|prefix| name.starts_with(prefix)) {
            continue;
        }
        let object = decoder.decode(&record.key, &record.value, record.mod_revision)?;
        ensure!(
            object.is_whole,
            "{name} ({} in {}) was not fully decoded",
            object.kind,
            object.api_version
        );
        let Some(resource) =
            resources.iter().find(|one| name.starts_with(&one.key_prefix("/registry", None)))
        else {
            bail!("no resource has the key {name}");
        };
        let (group, version) =
            object.api_version.split_once('/').unwrap_or(("", &object.api_version));
        kinds.insert(
            format!("{}.{version}.{group}", resource.plural),
            resource.key_prefix("/registry", None),
        );
    }
    check_coverage(server, &resources, &kinds)?;
    let (mut count, mut differ) = (0, Vec::new());
    for (kind, prefix) in &kinds {
        interrupt.check()?;
        let (records, theirs) = at_rest(server, kind, prefix)?;
        let objects = records
            .iter()
            .map(|record| decoder.decode(&record.key, &record.value, record.mod_revision));
        let items = objects.map(|object| Ok(object?.value)).collect::<Result<Vec<Value>>>()?;
        count += items.len();
        let ours = to_yaml(
            &json!({"apiVersion": "v1", "kind": "List", "metadata": {"resourceVersion": ""}, "items": items}),
        );
        if ours != theirs {
            let line =
                ours.lines().zip(theirs.lines()).position(|(a, b)| a != b).unwrap_or_default();
            let part = |text: &str| {
                text.lines().skip(line.saturating_sub(3)).take(6).collect::<Vec<_>>().join("\n")
            };
            differ.push(format!(
                "{kind}, line {line}:\n{}\nkubectl has:\n{}",
                part(&ours),
                part(&theirs)
            ));
        }
    }
    println!(
        "  compared {count} objects of {} resources with kubectl's output: {} resources differ",
        kinds.len(),
        differ.len()
    );
    ensure!(differ.is_empty(), "{}", differ.join("\n\n"));
    Ok(())
}

/// Returns a kind's etcd records and kubectl's output for them. Retries if they change in between, as Leases do.
fn at_rest(server: &ApiServer, kind: &str, prefix: &str) -> Result<(Vec<Record>, String)> {
    let mut before = server.records(prefix)?;
    loop {
        let printed =
            server.kubectl(&["get", kind, "-A", "-o", "yaml", "--show-managed-fields"])?;
        let after = server.records(prefix)?;
        if before == after {
            return Ok((after, printed));
        }
        before = after;
    }
}

/// The built-in resources and those that the cluster defines.
fn resources(server: &ApiServer, decoder: &Decoder) -> Result<Vec<Resource>> {
    let definitions =
        server.records("/registry/apiextensions.k8s.io/customresourcedefinitions/")?;
    let read = |record: &Record| decoder.decode(&record.key, &record.value, record.mod_revision);
    let definitions = definitions.iter().map(read).collect::<Result<Vec<Object>, _>>()?;
    Ok(Resource::built_in().chain(definitions.iter().filter_map(Resource::of_definition)).collect())
}

/// Checks that every creatable resource has an object, and that its names and scope match the API's.
fn check_coverage(server: &ApiServer, resources: &[Resource], kinds: &Kinds) -> Result<()> {
    let listed = server.kubectl(&["api-resources", "--verbs=create,list", "--no-headers"])?;
    let (mut wrong, mut all) = (Vec::new(), BTreeSet::new());
    for line in listed.lines() {
        let mut words: Vec<&str> = line.split_whitespace().collect();
        if words.len() == 4 {
            words.insert(1, "");
        }
        let &[plural, short_names, version, namespaced, kind] = words.as_slice() else {
            bail!("cannot read {line:?}")
        };
        let group = version.split_once('/').map(|(group, _)| group.to_owned());
        all.insert((plural.to_owned(), group.clone()));
        let known = resources.iter().any(|one| {
            (one.plural.as_str(), &one.group, one.kind.as_str()) == (plural, &group, kind)
                && one.namespaced == (namespaced == "true")
                && one.short_names.join(",") == short_names
        });
        // Events are served in two API groups but stored in one.
        if !known && group.as_deref() != Some("events.k8s.io") {
            wrong.push(format!("unknown or mismatched resource: {line}"));
        }
        if !kinds.keys().any(|kind| kind.split('.').next() == Some(plural)) {
            wrong.push(format!("without an object: {line}"));
        }
    }
    println!("  {} resources can be created", all.len());
    ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    Ok(())
}
