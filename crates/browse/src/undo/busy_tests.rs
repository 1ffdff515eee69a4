//! Incidents on a cluster in which keys are deleted all the time.

use super::deletions::{DeletionBurst, find_bursts};
use super::*;
use rekindle_etcd::{KeyValue, RecordKey, Revision};
use rekindle_k8s::Decoder;

/// The second of a write, its path, and whether it deletes the key or creates it.
type Write = (i64, String, bool);

fn deleted(second: i64, path: &str) -> Vec<Write> {
    vec![(second, path.to_owned(), true)]
}

/// `count` old keys are deleted, one in each `interval`. The number of a key replaces `#`.
fn series(start: i64, interval: i64, count: i64, path: &str) -> Vec<Write> {
    (0..count)
        .flat_map(|n| deleted(start + n * interval, &path.replace('#', &n.to_string())))
        .collect()
}

/// Each key is created two seconds before its deletion.
fn short_lived(deletions: Vec<Write>) -> Vec<Write> {
    deletions.into_iter().flat_map(|it| [(it.0 - 2, it.1.clone(), false), it]).collect()
}

fn churn(kind: &str, interval: i64) -> Vec<Write> {
    short_lived(series(2, interval, 1200 / interval, &format!("{kind}/build-#")))
}

fn deletions(writes: &[Vec<Write>]) -> Vec<Deletion> {
    let (mut writes, mut log, mut found) = (writes.concat(), DeletionLog::default(), Vec::new());
    writes.sort_by_key(|write| write.0);
    for (revision, (second, path, tombstone)) in (1..).zip(writes) {
        let key = if path.starts_with('/') { path } else { format!("/registry/{path}") };
        let record =
            RecordKey { tombstone, ..RecordKey::first_of(Revision::new(revision).unwrap()) };
        let kv =
            KeyValue { key: key.as_bytes(), version: (!tombstone).into(), ..KeyValue::default() };
        found.extend(log.add(&Decoder::default(), (record, &kv), second * 1000));
    }
    correct_beginnings(&mut found);
    found
}

fn incidents(writes: &[Vec<Write>]) -> Vec<String> {
    find_bursts(&deletions(writes)).iter().map(DeletionBurst::describe).collect()
}

#[test]
fn churn_changes_no_incident() {
    let accidents = [
        deleted(15, "rolebindings/shop/revoked"),
        deleted(75, "secrets/shop/password"),
        series(200, 3, 30, "configmaps/team-#/settings"),
        series(400, 0, 309, "secrets/ci/old-#"),
        series(500, 1, 200, "configmaps/shop/slow-#"),
        series(800, 0, 5, "/app/orders/#"),
    ];
    let quiet = incidents(&accidents);
    assert_eq!(quiet.len(), accidents.len(), "{quiet:?}");
    for kind in ["secrets/ci", "secrets/shop", "configmaps/shop", "namespaces", "/app/jobs"] {
        for interval in [1, 6, 15] {
            assert_eq!(
                incidents(&[accidents.concat(), churn(kind, interval)]),
                quiet,
                "{kind} {interval}"
            );
        }
    }
}

#[test]
fn the_beginning_of_churn_is_no_incident_however_long_its_keys_live() {
    for (interval, lifetime) in [(3, 20), (6, 120), (60, 30)] {
        let removals = series(200, interval, 60, "secrets/ci/#");
        let creations = removals.iter().map(|it| (it.0 - lifetime, it.1.clone(), false)).collect();
        let writes = [creations, removals, deleted(220, "secrets/shop/password")];
        assert_eq!(incidents(&writes), ["secrets/password in shop, 1 object"], "{interval}");
    }
}

#[test]
fn deletions_elsewhere_do_not_join_two_bursts() {
    let writes = [
        series(0, 6, 15, "secrets/ci/#"),
        deleted(1, "rolebindings/shop/a"),
        deleted(61, "configmaps/shop/b"),
    ];
    assert_eq!(incidents(&writes)[1..], ["configmaps/b in shop, 1 object"]);
}

fn created(writes: Vec<Write>) -> Vec<Write> {
    writes.into_iter().map(|it| (it.0, it.1, false)).collect()
}

#[test]
fn a_slow_accident_among_new_keys_does_not_become_its_own_routine() {
    let accident = series(200, 1, 900, "/app/orders/old-#");
    let new = created(series(0, 2, 600, "/app/orders/new-#"));
    for seen in [Vec::new(), created(series(170, 0, 900, "/app/orders/old-#"))] {
        let writes = [seen, new.clone(), accident.clone()];
        assert_eq!(incidents(&writes), ["/app/orders/old-*, 900 keys"]);
    }
}

#[test]
fn a_series_among_new_keys_joins_other_bursts_only_in_its_first_minutes() {
    let writes = [
        created(series(0, 2, 600, "/app/orders/new-#")),
        series(200, 1, 900, "/app/orders/old-#"),
        deleted(210, "secrets/shop/a"),
        deleted(800, "secrets/mall/b"),
    ];
    let wanted = [
        "part of namespace shop, /app/orders/*, 901 objects in total",
        "secrets/b in mall, 1 object",
    ];
    assert_eq!(incidents(&writes), wanted);
}

#[test]
fn an_old_namespace_is_never_routine() {
    let previews =
        [series(0, 6, 100, "namespaces/old-#"), created(series(0, 6, 100, "namespaces/#"))];
    let shop = [deleted(400, "namespaces/shop"), series(401, 0, 50, "secrets/shop/#")];
    let all = deletions(&[previews, shop].concat());
    assert_eq!(all.iter().filter(|it| it.is_swept && it.pace == Pace::Unusual).count(), 50);
}

#[test]
fn a_later_incident_does_not_split_a_loop() {
    let writes = [
        series(0, 3, 30, "configmaps/team-#/settings"),
        deleted(5, "secrets/ci/a"),
        deleted(20, "secrets/ci/b"),
    ];
    assert_eq!(incidents(&writes)[1..], ["secrets/b in ci, 1 object"]);
}

#[test]
fn a_surge_of_new_keys_is_whole() {
    let all =
        deletions(&[churn("secrets/ci", 6), short_lived(series(600, 0, 50, "secrets/ci/surge-#"))]);
    let period = Period { since: None, until: i64::MAX, has_whole_bursts: false };
    let found = Incident::find(&all, |_| true, period, false);
    let of_surge =
        found.selected.iter().filter(|it| it.name.as_ref().unwrap().name.starts_with("surge"));
    assert_eq!(of_surge.count(), 50);
    assert!(found.selected.len() < 55 && found.unrelated["secrets in ci"] > 90, "{found:?}");
}

#[test]
fn a_long_series_stays_one_incident_and_joins_no_other() {
    let writes = [series(0, 6, 200, "secrets/ci/#"), deleted(900, "configmaps/shop/a")];
    assert_eq!(
        incidents(&writes),
        ["part of namespace ci, 200 objects", "configmaps/a in shop, 1 object"]
    );
    let period = Period { since: Some(891_000), until: 902_000, has_whole_bursts: true };
    assert_eq!(Incident::find(&deletions(&writes), |_| true, period, false).selected.len(), 1);
}
