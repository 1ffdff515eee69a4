//! Any bytes as a part of an archive: after a first byte that says what, a header with its body, the
//! content of a pack with all its blocks, the content of a base, or files of a host. What the readers of the last two
//! take, their writers write so that it is read as the same.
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
        let is_step = |step: &str| !["", ".", ".."].contains(&step);
        assert!(entry.path.split('/').skip(1).all(is_step), "no path leads elsewhere");
    }
    assert!(
        HostFilesBackup::parse(&files.encode()).expect("what was written can be read") == files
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
            assert!(last < Some(key), "records ascend");
            (count, last) = (count + 1, Some(key));
        }
        assert_eq!((count, last), (entry.records, Some(entry.last)));
    }
}

fn base(content: &[u8]) {
    let Ok(base) = Base::parse(content) else { return };
    let again = base.encode().expect("what was read can be written");
    assert!(Base::parse(&again).expect("what was written can be read") == base);
}
