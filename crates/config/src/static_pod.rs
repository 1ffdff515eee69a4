//! Locates etcd's static pod manifest, and edits the flags in it, preserving comments and order.

use crate::etcd_flags::StartSettings;
use std::path::{Path, PathBuf};

/// Path of kubeadm's etcd manifest.
pub const KUBEADM_PATH: &str = "/etc/kubernetes/manifests/etcd.yaml";

/// Name of the directory, next to the kubelet's, that holds the manifests of stopped pods.
pub const HELD_DIR: &str = "rekindle-held";

/// Path of a manifest while its pod is stopped.
pub fn held_path(manifest: &Path) -> PathBuf {
    let name = manifest.file_name().unwrap_or_default();
    let directory = manifest.parent().and_then(Path::parent).unwrap_or(Path::new("/"));
    directory.join(HELD_DIR).join(name)
}

/// The manifest's current path: in the kubelet's directory, or in the directory of stopped pods.
pub fn current_manifest_path(manifest: &Path) -> PathBuf {
    let held = held_path(manifest);
    if !manifest.exists() && held.exists() { held } else { manifest.to_owned() }
}

/// The host's path of the file that the manifest's first container sees at `path`. `None` unless a
/// `hostPath` volume provides it.
pub(crate) fn host_path(manifest: &str, path: &str) -> Option<String> {
    let pod: serde_json::Value = serde_saphyr::from_str(manifest).ok()?;
    let mounts = pod["spec"]["containers"][0]["volumeMounts"].as_array()?.iter();
    let below = mounts.filter_map(|mount| {
        Some((mount, Path::new(path).strip_prefix(mount["mountPath"].as_str()?).ok()?))
    });
    let (mount, rest) = below.min_by_key(|(_, rest)| rest.components().count())?;
    let volume =
        pod["spec"]["volumes"].as_array()?.iter().find(|it| it["name"] == mount["name"])?;
    let root = Path::new(volume["hostPath"]["path"].as_str()?);
    let joined = root.join(mount["subPath"].as_str().unwrap_or_default()).join(rest);
    Some(joined.components().collect::<PathBuf>().display().to_string())
}

/// Returns the manifest with `settings` applied, one flag per line as kubeadm writes them.
///
/// # Errors
/// Fails if a flag is repeated or written in another form, or if there is no flag line to insert
/// after.
pub fn patch(text: &str, settings: &StartSettings) -> Result<String, String> {
    let mut lines: Vec<String> = text.split_inclusive('\n').map(str::to_owned).collect();
    for (flag, value) in settings {
        let found: Vec<_> =
            (0..lines.len()).filter(|at| flag_value_range(&lines[*at], flag).is_some()).collect();
        match *found {
            [at] => {
                let (start, end) = flag_value_range(&lines[at], flag).unwrap_or_default();
                lines[at].replace_range(start..end, value);
            }
            [] => {
                let is_other = |line: &String| {
                    line.trim_start().starts_with(&format!("- --{flag}"))
                        || line.contains(&format!("--{flag} "))
                };
                if lines.iter().any(is_other) {
                    return Err(format!(
                        "the manifest must have --{flag} on its own line, in the form \
                         --{flag}=VALUE"
                    ));
                }
                let behind = lines.iter().rposition(|line| line.trim_start().starts_with("- --"));
                let at = behind.ok_or_else(|| {
                    format!(
                        "cannot add --{flag}, because the manifest does not list etcd's flags one \
                         per line"
                    )
                })?;
                let indent: String = lines[at].chars().take_while(|c| c.is_whitespace()).collect();
                if !lines[at].ends_with('\n') {
                    lines[at].push('\n');
                }
                lines.insert(at + 1, format!("{indent}- --{flag}={value}\n"));
            }
            _ => return Err(format!("--{flag} appears more than once")),
        }
    }
    Ok(lines.concat())
}

/// The removed lines (`-`) and added lines (`+`) between two texts.
pub fn diff_lines(old: &str, new: &str) -> Vec<String> {
    let only = |sign: char, one: &str, other: &str| {
        let lines = one.lines().filter(|line| !other.lines().any(|it| it == *line));
        lines.map(|line| format!("{sign} {}", line.trim())).collect::<Vec<_>>()
    };
    [only('-', old, new), only('+', new, old)].concat()
}

/// The byte range of the flag's value, if `line` holds exactly that flag.
fn flag_value_range(line: &str, flag: &str) -> Option<(usize, usize)> {
    let trimmed = line.trim_start();
    let indent = line.len() - trimmed.len();
    let (quote, item) = match trimmed.strip_prefix("- ")?.trim_start() {
        item if item.starts_with(['"', '\'']) => (item.chars().next(), &item[1..]),
        item => (None, item),
    };
    let start = item.strip_prefix("--")?.strip_prefix(flag)?.strip_prefix('=')?;
    let at = indent + trimmed.len() - start.len();
    let len = match quote {
        Some(quote) => start.find(quote)?,
        None => start.find(" #").unwrap_or(start.trim_end().len()),
    };
    Some((at, at + start[..len].trim_end().len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MANIFEST: &str = "\
spec:
  containers:
  - command:
    - etcd
    - --name=m1 # its host
    - \"--initial-cluster=m1=https://10.0.0.1:2380\"
    - --initial-cluster-state=existing
    image: etcd
";

    fn patched(flags: &[(&'static str, &str)]) -> Result<String, String> {
        patch(MANIFEST, &flags.iter().map(|(flag, value)| (*flag, (*value).to_owned())).collect())
    }

    #[test]
    fn patch_changes_only_the_given_flags() {
        assert_eq!(patched(&[]).unwrap(), MANIFEST);
        let text = patched(&[
            ("initial-cluster", "m1=a,m2=b"),
            ("name", "m9"),
            ("initial-cluster-state", "new"),
        ])
        .unwrap();
        let want = MANIFEST
            .replace("m1=https://10.0.0.1:2380", "m1=a,m2=b")
            .replace("--name=m1 #", "--name=m9 #")
            .replace("=existing", "=new");
        assert_eq!(text, want);
        let lines = [
            "- - --name=m1 # its host",
            "- - \"--initial-cluster=m1=https://10.0.0.1:2380\"",
            "- - --initial-cluster-state=existing",
            "+ - --name=m9 # its host",
            "+ - \"--initial-cluster=m1=a,m2=b\"",
            "+ - --initial-cluster-state=new",
        ];
        assert_eq!(diff_lines(MANIFEST, &text), lines);
        let text = patched(&[("initial-cluster-token", "t")]).unwrap();
        let line = "    - --initial-cluster-state=existing\n";
        assert_eq!(
            text,
            MANIFEST.replace(line, &format!("{line}    - --initial-cluster-token=t\n"))
        );
    }

    #[test]
    fn does_not_patch_unrecognized_layouts() {
        let flags = StartSettings::from([("name", "m9".to_owned())]);
        for text in [
            "- etcd --name m1\n",
            "    - --name\n    - m1\n",
            "env: []\n",
            "    - --name=a\n    - --name=b\n",
        ] {
            assert!(patch(text, &flags).is_err(), "{text}");
        }
    }
}
