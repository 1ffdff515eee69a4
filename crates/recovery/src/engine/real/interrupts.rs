//! Tells the user at once what an interrupt will do. A step may run for a minute, and a user who sees no
//! reaction interrupts again, which ends the process.

use crate::engine::world::OnInterrupt;
use parking_lot::Mutex;
use rekindle_ops::runtime::calls::{CallRunner, STOP_POLL_INTERVAL};
use rekindle_ops::runtime::context::Context;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

/// The present reaction to an interrupt. A thread announces it, and ends when this value is dropped.
#[derive(Default)]
pub(super) struct Announcer(OnceLock<Arc<Mutex<OnInterrupt>>>);

impl Announcer {
    pub(super) fn set(&self, context: &Context, calls: &CallRunner, reaction: OnInterrupt) {
        let start = || {
            let shared = Arc::new(Mutex::new(reaction));
            let (context, stop, weak) =
                (context.clone(), calls.shared_stop(), Arc::downgrade(&shared));
            std::thread::spawn(move || {
                while let Some(reaction) = weak.upgrade().map(|shared| *shared.lock()) {
                    if stop.load(Ordering::Relaxed) {
                        return context.info(announcement(reaction));
                    }
                    std::thread::sleep(STOP_POLL_INTERVAL);
                }
            });
            shared
        };
        let shared = self.0.get_or_init(start);
        // A rollback that an interrupt has caused must not be announced as the command's normal end.
        if !calls.stop().load(Ordering::Relaxed) {
            *shared.lock() = reaction;
        }
    }
}

fn announcement(reaction: OnInterrupt) -> String {
    let action = match reaction {
        OnInterrupt::RollBack => "The hosts will be rolled back after the current step",
        OnInterrupt::Finish => "It is too late to stop safely, so the command will finish",
        OnInterrupt::Stop => {
            return "interrupt received. The command will stop after the current step, or at once if \
                    you press Ctrl-C again. The same command continues it"
                .to_owned();
        }
    };
    format!("interrupt received. {action}. Do not press Ctrl-C again, or etcd could stay stopped")
}
