//! Reads etcd's YAML configuration file (`--config-file`).

use super::host::Host;
use super::settings::{PathMapper, SettingSource, Settings};
use crate::runtime::error::Failure;
use rekindle_config::etcd_flags::Flags;
use rekindle_protocol::exit::Code;
use serde_json::{Map, Value};
use std::path::Path;

/// If the settings name a configuration file, replaces them with its contents: etcd then ignores
/// all other flags and variables.
pub(super) fn follow(host: &Host, settings: &mut Settings, map: PathMapper<'_>) {
    let Some(path) = settings.path("config-file") else { return };
    let named = settings.values.remove("config-file");
    let doubt = named.as_ref().and_then(|setting| setting.doubt.clone());
    settings.values.clear();
    settings.incomplete = None;
    match read(host, &path) {
        Ok(flags) => settings.add_flags(&flags, &SettingSource::File(path.clone()), map),
        Err(failure) => settings.add_unreadable(failure),
    }
    if let Some(doubt) = doubt {
        settings.doubt_all(&doubt);
    }
    settings.values.extend(named.map(|setting| ("config-file".to_owned(), setting)));
    settings.files.push(path.clone());
    settings.config_file = Some(path);
}

/// The file's settings under the names of the matching flags.
pub(super) fn read(host: &Host, path: &Path) -> Result<Flags, Failure> {
    // The parser's message is left out, because it quotes the file.
    parse(&host.read(path)?).ok_or_else(|| {
        let message =
            format!("invalid etcd configuration file {}: not a YAML mapping", path.display());
        Failure::new(Code::BadData, message)
    })
}

fn parse(yaml: &str) -> Option<Flags> {
    let mut flags = Flags::new();
    for (key, value) in serde_saphyr::from_str::<Map<String, Value>>(yaml).ok()? {
        let (prefix, entries) = match (key.as_str(), value) {
            ("client-transport-security", Value::Object(nested)) => ("", nested),
            ("peer-transport-security", Value::Object(nested)) => ("peer-", nested),
            // etcd reads these only in the two sections above.
            ("cert-file" | "key-file" | "trusted-ca-file" | "client-cert-auth", _) => continue,
            (_, value) => ("", Map::from_iter([(key.clone(), value)])),
        };
        let flag =
            |(name, value): (&String, &Value)| Some((format!("{prefix}{name}"), text(value)?));
        flags.extend(entries.iter().filter_map(flag));
    }
    Some(flags)
}

fn text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Bool(_) | Value::Number(_) => Some(value.to_string()),
        Value::Array(items) => Some(items.iter().filter_map(text).collect::<Vec<_>>().join(",")),
        Value::Null | Value::Object(_) => None,
    }
}
