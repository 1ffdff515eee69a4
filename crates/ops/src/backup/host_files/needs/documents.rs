//! Finds the files that kubeconfigs and the components' configuration files name.
//!
//! The formats are many and change between versions, so a document is searched for fields by name.

use super::{DEPTH_MAX, Importance, KeyPair, Origin, PemSource, Scan, Setting, setting, value_of};
use crate::backup::host_files::tree::file_name;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value};
use std::path::Path;

/// How the names of fields end that name a file. A relative path starts at the document's directory.
const FILE_ENDINGS: [&str; 10] = [
    "cafile",
    "certfile",
    "certificateauthority",
    "clientcertificate",
    "clientkey",
    "configfile",
    "crlfile",
    "keyfile",
    "kubeconfig",
    "tokenfile",
];
/// Fields that name a file in some formats, and contain the data in others.
const FILE_OR_DATA_FIELDS: [&str; 2] = ["cabundle", "clientcert"];

impl Scan<'_> {
    /// Reads the file at `path` if it is YAML or JSON. The component sees it at `inside`.
    pub(super) fn add_document(&mut self, path: &Path, inside: &Path, origin: Origin<'_>) {
        let is_pem =
            [".crt", ".key", ".pem", ".pub"].iter().any(|it| file_name(path).ends_with(it));
        if is_pem
            || origin.depth >= DEPTH_MAX
            || !self.read.insert((path.to_owned(), origin.importance))
        {
            return;
        }
        let text = self.tree.read_text(path).unwrap_or_default();
        let Ok(mut document) = serde_saphyr::from_str::<Map<String, Value>>(&text) else { return };
        let origin = Origin { file: path, depth: origin.depth + 1, ..origin };
        let directory = inside.parent().unwrap_or(inside);
        let fields = fields_of(&document);
        match value_of(&fields, "kind") {
            Some("AdmissionConfiguration") => {
                let plugins = document.get("plugins").and_then(Value::as_array);
                let paths = plugins.into_iter().flatten().filter_map(|it| it.get("path")?.as_str());
                for path in paths.filter(|path| !path.is_empty()) {
                    self.add_input(&directory.join(path), origin);
                }
            }
            Some("KubeletConfiguration") => {
                if let Some(manifests) = value_of(&fields, "staticpodpath") {
                    self.add_manifests(Path::new(manifests));
                }
            }
            None if value_of(&fields, "initialadvertisepeerurls").is_some() => {
                self.add_member(&fields, origin);
            }
            _ => {}
        }
        for unused in take_unused_entries(&mut document) {
            self.add_value(&unused, directory, origin.optional());
        }
        self.add_value(&Value::Object(document), directory, origin);
    }

    fn add_value(&mut self, value: &Value, directory: &Path, origin: Origin<'_>) {
        match value {
            Value::Object(object) => {
                self.add_fields(&fields_of(object), directory, origin);
                object.values().for_each(|value| self.add_value(value, directory, origin));
            }
            Value::Array(items) => {
                // k3s and RKE2 list the flags of a component as `name=value`.
                let flags = items.iter().filter_map(|item| item.as_str()?.split_once('='));
                let flags: Vec<_> = flags.map(|(name, value)| setting(name, value)).collect();
                self.add_flags(&flags, origin.optional());
                items.iter().for_each(|item| self.add_value(item, directory, origin));
            }
            _ => {}
        }
    }

    /// Records the files and the key pair in the fields of one mapping.
    fn add_fields(&mut self, fields: &[Setting], directory: &Path, origin: Origin<'_>) {
        let mut paths = Vec::new();
        for (name, value) in fields {
            let is_file = FILE_ENDINGS.iter().any(|ending| name.ends_with(ending))
                || (FILE_OR_DATA_FIELDS.contains(&name.as_str()) && value.starts_with('/'));
            let is_embedded = value_of(fields, &format!("{name}data")).is_some();
            if is_file && !is_embedded && name != "writekubeconfig" && !value.starts_with("-----") {
                let path = directory.join(value);
                self.add_input(&path, origin);
                paths.push((name.clone(), path.display().to_string()));
            }
        }
        self.add_key_pairs(&paths, origin);
        let embedded = |name| {
            let bytes = STANDARD.decode(value_of(fields, name)?.trim()).ok()?;
            Some(PemSource { path: origin.file.to_owned(), embedded: Some(bytes) })
        };
        let pair = embedded("clientkeydata").zip(embedded("clientcertificatedata"));
        if let Some((key, certificate)) = pair.filter(|_| origin.importance > Importance::Optional)
        {
            self.needs.key_pairs.push(KeyPair { key, certificates: vec![certificate] });
        }
    }
}

/// The fields of a mapping that have text.
fn fields_of(object: &Map<String, Value>) -> Vec<Setting> {
    let texts = object.iter().filter_map(|(name, value)| Some(setting(name, value.as_str()?)));
    texts.filter(|(_, value)| !value.is_empty()).collect()
}

/// Removes the users and clusters of a kubeconfig that its current context does not use.
fn take_unused_entries(kubeconfig: &mut Map<String, Value>) -> Vec<Value> {
    let contexts = kubeconfig.get("contexts").and_then(Value::as_array).into_iter().flatten();
    let mut current = contexts.filter(|it| it.get("name") == kubeconfig.get("current-context"));
    let Some(context) = current.find_map(|it| it.get("context")).cloned() else {
        return Vec::new();
    };
    let mut unused = Vec::new();
    for (list, field) in [("users", "user"), ("clusters", "cluster")] {
        if let Some(Value::Array(entries)) = kubeconfig.get_mut(list) {
            unused.extend(entries.extract_if(.., |entry| entry.get("name") != context.get(field)));
        }
    }
    unused
}
