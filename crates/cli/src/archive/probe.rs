//! `rekindle archive probe`: tests whether a storage location supports the requests that Rekindle
//! uses.

use crate::args::ProbeArgs;
use crate::failure::Failure;
use crate::output::{self, Output};
use rekindle_archive::{Place, Probe, ProbeFinding, Store};
use serde_json::{Value, json};

pub(super) fn run(args: &ProbeArgs) -> Result<(), Failure> {
    let place = Place::parse(&args.store.place(args.place.as_deref())?)?;
    let store = args.store.open(&place)?;
    let probe = probe(&store)?;
    to_output(&store, &probe).print(args.output.format())?;
    verdict(&store, &probe.findings)
}

/// Runs the probe with object names that are unique to this process.
fn probe(store: &Store) -> Result<Probe, Failure> {
    let unique = format!("{}-{}", std::process::id(), super::now().0);
    Ok(Probe::run_with_snapshots(store, &unique)?)
}

/// Refuses a store that cannot hold an archive. Warns if it cannot hold plain snapshots.
pub(crate) fn check_for_archive(store: &Store) -> Result<(), Failure> {
    let (for_snapshots, required): (Vec<_>, Vec<_>) =
        probe(store)?.findings.into_iter().partition(|finding| finding.wanted.is_for_snapshots());
    verdict(store, &required)?;
    if let Err(failure) = verdict(store, &for_snapshots) {
        eprintln!("warning: {}", failure.what);
    }
    Ok(())
}

/// Refuses a store that failed any of these checks.
fn verdict(store: &Store, findings: &[ProbeFinding]) -> Result<(), Failure> {
    let faults: Vec<_> = findings
        .iter()
        .filter_map(|finding| Some((finding.wanted, finding.fault.as_deref()?)))
        .map(|(wanted, fault)| format!("\n  {}: {fault}", wanted.words()))
        .collect();
    if faults.is_empty() {
        return Ok(());
    }
    let mut failed = findings.iter().filter(|finding| finding.fault.is_some());
    let needs = match failed.all(|finding| finding.wanted.is_for_snapshots()) {
        true => {
            "is suitable for an archive, but not for snapshot files: some storage checks failed"
        }
        false => "is not suitable for an archive: required storage checks failed",
    };
    let what = format!("{} {needs}:{}", store.place(), faults.concat());
    Err(Failure::refused(what).remedy(
        "grant read, write, list and delete permissions. If the checks still fail, upgrade the \
         storage server, or use other object storage or a directory",
    ))
}

fn to_output(store: &Store, probe: &Probe) -> Output {
    let simple = match probe.is_good() {
        true => format!("{}: good", store.place()),
        false => format!("{}: not good", store.place()),
    };
    let mut out = Output { simple, ..Output::default() };
    let says = |fault: &Option<String>| fault.clone().unwrap_or_else(|| "passed".to_owned());
    let findings = &probe.findings;
    out.add("place", "Place", store.place());
    out.add("good", "Good", probe.is_good());
    let list: Vec<Value> = findings
        .iter()
        .map(|finding| {
            let (wanted, fault) = (finding.wanted.words(), &finding.fault);
            json!({ "wanted": wanted, "good": fault.is_none(), "fault": fault })
        })
        .collect();
    out.add("findings", "Findings", list);
    let row =
        |finding: &ProbeFinding| vec![finding.wanted.words().to_owned(), says(&finding.fault)];
    let rows: Vec<_> = findings.iter().map(row).collect();
    out.text = output::table(&["CHECK", "RESULT"], &rows);
    out
}
