//! When a running capture merges its segments.

use crate::capture::harness::{Capturing, Place, archived_hash, hash, put};
use crate::harness::{DEADLINE, SteppedClock, endpoints, rekindle};
use crate::save::cleanup::files_in;
use rekindle_testkit::etcd::{Cluster, Members};
use rekindle_testkit::{Version, poll_again};
use std::time::Instant;

/// The shortest merge period, in seconds.
const PERIOD: i64 = 300;

/// Tests that damage a segment rely on this rule, because a merge writes its revisions again.
#[test]
fn a_new_writer_merges_after_five_minutes_and_not_when_its_first_period_ends() {
    let (place, cluster) = (Place::new(), Cluster::start(Version::LATEST, Members(1)));
    let mut command =
        rekindle(["capture", "--flush-interval=1s", "--endpoints", &endpoints(&cluster)]);
    command.arg("--archive").arg(place.archive()).arg("--spool").arg(place.path().join("spool"));
    // The period ends one minute after the start.
    let offset = PERIOD - 60 - jiff::Timestamp::now().as_second() % PERIOD;
    let clock = SteppedClock::of(&mut command, offset);
    let mut capturing = Capturing::start(command);
    capturing.wait_for("writing to archive");

    let write_two_segments = || {
        [(); 2].map(|()| {
            let revision = put(&cluster, "key", "value");
            place.wait_until_it_has(revision);
            revision
        })
    };
    let has_merged = || {
        let files = files_in(&place.archive());
        files.iter().any(|path| path.parent().unwrap().ends_with("log/1"))
    };

    let [first, _] = write_two_segments();
    clock.set_offset(offset + 60);
    write_two_segments();
    assert!(!has_merged());

    clock.set_offset(offset + PERIOD + 60);
    write_two_segments();
    let deadline = Instant::now() + DEADLINE;
    while !has_merged() {
        assert!(poll_again(deadline), "no segment was merged");
    }
    capturing.stop();
    assert_eq!(archived_hash(&place.at(first)), hash(&cluster, first));
}
