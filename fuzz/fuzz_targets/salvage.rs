//! Salvages any bytes. The result is an error, or an intact database that matches its report.
//!
//! An input that starts with 0, as every bbolt file does, is the source itself. In any other input,
//! the first byte selects a valid database and the rest is a list of edits to it.
#![no_main]

use libfuzzer_sys::fuzz_target;
use rekindle_bolt::{Layout, ReadAt, check};
use rekindle_etcd::salvage::{Checksum, Input, SalvageError, plan};
use rekindle_etcd::{Backend, KeyCount};

/// Databases with freed pages, compactions, a deep tree and overflow pages.
const DATABASES: [&[u8]; 6] = [
    include_bytes!("../seeds/restore/plain.db"),
    include_bytes!("../seeds/restore/compacted.db"),
    include_bytes!("../seeds/restore/half.db"),
    include_bytes!("../seeds/restore/bumped.db"),
    include_bytes!("../seeds/restore/nested.db"),
    include_bytes!("../seeds/restore/deep.db"),
];
/// The page size of [`DATABASES`].
const PAGE: usize = 1024;
/// Set in the first byte if the database without the edits is a fill source.
const WITH_FILL: u8 = 0x80;

fuzz_target!(|bytes: &[u8]| {
    let [first @ 1..=u8::MAX, edits @ ..] = bytes else { return salvage(bytes, None) };
    let intact = DATABASES[usize::from(first & !WITH_FILL) % DATABASES.len()];
    let mut file = intact.to_vec();
    for edit in edits.as_chunks::<5>().0.iter().take(64) {
        apply(*edit, &mut file);
    }
    salvage(&file, (first & WITH_FILL != 0).then_some(intact));
});

fn apply([kind, page, low, high, value]: [u8; 5], file: &mut Vec<u8>) {
    let pages = file.len() / PAGE;
    let Some(page) = usize::from(page).checked_rem(pages) else { return };
    let (start, end) = (page * PAGE, (page + 1) * PAGE);
    let at = start + usize::from(u16::from_le_bytes([low, high])) % PAGE;
    match kind % 6 {
        0 => file[start..end].fill(0),
        1 => file[at..end].fill(value),
        2 => file[at] = value,
        3 => file[at] = file[at].wrapping_add(value),
        // A lost write: the page is valid, but is not the one that its parent expects.
        4 => {
            let other = usize::from(value) % pages * PAGE;
            file.copy_within(other..other + PAGE, start);
            file[start..start + 8].copy_from_slice(&(page as u64).to_le_bytes());
        }
        _ => file.truncate(at),
    }
}

fn input(file: &dyn ReadAt, checksum: Checksum) -> Input<'_> {
    Input { file, checksum, records: None }
}

fn salvage(source: &[u8], fill: Option<&[u8]>) {
    let fills: Vec<_> = fill.iter().map(|file| input(file, Checksum::Valid)).collect();
    let layout = Layout::new(PAGE, 4 * PAGE).expect("the layout is valid");
    let result = plan(input(&source, Checksum::Absent), &fills, None)
        .and_then(|plan| Ok((plan.has_loss(), plan.write(layout, Vec::new())?)));
    let (has_known_loss, (finished, report)) = match result {
        Ok(result) => result,
        Err(SalvageError::Changed) => panic!("two passes disagree about the same bytes"),
        Err(_) => return,
    };
    assert!(report.has_loss() || !has_known_loss, "{report:?}");

    let mut file = finished.out;
    file[..finished.metas.len()].copy_from_slice(&finished.metas);
    let output = Backend::open(file.as_slice()).expect("the salvaged database must open");
    let structure = check(output.db(), &mut ()).expect("in-memory reads cannot fail");
    assert!(structure.is_sound(), "{:?}", structure.findings);
    let status = output.status(KeyCount::Remembered).expect("in-memory reads cannot fail");
    assert!(status.is_sound(), "{:?}", status.record_damage);
    assert_eq!(status.records, report.records);
    assert_eq!(output.facts().expect("the metadata must be readable").revision(), report.revision);
}
