//! `rekindle archive probe`: tests whether a storage location supports the requests that Rekindle
//! uses.

use crate::access::expiry::expiry_warning;
use crate::access::storage_check::{ensure_checks_passed, probe_store};
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::options::StorageOptions;
use crate::runtime::outcome::Outcome;
use crate::runtime::report::{Field, Report};
use crate::runtime::text;
use rekindle_archive::{Expiry, Location, Probe, ProbeFinding, StorageMode};
use serde::Serialize;

/// Each storage mode with its label.
const MODES: [(StorageMode, &str); 3] = [
    (StorageMode::Archive, "archive"),
    (StorageMode::SingleWriterArchive, "archive with --single-writer"),
    (StorageMode::Snapshots, "plain snapshots"),
];

/// The options of `rekindle archive probe`.
#[derive(Clone, Debug, clap::Args)]
pub struct ProbeOptions {
    /// Directory, network mount or URL.
    #[arg(required_unless_present = "storage_provider")]
    pub place: Option<String>,
    /// Object storage settings.
    #[command(flatten)]
    pub store: StorageOptions,
}

/// Tests the storage. The status is an error if a check fails.
pub fn run(context: &Context, options: &ProbeOptions) -> Result<Outcome, Failure> {
    let storage = &options.store;
    let location = Location::parse(&storage.location(options.place.as_deref())?)?;
    let store = storage.open(context, &location)?;
    let probe = probe_store(&store)?;
    let status = ensure_checks_passed(&store, &probe.findings);
    let location = store.location();
    let expiry = store.announced_expiry(jiff::Timestamp::now());
    if let Some(expiry) = &expiry {
        let warning = expiry_warning(expiry, location);
        context.warn(format!("{warning}. If you keep only plain snapshots here, the rule is safe"));
    }
    Ok(Outcome::new(&ProbeReport { location, probe: &probe, expiry: expiry.as_ref() }, status))
}

/// The checks that a storage location passed and failed.
struct ProbeReport<'a> {
    location: &'a str,
    probe: &'a Probe,
    expiry: Option<&'a Expiry>,
}

#[derive(Serialize)]
struct ProbeJson<'a> {
    place: &'a str,
    good: bool,
    findings: Vec<CheckJson<'a>>,
    modes: ModesJson,
    #[serde(skip_serializing_if = "Option::is_none")]
    expiry: Option<&'a Expiry>,
}

#[derive(Serialize)]
struct CheckJson<'a> {
    wanted: &'a str,
    good: bool,
    fault: Option<&'a str>,
}

/// Whether each storage mode is supported.
#[derive(Serialize)]
struct ModesJson {
    archive: bool,
    single_writer_archive: bool,
    snapshots: bool,
}

impl Report for ProbeReport<'_> {
    const FIELDS: &'static [Field] =
        &[("place", "Place"), ("good", "Good"), ("findings", "Findings")];

    fn json(&self) -> impl Serialize {
        let probe = self.probe;
        let findings = probe.findings.iter().map(|finding| CheckJson {
            wanted: finding.capability.name(),
            good: finding.error.is_none(),
            fault: finding.error.as_deref(),
        });
        ProbeJson {
            place: self.location,
            good: probe.is_ok(),
            findings: findings.collect(),
            modes: ModesJson {
                archive: probe.supports(StorageMode::Archive),
                single_writer_archive: probe.supports(StorageMode::SingleWriterArchive),
                snapshots: probe.supports(StorageMode::Snapshots),
            },
            expiry: self.expiry,
        }
    }

    fn text(&self) -> String {
        let row = |finding: &ProbeFinding| {
            let result = finding.error.as_deref().unwrap_or("passed");
            vec![finding.capability.description().to_owned(), result.to_owned()]
        };
        let checks: Vec<_> = self.probe.findings.iter().map(row).collect();
        let modes = MODES.map(|(mode, label)| {
            let supported = if self.probe.supports(mode) { "yes" } else { "no" };
            vec![label.to_owned(), supported.to_owned()]
        });
        format!(
            "{}\n{}",
            text::table(&["CHECK", "RESULT"], &checks),
            text::table(&["MODE", "SUPPORTED"], &modes)
        )
    }

    fn simple(&self) -> String {
        let verdict = if self.probe.is_ok() { "good" } else { "not good" };
        format!("{}: {verdict}", self.location)
    }
}
