//! `rekindle archive copy`: copies an archive to another location, or updates an earlier copy.

use super::init::new_store;
use super::verify::{named, needed};
use super::{Point, keep_to_ourselves, now, unlock};
use crate::args::CopyArgs;
use crate::failure::{Code, Failure};
use crate::output::{self, Output, grouped};
use crate::terminal;
use rekindle_archive::{
    Error, Left, Level, Place, Traffic, Transfer, Transferred, VerifyProgress, VerifyRequest,
};
use serde_json::{Value, json};
use std::sync::atomic::{AtomicU64, Ordering};

pub(super) fn run(args: &CopyArgs) -> Result<(), Failure> {
    let (from, point) = named(&args.from, &args.store.first().read_only())?;
    let from = unlock(from, &args.keys)?;
    let point = if args.latest { Some(Point::Latest) } else { point };
    let only = point.map(|point| needed(&from, &point)).transpose()?;
    keep_to_ourselves();
    let store = new_store(&Place::parse(&args.to)?, &args.store.other(&args.other))?;
    let to = from.begin_copy(store).map_err(|error| match error {
        Error::Stranger { .. } => Failure::refused(format!(
            "destination {} is a different archive, not a copy of {}",
            args.to, args.from
        ))
        .remedy("specify an empty or new directory, or an earlier copy of the source archive"),
        error => error.into(),
    })?;
    let request = VerifyRequest { level: Level::Listed, only, now: now() };
    let transfer = Transfer::copy(&from, to.store(), &request)?;
    let done = carry_out("copying", transfer)?;
    transferred(&done, "copied", to.store().place()).print(args.output.format())?;
    failure(&done)
}

/// Runs a transfer with a progress bar.
pub(super) fn carry_out(what: &str, transfer: Transfer<'_>) -> Result<Transferred, Failure> {
    let stop = terminal::stop_flag()?;
    let (done, total) = (AtomicU64::new(0), transfer.bytes());
    let progress = VerifyProgress { done: &done, stop: &stop };
    let start = Traffic::total();
    let uploads = matches!(Place::parse(transfer.destination()), Ok(Place::Bucket { .. }));
    // `done` counts objects when they have been read, which is well before an upload completes.
    let position = || match uploads {
        true => Traffic::since(start).uploaded,
        false => done.load(Ordering::Relaxed).max(Traffic::since(start).downloaded),
    };
    let run = || transfer.run(progress);
    terminal::watching(what, Some(total), position, run).map_err(|error| match error {
        Error::Stopped => {
            Failure::new(Code::Interrupted, "interrupted; run the same command again to resume")
        }
        error => error.into(),
    })
}

/// The result of a transfer, in all output formats.
pub(super) fn transferred(done: &Transferred, verb: &str, place: &str) -> Output {
    let simple = format!("{}, {}, {}", done.objects, done.bytes, done.left.len());
    let mut out = Output { simple, ..Output::default() };
    out.add("archive", "Archive", place);
    out.add("objects", "Objects", done.objects);
    out.add("bytes", "Bytes", done.bytes);
    out.json.insert("left".to_owned(), done.left.iter().map(left_json).collect());
    let came = match done.objects {
        0 => "0 objects (the destination is up to date)".to_owned(),
        1 => format!("1 object, {}", output::bytes(done.bytes)),
        count => format!("{} objects, {}", grouped(count), output::bytes(done.bytes)),
    };
    out.text =
        output::lines(&[("archive", place.to_owned()), (verb, came)]) + &left_table(&done.left);
    out
}

pub(super) fn left_json(left: &Left) -> Value {
    json!({ "object": left.name, "why": left.reason })
}

/// A table of the skipped objects, or an empty string if there are none.
pub(super) fn left_table(left: &[Left]) -> String {
    if left.is_empty() {
        return String::new();
    }
    let rows: Vec<_> =
        left.iter().map(|left| vec![left.name.clone(), left.reason.clone()]).collect();
    output::table(&["SKIPPED OBJECT", "REASON"], &rows)
}

/// Fails if any object was skipped unintentionally.
pub(super) fn failure(done: &Transferred) -> Result<(), Failure> {
    match done.left.iter().filter(|left| !left.is_meant).count() {
        0 => Ok(()),
        count => {
            let what = format!("cannot copy {} object(s)", grouped(count));
            Err(Failure::new(Code::BadData, what).remedy(
                "run `rekindle archive verify` on each archive to see which restore points are \
                 usable",
            ))
        }
    }
}
