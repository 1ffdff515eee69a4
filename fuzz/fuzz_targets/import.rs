//! Any bytes as a backup of another tool: its changes, its packing, its settings.
#![no_main]

use libfuzzer_sys::fuzz_target;
use rekindle_import::{Codec, DeltaReader, OutputForm, SnapshotName, convert, unpack, untar};
use std::io::Cursor;

/// As much as may come out of it, for a run to stay short.
const UNPACKED_MAX: u64 = 1 << 20;

fuzz_target!(|bytes: &[u8]| {
    let mut written = Cursor::new(Vec::new());
    let _ = unpack(Cursor::new(bytes), None, &mut written, UNPACKED_MAX);
    assert!(written.get_ref().len() as u64 <= UNPACKED_MAX + 1);
    if let Ok(text) = std::str::from_utf8(bytes) {
        let _ = SnapshotName::parse(text);
        // What is made of settings is YAML, whatever was in them.
        for (form, has) in [(OutputForm::Agent, "clusters:"), (OutputForm::Resource, "spec:")] {
            let made = convert(text, "file", form).unwrap_or_default();
            assert!(made.is_empty() || made.contains(has));
        }
    }
    if let Ok(found) = untar(bytes, UNPACKED_MAX) {
        let is_within =
            |path: &String| path.split('/').all(|part| !part.is_empty() && part != "..");
        assert!(found.entries.keys().all(is_within));
    }
    for packing in [Codec::Plain, Codec::Gzip, Codec::Lzw, Codec::Xz, Codec::Bzip2] {
        let Ok(opened) = packing.decompress(Cursor::new(bytes)) else { continue };
        let mut changes = DeltaReader::new(std::io::Read::take(opened, UNPACKED_MAX));
        while let Ok(Some(change)) = changes.next_change() {
            assert!(!change.key.is_empty());
        }
    }
});
