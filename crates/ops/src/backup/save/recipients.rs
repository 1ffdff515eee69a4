//! Decides to which public keys a snapshot is encrypted.
//!
//! The flags come first, then the configured job that writes to the target. Without either, a snapshot in object storage
//! gets the recipients of its cluster's archives. It is plain text only if nothing shows that it should be encrypted.

use super::previous::PreviousSnapshot;
use super::{SaveOptions, SaveTarget};
use crate::access::cluster::connect;
use crate::access::key_files::read_recipients;
use crate::access::snapshots::ArchiveRecipients;
use crate::runtime::configured;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::options::ConnectOptions;
use rekindle_archive::Recipient;
use rekindle_capture::snapshot::query_statuses;
use rekindle_config::Snapshots;
use rekindle_os::advice;
use rekindle_os::command::ShellCommand;
use std::path::Path;

/// The recipients that the flags or the target's job ask for. An empty list asks for plain text.
pub(super) fn requested(
    context: &Context,
    options: &SaveOptions,
    pattern: &str,
) -> Result<Option<Vec<Recipient>>, Failure> {
    let mut recipients = options.encryption.recipients.clone();
    for file in &options.encryption.recipients_files {
        let listed = read_recipients(file)?;
        if listed.is_empty() {
            return Err(Failure::usage(format!("{} contains no public key", file.display()))
                .remedy("write one age public key (age1...) on each line"));
        }
        recipients.extend(listed);
    }
    if options.encryption.unencrypted || !recipients.is_empty() {
        return Ok(Some(recipients));
    }
    let job = context.cluster().and_then(|cluster| cluster.snapshots_to(pattern));
    let job = job.filter(|job| job.unencrypted || !job.recipients.is_empty());
    job.map(|job| job.parsed_recipients().map_err(Failure::usage)).transpose()
}

/// A save for which nothing was [`requested`].
pub(super) struct DefaultEncryption<'a> {
    pub context: &'a Context,
    pub options: &'a SaveOptions,
    pub target: &'a SaveTarget,
    /// The target with its date fields.
    pub pattern: &'a str,
    pub previous: Option<&'a PreviousSnapshot>,
    /// The ID of the cluster that is saved, if a member was asked.
    pub cluster_id: Option<u64>,
}

impl DefaultEncryption<'_> {
    /// The public keys to encrypt to. An empty list means plain text.
    ///
    /// # Errors
    /// The snapshot should be encrypted, but no recipient is known.
    pub(super) fn recipients(&self) -> Result<Vec<Recipient>, Failure> {
        if let SaveTarget::Object(object) = self.target {
            let found = self.of_cluster(object.spool.directory());
            if let Some(recipients) = found.map_err(|failure| self.refusal(failure))? {
                return Ok(recipients);
            }
        }
        // With this flag, the previous snapshot has not been read.
        let unread = self
            .options
            .allow_history_loss
            .then(|| self.target.previous(self.context, self.pattern, self.options));
        let unread = unread.transpose()?.flatten();
        match self.previous.or(unread.as_ref()).and_then(PreviousSnapshot::requires_encryption) {
            Some(location) => Err(self.refusal(Failure::refused(format!(
                "the previous snapshot {location} is encrypted"
            )))),
            None => Ok(Vec::new()),
        }
    }

    /// What the cluster's configuration says. `None` if it has no encryption.
    fn of_cluster(&self, spool: &Path) -> Result<Option<Vec<Recipient>>, Failure> {
        let mut recipients = Vec::new();
        for context in self.configurations()? {
            if let Some(of_job) = requested(&context, self.options, self.pattern)? {
                return Ok(Some(of_job));
            }
            let found = ArchiveRecipients::find(&context, spool).map(|found| {
                found.keep(&context);
                found.recipients
            });
            let of_jobs = self.of_other_jobs(&context)?;
            recipients.extend(match found {
                Ok(found) if !found.is_empty() => found,
                Err(failure) if of_jobs.is_empty() => return Err(failure),
                _ => of_jobs,
            });
        }
        recipients.sort_by_key(ToString::to_string);
        recipients.dedup();
        Ok(Some(recipients).filter(|recipients| !recipients.is_empty()))
    }

    /// The recipients of the cluster's snapshot jobs, if the target belongs to none of them.
    fn of_other_jobs(&self, context: &Context) -> Result<Vec<Recipient>, Failure> {
        let cluster = context.cluster().filter(|it| it.snapshots_to(self.pattern).is_none());
        let jobs = cluster.into_iter().flat_map(|cluster| &cluster.snapshots);
        let lists: Result<Vec<_>, _> = jobs.map(Snapshots::parsed_recipients).collect();
        Ok(lists.map_err(Failure::usage)?.concat())
    }

    /// A context for each configured cluster that may be the one that is saved: that of `--config`, else those of this
    /// host. One that does not respond counts, unless another one has the ID.
    fn configurations(&self) -> Result<Vec<Context>, Failure> {
        if self.context.cluster().is_some() {
            return Ok(vec![self.context.clone()]);
        }
        let mut same = Vec::new();
        let mut silent = Vec::new();
        for path in
            self.context.host_configs().iter().filter(|path| path.try_exists().unwrap_or(true))
        {
            for cluster in configured::read(path)?.clusters {
                if cluster.archives.is_empty() && cluster.snapshots.is_empty() {
                    continue;
                }
                let context = self.context.with_config(path, Some(&cluster.name))?;
                match configured_cluster_id(&context).zip(self.cluster_id) {
                    Some((configured, saved)) if configured == saved => same.push(context),
                    Some(_) => {}
                    None => silent.push(context),
                }
            }
        }
        Ok(if same.is_empty() { silent } else { same })
    }

    fn refusal(&self, cause: Failure) -> Failure {
        let local = ShellCommand::rekindle("save").arg("etcd-%Y%m%dT%H%M%SZ.db");
        let local = self.context.suggest(local).purpose("save a snapshot to a local file");
        let message = format!(
            "refusing to save an unencrypted snapshot to {}: {}",
            self.pattern, cause.message
        );
        let first = cause.remedy.map(|remedy| advice!("\n  - To remove the cause, ", remedy));
        Failure::refused(message)
            .remedy(advice!(
                "do one of these:\n  - To save a local snapshot instead, run ",
                local,
                first.unwrap_or_default(),
                "\n  - To encrypt the snapshot, add --recipient with a public key, or set `recipients` on the agent's job\n  \
                 - To let everyone who can read the snapshot see all values, add --unencrypted, or set `unencrypted: true` on the job"
            ))
            .or_again_with(["--unencrypted"], "save the snapshot without encryption")
    }
}

/// The ID that the configured endpoints report.
fn configured_cluster_id(context: &Context) -> Option<u64> {
    let client = connect(context, &ConnectOptions::default()).ok()?.client;
    let asked = async { Ok::<_, Failure>(query_statuses(&client).await) };
    let answers = context.calls().ok()?.wait(asked).ok()?;
    answers.into_iter().find_map(|answer| Some(answer.status.ok()?.header.cluster_id))
}
