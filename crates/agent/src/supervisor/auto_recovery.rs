//! Supervises the `unattended` process, which takes part in automatic recovery.

use super::context::ClusterContext;
use super::respawn::{self, SupervisedProcess};
use crate::jobs::records::now;
use rekindle_os::child::{OnFreeze, Program};
use rekindle_protocol::auto_recovery::{Phase, Standing};
use rekindle_protocol::diagnostics::CommandFailure;
use std::sync::Arc;

struct AutoRecoveryProcess<'a>(&'a ClusterContext);

pub(super) fn run(context: &Arc<ClusterContext>) {
    respawn::run(context, &AutoRecoveryProcess(context));
}

impl SupervisedProcess for AutoRecoveryProcess<'_> {
    fn down_message(&self) -> &'static str {
        "automatic recovery is not running on this host"
    }

    fn args(&self) -> Vec<String> {
        vec!["unattended".to_owned()]
    }

    fn program(&self, own: &Program) -> Program {
        own.without_output_flag()
    }

    fn on_state_change(&self, _: bool, failure: Option<CommandFailure>) {
        let Some(CommandFailure { message: what, remedy, suggestions, .. }) = failure else {
            return;
        };
        self.0.with_state(|state| {
            // A recovery in progress keeps its status while the process restarts.
            let is_busy = |it: &Standing| [Phase::AtWork, Phase::Asks].contains(&it.phase);
            if !state.auto_recovery.as_ref().is_some_and(is_busy) {
                let standing =
                    Standing { phase: Phase::NotReady, what, remedy, since: now(), suggestions };
                state.auto_recovery = Some(standing);
            }
        });
    }

    fn on_freeze(&self) -> OnFreeze {
        match self.0.with_state(|state| Some(state.auto_recovery.as_ref()?.phase)) {
            Some(Phase::AtWork) => OnFreeze::Continue,
            _ => OnFreeze::Kill,
        }
    }

    fn on_line(&self, line: &str) {
        if let Some(standing) = Standing::parse(line) {
            self.0.with_state(|state| state.auto_recovery = Some(standing));
        }
    }
}
