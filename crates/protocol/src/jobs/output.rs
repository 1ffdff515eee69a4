//! Decodes the output that is stored in a job record.
//!
//! A record holds the JSON of its job's first command, without a type tag. The output of later
//! commands is appended to an array in that object.

use super::{
    BaseOutput, CapturedBasesOutput, DefragmentOutput, DrillOutput, HostFilesOutput, PruneOutput,
    PruneSnapshotsOutput, SnapshotOutput, VerifyOutput,
};
use crate::host_files::Certificate;
use serde::Deserialize;
use serde_json::Value;

/// Key of the array that holds the output of a job's later commands.
const LATER_OUTPUTS: &str = "also";

/// The output of one command of a job.
///
/// Stored outputs have no type tag. Before you add a field to one of these types, check that
/// [`JobOutput::decode`] does not identify another type by that key.
#[derive(Clone, Debug, PartialEq)]
pub enum JobOutput {
    /// `save` to a snapshot file.
    Snapshot(SnapshotOutput),
    /// `save` to an archive.
    Base(BaseOutput),
    /// Base backups taken by the `capture` process.
    CapturedBases(CapturedBasesOutput),
    /// `save-files`.
    HostFiles(HostFilesOutput),
    /// `drill`.
    Drill(DrillOutput),
    /// `archive verify`.
    Verify(VerifyOutput),
    /// `archive prune`.
    Prune(PruneOutput),
    /// `prune-snapshots`.
    PruneSnapshots(PruneSnapshotsOutput),
    /// `defragment`.
    Defragment(DefragmentOutput),
}

impl JobOutput {
    /// Decodes the output of a job's first command. Returns `None` if it is not recognised.
    pub fn decode(json: &Value) -> Option<Self> {
        // Each output is identified by a key that none of the outputs tested after it has.
        let has = |key: &str| json.get(key).is_some();
        let decoded = if has("booted") || has("restoreSeconds") {
            Deserialize::deserialize(json).map(Self::Drill)
        } else if has("verdict") {
            Deserialize::deserialize(json).map(Self::Verify)
        } else if has("host") {
            Deserialize::deserialize(json).map(Self::HostFiles)
        } else if has("file") {
            Deserialize::deserialize(json).map(Self::Snapshot)
        } else if has("bases") {
            Deserialize::deserialize(json).map(Self::CapturedBases)
        } else if has("newBytes") {
            Deserialize::deserialize(json).map(Self::Base)
        } else if has("snapshots") {
            Deserialize::deserialize(json).map(Self::PruneSnapshots)
        } else if has("removed") {
            Deserialize::deserialize(json).map(Self::Prune)
        } else if has("defragmented") {
            Deserialize::deserialize(json).map(Self::Defragment)
        } else {
            return None;
        };
        decoded.ok()
    }

    /// Decodes the output of all of a job's commands, in the order in which they ran.
    pub fn decode_all(json: &Value) -> impl Iterator<Item = Self> {
        let later = json.get(LATER_OUTPUTS).and_then(Value::as_array);
        std::iter::once(json).chain(later.into_iter().flatten()).filter_map(Self::decode)
    }

    /// Name of the file or object that a snapshot or host file backup was written to.
    pub fn file(&self) -> Option<&str> {
        match self {
            Self::Snapshot(snapshot) => Some(&snapshot.file),
            Self::HostFiles(files) => Some(&files.file),
            _ => None,
        }
    }

    /// The revision that was saved or drilled.
    pub fn revision(&self) -> Option<i64> {
        match self {
            Self::Snapshot(snapshot) => Some(snapshot.revision),
            Self::Base(base) => Some(base.revision),
            Self::CapturedBases(bases) => bases.revision,
            Self::Drill(drill) => Some(drill.revision),
            _ => None,
        }
    }

    /// Bytes added to archives, or the size of the snapshot file.
    pub fn bytes(&self) -> Option<u64> {
        match self {
            Self::Snapshot(snapshot) => Some(snapshot.file_size),
            Self::Base(base) => Some(base.new_bytes),
            Self::CapturedBases(bases) => Some(bases.new_bytes),
            _ => None,
        }
    }
}

/// Adds the JSON that a job's next command printed to the job's output.
pub fn append_output(output: &mut Option<Value>, printed: Option<Value>) {
    match (output, printed) {
        (output @ None, printed) => *output = printed,
        (Some(Value::Object(first)), Some(printed)) => {
            let later = first.entry(LATER_OUTPUTS).or_insert(Value::Array(Vec::new()));
            if let Value::Array(later) = later {
                later.push(printed);
            }
        }
        _ => {}
    }
}

/// Removes the fields of [`HostFilesOutput`] that name files from a job's output, and returns the
/// certificates.
pub fn take_certificates(output: &mut Value) -> Option<Vec<Certificate>> {
    let fields = output.as_object_mut()?;
    let certificates = fields.remove("certificates")?;
    fields.remove("leftOut");
    fields.remove("check");
    serde_json::from_value(certificates).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde::Serialize;

    #[track_caller]
    fn assert_recognised<T: Default + Serialize>(variant: fn(T) -> JobOutput) {
        let json = serde_json::to_value(T::default()).unwrap();
        assert_eq!(JobOutput::decode(&json), Some(variant(T::default())));
    }

    #[test]
    fn every_output_is_recognised() {
        assert_recognised(JobOutput::Snapshot);
        assert_recognised(JobOutput::Base);
        assert_recognised(JobOutput::CapturedBases);
        assert_recognised(JobOutput::HostFiles);
        assert_recognised(JobOutput::Drill);
        assert_recognised(JobOutput::Verify);
        assert_recognised(JobOutput::Prune);
        assert_recognised(JobOutput::PruneSnapshots);
        assert_recognised(JobOutput::Defragment);
        assert_eq!(JobOutput::decode(&Value::Null), None);
    }

    #[test]
    fn appended_outputs_are_decoded_in_order() {
        let mut output = None;
        for revision in [9, 4, 7] {
            let drill = DrillOutput { revision, ..DrillOutput::default() };
            append_output(&mut output, serde_json::to_value(drill).ok());
        }
        let output = output.unwrap();
        let revisions = JobOutput::decode_all(&output).filter_map(|drill| drill.revision());
        assert_eq!(revisions.collect::<Vec<_>>(), [9, 4, 7]);
    }

    #[test]
    fn certificates_are_taken_only_once() {
        let mut output = serde_json::to_value(HostFilesOutput::default()).unwrap();
        assert_eq!(take_certificates(&mut output), Some(Vec::new()));
        assert_eq!(take_certificates(&mut output), None);
    }
}
