//! `rekindle archive repair`: restores missing or corrupt objects from a copy of the archive.

use super::copy::{carry_out, failure, left_json, left_table, transferred};
use super::key_files::unlock_with_copy;
use super::verify::level;
use super::{keep_to_ourselves, now, open};
use crate::args::RepairArgs;
use crate::failure::{Code, Failure};
use crate::output::{self, Output, grouped};
use crate::terminal;
use rekindle_archive::{
    Archive, Item, Listed, Place, Transfer, Verification, VerifyProgress, VerifyRequest,
};
use serde_json::{Value, json};
use std::sync::atomic::{AtomicU64, Ordering};

pub(super) fn run(args: &RepairArgs) -> Result<(), Failure> {
    let other = open(&args.from, &args.store.other(&args.other).read_only())?;
    let archive = open_with_keys_of(&other, args)?;
    same_archive(&archive, &other)?;
    // The encrypted key files may be among the lost objects, so those of either side unlock both.
    let (here, there) = (archive.store().clone(), other.store().clone());
    let archive = unlock_with_copy(archive, &args.keys, &there)?;
    let other = unlock_with_copy(other, &args.keys, &here)?;
    keep_to_ourselves();
    let request = VerifyRequest { level: level(args.level), only: None, now: now() };
    let verification = Verification::begin(&archive, &request)?;
    let (done, total) = (AtomicU64::new(0), verification.bytes());
    let stop = terminal::stop_flag()?;
    let progress = VerifyProgress { done: &done, stop: &stop };
    let position = || done.load(Ordering::Relaxed);
    let verify = || verification.run(progress);
    let verdict = terminal::watching("verifying", Some(total), position, verify)?;
    tell_of_others(&archive, &other)?;
    done.store(0, Ordering::Relaxed);
    let compare = || Transfer::repair(&archive, &verdict, &other, &request, progress);
    let transfer = terminal::watching("comparing", None, position, compare)?;
    let transfer = if args.erased_there { transfer.erased_there() } else { transfer };
    if args.dry_run {
        return plan(&transfer).print(args.output.format());
    }
    if transfer.items().iter().any(|item| item.replaces) && !args.yes {
        eprint!("{}", plan(&transfer).text);
        terminal::confirm("Corrupt objects will be replaced with those from the copy.")?;
    }
    let repaired = carry_out("repairing", transfer)?;
    transferred(&repaired, "repaired", archive.store().place()).print(args.output.format())?;
    failure(&repaired)
}

/// Opens the archive. If its public key files are missing or corrupt, restores them from the copy
/// first.
fn open_with_keys_of(other: &Archive, args: &RepairArgs) -> Result<Archive, Failure> {
    let what = match open(&args.archive, &args.store.first()) {
        Err(failure) if failure.code == Code::BadData && !args.dry_run => failure.what,
        Ok(archive) if archive.lacks_public_keys()? && !args.dry_run => {
            "some of the archive's public key files are missing".to_owned()
        }
        opened => return opened,
    };
    let place = Place::parse(&args.store.first().place(Some(&args.archive))?)?;
    let mended = other.mend_public_keys(&args.store.first().open(&place)?)?;
    if mended > 0 {
        eprintln!("{what}; restored {mended} public key files from the copy");
    }
    open(&args.archive, &args.store.first())
}

fn same_archive(archive: &Archive, other: &Archive) -> Result<(), Failure> {
    if archive.id() == other.id() {
        return Ok(());
    }
    let (here, there) = (archive.store().place(), other.store().place());
    let what = format!(
        "cannot repair {here} from {there}: they are different archives, not copies of one archive"
    );
    Err(Failure::refused(what).remedy("check the archive location and --from"))
}

/// Reports restore points that exist only in the copy. Repair leaves them out, because it cannot
/// determine whether they were pruned or lost.
fn tell_of_others(archive: &Archive, other: &Archive) -> Result<(), Failure> {
    let here = archive.bases_by_name()?;
    let is_here = |base: &Listed| here.iter().any(|own| own.name == base.name);
    let only_there = other.bases_by_name()?.into_iter().filter(|base| !is_here(base)).count();
    if only_there > 0 {
        let (from, to) = (other.store().place(), archive.store().place());
        eprintln!(
            "{} restore point(s) exist only in the copy. In this archive, they were pruned, lost, \
             or rewritten by archive forget. To copy back the pruned and lost ones, run: rekindle \
             archive copy {from} {to}",
            grouped(only_there)
        );
    }
    Ok(())
}

/// Formats the list of objects that the repair would copy.
fn plan(transfer: &Transfer<'_>) -> Output {
    let items = transfer.items();
    let simple = format!("{}, {}", items.len(), transfer.left().len());
    let mut out = Output { simple, ..Output::default() };
    out.add("objects", "Objects", items.len());
    out.add("bytes", "Bytes", transfer.bytes());
    let item = |item: &Item| json!({ "object": item.name, "bytes": item.bytes, "replaces": item.replaces });
    out.json.insert("plan".to_owned(), Value::Array(items.iter().map(item).collect()));
    out.json.insert("left".to_owned(), transfer.left().iter().map(left_json).collect());
    let row = |item: &Item| {
        let act = if item.replaces { "replace" } else { "add" };
        vec![item.name.clone(), act.to_owned(), output::bytes(item.bytes)]
    };
    out.text = match items.len() {
        0 => "No objects to copy.\n".to_owned(),
        _ => output::table(
            &[&format!("OBJECTS TO REPAIR ({})", grouped(items.len())), "ACTION", "SIZE"],
            &items.iter().map(row).collect::<Vec<_>>(),
        ),
    };
    out.text += &left_table(transfer.left());
    out
}
