//! `rekindle convert`: converts another tool's settings to an agent or operator configuration.

use clap::{Args as ClapArgs, ValueEnum};
use rekindle_config::Config;
use rekindle_import::OutputForm;
use rekindle_ops::backup::preflight::validate_destination;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_os::fs::{read_bounded_text, read_small_text};
use rekindle_protocol::exit::Code;
use std::path::{Path, PathBuf};

/// Convert another backup tool's settings to an agent or operator configuration
///
/// Supported inputs: an etcd-druid Etcd resource, etcdbrctl's flags or configuration file, a k3s or
/// rke2 configuration, an OpenShift Backup, an Alauda EtcdBackupConfiguration, and CronJobs, a
/// crontab or a script that run `etcdctl snapshot save` or OpenShift's cluster-backup.sh. If the
/// file contains several of these, all are converted. Nothing is executed. Comments in the output
/// list the settings that were not converted. Secrets are never copied.
#[derive(Debug, ClapArgs)]
pub(crate) struct ConvertArgs {
    /// File with the other tool's settings, or - for standard input
    pub file: PathBuf,
    /// Output format: a configuration file for rekindle agent, or an EtcdBackupConfiguration
    /// resource for rekindle operator
    #[arg(long = "as", value_name = "FORMAT", default_value = "agent")]
    pub form: ConvertFormat,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum ConvertFormat {
    Agent,
    Resource,
}

pub(crate) fn run(context: &Context, args: &ConvertArgs) -> Result<(), Failure> {
    let text =
        read_input(&args.file).map_err(|error| Failure::io("reading", &args.file, &error))?;
    let name = args.file.display().to_string();
    let form = match args.form {
        ConvertFormat::Agent => OutputForm::Agent,
        ConvertFormat::Resource => OutputForm::Resource,
    };
    let converted = rekindle_import::convert(&text, &name, form).map_err(|fault| {
        Failure::new(Code::BadData, format!("{name}: {fault}"))
            .remedy("see docs/configuration.md to write the agent configuration by hand")
    })?;
    if form == OutputForm::Agent {
        for problem in find_problems(&converted) {
            context.warn(format!("correct the converted configuration: {problem}"));
        }
    }
    context.print_data(&converted)
}

/// Finds the values that were carried over, but that `agent --check` rejects on any host.
fn find_problems(converted: &str) -> Vec<String> {
    match Config::parse(converted) {
        Err(errors) => errors.iter().map(ToString::to_string).collect(),
        Ok(config) => {
            let jobs = config.clusters.iter().flat_map(|cluster| &cluster.snapshots);
            let checked =
                jobs.flat_map(|job| job.to.iter().map(|to| validate_destination(job, to)));
            checked.filter_map(Result::err).map(|failure| failure.message).collect()
        }
    }
}

fn read_input(path: &Path) -> std::io::Result<String> {
    match path.to_str() {
        Some("-") => read_bounded_text(std::io::stdin()),
        _ => read_small_text(path),
    }
}

#[cfg(test)]
mod tests {
    use rekindle_operator::resources::EtcdBackupConfiguration;
    use serde_json::Value;

    /// The path and text of each sample in `crates/import` whose name ends with `end`.
    fn samples(end: &str) -> Vec<(String, String)> {
        let samples = concat!(env!("CARGO_MANIFEST_DIR"), "/../import/samples");
        let paths = std::fs::read_dir(samples).unwrap().map(|entry| entry.unwrap().path());
        let made = paths.filter(|it| it.to_str().unwrap().ends_with(end));
        let read = |path: std::path::PathBuf| {
            (path.display().to_string(), std::fs::read_to_string(&path).unwrap())
        };
        let made: Vec<_> = made.map(read).collect();
        assert!(!made.is_empty());
        made
    }

    #[test]
    fn oversized_settings_are_rejected_instead_of_truncated() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(rekindle_os::fs::SMALL_FILE_BYTES_MAX + 1).unwrap();
        assert!(super::read_input(file.path()).is_err());
    }

    #[test]
    fn output_is_a_valid_configuration() {
        for (name, text) in samples(".agent.yaml") {
            assert_eq!(super::find_problems(&text), [""; 0], "{name}");
        }
    }

    #[test]
    fn awkward_input_becomes_a_valid_configuration() {
        for input in [
            "@midnight etcdctl snapshot save b/$(date +\\%F_\\%Z).db",
            "@daily etcdctl snapshot save /b/x.db\n@hourly etcdctl snapshot save /b/x.db",
            "etcdctl --endpoints=https://$HOST:$PORT snapshot save $DIR/100%.db",
            "etcdbrctl --storage-provider=S3 --store-prefix=/a//b/ --delta-snapshot-period=500ms",
            "etcd-s3: true\netcd-s3-bucket: b/\netcd-s3-folder: f/\netcd-snapshot-retention: 0",
            "kind: EtcdBackupConfiguration\nspec: {schedule: 'TZ=UTC 0 1 * * *', localStorage: \
             {path: /b/, ttl: '168h'}}",
        ] {
            let made = rekindle_import::convert(input, "file", super::OutputForm::Agent).unwrap();
            assert_eq!(super::find_problems(&made), [""; 0], "{made}");
        }
    }

    /// A converted resource must have no unknown fields, because the API server would drop them.
    #[test]
    fn output_is_a_valid_resource() {
        for (name, text) in samples(".resource.yaml") {
            for converted in serde_saphyr::from_multiple::<Value>(&text).unwrap() {
                check_resource(&name, &converted);
            }
        }
    }

    #[track_caller]
    fn check_resource(name: &str, converted: &Value) {
        let parsed: EtcdBackupConfiguration = serde_json::from_value(converted.clone()).unwrap();
        let mut kept = serde_json::to_value(&parsed).unwrap();
        // Omitted fields are serialized as false or empty, so remove them before the comparison.
        if converted["spec"].get("paused").is_none() {
            kept["spec"].as_object_mut().unwrap().remove("paused");
        }
        let s3 = |whole: &str| format!("/spec/remoteStorage/s3{whole}");
        if converted.pointer(&s3("/skipTLSVerify")).is_none()
            && let Some(s3) = kept.pointer_mut(&s3(""))
        {
            s3.as_object_mut().unwrap().remove("skipTLSVerify");
        }
        let encryption = kept["spec"].get_mut("encryption").and_then(Value::as_object_mut);
        if let Some(encryption) = encryption {
            encryption.remove("unencrypted");
            encryption.insert("recipients".to_owned(), serde_json::json!([]));
        }
        assert_eq!(converted, &kept, "{name}");
    }
}
