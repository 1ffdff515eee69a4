//! Lowers the CPU priority of background work, so that it does not slow an etcd on the same host.

/// Nice value for background work. At 10, it gets about a tenth of a contended core (sched(7)).
const NICE: i32 = 10;

/// Lowers the priority of this thread, and of the threads and processes that it starts afterwards.
///
/// Use this for CPU-heavy work such as hashing and compression. etcd must respond within
/// milliseconds, or its cluster elects a new leader.
pub(crate) fn give_way() {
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
    fn a_command_of_a_thread_that_gives_way_goes_behind_others() {
        let niceness = || {
            let said = Command::new("nice").output().unwrap().stdout;
            String::from_utf8(said).unwrap().trim().parse::<i32>().unwrap()
        };
        let own = niceness();
        let lowered = std::thread::spawn(move || {
            give_way();
            niceness()
        });
        assert_eq!(lowered.join().unwrap(), own.max(NICE));
        assert_eq!(niceness(), own, "the priority of other threads must not change");
        let further = std::thread::spawn(move || {
            rustix::process::setpriority_process(None, NICE + 5).unwrap();
            give_way();
            niceness()
        });
        assert_eq!(further.join().unwrap(), NICE + 5);
    }
}
