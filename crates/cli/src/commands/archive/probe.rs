//! `rekindle archive probe`: tests whether a storage location supports the requests that Rekindle
//! uses.

use crate::args::OutputArgs;
use crate::output::print_report;
use clap::Args as ClapArgs;
use rekindle_archive::{Location, Probe, ProbeFinding, StorageMode, Store};
use rekindle_ops::context::Context;
use rekindle_ops::error::Failure;
use rekindle_ops::options::StorageOptions;
use rekindle_ops::report::Output;
use rekindle_ops::storage_check::{ensure_checks_passed, probe_store};
use rekindle_ops::text;
use serde_json::{Value, json};

/// Each storage mode with its JSON key and its label.
const MODES: [(StorageMode, &str, &str); 3] = [
    (StorageMode::Archive, "archive", "archive"),
    (StorageMode::SingleWriterArchive, "single_writer_archive", "archive with --single-writer"),
    (StorageMode::Snapshots, "snapshots", "plain snapshots"),
];

/// Test whether a storage location is suitable for an archive.
///
/// Sends every kind of request that archives and plain snapshots use, with a few small objects that
/// are removed afterwards. With --object-lock, one of them is locked for 20 minutes. Exit code 4 if
/// a check fails.
#[derive(Debug, ClapArgs)]
pub(crate) struct ProbeArgs {
    /// Directory, network mount or URL.
    #[arg(required_unless_present = "storage_provider")]
    pub place: Option<String>,
    #[command(flatten)]
    pub store: StorageOptions,
    #[command(flatten)]
    pub output: OutputArgs,
}

pub(super) fn run(context: &Context, args: &ProbeArgs) -> Result<(), Failure> {
    let storage = &args.store;
    let location = Location::parse(&storage.location(args.place.as_deref())?)?;
    let store = storage.open(context, &location)?;
    let probe = probe_store(&store)?;
    print_report(&probe_output(&store, &probe), args.output.format())?;
    ensure_checks_passed(&store, &probe.findings)
}

fn probe_output(store: &Store, probe: &Probe) -> Output {
    let simple = match probe.is_ok() {
        true => format!("{}: good", store.location()),
        false => format!("{}: not good", store.location()),
    };
    let mut out = Output { simple, ..Output::default() };
    let status_text = |fault: &Option<String>| fault.clone().unwrap_or_else(|| "passed".to_owned());
    let findings = &probe.findings;
    out.add("place", "Place", store.location());
    out.add("good", "Good", probe.is_ok());
    let list: Vec<Value> = findings
        .iter()
        .map(|finding| {
            let (wanted, fault) = (finding.capability.name(), &finding.error);
            json!({ "wanted": wanted, "good": fault.is_none(), "fault": fault })
        })
        .collect();
    out.add("findings", "Findings", list);
    let row = |finding: &ProbeFinding| {
        vec![finding.capability.name().to_owned(), status_text(&finding.error)]
    };
    let rows: Vec<_> = findings.iter().map(row).collect();
    let modes = MODES.map(|(mode, key, label)| (key, label, probe.supports(mode)));
    let supported = modes.iter().map(|(key, _, is_supported)| (*key, *is_supported));
    out.json.insert("modes".to_owned(), supported.collect());
    let modes = modes.map(|(_, label, is_supported)| {
        vec![label.to_owned(), if is_supported { "yes" } else { "no" }.to_owned()]
    });
    out.text = format!(
        "{}\n{}",
        text::table(&["CHECK", "RESULT"], &rows),
        text::table(&["MODE", "SUPPORTED"], &modes)
    );
    out
}
