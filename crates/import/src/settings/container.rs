//! Reads the command, the environment and the mounts of a Kubernetes container.

use super::Settings;
use super::document::Document;
use rekindle_launch::{Container, EnvValue, Shell, SyntaxError, Word};

/// Reads what the container at the pointer `container` runs.
pub(super) fn read_command(document: &Document, container: &str) -> Result<Shell, SyntaxError> {
    let peek = |pointer: String| match document.peek(&pointer) {
        serde_json::Value::Null => None,
        value => Some(value.as_str().map_or_else(|| value.to_string(), str::to_owned)),
    };
    let mut variables = Vec::new();
    for variable in document.elements(&format!("{container}/env")) {
        let Some(name) = peek(format!("{variable}/name")) else { continue };
        let value = match peek(format!("{variable}/valueFrom")) {
            Some(_) => EnvValue::Unknown,
            None => EnvValue::Template(peek(format!("{variable}/value")).unwrap_or_default()),
        };
        variables.push((name, value));
    }
    if let Some(directory) = peek(format!("{container}/workingDir")) {
        variables.push(("PWD".to_owned(), EnvValue::Literal(directory)));
    }
    let lists = ["command", "args"].map(|list| document.elements(&format!("{container}/{list}")));
    let mut expanded = Container::new(variables, lists.into_iter().flatten().filter_map(peek))?;
    // Without a command, arguments of this form can only be meant for a shell in the image.
    let start = match expanded.argv.as_slice() {
        [script] if script.text().contains(char::is_whitespace) => &["sh", "-c"][..],
        [first, ..] if first.text() == "-c" => &["sh"],
        _ => &[],
    };
    expanded.argv.splice(..0, start.iter().map(|word| Word::from(*word)));
    expanded.record()
}

/// Counts what [`read_command`] reads as converted. The notes on the command report its unused parts.
pub(super) fn mark_command(document: &Document, container: &str) {
    for field in ["name", "command", "args", "env", "workingDir"] {
        document.mark(&format!("{container}/{field}"));
    }
}

/// Replaces the container's paths with the host's, where a `hostPath` volume provides them.
pub(super) fn use_host_paths(
    document: &Document,
    pod: &str,
    container: &str,
    settings: &mut Settings,
) {
    let Settings { cluster, job, notes, .. } = settings;
    let files = [&mut cluster.cacert, &mut cluster.cert, &mut cluster.key].into_iter().flatten();
    let mut unmapped = Vec::new();
    for path in files.chain(&mut job.destinations) {
        match host_path(document, pod, container, path) {
            Some(on_host) => *path = on_host,
            None => unmapped.push(path.clone()),
        }
    }
    let title = "Replace these paths in the container with paths on the host";
    notes.extend(super::list_note(title, unmapped));
}

fn host_path(document: &Document, pod: &str, container: &str, path: &str) -> Option<String> {
    let field = |parent: &str, name: &str| document.peek(&format!("{parent}/{name}")).as_str();
    let mounts = document.elements(&format!("{container}/volumeMounts"));
    let covering = mounts.iter().filter_map(|mount| {
        let rest = path.strip_prefix(field(mount, "mountPath")?.trim_end_matches('/'))?;
        (rest.is_empty() || rest.starts_with('/')).then_some((mount, rest))
    });
    let (mount, rest) = covering.min_by_key(|(_, rest)| rest.len())?;
    let volumes = document.elements(&format!("{pod}/volumes"));
    let volume = volumes.iter().find(|volume| field(volume, "name") == field(mount, "name"))?;
    let root = field(volume, "hostPath/path").filter(|_| field(mount, "subPathExpr").is_none())?;
    document.mark(mount);
    document.mark(volume);
    Some(super::join_location(root, &[field(mount, "subPath").unwrap_or_default(), rest]))
}
