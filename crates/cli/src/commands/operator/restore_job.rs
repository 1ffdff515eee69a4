//! `rekindle operator restore-job`: runs one task of an EtcdRestore, and reports its outcome.

use super::pod::sync_mounted_files;
use crate::logging;
use clap::Args as ClapArgs;
use rekindle_operator::agent_config::CONFIG_DIR;
use rekindle_operator::workloads::SECRET_MOUNT_PATH;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_os::panics::{self, Panicked};
use rekindle_os::text::{escape_controls, join_lines, truncate_bytes};
use rekindle_protocol::exit::Code;
use rekindle_protocol::restore_job::{
    OUTCOME_BYTES_MAX, OUTCOME_PATH, Outcome, REQUEST_VARIABLE, Request, SourceUse,
};
use rekindle_recovery::volume_restore;
use std::path::{Path, PathBuf};

/// Length in bytes below which a text is not shortened.
const TEXT_BYTES_MIN: usize = 200;

/// Run one task of an EtcdRestore. The operator runs this command in its Jobs.
#[derive(Debug, ClapArgs)]
pub(crate) struct RestoreJobArgs {
    /// File that receives the outcome.
    #[arg(long, value_name = "FILE", default_value = OUTCOME_PATH, hide = true)]
    pub outcome_file: PathBuf,
}

pub(super) fn run(context: &Context, args: &RestoreJobArgs) -> Result<(), Failure> {
    // A panic in another thread ends the process, so only the hook can report it.
    let (path, next_hook) = (args.outcome_file.clone(), std::panic::take_hook());
    std::panic::set_hook(Box::new(move |info| {
        let _ = write(&path, Outcome::Failed { message: Panicked.to_string() });
        next_hook(info);
    }));
    let result = panics::catch(|| {
        let mounted = (Path::new(SECRET_MOUNT_PATH), Path::new(CONFIG_DIR));
        let request = with_credentials(context, read_request()?, mounted)?;
        volume_restore::run(context, &request)
    });
    let failure = match result {
        Ok(Ok(outcome)) => return write(&args.outcome_file, outcome),
        Ok(Err(failure)) => failure,
        Err(panicked) => Failure::new(Code::Failed, panicked.to_string()),
    };
    let message = match &failure.remedy {
        Some(remedy) => format!("{}; {remedy}", failure.message),
        None => failure.message.clone(),
    };
    write(&args.outcome_file, Outcome::Failed { message })?;
    if failure.code == Code::Interrupted {
        // The pod is being evicted. With a failed exit code, the Job repeats the task.
        return Err(failure);
    }
    logging::failure(&failure);
    Ok(())
}

fn read_request() -> Result<Request, Failure> {
    let invalid = |error: &dyn std::fmt::Display| {
        Failure::usage(format!("invalid request in {REQUEST_VARIABLE}: {error}"))
    };
    let text = std::env::var(REQUEST_VARIABLE).map_err(|error| invalid(&error))?;
    serde_json::from_str(&text).map_err(|error| invalid(&error))
}

/// Copies the mounted Secret, whose files all users can read, to private files. An identity with a
/// wider mode would be refused. If an optional Secret is gone, the request loses its source.
fn with_credentials(
    context: &Context,
    request: Request,
    (from, to): (&Path, &Path),
) -> Result<Request, Failure> {
    if !Path::new(&request.config).starts_with(to) {
        return Ok(request);
    }
    let Err(error) = sync_mounted_files(from, to, &|_| None) else { return Ok(request) };
    let failure = Failure::io("copying the restore's credentials to", to, &error);
    if request.task.source_use() == SourceUse::Required {
        return Err(failure);
    }
    context.warn(format!("continuing without access to the backups: {}", failure.message));
    Ok(Request { config: String::new(), location: String::new(), ..request })
}

/// Writes in place, because the termination log is a mounted file.
fn write(path: &Path, outcome: Outcome) -> Result<(), Failure> {
    std::fs::write(path, encode(outcome)).map_err(|error| Failure::io("writing", path, &error))
}

/// The outcome as JSON, without secrets, and shortened to [`OUTCOME_BYTES_MAX`].
fn encode(mut outcome: Outcome) -> String {
    for text in texts(&mut outcome) {
        // A status has room for one line.
        let escaped = escape_controls(&join_lines(text)).to_string();
        *text = logging::redact_secrets(&escaped).unwrap_or(escaped);
    }
    loop {
        let json = serde_json::to_string(&outcome).unwrap_or_default();
        if json.len() <= OUTCOME_BYTES_MAX {
            return json;
        }
        let longest = texts(&mut outcome).iter_mut().max_by_key(|text| text.len());
        if let Some(text) = longest.filter(|text| text.len() > TEXT_BYTES_MIN) {
            *text = truncate_bytes(text, text.len() * 3 / 4);
        } else if let Outcome::Planned { warnings, .. }
        | Outcome::ReplacementPlanned { warnings, .. } = &mut outcome
            && !warnings.is_empty()
        {
            warnings.pop();
        } else {
            outcome = Outcome::Failed { message: "the backup's location is too long".to_owned() };
        }
    }
}

fn texts(outcome: &mut Outcome) -> &mut [String] {
    match outcome {
        Outcome::Planned { warnings, .. } | Outcome::ReplacementPlanned { warnings, .. } => {
            warnings
        }
        Outcome::Failed { message } | Outcome::NoQuorum { message } => {
            std::slice::from_mut(message)
        }
        Outcome::Staged(_) | Outcome::Done => &mut [],
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rekindle_ops::runtime::recording::{Answer, RecordingUi};
    use rekindle_protocol::restore_job::{Backup, ClusterState};

    /// The volume of an optional Secret that does not exist is an empty directory.
    #[test]
    fn only_a_task_that_requires_the_secret_fails_without_it() {
        let (empty, to) = (tempfile::tempdir().unwrap(), Path::new("/nonexistent"));
        let (_, context) = RecordingUi::with_context(Answer::No);
        let prepare = |task: &str| {
            let request = serde_json::json!({
                "id": "r", "task": {task: 0}, "config": to.join("config"), "location": "s3://b/a",
                "point": "latest", "members": [], "dataDir": "/data",
            });
            with_credentials(&context, serde_json::from_value(request).unwrap(), (empty.path(), to))
        };
        assert!(prepare("stage").is_err());
        for request in ["activate", "reinstate"].map(|task| prepare(task).unwrap()) {
            assert!(request.config.is_empty() && request.location.is_empty());
        }
    }

    #[test]
    fn every_outcome_fits_the_termination_log_and_holds_no_key() {
        let planned = |source: String, warnings| Outcome::Planned {
            backup: Backup { source, ..Backup::default() },
            cluster: ClusterState::default(),
            warnings,
        };
        let message = format!("AGE-SECRET-KEY-1HIDDEN {}", "é\"\n".repeat(9000));
        for (outcome, is_planned) in [
            (Outcome::Failed { message }, false),
            (planned("s3://bucket".to_owned(), vec!["ü".repeat(500); 100]), true),
            (planned("x".repeat(5000), vec!["warning".to_owned()]), false),
        ] {
            let json = encode(outcome);
            assert!(json.len() <= OUTCOME_BYTES_MAX && !json.contains("HIDDEN"), "{json}");
            assert!(!json.contains("\\n") && !json.contains("x0a"), "{json}");
            let decoded: Outcome = serde_json::from_str(&json).unwrap();
            assert_eq!(matches!(decoded, Outcome::Planned { .. }), is_planned);
        }
    }
}
