//! Progress on standard error: a bar on a terminal, otherwise a line every few seconds.

use crate::color;
use indicatif::{MultiProgress, ProgressBar, ProgressStyle};
use rekindle_archive::Traffic;
use rekindle_ops::runtime::text::format_bytes;
use rekindle_os::text::escape_controls;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::Thread;
use std::time::{Duration, Instant};

/// Interval between redraws of a bar.
const BAR_EVERY: Duration = Duration::from_millis(100);
/// Interval between progress lines if standard error is not a terminal.
const LINE_EVERY: Duration = Duration::from_secs(5);

/// All visible bars. They share standard error with each other and with messages.
static BARS: LazyLock<MultiProgress> = LazyLock::new(MultiProgress::new);

/// Hides the bars while `print` writes to standard error.
pub(crate) fn suspend(print: impl FnOnce()) {
    BARS.suspend(print);
}

/// Shows a bar with an indicatif template. Returns `None` if standard error cannot display it.
pub(crate) fn add_bar(total: Option<u64>, template: &str) -> Option<ProgressBar> {
    let style = ProgressStyle::with_template(template).ok()?.progress_chars("=> ");
    let bar = || total.map_or_else(ProgressBar::no_length, ProgressBar::new).with_style(style);
    color::is_capable(&std::io::stderr()).then(|| BARS.add(bar()))
}

/// Erases a bar that [`add_bar`] returned.
pub(crate) fn remove_bar(bar: &ProgressBar) {
    bar.finish_and_clear();
    BARS.remove(bar);
}

/// Runs `work` and shows its progress. `position` and `total` are in bytes.
///
/// The traffic to and from object storage is shown too, so the display moves while `position`
/// waits for a transfer.
pub(crate) fn watching<T>(
    what: &str,
    total: Option<u64>,
    position: impl Fn() -> u64 + Sync,
    work: impl FnOnce() -> T,
) -> T {
    let (done, start) = (AtomicBool::new(false), Traffic::total());
    std::thread::scope(|threads| {
        let shown = threads.spawn(|| show(what, total, &position, start, &done));
        // The scope waits for the thread, so it must also be stopped if `work` panics.
        let _ended = Ended { done: &done, thread: shown.thread().clone() };
        work()
    })
}

/// Like [`watching`], for work that is measured only by its traffic to and from object storage.
pub(crate) fn transferring<T>(what: &str, work: impl FnOnce() -> T) -> T {
    let start = Traffic::total();
    let position = || {
        let traffic = Traffic::since(start);
        traffic.uploaded.max(traffic.downloaded)
    };
    watching(what, None, position, work)
}

/// Stops the thread that shows progress when dropped.
struct Ended<'a> {
    done: &'a AtomicBool,
    thread: Thread,
}

impl Drop for Ended<'_> {
    fn drop(&mut self) {
        self.done.store(true, Ordering::Release);
        self.thread.unpark();
    }
}

fn show(
    what: &str,
    total: Option<u64>,
    position: &dyn Fn() -> u64,
    start: Traffic,
    done: &AtomicBool,
) {
    let started = Instant::now();
    let template = match total {
        Some(_) => "{prefix} [{bar:20}] {decimal_bytes}/{decimal_total_bytes} {eta} {wide_msg}",
        None => "{prefix} {spinner} {decimal_bytes} {elapsed} {wide_msg}",
    };
    let bar =
        add_bar(total, template).map(|bar| bar.with_prefix(escape_controls(what).into_owned()));
    let mut last_line = started;
    while !done.load(Ordering::Acquire) {
        let now = position().min(total.unwrap_or(u64::MAX));
        let rate = now as f64 / started.elapsed().as_secs_f64().max(BAR_EVERY.as_secs_f64());
        let details = format!("{}/s{}", format_bytes(rate as u64), describe(Traffic::since(start)));
        if let Some(bar) = &bar {
            bar.set_position(now);
            bar.set_message(details);
        } else if last_line.elapsed() >= LINE_EVERY {
            last_line = Instant::now();
            eprintln!("{what}: {}, {details}", format_bytes(now));
        }
        std::thread::park_timeout(BAR_EVERY);
    }
    if let Some(bar) = bar {
        remove_bar(&bar);
    }
}

fn describe(traffic: Traffic) -> String {
    [(traffic.uploaded, "uploaded"), (traffic.downloaded, "downloaded")]
        .into_iter()
        .filter(|(count, _)| *count > 0)
        .map(|(count, verb)| format!(", {} {verb}", format_bytes(count)))
        .collect()
}
