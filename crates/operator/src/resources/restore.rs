//! `EtcdRestore`: a request to restore the etcd cluster that runs in a StatefulSet.

use super::pod_template::any_object;
use super::secret::NamedSecret;
use super::status::Condition;
use k8s_openapi::jiff::Timestamp;
use kube::{CustomResource, KubeSchema};
use rekindle_protocol::failure_kind::FailureKind;
use rekindle_protocol::restore_job::{Backup, Restored};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Specification of a restore. Only `confirm`, `allowLiveCluster`, `allowPreStopHook`,
/// `ownerPaused` and `resetRootPassword` can be changed.
#[derive(CustomResource, KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[kube(
    group = "rekindle.dev",
    version = "v1alpha1",
    kind = "EtcdRestore",
    namespaced,
    shortname = "er",
    category = "rekindle",
    status = "RestoreStatus",
    derive = "PartialEq",
    doc = "Replaces the data of the etcd cluster in a StatefulSet with a backup, or one member \
           with a copy from the others. Nothing changes until spec.confirm is set to \
           status.plan.id. Old data is renamed, never deleted. Deleting this resource rolls back a \
           restore from a backup that has not finished.",
    printcolumn(name = "StatefulSet", type_ = "string", json_path = ".spec.statefulSet.name"),
    printcolumn(name = "Phase", type_ = "string", json_path = ".status.phase"),
    printcolumn(name = "Plan", type_ = "string", json_path = ".status.plan.id"),
    printcolumn(name = "Revision", type_ = "integer", json_path = ".status.plan.revision"),
    printcolumn(name = "Message", type_ = "string", json_path = ".status.message"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp")
)]
#[x_kube(validation = ("self.statefulSet == oldSelf.statefulSet && self.source == oldSelf.source \
    && self.startTimeoutSeconds == oldSelf.startTimeoutSeconds \
    && (has(self.point) ? has(oldSelf.point) && self.point == oldSelf.point : !has(oldSelf.point)) \
    && (has(self.member) ? has(oldSelf.member) && self.member == oldSelf.member : !has(oldSelf.member)) \
    && (has(self.overrides) ? has(oldSelf.overrides) && self.overrides == oldSelf.overrides : !has(oldSelf.overrides)) \
    && (has(self.etcd) ? has(oldSelf.etcd) && self.etcd == oldSelf.etcd : !has(oldSelf.etcd)) \
    && (has(self.identitySecretRef) ? has(oldSelf.identitySecretRef) && self.identitySecretRef == oldSelf.identitySecretRef : !has(oldSelf.identitySecretRef))",
    "the spec is immutable, except for confirm, allowLiveCluster, allowPreStopHook, ownerPaused and resetRootPassword: create a new EtcdRestore"))]
#[x_kube(validation = ("!has(self.point) || !has(self.source.snapshot)",
    "point cannot be used with source.snapshot, because a snapshot holds only one revision"))]
#[x_kube(validation = ("has(self.member) == (size(self.source.configuration) == 0)",
    "set either source.configuration, to restore all members, or member, to replace one"))]
#[x_kube(validation = ("!has(self.member) || !(has(self.point) || has(self.source.snapshot) || has(self.source.storage))",
    "member cannot be used with point or source, because no backup is read"))]
#[serde(rename_all = "camelCase")]
pub struct EtcdRestoreSpec {
    /// The StatefulSet whose etcd data is replaced.
    pub stateful_set: StatefulSetRef,
    /// The backups to restore from. Omit it with `member`.
    // With `member`, this names no configuration. An older CRD rejects that, and an older operator
    // refuses it, so neither can ignore `member` and restore the whole set.
    #[serde(default)]
    pub source: RestoreSource,
    /// The one member to replace, while the others keep serving. No backup is read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub member: Option<RestoreMember>,
    /// The restore point. If omitted, the latest restore point at the time of planning is used.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub point: Option<RestorePoint>,
    /// Settings that replace those derived from the StatefulSet's pod template.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub overrides: Option<RestoreOverrides>,
    /// Credentials for connecting to the members. The default is those of the configuration.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub etcd: Option<RestoreEtcd>,
    /// Secret with the private key (age identity) that decrypts the backup, in the key `identity`.
    /// The default is the configuration's `encryption.identitySecretRef`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub identity_secret_ref: Option<NamedSecret>,
    /// If true, the cluster is restored even if it has quorum or its quorum cannot be determined.
    /// All writes after the restore point are lost.
    #[serde(default)]
    pub allow_live_cluster: bool,
    /// States that the preStop hook of etcd's container removes no member, as in Milvus's image.
    /// A hook that does remove members makes a rollback impossible.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_pre_stop_hook: bool,
    /// States that the controller that owns the StatefulSet is paused, and stays so until the
    /// restore has finished.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub owner_paused: bool,
    /// If true, the user `root` gets the password with which the restore logs in, instead of the
    /// one in the backup. Use it if the chart has generated a new password. No other user changes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reset_root_password: bool,
    /// Seconds for which a phase waits for pods and Jobs to stop or start, and for the members to
    /// become healthy. After this timeout, the restore is refused or rolled back.
    #[schemars(range(min = 1, max = 86_400))]
    #[serde(default = "default_start_timeout")]
    pub start_timeout_seconds: i64,
    /// ID of the plan to execute, copied from `status.plan.id`. Nothing changes until it matches.
    /// A confirmation is valid once: if the restore does not start, the plan gets a new ID.
    #[schemars(length(max = 64))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub confirm: Option<String>,
}

