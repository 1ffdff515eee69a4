//! Renders the agent's configuration file, with comments.

use super::paths::SetupPaths;
use rekindle_archive::Location;
use rekindle_os::text::yaml_quote;
use std::path::Path;

/// Keys of one YAML mapping, with values that are already quoted.
pub(super) type YamlEntries = Vec<(String, String)>;

/// Everything that varies between configuration files.
pub(super) struct ConfigValues<'a> {
    pub name: &'a str,
    pub listen: &'a str,
    pub paths: &'a SetupPaths,
    pub archive: &'a Location,
    pub etcd: &'a YamlEntries,
    pub storage: &'a YamlEntries,
    pub storage_env: &'a YamlEntries,
    /// Whether the region in `storage` came from the server instead of the user.
    pub is_region_discovered: bool,
    /// Whether the host's certificates and manifests are backed up too.
    pub host_files: bool,
}

pub(super) fn render(settings: &ConfigValues<'_>) -> String {
    let ConfigValues { paths, storage, storage_env, .. } = settings;
    let mut text = format!(
        "# Configuration of rekindle agent, created by rekindle init. `rekindle agent --reference` lists all keys.
# After a change, run `rekindle agent --check --strict` with this file, and reload the agent.
stateDir: {}
# Dashboard, API and Prometheus metrics.
listen: {}
clusters:
- name: {}
{}  # A base backup a day, and more if the change log becomes slow to restore.
  capture: {{baseBackupSchedule: auto}}
  archives:
  - {}
",
        quote_path(&paths.state),
        quote(settings.listen),
        quote(settings.name),
        indented(2, settings.etcd),
        archive_location(settings.archive, storage, storage_env).trim_end().replace('\n', "\n    "),
    );
    text += &format!("    identityFiles: [{}]\n", quote_path(&paths.identity()));
    text += "    # Daily: keep every revision for 7 days, and older base backups as listed.
    prune:
      retention: {pitrWindow: 7d, daily: 7, weekly: 4, monthly: 6}
    # Daily: read all backups and compare them with etcd's hashes.
    verify: {schedule: '41 4 * * *'}
    # Daily: restore into a temporary directory, and start the etcd in PATH on the result.
    drill: {}
";
    if settings.host_files {
        text += "    # Back up this node's certificates, manifests and keys for encryption at rest.
    hostFiles: {}
";
    }
    text + "# To receive alerts, add a webhook:
# webhooks: [{url: 'https://alertmanager.example/api/v2/alerts', format: alertmanager}]
"
}

/// The lines of an archive's `url` and `storage`, without indentation.
pub(super) fn archive_location(
    location: &Location,
    storage: &YamlEntries,
    env: &YamlEntries,
) -> String {
    let mut text = format!("url: {}\n", quote(&location.to_string()));
    if !storage.is_empty() || !env.is_empty() {
        text += &format!("storage:\n{}", indented(2, storage));
    }
    if !env.is_empty() {
        text += &format!("  env:\n{}", indented(4, env));
    }
    text
}

fn indented(spaces: usize, entries: &YamlEntries) -> String {
    entries.iter().map(|(key, value)| format!("{:spaces$}{key}: {value}\n", "")).collect()
}

/// Formats a string as a YAML scalar. Only a simple path or URL is left unquoted: it cannot be read as another type.
pub(super) fn quote(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-:".contains(c);
    let starts_well = text.starts_with(|c: char| c == '/' || c.is_ascii_alphabetic());
    if starts_well && text.contains('/') && text.chars().all(is_plain) && !text.ends_with(':') {
        return text.to_owned();
    }
    yaml_quote(text)
}

pub(super) fn quote_path(path: &Path) -> String {
    quote(&path.to_string_lossy())
}

/// The value that makes the agent read a secret from a file.
pub(super) fn file_reference(path: &Path) -> String {
    quote(&format!("file:{}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_values_are_read_back_unchanged() {
        for text in [
            "/a/b",
            "s3://b/c",
            "off",
            "null",
            "007",
            "",
            "/a:",
            "/a: b #c",
            "/a, [b]",
            "/it's \"x\"\\",
            "/ü\u{2028}\u{7f}\n",
            "*/a",
            "/${HOME}",
            "http://[::1]:2379",
        ] {
            let list = format!("[{}]", quote(text));
            assert_eq!(serde_saphyr::from_str::<Vec<String>>(&list).unwrap(), [text]);
        }
    }
}
