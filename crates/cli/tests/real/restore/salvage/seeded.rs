//! Tests every kind of damage on every etcd version.

use super::damage::{self, KINDS};
use super::oracle::{Case, Form, Restorer};
use super::workload::Original;
use rekindle_etcd::{Backend, HashRequest};
use rekindle_testkit::Version;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// The number of seeds of a long run.
fn seeds() -> Option<usize> {
    std::env::var("REKINDLE_SALVAGE_SEEDS").ok().map(|seeds| seeds.parse().unwrap())
}

/// Calls `check` with each damaged source and a number that differs between neighbouring cases.
/// A default run gives each kind in one form, which alternates between versions. A failed case does
/// not hide the later ones.
fn for_each_case(version: Version, check: impl Fn(&mut Case<'_>, usize)) {
    let original = Original::of(version);
    let shift = Version::ALL.iter().position(|each| *each == version).unwrap();
    let mut failed = Vec::new();
    for seed in 0..seeds().unwrap_or(1) {
        for (index, kind) in KINDS.iter().enumerate() {
            let number = seed + index + shift;
            let damaged = damage::apply(original, kind, (seed << 16 | index << 8 | shift) as u64);
            let forms = [Form::DbFile, Form::DataDir].into_iter().cycle().skip(number % 2);
            for form in forms.take(if seeds().is_some() { 2 } else { 1 }) {
                let description = format!("seed {seed}, {kind:?}");
                let run =
                    || check(&mut Case::new(original, damaged.clone(), form, &description), number);
                if catch_unwind(AssertUnwindSafe(run)).is_err() {
                    failed.push(format!("{form:?}, {description}"));
                }
            }
        }
    }
    assert!(failed.is_empty(), "{version}: {failed:#?}");
}

fn check_version(version: Version) {
    for_each_case(version, |case, number| {
        case.check(&[]);
        // A default run boots two results of each version, one with each restorer.
        if seeds().is_some() || [6, 19].contains(&number) {
            case.boot([Restorer::Rekindle, Restorer::Etcdutl][number % 2]);
        }
    });
}

#[test]
fn report_covers_all_damage_on_3_4() {
    check_version(Version::V3_4);
}

#[test]
fn report_covers_all_damage_on_3_5() {
    check_version(Version::V3_5);
}

#[test]
fn report_covers_all_damage_on_3_6() {
    check_version(Version::V3_6);
}

#[test]
fn report_covers_all_damage_on_3_7() {
    check_version(Version::V3_7);
}

#[test]
fn archive_fills_all_damage() {
    let original = Original::of(Version::LATEST);
    let archive = tempfile::tempdir().unwrap();
    original.archive.write(archive.path());
    for_each_case(Version::LATEST, |case, _| {
        let output = case.check(&[archive.path()]);
        // If every root since the last compaction is lost, the output keeps more history.
        let corruption = &case.report["corruption"];
        let is_root_lost = corruption["rootLost"] == true || corruption["metaPages"] == 2;
        let compact_revision = original.db.hash.compact_revision.filter(|_| is_root_lost);
        let request = HashRequest { compact_revision, ..HashRequest::default() };
        let hash = Backend::open(&output.bytes).unwrap().hash_kv(&request).unwrap();
        assert_eq!(hash, original.db.hash);
        if seeds().is_some() {
            case.boot(Restorer::Rekindle);
        }
    });
}
