//! Opens arbitrary bytes as a bbolt file, and runs the full check.
#![no_main]

use libfuzzer_sys::fuzz_target;
use rekindle_bolt::{Db, check};

fuzz_target!(|bytes: &[u8]| {
    if let Ok(db) = Db::open(bytes) {
        // The findings do not matter here. The check only has to terminate without a panic.
        let _ = check(&db, &mut ());
    }
});
