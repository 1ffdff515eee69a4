//! Tests of ssh commands that hang, or that cannot carry a database.

use crate::harness::{done, failed};
use crate::recovery::scene::Scene;

#[test]
fn a_connection_that_cannot_carry_the_database_fails_in_the_plan() {
    let scene = Scene::new(1).with_later_writes();
    for wrapper in [
        "exec script --quiet --return --command \"$1\" /dev/null",
        "exec /bin/sh -c \"$1\" </dev/null",
        "tr -d '\\r' | /bin/sh -c \"$1\"",
    ] {
        scene.script("lie", wrapper);
        let refusal = failed(4, scene.go_back("r1").arg("--dry-run"));
        assert!(
            refusal.contains("cannot transfer the database over ssh") && refusal.contains("\nm0"),
            "{wrapper}: {refusal}"
        );
    }
    scene.script("lie", "echo Welcome; exec /bin/sh -c \"$1\" 2>/dev/null");
    done(scene.go_back("r1"));
    scene.has(5);
}

#[test]
fn a_host_that_hangs_in_ssh_is_unreachable() {
    let scene = Scene::new(1).with_later_writes();
    scene.script("lie", "exec tail -f /dev/null");
    let error = failed(5, scene.go_back("r1"));
    assert!(error.contains("m0: no reply for"), "{error}");
}

/// The step sends no first heartbeat.
#[test]
fn a_host_that_hangs_in_a_step_is_rolled_back() {
    let scene = Scene::new(1).with_later_writes();
    scene.instead("m0", "fence", "/bin/sh -c \"$1\" 2>/dev/null; exec tail -f /dev/null");
    let error = failed(5, scene.go_back("r1"));
    assert!(error.contains("m0: no reply for") && error.contains("were rolled back"), "{error}");
    scene.has(7);
}
