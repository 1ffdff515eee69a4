//! The samples that Kubernetes publishes: each kind with every field set, as protobuf, JSON and YAML.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};
use rekindle_k8s::{Decoder, Object};
use serde_json::Value;
use xtask::checkout;

use super::first_difference;

/// The samples' placeholder for `resourceVersion`. In etcd, that field comes from the revision.
const VERSION: &str = "resourceVersionValue";

/// Fields that were added to an existing API version and are printed even when empty. Older Kubernetes releases omit
/// them, and an object does not show which release wrote it.
const CAME_LATER: &[(&str, &str)] = &[("PodCertificateRequest", "stubPKCS10Request")];

/// Returns the sample directories, one per minor version.
fn folders() -> Result<Vec<PathBuf>> {
    let mut go = Command::new("go");
    go.args(["mod", "download", "-json", "k8s.io/api"])
        .current_dir(checkout::root().join("tools/go/kubernetes-types"))
        .envs([("GOTOOLCHAIN", "local"), ("GOFLAGS", "-mod=readonly")]);
    let module: Value = serde_json::from_slice(&checkout::run_quietly(&mut go)?.stdout)?;
    let module = module["Dir"].as_str().context("`go mod download` printed no directory")?;
    let entries = fs::read_dir(Path::new(module).join("testdata"))?;
    let mut folders: Vec<PathBuf> =
        entries.map(|entry| Ok(entry?.path())).collect::<Result<_>>()?;
    folders.retain(|path| path.is_dir());
    folders.sort();
    Ok(folders)
}

/// Decodes every sample and prints the counts. Fails if a result differs from the published JSON or YAML.
pub fn check() -> Result<()> {
    for folder in folders()? {
        let (mut equal, mut metadata_only, mut wrong) = (0, 0, Vec::new());
        for entry in fs::read_dir(&folder)? {
            let path = entry?.path();
            // Skip `.after_` files: they are a newer release's re-encoding of an older sample.
            if path.extension().is_none_or(|end| end != "pb")
                || path.to_string_lossy().contains(".after_")
            {
                continue;
            }
            let name = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
            let object = Decoder::default().decode(b"", &fs::read(&path)?, 1);
            let mut object = object.with_context(|| format!("cannot read {}", path.display()))?;
            if let Some(version) = object.value.pointer_mut("/metadata/resourceVersion") {
                *version = VERSION.into();
            }
            leave_out_what_came_later(&mut object, &path)?;
            leave_out_kinds_of_claims(&mut object);
            if object.value.as_object().is_some_and(|fields| fields.len() <= 3) && !object.is_whole
            {
                metadata_only += 1;
            } else if let Some(difference) = difference(&object, &path)? {
                wrong.push(format!("{name}: {difference}"));
            } else {
                equal += 1;
            }
        }
        let minor = folder.file_name().unwrap_or_default().to_string_lossy();
        println!(
            "samples of {minor}: {equal} equal, {} differ, {metadata_only} are not stored objects",
            wrong.len()
        );
        if !wrong.is_empty() {
            bail!("{}", wrong.join("\n"));
        }
    }
    Ok(())
}

fn leave_out_what_came_later(object: &mut Object, sample: &Path) -> Result<()> {
    for (_, field) in CAME_LATER.iter().filter(|(kind, _)| *kind == object.kind) {
        let is_known = fs::read_to_string(sample.with_extension("json"))?.contains(field);
        let spec = object.value.get_mut("spec").and_then(Value::as_object_mut);
        if let Some(spec) = spec.filter(|spec| !is_known && spec.get(*field) == Some(&Value::Null))
        {
            spec.remove(*field);
        }
    }
    Ok(())
}

/// The API adds `apiVersion` and `kind` to volume claim templates, but the samples omit them.
fn leave_out_kinds_of_claims(object: &mut Object) {
    let claims =
        object.value.pointer_mut("/spec/volumeClaimTemplates").and_then(Value::as_array_mut);
    for claim in claims.into_iter().flatten().filter_map(Value::as_object_mut) {
        ["apiVersion", "kind"].iter().for_each(|name| _ = claim.remove(*name));
    }
}

fn difference(object: &Object, sample: &Path) -> Result<Option<String>> {
    let json = fs::read_to_string(sample.with_extension("json"))?;
    let expected: Value = serde_json::from_str(&json)?;
    if object.value != expected {
        return Ok(Some(first_difference(&object.value, &expected, "")));
    }
    let yaml = fs::read_to_string(sample.with_extension("yaml"))?;
    let printed = object.to_yaml();
    let line = printed.lines().zip(yaml.lines()).find(|(ours, theirs)| ours != theirs);
    Ok((printed != yaml).then(|| format!("printed {line:?}")))
}
