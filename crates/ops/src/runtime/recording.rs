//! A [`Ui`] that records what a workflow reports, so that workflows can be tested in process.

use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::ui::{Progress, Ui};
use parking_lot::Mutex;
use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

/// One call of a [`Ui`] method.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UiEvent {
    /// Text on standard output.
    Printed(String),
    /// Text on standard error.
    Shown(String),
    /// A status line.
    Info(String),
    /// A warning.
    Warning(String),
    /// A request for confirmation.
    Question(String),
}

/// The answer that a [`RecordingUi`] gives to every question.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// Confirm.
    Yes,
    /// Decline.
    No,
}

/// Records all events in order.
#[derive(Debug)]
pub struct RecordingUi {
    answer: Answer,
    events: Mutex<Vec<UiEvent>>,
    stop: Arc<AtomicBool>,
}

impl RecordingUi {
    /// A recorder, and a context without a configuration that reports to it.
    pub fn with_context(answer: Answer) -> (Arc<Self>, Context) {
        let ui = Arc::new(Self { answer, events: Mutex::default(), stop: Arc::default() });
        (Arc::clone(&ui), Context::new(ui))
    }

    /// The events so far.
    pub fn events(&self) -> Vec<UiEvent> {
        self.events.lock().clone()
    }

    /// The number of confirmations that were requested.
    pub fn questions(&self) -> usize {
        self.events.lock().iter().filter(|event| matches!(event, UiEvent::Question(_))).count()
    }

    fn record(&self, event: fn(String) -> UiEvent, text: &str) {
        self.events.lock().push(event(text.to_owned()));
    }
}

impl Ui for RecordingUi {
    fn print(&self, text: &str) -> Result<(), Failure> {
        self.record(UiEvent::Printed, text);
        Ok(())
    }

    fn binary_input(&self) -> Result<Box<dyn Read + Send>, Failure> {
        Ok(Box::new(io::empty()))
    }

    fn binary_output(&self) -> Result<Box<dyn Write>, Failure> {
        Ok(Box::new(io::sink()))
    }

    fn show(&self, text: &str) {
        self.record(UiEvent::Shown, text);
    }

    fn info(&self, line: &str) {
        self.record(UiEvent::Info, line);
    }

    fn warn(&self, line: &str) {
        self.record(UiEvent::Warning, line);
    }

    fn confirm(&self, question: &str) -> Result<(), Failure> {
        self.record(UiEvent::Question, question);
        match self.answer {
            Answer::Yes => Ok(()),
            Answer::No => Err(Failure::not_confirmed()),
        }
    }

    fn password(&self, _user: &str) -> Result<Option<String>, Failure> {
        Ok(None)
    }

    fn progress(&self, _progress: Progress<'_>, work: &mut dyn FnMut()) {
        work();
    }

    fn stop_flag(&self) -> Result<Arc<AtomicBool>, Failure> {
        Ok(Arc::clone(&self.stop))
    }
}

/// A context for unit tests that ignore what is reported.
#[cfg(test)]
pub(crate) fn test_context() -> Context {
    RecordingUi::with_context(Answer::Yes).1
}