fn default_start_timeout() -> i64 {
    600
}

impl Default for EtcdRestoreSpec {
    fn default() -> Self {
        Self {
            stateful_set: StatefulSetRef::default(),
            source: RestoreSource::default(),
            member: None,
            point: None,
            overrides: None,
            etcd: None,
            identity_secret_ref: None,
            allow_live_cluster: false,
            allow_pre_stop_hook: false,
            owner_paused: false,
            reset_root_password: false,
            start_timeout_seconds: default_start_timeout(),
            confirm: None,
        }
    }
}

impl EtcdRestoreSpec {
    /// Returns the name of the EtcdBackupConfiguration that the Jobs use.
    pub fn configuration(&self) -> &str {
        self.member.as_ref().map_or(&self.source.configuration, |member| &member.configuration)
    }
}

/// The member that is replaced.
#[derive(JsonSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RestoreMember {
    /// Name of the member's pod.
    #[schemars(length(min = 1, max = 253), regex(pattern = r"^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$"))]
    pub pod: String,
    /// Name of the EtcdBackupConfiguration that has etcd's credentials and the settings for pods.
    #[schemars(length(min = 1, max = 63), regex(pattern = r"^[a-z0-9]([a-z0-9-]*[a-z0-9])?$"))]
    pub configuration: String,
    /// If true, the member is replaced even if it has writes that the cluster lacks.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub accept_loss: bool,
}

impl EtcdRestore {
    /// Returns the namespace of the StatefulSet, in which the Jobs run.
    pub fn target_namespace(&self) -> &str {
        let namespace = self.spec.stateful_set.namespace.as_deref();
        namespace.or(self.metadata.namespace.as_deref()).unwrap_or_default()
    }
}

/// Reference to a StatefulSet that runs etcd.
#[derive(JsonSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct StatefulSetRef {
    /// Name of the StatefulSet.
    #[schemars(length(min = 1, max = 253), regex(pattern = r"^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$"))]
    pub name: String,
    /// Namespace of the StatefulSet. The default is the operator's namespace. For any other, grant
    /// rights with `rekindle operator manifests --restore-namespace`.
    #[schemars(length(min = 1, max = 63), regex(pattern = r"^[a-z0-9]([a-z0-9-]*[a-z0-9])?$"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// Name of etcd's container. The default is the only container, or the one that runs etcd.
    #[schemars(length(min = 1, max = 63), regex(pattern = r"^[a-z0-9]([a-z0-9-]*[a-z0-9])?$"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub container: Option<String>,
}

/// The backups to restore from.
#[derive(JsonSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RestoreSource {
    /// Name of an EtcdBackupConfiguration with remote storage. Empty if `member` is set.
    #[schemars(length(max = 63), regex(pattern = r"^([a-z0-9]([a-z0-9-]*[a-z0-9])?)?$"))]
    pub configuration: String,
    /// Storage location of the configuration: `s3`, `gcs`, `azure`, or a name in
    /// `moreRemoteStorage`. The default is the first one.
    #[schemars(length(min = 1, max = 20), regex(pattern = r"^[a-z0-9]([a-z0-9-]*[a-z0-9])?$"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub storage: Option<String>,
    /// File name of a snapshot in the storage location. If omitted, the archive is used, or the
    /// newest snapshot if the configuration has no continuous backup.
    #[schemars(length(min = 1, max = 255), regex(pattern = r"^[A-Za-z0-9_][A-Za-z0-9._:+-]*$"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<String>,
}

