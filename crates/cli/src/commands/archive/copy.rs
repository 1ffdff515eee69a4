//! `rekindle archive copy`: copies an archive to another location, or updates an earlier copy.

use super::init::create_store;
use super::verify::{open_with_point, required_objects};
use crate::args::CopyArgs;
use crate::ops::access::key_files::unlock;
use crate::ops::error::Failure;
use crate::ops::source::point::PointSpec;
use crate::ops::text;
use crate::ops::text::group_digits;
use crate::ops::time::now;
use crate::output::Output;
use crate::terminal;
use rekindle_archive::{
    Error, Location, SkippedObject, Traffic, Transfer, TransferSummary, VerificationLevel,
    VerifyProgress, VerifyRequest,
};
use rekindle_os::fs::set_private_umask;
use rekindle_protocol::exit::Code;
use serde_json::{Value, json};
use std::sync::atomic::{AtomicU64, Ordering};

pub(super) fn run(args: &CopyArgs) -> Result<(), Failure> {
    let (from, point) = open_with_point(&args.from, &args.store.for_first().read_only())?;
    let from = unlock(from, &args.keys)?;
    let point = if args.latest { Some(PointSpec::Latest) } else { point };
    let only = point.map(|point| required_objects(&from, &point)).transpose()?;
    set_private_umask();
    let store = create_store(&Location::parse(&args.to)?, &args.store.for_second(&args.other))?;
    let to = from.open_or_init_copy(store).map_err(|error| match error {
        Error::Misplaced { .. } => Failure::refused(format!(
            "destination {} is a different archive, not a copy of {}",
            args.to, args.from
        ))
        .remedy("specify an empty or new directory, or an earlier copy of the source archive"),
        error => error.into(),
    })?;
    let request = VerifyRequest { level: VerificationLevel::Listed, only, now: now() };
    let transfer = Transfer::copy(&from, to.store(), &request)?;
    let done = run_transfer("copying", transfer)?;
    transfer_output(&done, "copied", to.store().location()).print(args.output.format())?;
    ensure_all_copied(&done)
}

/// Runs a transfer with a progress bar.
pub(super) fn run_transfer(what: &str, transfer: Transfer<'_>) -> Result<TransferSummary, Failure> {
    let stop = terminal::stop_flag()?;
    let (done, total) = (AtomicU64::new(0), transfer.bytes());
    let progress = VerifyProgress { done: &done, stop: &stop };
    let start = Traffic::total();
    let uploads = matches!(Location::parse(transfer.destination()), Ok(Location::Bucket { .. }));
    // `done` counts objects when they have been read, which is well before an upload completes.
    let position = || match uploads {
        true => Traffic::since(start).uploaded,
        false => done.load(Ordering::Relaxed).max(Traffic::since(start).downloaded),
    };
    let run = || transfer.run(progress);
    terminal::watching(what, Some(total), position, run).map_err(|error| match error {
        Error::Interrupted => {
            Failure::new(Code::Interrupted, "interrupted; run the same command again to resume")
        }
        error => error.into(),
    })
}

/// The result of a transfer, in all output formats.
pub(super) fn transfer_output(done: &TransferSummary, verb: &str, location: &str) -> Output {
    let simple = format!("{}, {}, {}", done.objects, done.bytes, done.skipped.len());
    let mut out = Output { simple, ..Output::default() };
    out.add("archive", "Archive", location);
    out.add("objects", "Objects", done.objects);
    out.add("bytes", "Bytes", done.bytes);
    out.json.insert("left".to_owned(), done.skipped.iter().map(skipped_json).collect());
    let copied = match done.objects {
        0 => "0 objects (the destination is up to date)".to_owned(),
        1 => format!("1 object, {}", text::format_bytes(done.bytes)),
        count => format!("{} objects, {}", group_digits(count), text::format_bytes(done.bytes)),
    };
    out.text = text::key_value_lines(&[("archive", location.to_owned()), (verb, copied)])
        + &skipped_table(&done.skipped);
    out
}

pub(super) fn skipped_json(left: &SkippedObject) -> Value {
    json!({ "object": left.name, "why": left.reason })
}

/// A table of the skipped objects, or an empty string if there are none.
pub(super) fn skipped_table(left: &[SkippedObject]) -> String {
    if left.is_empty() {
        return String::new();
    }
    let rows: Vec<_> =
        left.iter().map(|left| vec![left.name.clone(), left.reason.clone()]).collect();
    text::table(&["SKIPPED OBJECT", "REASON"], &rows)
}

/// Fails if any object was skipped unintentionally.
pub(super) fn ensure_all_copied(done: &TransferSummary) -> Result<(), Failure> {
    match done.skipped.iter().filter(|left| !left.is_expected).count() {
        0 => Ok(()),
        count => {
            let what = format!("cannot copy {} object(s)", group_digits(count));
            Err(Failure::new(Code::BadData, what).remedy(
                "run `rekindle archive verify` on each archive to see which restore points are \
                 usable",
            ))
        }
    }
}
