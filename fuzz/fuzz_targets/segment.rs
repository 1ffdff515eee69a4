//! Fuzzes the parsers of witnesses and segments, including all blocks of a segment's run. Records
//! in these blocks may have been erased.
//!
//! Input that parses must survive a round trip through its encoder.
#![no_main]

use libfuzzer_sys::fuzz_target;
use rekindle_archive::format::run::RunIndex;
use rekindle_archive::format::segment;
use rekindle_archive::format::witness::WitnessBody;
use rekindle_etcd::KeyValue;

fuzz_target!(|content: &[u8]| {
    if let Ok(witness_body) = WitnessBody::parse(content) {
        assert_eq!(WitnessBody::parse(&witness_body.encode()), Ok(witness_body));
    }
    let Ok((notes, run)) = segment::parse(content) else { return };
    let encoded = [&segment::encode(&notes)[..], run].concat();
    let read = segment::parse(&encoded).expect("an encoded segment must parse");
    assert!(read == (notes, run));
    let Ok(index) = RunIndex::parse_index(run) else { return };
    for (range, entry) in index.blocks() {
        let Ok(mut records) = RunIndex::open_block(run, &range, entry) else { continue };
        let (mut count, mut last) = (0, None);
        while let Some(key) = records.advance() {
            assert!(last < Some(key), "record keys must be in ascending order");
            // An erased record has an empty value.
            if let Ok(kv) = KeyValue::parse(records.value()) {
                assert!(!records.value().is_empty() || kv == KeyValue::default());
            }
            (count, last) = (count + 1, Some(key));
        }
        assert_eq!((count, last), (entry.records, Some(entry.last)));
    }
});
