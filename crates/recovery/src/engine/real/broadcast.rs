//! Sends a database to all hosts while it is being built.

use super::deadlines::Activity;
use super::transport::Transport;
use crate::member::HostStep;
use crate::member::built::Sender;
use rekindle_ops::restore::data_dir::{RestoreOptions, build_for_transfer};
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_protocol::exit::Code;
use std::io::{self, BufWriter, IntoInnerError, PipeWriter, Write};
use std::sync::Arc;

/// The size of a frame.
const FRAME_BYTES: usize = 256 << 10;
/// The capacity of each host's pipe. This is the most that Linux allows every user by default.
const PIPE_BYTES: usize = 1 << 20;

/// Builds the database of `restore` as the input of each host's step, and returns the replies.
pub(super) fn build_on(
    context: &Context,
    hosts: &[Arc<Transport>],
    step: &HostStep,
    restore: &RestoreOptions,
) -> Result<Vec<Vec<u8>>, Failure> {
    let failed = |error| Failure::new(Code::Failed, format!("cannot send the database: {error}"));
    let pipes: io::Result<Vec<_>> = hosts.iter().map(|_| io::pipe()).collect();
    let (readers, pipes): (Vec<_>, Vec<_>) = pipes.map_err(failed)?.into_iter().unzip();
    for pipe in &pipes {
        // A smaller pipe is only slower.
        let _ = rustix::pipe::fcntl_setpipe_size(pipe, PIPE_BYTES);
    }
    let activities: Vec<_> = hosts.iter().map(|_| Activity::new()).collect();
    activities.iter().for_each(Activity::await_input);
    std::thread::scope(|threads| {
        let run = |((host, activity), input): (_, io::PipeReader)| {
            threads.spawn(move || Transport::run_with(host, step, input.into(), activity))
        };
        let hosts = hosts.iter().map(|host| &**host).zip(&activities);
        let steps: Vec<_> = hosts.zip(readers).map(run).collect();
        let mut output = AllHosts { pipes, activities: &activities, closed: None };
        let sent = Sender::start(&mut output).map_err(failed).and_then(|sender| {
            let mut pages = BufWriter::with_capacity(FRAME_BYTES, sender);
            let built = build_for_transfer(context, restore, &mut pages)?;
            let sender = pages.into_inner().map_err(IntoInnerError::into_error);
            sender.and_then(|sender| sender.finish(built)).map_err(failed)
        });
        // A host that gets no trailer discards what it has written.
        output.pipes.clear();
        activities.iter().for_each(Activity::expect_progress);
        let panicked =
            |_| Err(Failure::new(Code::Failed, "internal error: a worker thread panicked"));
        let replies: Vec<_> =
            steps.into_iter().map(|it| it.join().unwrap_or_else(panicked)).collect();
        // The host that stopped reading knows the cause. The others only report incomplete data.
        output.closed.and_then(|at| replies[at].clone().err()).map_or(sent, Err)?;
        replies.into_iter().collect()
    })
}

/// Writes the same bytes to each host's pipe.
struct AllHosts<'a> {
    pipes: Vec<PipeWriter>,
    /// A host must make progress only while a write waits for it.
    activities: &'a [Activity],
    /// The index of the first host that has stopped reading.
    closed: Option<usize>,
}

impl Write for AllHosts<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        for (at, pipe) in self.pipes.iter_mut().enumerate() {
            self.activities[at].expect_progress();
            pipe.write_all(bytes).inspect_err(|_| _ = self.closed.get_or_insert(at))?;
            self.activities[at].await_input();
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
