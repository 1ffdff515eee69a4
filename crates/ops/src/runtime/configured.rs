//! Reads the configuration file and selects one of its clusters.

use crate::runtime::error::Failure;
use rekindle_config::{Cluster, Config};
use rekindle_os::advice;
use rekindle_protocol::exit::Code;
use std::fmt::Write;
use std::path::Path;

/// The named cluster of the configuration read from `path`, or its only cluster.
pub fn select_cluster<'a>(
    config: &'a Config,
    path: &Path,
    cluster: Option<&str>,
) -> Result<&'a Cluster, Failure> {
    config.cluster(cluster).ok_or_else(|| {
        let names: Vec<_> = config.clusters.iter().map(|it| &*it.name).collect();
        let message = match cluster {
            Some(name) => format!("{} has no cluster named {name}", path.display()),
            None => format!("{} has more than one cluster", path.display()),
        };
        let remedy = format!("select a cluster with --config-cluster: {}", names.join(", "));
        Failure::usage(message).remedy(remedy)
    })
}

/// Reads a configuration. The error lists every problem.
pub fn read(path: &Path) -> Result<Config, Failure> {
    read_with_text(path).map(|(config, _)| config)
}

/// Reads a configuration and also returns its text.
pub fn read_with_text(path: &Path) -> Result<(Config, String), Failure> {
    let text = rekindle_os::fs::read_small_text(path).map_err(|error| match error.kind() {
        std::io::ErrorKind::FileTooLarge => {
            Failure::usage(format!("invalid configuration in {}: {error}", path.display()))
        }
        _ => Failure::io("reading", path, &error),
    })?;
    let config = Config::parse(&text).map_err(|faults| {
        let mut message = format!("invalid configuration in {}:", path.display());
        for fault in faults {
            let _ = write!(message, "\n  {fault}");
        }
        Failure::new(Code::Usage, message).remedy(advice!(
            "correct the file. ",
            advice::mention("agent --reference"),
            " describes every setting"
        ))
    })?;
    Ok((config, text))
}
