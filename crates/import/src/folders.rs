//! Recognises the backups of Kubernetes distributions by their file names.

use crate::file_names::time_from_name;
use serde_json::Value;

/// The file that kOps writes next to a snapshot once the backup is complete.
pub const KOPS_META: &str = "_etcd_backup.meta";

/// The tool whose naming a backup file follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupLayout {
    /// `TIME-SEQUENCE/etcd.backup.gz`, with [`KOPS_META`].
    Kops,
    /// `snapshot_TIME.db`, with `static_kuberesources_TIME.tar.gz`.
    OpenShift,
    /// `etcd-TIME/snapshot.db`, with a `member` directory that holds no keys.
    Kubespray,
    /// `k0s_backup_TIME.tar.gz`.
    K0s,
}

impl BackupLayout {
    /// The layout in which the file at `path` holds the snapshot.
    pub fn of(path: &str) -> Option<Self> {
        let name = path.rsplit('/').next()?;
        let is_dated = |prefix, suffix| {
            name.starts_with(prefix) && name.ends_with(suffix) && time_from_name(name).is_some()
        };
        match name {
            "etcd.backup.gz" | "etcd.backup.tgz" => Some(Self::Kops),
            "snapshot.db" => Some(Self::Kubespray),
            _ if is_dated("snapshot_", ".db") => Some(Self::OpenShift),
            _ if is_dated("k0s_backup_", ".tar.gz") => Some(Self::K0s),
            _ => None,
        }
    }

    /// Whether each backup has a folder of its own, whose name holds the time.
    pub fn has_own_folder(self) -> bool {
        matches!(self, Self::Kops | Self::Kubespray)
    }

    /// The backup time that `path` states, in milliseconds since 1970.
    pub fn time(self, path: &str) -> Option<i64> {
        let mut parts = path.rsplit('/');
        let name = parts.nth(usize::from(self.has_own_folder()))?;
        // Many scripts write a `snapshot.db`, into folders that are named after anything.
        time_from_name(name).filter(|_| self != Self::Kubespray || name.starts_with("etcd-"))
    }
}

/// The backup time in the contents of [`KOPS_META`], in milliseconds since 1970.
pub fn kops_time(meta: &[u8]) -> Option<i64> {
    // Protobuf's JSON mapping writes a 64-bit integer as a string.
    let seconds = match serde_json::from_slice::<Value>(meta).ok()?.get("timestamp")? {
        Value::String(text) => text.parse().ok()?,
        number => number.as_i64()?,
    };
    let time = jiff::Timestamp::from_second(seconds).ok().filter(|_| seconds > 0)?;
    Some(time.as_millisecond())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_layout_states_its_time() {
        let time = |path| BackupLayout::of(path).and_then(|layout| layout.time(path));
        for path in [
            "s3://state/main/2023-11-14T22:13:20Z-000007/etcd.backup.gz",
            "backup/snapshot_2023-11-14_221320.db",
            "snapshot_2023-11-14_221320__POSSIBLY_DIRTY__.db",
            "/var/backups/etcd-2023-11-14_22:13:20/snapshot.db",
            "k0s_backup_2023-11-14T22_13_20_000Z.tar.gz",
        ] {
            assert_eq!(time(path), Some(1_700_000_000_000), "{path}");
        }
        for path in ["snapshot.db", "since-2023-11-14/snapshot.db", "snapshot_new.db", "a.db"] {
            assert_eq!(time(path), None, "{path}");
        }
        assert_eq!(kops_time(br#"{"timestamp": "1700000000"}"#), Some(1_700_000_000_000));
        assert_eq!(kops_time(br#"{"timestamp": 1700000000}"#), Some(1_700_000_000_000));
        assert_eq!(kops_time(br#"{"etcdVersion": "3.5.9"}"#), None);
    }
}
