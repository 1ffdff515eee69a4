//! `rekindle archive rekey`: changes the recipients and signers of future backups.

use super::init::{SINGLE_RECIPIENT_WARNING, protection_text};
use crate::access::agent::AgentWriter;
use crate::access::archive::open_archive;
use crate::access::host_pins::{HostPins, confirmation_advice};
use crate::access::key_files::unlock;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::options::{ReadKeyOptions, StorageOptions};
use crate::runtime::report::{Field, Format, Output, Report};
use crate::runtime::text;
use crate::runtime::time::now;
use rekindle_archive::{Archive, Recipient, RekeyPlan, RekeyRequest, Signer};
use rekindle_os::fs::set_private_umask;
use serde::Serialize;

/// What the removal of a recipient means for the snapshots that were encrypted to the archive's recipients.
const OLDER_SNAPSHOTS: &str = "Older snapshot files still need one of the keys that they were encrypted to. \
    A key that was added later cannot decrypt them.\nKeep the removed private key for as long as you keep those snapshots.";

/// The options of `rekindle archive rekey`.
#[derive(Clone, Debug, clap::Args)]
pub struct RekeyOptions {
    /// Archive directory or URL.
    pub archive: String,
    /// Add a recipient (an age public key).
    #[arg(long, value_name = "PUBLIC-KEY")]
    pub add: Vec<Recipient>,
    /// Remove a recipient (an age public key).
    #[arg(long, value_name = "PUBLIC-KEY")]
    pub remove: Vec<Recipient>,
    /// Add an allowed signer (the public key of a signing key).
    #[arg(long, value_name = "PUBLIC-KEY")]
    pub add_signer: Vec<Signer>,
    /// Stop accepting new backups from this signer. If the signing key was stolen, create a new
    /// archive instead, because the thief can still sign backups with an earlier date.
    #[arg(long, value_name = "PUBLIC-KEY")]
    pub remove_signer: Vec<Signer>,
    /// Print the plan and change nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask for confirmation.
    #[arg(long)]
    pub yes: bool,
    /// Object storage settings.
    #[command(flatten)]
    pub store: StorageOptions,
    /// Private keys and the expected fingerprint.
    #[command(flatten)]
    pub keys: ReadKeyOptions,
}

/// Shows the plan and changes the keys. Returns `None` for a dry run. The plan goes to standard
/// error unless `format` is the text for people.
pub fn run(
    context: &Context,
    options: &RekeyOptions,
    format: Format,
) -> Result<Option<Output>, Failure> {
    let archive =
        unlock(context, open_archive(context, &options.archive, &options.store)?, &options.keys)?;
    let plan = archive.plan_rekey(&RekeyRequest {
        add: options.add.clone(),
        remove: options.remove.clone(),
        add_signers: options.add_signer.clone(),
        remove_signers: options.remove_signer.clone(),
    })?;
    match format {
        Format::Table => context.print(&plan_text(&archive, &plan))?,
        _ => context.show(&plan_text(&archive, &plan)),
    }
    if let [_] = &plan.recipients[..] {
        context.warn(SINGLE_RECIPIENT_WARNING);
    }
    if options.dry_run {
        return Ok(None);
    }
    if !options.yes {
        context.confirm("This will change which keys can decrypt the archive.")?;
    }
    set_private_umask();
    let rekeyed = archive.rekey(&plan, now())?;
    // The keys have changed, so the result must be printed in any case.
    let has_followed = HostPins::follow_rekey(context, &archive, &rekeyed, &plan.recipients)
        .unwrap_or_else(|failure| {
            context.warn(format!(
                "cannot confirm the new keys for this host's agent: {}",
                failure.message
            ));
            false
        });
    let next = plan.new_generation.map(|_| next_steps(context, &rekeyed, has_followed));
    let report = KeysReport::new(&rekeyed, result_text(&rekeyed, &plan, next));
    Ok(Some(Output::of(&report)))
}

/// The result of creating an archive or changing its keys.
#[derive(Serialize)]
pub(super) struct KeysReport {
    archive: String,
    encrypted: bool,
    fingerprint: String,
    #[serde(skip)]
    text: String,
}

