//! Any bytes as the content of a witness; and as that of a segment, with all blocks of its run, of which records may have
//! been erased. What the reader takes, the writer writes so that it is read as the same.
#![no_main]

use libfuzzer_sys::fuzz_target;
use rekindle_archive::format::run::RunIndex;
use rekindle_archive::format::segment;
use rekindle_archive::format::witness::WitnessBody;
use rekindle_etcd::KeyValue;

fuzz_target!(|content: &[u8]| {
    if let Ok(testimony) = WitnessBody::parse(content) {
        assert_eq!(WitnessBody::parse(&testimony.encode()), Ok(testimony));
    }
    let Ok((notes, run)) = segment::parse(content) else { return };
    let again = [&segment::encode(&notes)[..], run].concat();
    let read = segment::parse(&again).expect("what was written can be read");
    assert!(read == (notes, run));
    let Ok(index) = RunIndex::parse_index(run) else { return };
    for (range, entry) in index.blocks() {
        let Ok(mut records) = RunIndex::open_block(run, &range, entry) else { continue };
        let (mut count, mut last) = (0, None);
        while let Some(key) = records.advance() {
            assert!(last < Some(key), "records ascend");
            // One that was erased has no value.
            if let Ok(kv) = KeyValue::parse(records.value()) {
                assert!(!records.value().is_empty() || kv == KeyValue::default());
            }
            (count, last) = (count + 1, Some(key));
        }
        assert_eq!((count, last), (entry.records, Some(entry.last)));
    }
});
