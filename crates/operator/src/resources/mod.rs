//! What people write into the Kubernetes API, and what they read there.
//!
//! None of it has commands, images or hooks: whoever may write a configuration decides where backups go and when, and
//! runs nothing. What the schema can refuse the API server refuses; the rest is told by a condition.

mod configuration;
#[expect(clippy::duplicated_attributes, reason = "each column of a table has its name and type")]
mod runs;
mod status;

pub use configuration::{
    Azure, Capture, ConfigurationSpec, Drill, EncryptedSnapshots, Encryption, Etcd,
    EtcdBackupConfiguration, FurtherStorage, Gcs, HostFiles, LocalStorage, NamedSecret,
    RemoteStorage, Retention, S3, Verify, first,
};
pub use runs::{EtcdBackup, EtcdBackupSpec, EtcdDrill, EtcdDrillSpec, Phase, RunStatus};
pub use status::{Condition, ConfigurationStatus, RestorePoints, Run};

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::CustomResourceExt;

/// The group of all of them.
pub const GROUP: &str = "rekindle.dev";

/// What defines them.
#[must_use]
pub fn definitions() -> [CustomResourceDefinition; 3] {
    [EtcdBackupConfiguration::crd(), EtcdBackup::crd(), EtcdDrill::crd()]
}