/// A restore point in the archive. Set exactly one field.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[x_kube(validation = ("(has(self.at) ? 1 : 0) + (has(self.time) ? 1 : 0) + (has(self.revision) ? 1 : 0) == 1",
    "set exactly one of at, time and revision"))]
#[serde(rename_all = "camelCase")]
pub struct RestorePoint {
    /// Any restore point that the command line accepts after `ARCHIVE@`, such as `before-upgrade`,
    /// `CLUSTER:latest` or `10 minutes ago`. A relative time counts from the creation of the
    /// EtcdRestore, and a time without a zone is in UTC.
    #[schemars(length(min = 1, max = 300), regex(pattern = r"^[^@#]+$"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at: Option<String>,
    /// Time to restore to, in RFC 3339, such as `2026-01-31T12:00:00Z`.
    #[schemars(length(max = 40), extend("format" = "date-time"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time: Option<String>,
    /// Revision to restore to.
    #[schemars(range(min = 1))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<i64>,
}

/// Settings that replace those derived from the StatefulSet's pod template.
#[derive(JsonSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RestoreOverrides {
    /// All members of the restored cluster, in the order of the pods' ordinals.
    #[schemars(length(max = 15))]
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub members: Vec<MemberOverride>,
    /// Absolute path of the data directory in etcd's container.
    #[schemars(length(min = 2, max = 250), regex(pattern = r"^/"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub data_dir: Option<String>,
    /// Absolute path of the separate WAL directory in etcd's container.
    #[schemars(length(min = 2, max = 250), regex(pattern = r"^/"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wal_dir: Option<String>,
    /// ID of the user that owns the restored files.
    #[schemars(range(min = 0, max = 2_147_483_647))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<i64>,
    /// ID of the group that owns the restored files.
    #[schemars(range(min = 0, max = 2_147_483_647))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<i64>,
    /// Amount by which the revision is raised, so that clients never see it decrease. 0 keeps the
    /// backup's revision. The default is the same as for `rekindle restore`.
    #[schemars(range(min = 0))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bump_revision: Option<i64>,
    /// etcd's quota in bytes, if the pod template does not show it.
    #[schemars(range(min = 1))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quota_bytes: Option<i64>,
    /// The users, roles and passwords to restore if access was revoked after the restore point:
    /// `point` for those of the restore point, or `latest` for the newest in the archive.
    #[schemars(length(max = 6), regex(pattern = r"^(point|latest)$"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub accept_auth_from: Option<String>,
    /// If true, the cluster is restored even if the result lacks data that the storage visibly has.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub accept_loss: bool,
}

/// The name and the URLs of one member.
#[derive(JsonSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct MemberOverride {
    /// Name of the member, as in etcd's `--name`.
    #[schemars(length(min = 1, max = 253), regex(pattern = r"^[^\s,=]+$"))]
    pub name: String,
    /// Peer URLs of the member, as in etcd's `--initial-advertise-peer-urls`.
    #[schemars(
        length(min = 1, max = 5),
        inner(length(max = 300), regex(pattern = r"^https?://[A-Za-z0-9.:_\[\]-]+:[0-9]+$"))
    )]
    #[serde(rename = "peerURLs")]
    pub peer_urls: Vec<String>,
    /// URL at which other pods in the StatefulSet's namespace reach the member's client port.
    #[schemars(length(max = 300), regex(pattern = r"^https?://[A-Za-z0-9.:_\[\]-]+:[0-9]+$"))]
    #[serde(rename = "clientURL", skip_serializing_if = "Option::is_none")]
    pub client_url: Option<String>,
}

/// Credentials for connecting to the members of the StatefulSet.
#[derive(JsonSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RestoreEtcd {
    /// Secret with etcd's CA certificate in `ca.crt`. If etcd requires a client certificate, the
    /// Secret must also contain `tls.crt` and `tls.key`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls_secret_ref: Option<NamedSecret>,
    /// Secret with the keys `username` and `password`. Required if etcd has authentication enabled.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user_secret_ref: Option<NamedSecret>,
    /// Secret with etcd's CA certificate in `ca.crt`, if it is not in `tlsSecretRef`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ca_secret_ref: Option<NamedSecret>,
    /// Name of etcd's user, if it is not in `userSecretRef`.
    #[schemars(length(min = 1, max = 253))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub username: Option<String>,
}

