//! The custom resources and their status types. Their doc comments become the CRD descriptions.
//!
//! No resource has a field for a command, an image or a hook, so a configuration's author controls
//! only the location and schedule of backups. The API server rejects what the schema can detect.
//! Other errors are reported in a condition.

mod configuration;
mod pod_template;
#[expect(clippy::duplicated_attributes, reason = "each column of a table has its name and type")]
mod restore;
#[expect(clippy::duplicated_attributes, reason = "each column of a table has its name and type")]
mod runs;
mod secret;
mod status;

pub use configuration::{
    Azure, Capture, ConfigurationSpec, Drill, EncryptedSnapshots, Encryption, Etcd,
    EtcdBackupConfiguration, FurtherStorage, Gcs, HostFiles, LocalStorage, RemoteStorage,
    Retention, S3, Verify, default_configuration,
};
pub use pod_template::PodTemplate;
pub use restore::{
    EtcdRestore, EtcdRestoreSpec, MemberOverride, PlannedMember, RestoreEtcd, RestoreJob,
    RestoreMember, RestoreOverrides, RestorePhase, RestorePlan, RestorePoint, RestoreSource,
    RestoreStatus, RestoreTask, RestoredData, StatefulSetRef,
};
pub use runs::{EtcdBackup, EtcdBackupSpec, EtcdDrill, EtcdDrillSpec, Phase, RunStatus};
pub use secret::NamedSecret;
pub use status::{Condition, ConfigurationStatus, RestorePoints, Run};

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{
    CustomResourceDefinition, JSON,
};
use kube::CustomResourceExt;
use serde_json::{Value, json};

/// API group of all custom resources.
pub const GROUP: &str = "rekindle.dev";
/// The message that the API server shows until an operator writes a status.
const NOT_HANDLED: &str = "No operator has handled this resource yet. Check that the operator runs, \
    and that this resource is in the operator's namespace. It ignores all others.";

/// Returns the CustomResourceDefinition of each resource.
pub fn definitions() -> [CustomResourceDefinition; 4] {
    let ready = json!({
        "type": "Ready", "status": "Unknown", "reason": "NotHandled", "message": NOT_HANDLED,
        "lastTransitionTime": "1970-01-01T00:00:00Z",
    });
    let waiting = || json!({"phase": "Waiting", "message": NOT_HANDLED});
    [
        with_first_status(EtcdBackupConfiguration::crd(), json!({"conditions": [ready]})),
        with_first_status(EtcdBackup::crd(), waiting()),
        with_first_status(EtcdDrill::crd(), waiting()),
        with_first_status(EtcdRestore::crd(), json!({"phase": "Planning", "message": NOT_HANDLED})),
    ]
}

/// Sets the default of `status`. The operator has no rights to write one in other namespaces.
fn with_first_status(mut crd: CustomResourceDefinition, first: Value) -> CustomResourceDefinition {
    let schema = crd.spec.versions.first_mut().and_then(|version| version.schema.as_mut());
    let fields = schema.and_then(|schema| schema.open_api_v3_schema.as_mut()?.properties.as_mut());
    if let Some(status) = fields.and_then(|fields| fields.get_mut("status")) {
        status.default = Some(JSON(first));
    }
    crd
}
