//! Fuzzes the parsers of archive objects. The first byte selects the parser: a header with its
//! body, a pack with all its blocks, a base backup, or a backup of host files.
//!
//! A base backup or a backup of host files that parses must survive a round trip through its
//! encoder.
#![no_main]

use libfuzzer_sys::fuzz_target;
use rekindle_archive::format::Header;
use rekindle_archive::format::base::Base;
use rekindle_archive::format::files::HostFilesBackup;
use rekindle_archive::format::run::RunIndex;

fuzz_target!(|bytes: &[u8]| {
    let Some((kind, bytes)) = bytes.split_first() else { return };
    match kind % 4 {
        0 => object(bytes),
        1 => run(bytes),
        2 => base(bytes),
        _ => files(bytes),
    }
});

fn files(content: &[u8]) {
    let Ok(files) = HostFilesBackup::parse(content) else { return };
    for entry in &files.entries {
        let is_normal = |component: &str| !["", ".", ".."].contains(&component);
        assert!(
            entry.path.split('/').skip(1).all(is_normal),
            "a path has an empty, `.` or `..` component"
        );
    }
    assert!(
        HostFilesBackup::parse(&files.encode()).expect("encoded host files must parse") == files
    );
}

fn object(bytes: &[u8]) {
    let Ok(header) = Header::parse(bytes) else { return };
    if let Ok(body) = header.body(bytes) {
        let _ = header.content(body);
    }
}

fn run(content: &[u8]) {
    let Ok(run) = RunIndex::parse_index(content) else { return };
    for (range, entry) in run.blocks() {
        let Ok(mut records) = RunIndex::open_block(content, &range, entry) else { continue };
        let (mut count, mut last) = (0, None);
        while let Some(key) = records.advance() {
            assert!(last < Some(key), "record keys must be in ascending order");
            (count, last) = (count + 1, Some(key));
        }
        assert_eq!((count, last), (entry.records, Some(entry.last)));
    }
}

fn base(content: &[u8]) {
    let Ok(base) = Base::parse(content) else { return };
    let encoded = base.encode().expect("a parsed base backup must encode");
    assert!(Base::parse(&encoded).expect("an encoded base backup must parse") == base);
}