/// Plan, progress and result of a restore. The operator resumes from this status after a restart.
#[derive(JsonSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RestoreStatus {
    /// Current phase: `Planning`, `AwaitingConfirmation`, `Checking`, `Stopping`, `Staging`,
    /// `Activating`, `Starting`, `Verifying` and `Done`; or `Refused`, `RollingBack`, `RolledBack`
    /// or `Failed`.
    #[serde(default)]
    pub phase: RestorePhase,
    /// What the restore is doing or waiting for, or its result.
    #[serde(default)]
    pub message: String,
    /// Kind of refusal in the phase `Refused`, such as `LiveCluster` or `NeedsOverrides`.
    #[schemars(with = "Option<String>")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refusal_kind: Option<FailureKind>,
    /// The `metadata.generation` of the EtcdRestore that this status describes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// Time at which the current phase began.
    #[schemars(with = "Option<String>", extend("format" = "date-time"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub phase_time: Option<Timestamp>,
    /// Time at which the current phase stops waiting. It moves while Jobs make progress.
    #[schemars(with = "Option<String>", extend("format" = "date-time"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deadline: Option<Timestamp>,
    /// The reason of the condition `Progressing` says what the restore is waiting for. In the phase
    /// `Done`, `PodsReady` says whether all pods were ready when the restore finished.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Condition>,
    /// What the restore will do when it is confirmed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plan: Option<RestorePlan>,
    /// Hash of the inputs of the last planning attempt. A refused restore is planned again when
    /// they change.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub inputs_hash: Option<String>,
    /// Replica count of the StatefulSet before the restore. A rollback returns to this count.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub original_replicas: Option<i32>,
    /// True if the StatefulSet was last seen with 0 replicas and must stay stopped.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stopped: bool,
    /// Number of times that something else scaled the StatefulSet up while it had to stay stopped.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub external_scale_ups: Option<i32>,
    /// UID of the StatefulSet, recorded before the first change.
    #[serde(rename = "statefulSetUID", skip_serializing_if = "Option::is_none")]
    pub stateful_set_uid: Option<String>,
    /// Members, volumes and directories, recorded before the first change. The format is internal.
    #[schemars(schema_with = "any_object")]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<Value>,
    /// The latest Job for each task and member.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub jobs: Vec<RestoreJob>,
    /// The restored data, which is the same on every member.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restored: Option<RestoredData>,
    /// Reason why the restore was rolled back or failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
    /// Time at which the restore reached `Done`, `RolledBack` or `Failed`.
    #[schemars(with = "Option<String>", extend("format" = "date-time"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub completion_time: Option<Timestamp>,
}

/// Phase of a restore.
#[derive(JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestorePhase {
    /// A Job resolves the restore point and queries the members.
    #[default]
    Planning,
    /// The plan is ready, and `spec.confirm` does not match it yet.
    AwaitingConfirmation,
    /// The restore cannot start, and nothing was changed. It is planned again when its inputs change.
    Refused,
    /// A Job checks the quorum and the backup again.
    Checking,
    /// The StatefulSet is scaled to 0.
    Stopping,
    /// Jobs fence each data directory and build the new one beside it.
    Staging,
    /// Jobs replace each fence with the new data directory. With `spec.member`, one Job replaces
    /// that member.
    Activating,
    /// The StatefulSet is scaled up.
    Starting,
    /// A Job checks HashKV and a write on every member.
    Verifying,
    /// The cluster was restored.
    Done,
    /// The old data is being put back.
    RollingBack,
    /// The old data and the original replica count were put back.
    RolledBack,
    /// The restore could be neither finished nor rolled back.
    Failed,
}

impl RestorePhase {
    /// Whether the restore has finished, successfully or not. `Refused` is not final.
    pub fn is_final(self) -> bool {
        matches!(self, Self::Done | Self::RolledBack | Self::Failed)
    }

    /// Whether the restore has begun to change the StatefulSet, and has not finished.
    pub fn is_changing(self) -> bool {
        use RestorePhase::{AwaitingConfirmation, Checking, Planning, Refused};
        !self.is_final() && !matches!(self, Planning | AwaitingConfirmation | Refused | Checking)
    }
}

