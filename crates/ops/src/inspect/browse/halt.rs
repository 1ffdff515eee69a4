//! Ends an iteration over records early.

use crate::runtime::error::Failure;

/// The reason why a producer of lines stops early.
#[derive(Debug)]
pub enum Halt {
    /// The reader closed the pipe, or the requested number of lines was printed.
    Stopped,
    /// Reading or writing failed.
    Failed(Failure),
}

impl<E> From<E> for Halt
where
    Failure: From<E>,
{
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

/// Treats [`Halt::Stopped`] as success.
pub(crate) fn ignore_early_stop(done: Result<(), Halt>) -> Result<(), Failure> {
    match done {
        Ok(()) | Err(Halt::Stopped) => Ok(()),
        Err(Halt::Failed(failure)) => Err(failure),
    }
}
