//! Continuous backup during network partitions and with a slow leader disk.

use crate::scene::{Scene, told};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::io::{BufRead, BufReader};
use std::process::{Child, Stdio};
use std::time::Duration;

/// Latency of a durable write on the slow disk. A healthy disk takes less than a millisecond.
const SLOW: Duration = Duration::from_millis(250);
const KEYS: usize = 20;

/// Capture switches away from a member that is cut off, and waits for a slow leader. Every revision
/// is archived once and matches the cluster.
pub fn a_capture_follows(scene: &Scene) {
    let mut capture = scene.capture().stderr(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
    let mut said = BufReader::new(capture.stderr.take().unwrap()).lines().map_while(Result::ok);
    assert!(said.by_ref().any(|line| line.contains("writing to archive")), "it ended");
    // Keep reading standard error, or capture would block on a full pipe.
    let (base, bases) = std::sync::mpsc::channel();
    let said = said.inspect(move |line| {
        if line.contains("saved base backup of revision") {
            let _ = base.send(line.clone());
        }
    });
    let said = std::thread::spawn(move || said.collect::<Vec<_>>());
    // A watch can resume only after it has delivered an event.
    scene.put_on(&[0, 1, 2], 1);
    let first = scene.revision();
    scene.eventually("the archive has it", || scene.has_log(first, first));
    for cut in 0..3 {
        scene.network.cut(cut);
        let others: Vec<_> = (0..3).filter(|host| *host != cut).collect();
        scene.put_on(&others, KEYS);
        let last = first + i64::try_from((2 * cut + 1) * KEYS).unwrap();
        scene.eventually("another member is watched at", || scene.has_log(first, last));
        scene.network.mend(cut);
        scene.put_on(&[0, 1, 2], KEYS);
    }
    let slow = scene.hosts.host(scene.leader()).slow_disk(SLOW);
    scene.put_on(&[0, 1, 2], KEYS);
    drop(slow);
    scene.put_on(&[0, 1, 2], KEYS);
    let last = scene.revision();
    kill_process(Pid::from_child(&capture), Signal::USR1).unwrap();
    let base = bases.recv_timeout(Duration::from_secs(120)).unwrap();
    assert!(base.contains("consistent with the archive") && !base.contains("except for"), "{base}");
    let said = ended(capture, said);
    assert_eq!(scene.has_log(first, last), Ok(()), "{said:#?}");
    for revision in (first..=last).step_by(KEYS / 4).chain([last]) {
        let at = format!("{}@{revision}", scene.archive());
        let output = scene.here_alone(&["hashkv", "-w=json", &at]);
        assert!(output.status.success(), "{}", told(&output));
        let archived: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(archived["hash"].as_i64().unwrap(), scene.hash(revision), "revision {revision}");
    }
    println!(
        "a capture while each member is cut off, and the leader's disk takes {SLOW:?} for a write: revisions {first} to {last} \
         without a gap, and with the members' HashKV"
    );
}

/// Interrupts capture, waits for it to flush and exit, and returns its log.
fn ended(mut capture: Child, said: std::thread::JoinHandle<Vec<String>>) -> Vec<String> {
    kill_process(Pid::from_child(&capture), Signal::INT).unwrap();
    let status = capture.wait().unwrap();
    let said = said.join().unwrap();
    assert!(status.success(), "{said:#?}");
    said
}