impl KeysReport {
    pub(super) fn new(archive: &Archive, text: String) -> Self {
        Self {
            archive: archive.store().location().to_owned(),
            encrypted: archive.is_encrypted(),
            fingerprint: archive.fingerprint().to_string(),
            text,
        }
    }
}

impl Report for KeysReport {
    const FIELDS: &'static [Field] =
        &[("archive", "Archive"), ("encrypted", "Encrypted"), ("fingerprint", "Fingerprint")];
    const COLUMNS: &'static [&'static str] = &["archive", "fingerprint"];

    fn json(&self) -> impl Serialize {
        self
    }

    fn text(&self) -> String {
        self.text.clone()
    }
}

fn plan_text(archive: &Archive, plan: &RekeyPlan) -> String {
    let mut rows = vec![("archive", archive.store().location().to_owned())];
    rows.push(match plan.new_generation {
        Some(begins) => (
            "encryption",
            format!(
                "new backups will be encrypted with a new key (generation {begins}). To decrypt \
                 them, you need the private key for one of the public keys below"
            ),
        ),
        None => (
            "encryption",
            format!(
                "the current key pair (encryption key generation {}) will stay in use",
                plan.newest
            ),
        ),
    });
    rows.push((
        "recipients",
        format!("future backups will be encrypted to:\n{}", join_lines(&plan.recipients)),
    ));
    if !plan.signers.is_empty() {
        rows.push(("signers", join_lines(&plan.signers)));
    }
    if !plan.added.is_empty() {
        let mut added = format!(
            "{}\nThe added recipients can also decrypt existing backups",
            join_lines(&plan.added)
        );
        if !plan.withheld.is_empty() {
            let closed: Vec<_> = plan.withheld.iter().map(ToString::to_string).collect();
            added += &format!(
                ", except those of encryption key generation {}, which the given private key cannot decrypt",
                closed.join(", ")
            );
        }
        rows.push(("added", added));
    }
    if !plan.removed.is_empty() {
        rows.push((
            "removed",
            format!(
                "{}\nA removed key can still decrypt all existing base backups and their copies. \
                 To prevent this:\n  1. Create a new archive, and save a backup to it.\n  2. \
                 Delete this archive and its copies. You will lose all older backups.",
                join_lines(&plan.removed)
            ),
        ));
    }
    if !plan.removed.is_empty() {
        rows.push(("snapshots", OLDER_SNAPSHOTS.to_owned()));
    }
    if plan.new_generation.is_some() {
        rows.push((
            "hosts",
            "This changes the archive's encryption keys. Other hosts cannot save backups until \
             you confirm the change on each host.\nRekindle will print the command for this after \
             the change.\nUntil then, continuous backup stores new writes only on each host's \
             disk, not in the archive."
                .to_owned(),
        ));
    }
    format!("Key change plan\n{}", text::key_value_lines(&rows))
}

fn join_lines<T: ToString>(list: &[T]) -> String {
    list.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
}

/// Explains how the hosts accept the new keys. `has_followed` means that this host's agent already does.
fn next_steps(context: &Context, archive: &Archive, has_followed: bool) -> String {
    let writers = AgentWriter::find(context, archive.store().location());
    let hosts = if has_followed {
        "The agent on this host accepts the new keys.\nOn each other host"
    } else {
        "On each host"
    };
    let advice = confirmation_advice(archive, writers.first());
    let mut text = format!("{hosts} that writes to the archive, accept the new keys: {advice}\n");
    if writers.is_empty() {
        text += "If the host runs a Rekindle agent, add --config with the agent's configuration \
         file.\n";
    }
    text + "Continuous backup resumes after you run that `rekindle save` command.\nIf `rekindle \
         capture` was started with --fingerprint, restart it with the new fingerprint."
}

fn result_text(archive: &Archive, plan: &RekeyPlan, next: Option<String>) -> String {
    let place = archive.store().location();
    let fingerprint = archive.fingerprint();
    let encrypts = match plan.new_generation {
        Some(_) => "now encrypts new backups with a new key",
        None => "still encrypts new backups with the same key",
    };
    let mut rows = vec![
        ("encryption", format!("archive {place} {encrypts} (generation {})", archive.generation())),
        ("protection", protection_text(archive, &plan.recipients)),
        ("fingerprint", fingerprint.to_string()),
    ];
    rows.extend(next.map(|next| ("next", next)));
    text::key_value_lines(&rows)
}
