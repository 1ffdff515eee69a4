//! The table of etcd's fatal messages. Pure.

/// How to remove the v2 data. The deletion is itself a v2 request, so a raft snapshot must follow.
pub(crate) const V2_REMEDY: &str = "remove the v2 data before you upgrade:\n  1. Run etcd 3.5 \
     with --enable-v2 on every member\n  2. Export the v2 keys that you still need\n  3. Delete \
     all v2 keys, directories, users and roles. For keys, use etcdctl ls and etcdctl rm -r, with \
     ETCDCTL_API=2\n  4. Still on 3.5, remove --enable-v2, add --snapshot-count=1, and restart \
     each member. This stops etcd from replaying old v2 requests\n  5. Remove \
     --snapshot-count=1\n  6. Upgrade etcd";

pub(super) const FULL_DISK_REMEDY: &str = "etcd needs 128 MB of free space. Never delete a file \
 in etcd's `member` directory. Enlarge the disk, or remove files that are not etcd's";

/// Where a cause is, which decides what can cure it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Origin {
    /// On the host or in the whole cluster. A new member would exit too.
    Outside,
    /// In another process, which may end.
    Passing,
    /// In this member's data.
    Data,
}

/// A reason for which etcd exits.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ExitCause {
    /// Parts of the fatal lines of etcd 3.4 to 3.7.
    phrases: &'static [&'static str],
    origin: Origin,
    /// A clause that follows "because".
    pub summary: &'static str,
    pub remedy: &'static str,
}

const REPAIR: &str =
    "run `rekindle doctor` on that host. It prints the command that repairs the member";

/// The first matching row counts. For example, etcd reports a full disk as a WAL that it cannot read.
static CAUSES: [ExitCause; 11] = [
    ExitCause {
        phrases: &["no space left on device", "disk quota exceeded"],
        origin: Origin::Outside,
        summary: "its disk is full",
        remedy: FULL_DISK_REMEDY,
    },
    ExitCause {
        phrases: &[
            "flag provided but not defined",
            "flag needs an argument",
            "bad flag syntax",
            "invalid value \"",
            "invalid boolean value",
            "failed to verify flags",
            "error verifying flags",
            "conflicting environment variable",
        ],
        origin: Origin::Outside,
        summary: "one of its settings is invalid",
        remedy: "correct or remove the setting shown in etcd's error message. This etcd version may not \
         support it",
    },
    ExitCause {
        phrases: &["cannot assign requested address"],
        origin: Origin::Outside,
        summary: "its listen address does not exist on the host",
        remedy: "assign that IP address to the host, or put the host's current address in etcd's \
             URLs and certificates",
    },
    ExitCause {
        phrases: &["address already in use"],
        origin: Origin::Passing,
        summary: "another process uses its port",
        remedy: "stop the process that listens on that port",
    },
    ExitCause {
        phrases: &[
            "invalid downgrade",
            "cluster cannot be downgraded",
            ".0\" is not supported",
            "incompatible with current running cluster",
        ],
        origin: Origin::Outside,
        summary: "its version is too old for its data or for the cluster",
        remedy: "install the newer etcd version that the cluster runs or last ran. If you want to \
             downgrade, start the cluster first, and then follow etcd's downgrade guide",
    },
    ExitCause {
        phrases: &["custom content in v2store", "illegal v2store content", "disallowed v2 WAL"],
        origin: Origin::Outside,
        summary: "the cluster has v2 keys, which etcd 3.6 and later reject",
        remedy: V2_REMEDY,
    },
    ExitCause {
        phrases: &[
            "no such file or directory",
            "permission denied",
            "read-only file system",
            "tls: ",
        ],
        origin: Origin::Outside,
        summary: "it cannot use a file",
        remedy: "check the file shown in etcd's error message. If it is missing, put it back or correct \
         its path. Otherwise, check its contents, owner, mode and mount",
    },
    ExitCause {
        phrases: &["recover v3 backend from snapshot", "recovering backend from snapshot error"],
        origin: Origin::Data,
        summary: "its database is outdated, empty or missing",
        remedy: REPAIR,
    },
    ExitCause {
        phrases: &[
            "failed to get all reachable pages",
            "Page expected to be",
            "has unexpected type/flags",
            "invalid page",
            "invalid database",
            "invalid freelist page",
            "already freed",
            "checksum error",
            "unexpected fault address",
            "file size too small",
            "failed to unmarshal mvccpb.KeyValue",
        ],
        origin: Origin::Data,
        summary: "its database is corrupt",
        remedy: REPAIR,
    },
    ExitCause {
        phrases: &[
            "failed to read WAL",
            "read wal error",
            "walpb: ",
            "wal: ",
            "cannot use none as id",
            "state.commit",
        ],
        origin: Origin::Data,
        summary: "its WAL is corrupt or incomplete",
        remedy: REPAIR,
    },
    ExitCause {
        phrases: &["tocommit(", "has already been bootstrapped"],
        origin: Origin::Data,
        summary: "its data is missing, or too old to rejoin the cluster",
        remedy: REPAIR,
    },
];

impl ExitCause {
    pub(super) fn of(line: &str) -> Option<&'static Self> {
        CAUSES.iter().find(|cause| cause.phrases.iter().any(|phrase| line.contains(phrase)))
    }

    pub(super) fn is_in_data(&self) -> bool {
        self.origin == Origin::Data
    }

    /// Whether every start ends in the same way until an administrator acts.
    pub(super) fn repeats(&self) -> bool {
        self.origin != Origin::Passing
    }
}
