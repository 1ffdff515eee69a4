//! Shortens etcd's shutdown.
//!
//! After it has closed its client port, etcd waits for open watches to end, which they never do. With the
//! default election timeout it gives up after 7 s, and it accepts no request meanwhile.

use super::LocalMember;
use super::addresses::accepts_connections;
use rekindle_ops::local_etcd::process::{EtcdProcess, etcd_processes};
use rustix::process::{Pid, Signal, kill_process};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

/// How long requests may take to finish after the client port was closed. By default, etcd commits its
/// database every 100 ms. Every acknowledged write is in its WAL.
const GRACE: Duration = Duration::from_millis(400);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Runs `stop`, and kills the member's etcd if it begins to shut down but does not exit.
pub(super) fn without_drain<T>(local: &LocalMember, stop: impl FnOnce() -> T) -> T {
    let Some(process) = own_process(local) else { return stop() };
    let urls = process.flags.get("listen-client-urls").into_iter().flat_map(|urls| urls.split(','));
    let open: Vec<_> =
        urls.map(|url| [url.to_owned()]).filter(|it| accepts_connections(it)).collect();
    let (running, stopped) = channel::<()>();
    std::thread::scope(|threads| {
        threads.spawn(move || {
            while is_pending(&stopped, POLL_INTERVAL) {
                // etcd closes its ports one after the other, and waits at each.
                if open.iter().all(|url| accepts_connections(url)) {
                    continue;
                }
                if is_pending(&stopped, GRACE)
                    && own_process(local).is_some_and(|it| it.pid == process.pid)
                {
                    // Without the permission, the stop takes its usual time.
                    let pid = i32::try_from(process.pid).ok().and_then(Pid::from_raw);
                    let _ = pid.map(|pid| kill_process(pid, Signal::KILL));
                }
                return;
            }
        });
        let _running = running;
        stop()
    })
}

/// The etcd process of this member.
pub(super) fn own_process(local: &LocalMember) -> Option<EtcdProcess> {
    etcd_processes().into_iter().find(|process| {
        process.advertises_any(&local.peer_urls) && process.has_data_dir(&local.paths.data_dir)
    })
}

/// Waits for `time`, unless the sender is dropped first.
fn is_pending(stopped: &Receiver<()>, time: Duration) -> bool {
    stopped.recv_timeout(time) == Err(RecvTimeoutError::Timeout)
}