/// What a restore will do when it is confirmed.
#[derive(JsonSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RestorePlan {
    /// ID of the plan. Set `spec.confirm` to this value to start the restore.
    pub id: String,
    /// The backup that every member is restored from, as a source for `rekindle restore`.
    pub source: String,
    /// Revision of the backup.
    pub revision: i64,
    /// Time of the backup's revision, if it is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time: Option<String>,
    /// Amount by which the revision will be raised.
    #[serde(default)]
    pub bump_revision: i64,
    /// Highest revision of a member that responds, or else of the archive. Revisions after
    /// `revision` will be lost.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub latest_revision: Option<i64>,
    /// Whether the cluster had quorum when it was last checked. Omitted if that is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub has_quorum: Option<bool>,
    /// Members of the restored cluster, or the one member that is replaced.
    #[serde(default)]
    pub members: Vec<PlannedMember>,
    /// Data directory that will be replaced on each member.
    pub data_dir: String,
    /// Separate WAL directory that will be replaced on each member.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wal_dir: Option<String>,
    /// True if the user `root` will get the present password instead of the one in the backup.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub resets_root_password: bool,
    /// The steps that replace `spec.member`. Such a plan has no source and no revision.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<String>,
    /// What will be lost, and other consequences of the restore.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

impl RestorePlan {
    /// Returns the resolved restore point in the form that Jobs take.
    pub fn backup(&self) -> Backup {
        Backup {
            source: self.source.clone(),
            revision: self.revision,
            time: self.time.clone(),
            bump_revision: self.bump_revision.cast_unsigned(),
        }
    }
}

/// A member of the restored cluster.
#[derive(JsonSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PlannedMember {
    /// Name of the member's pod.
    pub pod: String,
    /// Name of the member in etcd.
    pub name: String,
    /// Peer URLs of the member.
    #[serde(default, rename = "peerURLs")]
    pub peer_urls: Vec<String>,
    /// PersistentVolumeClaims that hold the member's data. Missing claims will be created.
    #[serde(default)]
    pub claims: Vec<String>,
}

/// The contents of a restored data directory.
#[derive(JsonSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RestoredData {
    /// ID of the new cluster, in hexadecimal.
    #[serde(rename = "clusterID")]
    pub cluster_id: String,
    /// Revision of the restored data, after any bump.
    pub revision: i64,
    /// Compact revision of the restored data, or -1.
    #[serde(default, rename = "compactRevision")]
    pub compact_revision: i64,
    /// HashKV at that revision.
    pub hash: i64,
}

impl From<Restored> for RestoredData {
    fn from(Restored { cluster_id, revision, compact_revision, hash }: Restored) -> Self {
        Self {
            cluster_id: format!("{cluster_id:x}"),
            revision,
            compact_revision,
            hash: hash.into(),
        }
    }
}

impl RestoredData {
    /// Returns the form that Jobs take, or `None` if a field is invalid.
    pub fn parse(&self) -> Option<Restored> {
        let cluster_id = u64::from_str_radix(&self.cluster_id, 16).ok()?;
        let Self { revision, compact_revision, .. } = *self;
        Some(Restored { cluster_id, revision, compact_revision, hash: self.hash.try_into().ok()? })
    }
}

/// The latest Job for one task and member.
#[derive(JsonSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RestoreJob {
    /// Name of the Job, in the StatefulSet's namespace.
    pub name: String,
    /// Task of the Job: `Plan`, `Check`, `Stage`, `Activate`, `Verify`, `Deactivate` or `Reinstate`.
    pub task: RestoreTask,
    /// Pod whose volumes the Job changes. Omitted if the task concerns the whole cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pod: Option<String>,
    /// Number of the attempt, starting at 1.
    pub attempt: i32,
    /// Whether the Job succeeded. Omitted until the Job has finished.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub succeeded: Option<bool>,
    /// True if pods of the StatefulSet started or stopped unexpectedly while the Job ran. Such a Job
    /// is repeated if it fails.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub interrupted: bool,
    /// True as long as no container of any attempt has started, so that nothing must be undone.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub never_started: bool,
    /// Error of a Job that failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Result of a `Stage` Job.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restored: Option<RestoredData>,
}

/// Task of a restore's Job.
#[derive(JsonSchema, Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestoreTask {
    /// Resolves the restore point and queries the members.
    Plan,
    /// Repeats the plan after confirmation.
    Check,
    /// Fences a data directory and builds the new one.
    Stage,
    /// Replaces a fence with the new data directory.
    Activate,
    /// Checks the restored cluster.
    Verify,
    /// Fences a new data directory again.
    Deactivate,
    /// Puts an old data directory back.
    Reinstate,
}
