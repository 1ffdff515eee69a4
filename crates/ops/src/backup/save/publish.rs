//! The last step of saving to a file or an object: the checked snapshot gets its name.

use super::encrypted::SpooledSnapshot;
use super::previous::recommended_snapshot;
use super::report::SavedSnapshot;
use super::{SaveAttempt, SaveTarget, mounts, shared};
use crate::access::snapshots::{Encryption, SnapshotHistory};
use crate::runtime::error::Failure;
use crate::runtime::outcome::Outcome;
use crate::runtime::ui::STANDARD_STREAM;
use bytes::Bytes;
use rekindle_archive::Upload;
use rekindle_datadir::{FileSource, NewSnapshot};
use rekindle_etcd::{Backend, Lineage};
use rekindle_protocol::exit::Code;
use std::io::Write;
use std::path::Path;

/// A snapshot that was received and checked, but is not visible yet.
pub(super) struct UnpublishedSnapshot {
    pub snapshot: NewSnapshot<'static>,
    /// The upload that ran while an unencrypted snapshot was received.
    pub upload: Option<Upload>,
    /// CRC-32C of the bytes that the member sent.
    pub crc: u32,
}

impl SaveAttempt<'_> {
    /// Encrypts the snapshot if there are recipients, protects the previous one, and gives the
    /// new one its name.
    pub(super) fn publish(
        &self,
        new: UnpublishedSnapshot,
        mut saved: SavedSnapshot,
    ) -> Result<Outcome, Failure> {
        let UnpublishedSnapshot { mut snapshot, upload, crc } = new;
        let part = snapshot.part().to_owned();
        if let Some((directory, named_at)) = self.sharing
            && let Err(failure) = shared::offer(self, directory, &part, &saved, named_at)
        {
            let why = failure.message;
            self.context.warn(format!("cannot share the snapshot with other destinations: {why}"));
        }
        let lineage = self.lineage(&part)?;
        let spooled = SpooledSnapshot::open(&part, crc)?;
        let encryption = Encryption { recipients: self.recipients, lineage: &lineage };
        let is_encrypted = !self.recipients.is_empty();
        let keep_previous = || match self.previous {
            Some(previous) => previous.keep_if_abandoned(self.context, &lineage, self.recipients),
            None => Ok(None),
        };
        let (location, kept) = match self.target {
            SaveTarget::File { path: file, known, .. } => {
                if is_encrypted {
                    let mut encrypted = self.create_destination(file)?;
                    let write = |bytes| Ok(encrypted.write(&[bytes])?);
                    saved.size = spooled.copy(encryption, self.calls, write)?;
                    encrypted.close()?;
                    snapshot = encrypted;
                } else {
                    drop(spooled);
                }
                let kept = keep_previous()?;
                snapshot.publish()?;
                mounts::remember(self.context, known, file);
                (file.display().to_string(), kept)
            }
            SaveTarget::Object(object) => {
                let mut upload = upload.unwrap_or_else(|| object.start_upload());
                let kept = self.context.with_traffic("uploading", || {
                    if is_encrypted {
                        let write = |bytes| Ok(upload.write(bytes)?);
                        saved.size = spooled.copy(encryption, self.calls, write)?;
                    }
                    let kept = keep_previous()?;
                    object.complete(upload)?;
                    Ok::<_, Failure>(kept)
                })?;
                (object.url.clone(), kept)
            }
            SaveTarget::Stdout(_) => {
                // Release the staging file's name, so that a slow reader blocks no other save.
                let _contents = snapshot.unlink();
                saved.size = self.write_to_stdout(spooled, encryption)?;
                (STANDARD_STREAM.to_owned(), None)
            }
            SaveTarget::Archive(_) => {
                return Err(Failure::new(
                    Code::Failed,
                    "internal error: no base backup was written to the archive",
                ));
            }
        };
        if is_encrypted {
            let recipients: Vec<_> = self.recipients.iter().map(ToString::to_string).collect();
            self.context.info(format!("encrypted to {}", recipients.join(", ")));
        }
        let history = SnapshotHistory::of_database(lineage, &saved.checked.facts);
        let recommended = self
            .previous
            .and_then(|_| recommended_snapshot(self.context, self.pattern, self.store, history));
        let report = saved.output(location, is_encrypted, kept, recommended);
        Ok(Outcome { report, status: Ok(()) })
    }

    fn write_to_stdout(
        &self,
        spooled: SpooledSnapshot<'_>,
        encryption: Encryption<'_>,
    ) -> Result<u64, Failure> {
        let mut out = self.context.binary_output()?;
        let failed = |error| {
            Failure::new(Code::Failed, format!("writing to standard output: {error}")).remedy(
                "the output is incomplete, so do not use it. Check the program or file \
                     that receives the output",
            )
        };
        spooled.copy(encryption, self.calls, |bytes: Bytes| out.write_all(&bytes).map_err(failed))
    }

    pub(super) fn lineage(&self, part: &Path) -> Result<Lineage, Failure> {
        let file = FileSource::open(part).map_err(|error| Failure::io("opening", part, &error))?;
        let earlier = self.previous.and_then(super::previous::PreviousSnapshot::lineage);
        Ok(Lineage::of(&Backend::open(file)?, earlier)?)
    }
}
