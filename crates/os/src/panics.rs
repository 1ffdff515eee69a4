//! Panics in long-running processes: the work is restarted, or the process ends.
//!
//! A thread or task that dies unnoticed leaves a process that looks healthy and does part of its job. So a panic is fatal
//! by default, and only code that restarts or reports the failed work opts out, with [`catch`].

use std::cell::Cell;
use std::future::poll_fn;
use std::panic::{self, AssertUnwindSafe};
use std::pin::pin;
use std::task::Poll;

thread_local! {
    /// Whether this thread is inside [`catch`]. A panic hook has no other way to learn that.
    static IS_CATCHING: Cell<bool> = const { Cell::new(false) };
}

/// The work panicked. The panic hook has already printed the message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("internal error (panic); see the log for details")]
pub struct Panicked;

/// Calls `end_process` after any panic outside [`catch`], in any thread or task, once its message is printed.
pub fn on_uncaught(end_process: fn() -> !) {
    let print = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        print(info);
        if !IS_CATCHING.get() {
            end_process();
        }
    }));
}

/// Runs `work` on this thread and survives its panic. The caller must retry the work or report the failure.
pub fn catch<T>(work: impl FnOnce() -> T) -> Result<T, Panicked> {
    let was_catching = IS_CATCHING.replace(true);
    let result = panic::catch_unwind(AssertUnwindSafe(work));
    IS_CATCHING.set(was_catching);
    result.map_err(|_| Panicked)
}

/// [`catch`] for a future. Other tasks on the same thread are not covered.
pub async fn catch_async<T>(work: impl Future<Output = T>) -> Result<T, Panicked> {
    let mut work = pin!(work);
    poll_fn(|context| match catch(|| work.as_mut().poll(context)) {
        Ok(polled) => polled.map(Ok),
        Err(panicked) => Poll::Ready(Err(panicked)),
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    const SCENARIO: &str = "REKINDLE_TEST_PANIC";

    /// Ends the process with a signal, which distinguishes this exit from a failed test.
    fn abort() -> ! {
        std::process::abort()
    }

    fn run_scenario(name: &str) {
        on_uncaught(abort);
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        assert_eq!(catch(|| panic!("caught")), Err::<(), _>(Panicked));
        assert_eq!(
            runtime.block_on(catch_async(async { panic!("caught") })),
            Err::<(), _>(Panicked)
        );
        match name {
            "thread" => drop(std::thread::spawn(|| panic!("uncaught")).join()),
            "task" => drop(runtime.block_on(runtime.spawn(async { panic!("uncaught") }))),
            _ => {}
        }
    }

    /// The hook belongs to the process, so each scenario runs in a copy of this test binary.
    #[test]
    fn only_an_uncaught_panic_ends_the_process() {
        if let Ok(name) = std::env::var(SCENARIO) {
            return run_scenario(&name);
        }
        for (scenario, code) in [("caught", Some(0)), ("thread", None), ("task", None)] {
            let directory = tempfile::tempdir().unwrap();
            let mut child = Command::new(std::env::current_exe().unwrap());
            child.arg("only_an_uncaught_panic_ends_the_process").env(SCENARIO, scenario);
            let output = child.current_dir(directory.path()).output().unwrap();
            assert_eq!(output.status.code(), code, "{scenario}: {output:?}");
        }
    }
}
