//! `rekindle archive probe`: tests whether a storage location supports the requests that Rekindle
//! uses.

use crate::args::ProbeArgs;
use crate::ops::error::Failure;
use crate::ops::text;
use crate::output::Output;
use rekindle_archive::{Location, Probe, ProbeFinding, Store};
use serde_json::{Value, json};

pub(super) fn run(args: &ProbeArgs) -> Result<(), Failure> {
    let location = Location::parse(&args.store.location(args.place.as_deref())?)?;
    let store = args.store.open(&location)?;
    let probe = probe_store(&store)?;
    probe_output(&store, &probe).print(args.output.format())?;
    ensure_checks_passed(&store, &probe.findings)
}

/// Runs the probe with object names that are unique to this process.
fn probe_store(store: &Store) -> Result<Probe, Failure> {
    let unique = format!("{}-{}", std::process::id(), crate::ops::time::now().0);
    Ok(Probe::run_with_snapshots(store, &unique)?)
}

/// Refuses a store that cannot hold an archive. Warns if it cannot hold plain snapshots.
pub(crate) fn check_for_archive(store: &Store) -> Result<(), Failure> {
    let (for_snapshots, required): (Vec<_>, Vec<_>) = probe_store(store)?
        .findings
        .into_iter()
        .partition(|finding| finding.capability.is_for_snapshots());
    ensure_checks_passed(store, &required)?;
    if let Err(failure) = ensure_checks_passed(store, &for_snapshots) {
        eprintln!("warning: {}", failure.message);
    }
    Ok(())
}

/// Refuses a store that failed any of these checks.
fn ensure_checks_passed(store: &Store, findings: &[ProbeFinding]) -> Result<(), Failure> {
    let problems: Vec<_> = findings
        .iter()
        .filter_map(|finding| Some((finding.capability, finding.error.as_deref()?)))
        .map(|(wanted, fault)| format!("\n  {}: {fault}", wanted.name()))
        .collect();
    if problems.is_empty() {
        return Ok(());
    }
    let mut failed = findings.iter().filter(|finding| finding.error.is_some());
    let needs = match failed.all(|finding| finding.capability.is_for_snapshots()) {
        true => {
            "is suitable for an archive, but not for snapshot files: some storage checks failed"
        }
        false => "is not suitable for an archive: required storage checks failed",
    };
    let message = format!("{} {needs}:{}", store.location(), problems.concat());
    Err(Failure::refused(message).remedy(
        "grant read, write, list and delete permissions. If the checks still fail, upgrade the \
         storage server, or use other object storage or a directory",
    ))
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
    out.text = text::table(&["CHECK", "RESULT"], &rows);
    out
}
