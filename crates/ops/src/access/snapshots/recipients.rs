//! Finds the recipients of a cluster's archives, to which its snapshots in object storage are encrypted.
//!
//! An archive lists its recipients only in its encrypted key files. A host therefore learns them while it has a private
//! key, and keeps them in its pin, where they also outlast an outage of the archive.

use crate::access::archive::open_configured;
use crate::access::host_pins::HostPins;
use crate::access::key_files::with_optional_identities;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::options::ReadKeyOptions;
use rekindle_archive::{Archive, Recipient};
use rekindle_config::Snapshots;
use rekindle_protocol::exit::Code;
use std::path::Path;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

/// Maximum wait for the archives, if this host has kept their recipients.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);

/// The recipients of the selected cluster's archives.
#[derive(Debug, Default)]
pub(crate) struct ArchiveRecipients {
    /// Empty only if it is known that no archive is encrypted.
    pub recipients: Vec<Recipient>,
    /// The pins of the archives that were opened.
    pins: Vec<HostPins>,
}

impl ArchiveRecipients {
    /// Asks each archive, and else this host's pin of it. `spool` is the command's own.
    ///
    /// # Errors
    /// No recipient is known, and an archive is or may be encrypted.
    pub(crate) fn find(context: &Context, spool: &Path) -> Result<Self, Failure> {
        let start = |settings| {
            (settings, HostPins::kept_recipients(context, spool, settings), open(context, settings))
        };
        let archives = context.cluster().into_iter().flat_map(|cluster| &cluster.archives);
        let archives: Vec<_> = archives.map(start).collect();
        let can_encrypt =
            archives.iter().any(|(_, kept, _)| kept.iter().flatten().next().is_some());
        let deadline = Instant::now() + OPEN_TIMEOUT;
        let mut found = Self::default();
        let mut unknown = None;
        for (settings, kept, opening) in archives {
            let opened = if can_encrypt || kept.is_some() {
                opening.recv_timeout(deadline.saturating_duration_since(Instant::now())).ok()
            } else {
                opening.recv().ok()
            };
            let place = &settings.place;
            let recipients = match opened {
                // If the keys have changed, the kept recipients may include a removed one.
                Some(Ok(archive)) => found.add_pin(context, spool, &archive),
                Some(Err(failure)) => kept.ok_or_else(|| unreadable(place, &failure.message)),
                None => kept.ok_or_else(|| unreadable(place, "it does not respond")),
            };
            match recipients {
                Ok(recipients) => found.recipients.extend(recipients),
                Err(failure) => unknown = unknown.or(Some(failure)),
            }
        }
        unknown.filter(|_| found.recipients.is_empty()).map_or(Ok(found), Err)
    }

    /// Keeps what the archives have answered for an outage.
    pub(crate) fn keep(&self, context: &Context) {
        for failure in self.pins.iter().filter_map(|pins| pins.save(context).err()) {
            context.warn(format!("cannot keep the archive's recipients: {}", failure.message));
        }
    }

    fn add_pin(
        &mut self,
        context: &Context,
        spool: &Path,
        archive: &Archive,
    ) -> Result<Vec<Recipient>, Failure> {
        let pins = HostPins::check(context, spool, archive, None)?;
        let recipients = pins.recipients().map(<[Recipient]>::to_vec);
        self.pins.push(pins);
        recipients.ok_or_else(|| {
            Failure::refused(format!(
                "archive {} is encrypted, and this host has no private key to read its recipients",
                archive.store().location()
            ))
        })
    }
}

/// Whether a job of the selected cluster encrypts the snapshots of a destination. No archive is contacted: one that this
/// host has not pinned counts as encrypted if it has a private key in the configuration.
pub fn job_encrypts(context: &Context, job: &Snapshots, destination: &str) -> bool {
    let is_encrypted = |archive: &rekindle_config::Archive| {
        let kept = context
            .spool_dir()
            .and_then(|spool| HostPins::kept_recipients(context, &spool, archive));
        kept.map_or(!archive.identities.is_empty(), |kept| !kept.is_empty())
    };
    let mut archives = context.cluster().into_iter().flat_map(|cluster| &cluster.archives);
    !job.recipients.is_empty()
        || (job.uses_archive_recipients(destination) && archives.any(is_encrypted))
}

/// Opens and unlocks an archive on another thread, which ends with the process if the storage never responds.
fn open(
    context: &Context,
    settings: &rekindle_config::Archive,
) -> Receiver<Result<Archive, Failure>> {
    let (sender, opening) = channel();
    let context = context.clone();
    let settings = settings.clone();
    let unlock =
        move |archive| with_optional_identities(&context, archive, &ReadKeyOptions::default());
    std::thread::spawn(move || _ = sender.send(open_configured(&settings).map(unlock)));
    opening
}

fn unreadable(place: &str, cause: &str) -> Failure {
    let message = format!(
        "archive {place} may be encrypted, and this host has not kept its recipients. It cannot be opened: {cause}"
    );
    Failure::new(Code::Refused, message)
}
