//! Selects the seeds of a randomised test.

use std::env;
use std::ops::Range;

/// The first tier of `cargo xtask test` runs one of this many seeds.
const FIRST_TIER_DIVISOR: u64 = 8;

/// Returns the seeds that the calling test runs. By default, these are `0..count`.
///
/// | Variable | Seeds |
/// |---|---|
/// | `REKINDLE_SEED=N` | Only `N` |
/// | `REKINDLE_SEEDS=N` | `0..N` |
/// | `REKINDLE_TEST_SEEDS=first` or `remaining` | One tier's part. `cargo xtask test` sets it for tests named `seeded_*`. |
///
/// # Panics
///
/// If a variable has an invalid value.
pub fn seeds(count: u64) -> Range<u64> {
    let number = |name| Some(env::var(name).ok()?.parse::<u64>().expect(name));
    if let Some(seed) = number("REKINDLE_SEED") {
        return seed..seed + 1;
    }

    let count = number("REKINDLE_SEEDS").unwrap_or(count);
    part(count, env::var("REKINDLE_TEST_SEEDS").ok().as_deref())
}

fn part(count: u64, name: Option<&str>) -> Range<u64> {
    let first_count = count.div_ceil(FIRST_TIER_DIVISOR);
    match name {
        None => 0..count,
        Some("first") => 0..first_count,
        Some("remaining") => first_count..count,
        Some(other) => panic!("REKINDLE_TEST_SEEDS={other}: expected first or remaining"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_two_tiers_run_each_seed_once() {
        for count in 1..50 {
            let first = part(count, Some("first"));
            assert!(!first.is_empty());
            assert!(first.chain(part(count, Some("remaining"))).eq(part(count, None)));
        }
    }
}
