//! Model-checks the automatic recovery protocol. The hosts of a small cluster take steps, crash,
//! lose disks, pause and return in every order. Planted flaws show that the checker detects
//! violations.

mod explorer;
mod world;

use explorer::{Found, explore, wander};
use world::{Flaw, Setting};

#[track_caller]
fn holds(found: Found) {
    if let Some(fault) = found.fault {
        panic!("{fault}");
    }
    // A run that never reaches a plan proves nothing.
    assert!(found.plans > 0, "{found:?}");
}

#[track_caller]
fn finds(flaw: Flaw, memberships: &[&[u8]], want: &str) {
    let setting = Setting { flaw: Some(flaw), ..Setting::long(memberships) };
    let setting = if flaw == Flaw::IgnoresArchive { setting.with_setbacks() } else { setting };
    let found = wander(&setting, 100_000);
    let fault = found.fault.unwrap_or_else(|| panic!("{flaw:?} was not found in {}", found.states));
    assert!(fault.contains(want), "{flaw:?}: {fault}");
}

/// Factor for the size of the search, from `REKINDLE_TIMES`.
fn times() -> usize {
    std::env::var("REKINDLE_TIMES").map_or(1, |text| text.parse().expect("a number"))
}

#[test]
fn explores_all_states_of_one_member() {
    holds(explore(&Setting::of(&[&[1]]), 100_000 * times()));
}

#[test]
fn explores_states_of_two_members() {
    holds(explore(&Setting::of(&[&[1, 2]]), 100_000 * times()));
}

/// The first host is removed after the second has joined.
#[test]
fn explores_states_during_membership_changes() {
    holds(explore(&Setting::of(&[&[1], &[1, 2], &[2]]), 100_000 * times()));
}

#[test]
fn long_runs_with_up_to_five_members() {
    let changed: &[&[u8]] = &[&[1, 2, 3], &[1, 2, 3, 4], &[2, 3, 4]];
    for memberships in [&[&[1, 2, 3][..]][..], changed, &[&[1, 2, 3, 4, 5]]] {
        let found = wander(&Setting::long(memberships), 1_000 * times() as u64);
        assert!(found.fault.is_some() || found.writes_after_plans > 0, "{found:?}");
        holds(found);
    }
}

#[test]
fn archived_writes_survive_disks_that_were_set_back() {
    holds(explore(&Setting::of(&[&[1]]).with_setbacks(), 100_000 * times()));
    for members in [&[1, 2][..], &[1, 2, 3], &[1, 2, 3, 4, 5]] {
        holds(wander(&Setting::long(&[members]).with_setbacks(), 1_000 * times() as u64));
    }
}

/// Defines one test for each planted flaw, which the checker must find.
macro_rules! planted {
    ($($test:ident: $flaw:ident in $memberships:expr => $want:expr;)*) => {
        $(#[test] fn $test() { finds(Flaw::$flaw, $memberships, $want); })*
    };
}

planted! {
    planted_a_rename_as_the_fence: RenameIsTheFence in &[&[1, 2]] => "after a plan";
    planted_a_start_on_an_emptied_directory: StartsEmpty in &[&[1, 2, 3]] => "was acknowledged";
    planted_a_way_back_after_a_plan: GoesBack in &[&[1, 2, 3]] => "after a plan";
    planted_a_backup_before_a_newer_disk: ArchiveFirst in &[&[1, 2]] => "had more";
    planted_two_stores: TwoStores in &[&[1, 2, 3]] => "after a plan";
    planted_a_start_without_asking: StartsUnasked in &[&[1, 2, 3]] => "after a plan";
    planted_a_second_beginning: BeginsTwice in &[&[1]] => "was acknowledged";
    planted_a_start_behind_the_archive: IgnoresArchive in &[&[1, 2, 3]] => "was acknowledged";
    planted_votes_by_an_old_membership: OldMembership in &[&[1], &[1, 2], &[2]] => "after a plan";
}
