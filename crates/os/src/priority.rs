//! Lowers the CPU priority of background work, so that it does not slow an etcd on the same host.

/// Nice value for background work. At 10, it gets about a tenth of a contended core (sched(7)).
const NICE: i32 = 10;

/// Lowers the priority of this thread, and of the threads and processes that it starts afterwards.
///
/// Use this for CPU-heavy work such as hashing and compression. etcd must respond within
/// milliseconds, or its cluster elects a new leader.
pub fn lower_priority() {
    // On Linux, the nice value is per thread. Failure is harmless, and an already lower priority is
    // kept.
    if rustix::process::getpriority_process(None).is_ok_and(|own| own < NICE) {
        let _ = rustix::process::setpriority_process(None, NICE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    /// At normal priority, a base backup on two cores delayed single etcd puts by 300 ms.
    #[test]
    fn child_inherits_lowered_priority() {
        let niceness = || {
            let stdout = Command::new("nice").output().unwrap().stdout;
            String::from_utf8(stdout).unwrap().trim().parse::<i32>().unwrap()
        };
        let own = niceness();
        let lowered = std::thread::spawn(move || {
            lower_priority();
            niceness()
        });
        assert_eq!(lowered.join().unwrap(), own.max(NICE));
        assert_eq!(niceness(), own, "the priority of other threads must not change");
        let further = std::thread::spawn(move || {
            rustix::process::setpriority_process(None, NICE + 5).unwrap();
            lower_priority();
            niceness()
        });
        assert_eq!(further.join().unwrap(), NICE + 5);
    }
}
