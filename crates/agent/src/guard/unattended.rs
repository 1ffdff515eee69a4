//! Supervises the `unattended` process, which takes part in automatic recovery.

use super::Ward;
use super::staying::{self, Stays};
use crate::child::Program;
use crate::diagnostics::CommandFailure;
use crate::records::now;
use crate::unattended::{Phase, Standing};
use std::sync::Arc;

struct Part<'a>(&'a Ward);

pub(super) fn run(ward: &Arc<Ward>) {
    staying::run(ward, &Part(ward));
}

impl Stays for Part<'_> {
    fn lacks(&self) -> &'static str {
        "automatic recovery is not running on this host"
    }

    fn command(&self) -> Vec<String> {
        vec!["unattended".to_owned()]
    }

    fn program(&self, own: &Program) -> Program {
        own.plain()
    }

    fn runs(&self, _: bool, failure: Option<CommandFailure>) {
        let Some(CommandFailure { message: what, remedy, .. }) = failure else { return };
        self.0.state(|state| {
            // A recovery in progress keeps its status while the process restarts.
            let is_busy = |it: &Standing| [Phase::AtWork, Phase::Asks].contains(&it.phase);
            if !state.unattended.as_ref().is_some_and(is_busy) {
                let standing = Standing { phase: Phase::NotReady, what, remedy, since: now() };
                state.unattended = Some(standing);
            }
        });
    }

    fn hear(&self, line: &str) {
        if let Some(standing) = Standing::parse(line) {
            self.0.state(|state| state.unattended = Some(standing));
        }
    }
}
