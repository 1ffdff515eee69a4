//! Fuzzes the importers for the backups of other tools: deltas, compression and settings.
#![no_main]

use libfuzzer_sys::fuzz_target;
use rekindle_import::{Codec, DeltaReader, OutputForm, SnapshotName, convert, unpack, untar};
use std::io::Cursor;

/// Limit in bytes for decompressed output, which keeps each run short.
const UNPACKED_MAX: u64 = 1 << 20;

fuzz_target!(|bytes: &[u8]| {
    let mut written = Cursor::new(Vec::new());
    let _ = unpack(Cursor::new(bytes), None, &mut written, UNPACKED_MAX);
    assert!(written.get_ref().len() as u64 <= UNPACKED_MAX + 1);
    if let Ok(text) = std::str::from_utf8(bytes) {
        let _ = SnapshotName::parse(text);
        // For any settings, the converted YAML is empty or has the expected top-level key.
        for (form, expected_key) in
            [(OutputForm::Agent, "clusters:"), (OutputForm::Resource, "spec:")]
        {
            let yaml = convert(text, "file", form).unwrap_or_default();
            assert!(yaml.is_empty() || yaml.contains(expected_key));
        }
    }
    if let Ok(found) = untar(bytes, UNPACKED_MAX) {
        let is_within =
            |path: &String| path.split('/').all(|part| !part.is_empty() && part != "..");
        assert!(found.entries.keys().all(is_within));
    }
    for codec in [Codec::Plain, Codec::Gzip, Codec::Lzw, Codec::Xz, Codec::Bzip2] {
        let Ok(opened) = codec.decompress(Cursor::new(bytes)) else { continue };
        let mut changes = DeltaReader::new(std::io::Read::take(opened, UNPACKED_MAX));
        while let Ok(Some(change)) = changes.next_change() {
            assert!(!change.key.is_empty());
        }
    }
});
