//! The files of a restored member, in the order in which they must become durable.

use super::plan::Plan;
use crate::ids::RaftIndex;
use crate::membership::Member;
use crate::raft::{Entry, EntryKind, Metadata, SnapshotMark, add_member};
use crate::snap;
use crate::wal::{self, Record, SegmentName, SegmentWriter};

/// The directory that a path is relative to: etcd's data directory or its WAL directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Root {
    /// `--data-dir`.
    Data,
    /// `--wal-dir`; by default `member/wal` below the data directory.
    Wal,
}

/// The content of a planned file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content {
    /// The database that [`super::rebuild()`] writes.
    Database,
    /// These bytes.
    Bytes(Vec<u8>),
}

/// A file that a restore writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlannedFile {
    /// The directory that `path` is relative to.
    pub root: Root,
    /// The relative path of the file.
    pub path: String,
    /// The file's permission bits.
    pub mode: u32,
    /// The content of the file.
    pub content: Content,
    /// The size to preallocate, in bytes. The space after the content is zero. 0 preallocates
    /// nothing.
    pub reserve: u64,
}

/// A restored member's directories and files (etcd `etcdutl/snapshot/v3_snapshot.go`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Directory {
    /// Directories below the data directory, parents first; all with mode 0700.
    pub directories: Vec<&'static str>,
    /// Files in the order in which they are written and made durable.
    pub files: Vec<PlannedFile>,
}

/// Path of the database, relative to the data directory.
pub const DATABASE: &str = "member/snap/db";

/// Plans the files of one member.
pub fn directory(plan: &Plan, member: &Member) -> Directory {
    let mark = plan.snapshot_mark();
    let wal = SegmentName { sequence: 0, first: RaftIndex(0) };
    let v2_store = snap::v2_store(&plan.cluster.members);
    let files = vec![
        PlannedFile {
            root: Root::Data,
            path: DATABASE.to_owned(),
            mode: 0o600,
            content: Content::Database,
            reserve: 0,
        },
        PlannedFile {
            root: Root::Wal,
            path: wal.to_string(),
            mode: 0o600,
            content: Content::Bytes(first_segment(plan, member, &mark)),
            reserve: wal::SEGMENT_BYTES,
        },
        PlannedFile {
            root: Root::Data,
            path: format!("member/snap/{}", snap::file_name(&mark)),
            mode: 0o644,
            content: Content::Bytes(snap::encode(&mark, v2_store.as_bytes())),
            reserve: 0,
        },
    ];
    Directory { directories: vec!["member", "member/snap"], files }
}

/// Plans the only file of a new learner: a WAL with nothing but its IDs, as `wal.Create` writes it.
/// etcd then ignores its `initial-*` settings, and waits for the leader.
pub fn learner_wal(metadata: Metadata) -> PlannedFile {
    let mut segment = SegmentWriter::new();
    segment.push(&Record::Metadata(metadata));
    segment.push(&Record::Snapshot(SnapshotMark::empty()));
    PlannedFile {
        root: Root::Wal,
        path: SegmentName { sequence: 0, first: RaftIndex(0) }.to_string(),
        mode: 0o600,
        content: Content::Bytes(segment.into_bytes()),
        reserve: wal::SEGMENT_BYTES,
    }
}

/// The first WAL segment: one entry that adds each member, followed by a snapshot record.
fn first_segment(plan: &Plan, member: &Member, mark: &SnapshotMark) -> Vec<u8> {
    let mut segment = SegmentWriter::new();
    segment.push(&Record::Metadata(Metadata { member: member.id, cluster: plan.cluster.id }));
    segment.push(&Record::Snapshot(SnapshotMark::empty()));
    for (index, added) in (1..).zip(&plan.cluster.members) {
        let data = add_member(added);
        segment.push(&Record::Entry(Entry {
            kind: EntryKind::ConfChange,
            term: mark.term,
            index: RaftIndex(index),
            data: &data,
        }));
    }
    segment.push(&Record::HardState(plan.hard_state()));
    segment.push(&Record::Snapshot(mark.clone()));
    segment.into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::InitialCluster;

    use crate::wal::{Chain, SegmentReader};

    fn a_plan() -> Plan {
        let text = "n1=http://127.0.0.1:32380,n2=http://127.0.0.1:32480";
        Plan::unchanged(InitialCluster::parse(text).unwrap().with_token("tok").unwrap())
    }

    fn bytes(file: &PlannedFile) -> &[u8] {
        match &file.content {
            Content::Bytes(bytes) => bytes,
            Content::Database => &[],
        }
    }

    #[test]
    fn the_wal_is_that_of_etcdutl_3_6() {
        let plan = a_plan();
        let directory = directory(&plan, plan.cluster.member("n1").unwrap());
        let wal = bytes(&directory.files[1]);
        // The expected offsets, lengths and CRCs are from a WAL that etcdutl 3.5 and 3.6 wrote for
        // the same members and token.
        let mut at = 0;
        let mut frames = Vec::new();
        while at < wal.len() {
            let field = u64::from_le_bytes(wal[at..at + 8].try_into().unwrap());
            let record = (field & 0xff_ffff) as usize;
            // The CRC is the record's second field, after the two bytes of the type and its own
            // tag.
            let mut crc = 0_u32;
            for (place, byte) in wal[at + 11..].iter().enumerate() {
                crc |= u32::from(byte & 0x7f) << (7 * place);
                if byte & 0x80 == 0 {
                    break;
                }
            }
            frames.push((at, record, crc));
            at += 8 + record.next_multiple_of(8);
        }
        assert_eq!(
            frames,
            [
                (0, 4, 0),
                (16, 31, 0x7aa8_4e5f),
                (56, 13, 0x01c3_022b),
                (80, 110, 0x3898_b047),
                (200, 112, 0xa7bf_dd6c),
                (320, 24, 0xbe76_4cdd),
                (352, 39, 0x2edc_b34b),
            ]
        );
    }

    #[test]
    fn members_differ_only_in_the_wal_metadata() {
        let plan = a_plan();
        let of = |name| directory(&plan, plan.cluster.member(name).unwrap());
        let (one, two) = (of("n1"), of("n2"));
        assert_ne!(one.files[1], two.files[1]);
        assert_eq!(one.files[2], two.files[2]);
        let mut reader = SegmentReader::new(bytes(&two.files[1]), "w", Chain::start());
        let Some(Record::Metadata(metadata)) = reader.next_record().unwrap() else { panic!() };
        assert_eq!(metadata.member, plan.cluster.member("n2").unwrap().id);
        assert_eq!(metadata.cluster, plan.cluster.id);
    }

    #[test]
    fn names_and_modes() {
        let plan = a_plan();
        let directory = directory(&plan, plan.cluster.member("n1").unwrap());
        let files: Vec<_> = directory
            .files
            .iter()
            .map(|file| (file.root, file.path.as_str(), file.mode, file.reserve))
            .collect();
        assert_eq!(
            files,
            [
                (Root::Data, "member/snap/db", 0o600, 0),
                (Root::Wal, "0000000000000000-0000000000000000.wal", 0o600, 64_000_000),
                (Root::Data, "member/snap/0000000000000001-0000000000000002.snap", 0o644, 0),
            ]
        );
    }
}
