//! Builds the claims and the pods of a StatefulSet, where its controller would not create them.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{
    PersistentVolumeClaim, PersistentVolumeClaimVolumeSource, Pod, Volume,
};
use kube::api::ObjectMeta;
use kube::{Resource, ResourceExt};

/// A label of every pod of a StatefulSet. Unlike the selector, it is known without the StatefulSet.
pub const POD_NAME_LABEL: &str = "statefulset.kubernetes.io/pod-name";

/// Builds the claim `name` as the StatefulSet controller would, or returns `None` if the
/// StatefulSet has no such template.
pub fn claim(set: &StatefulSet, template: &str, name: &str) -> Option<PersistentVolumeClaim> {
    let spec = &set.spec;
    let template =
        spec.volume_claim_templates.iter().flatten().find(|it| it.name_any() == template)?;
    let mut labels = template.labels().clone();
    labels.extend(spec.selector.match_labels.clone().unwrap_or_default());
    let metadata = ObjectMeta {
        name: Some(name.to_owned()),
        namespace: set.namespace(),
        labels: Some(labels),
        annotations: template.metadata.annotations.clone(),
        finalizers: template.metadata.finalizers.clone(),
        ..ObjectMeta::default()
    };
    Some(PersistentVolumeClaim { metadata, spec: template.spec.clone(), status: None })
}

/// Builds the pod `name` as the StatefulSet controller would.
pub fn pod(set: &StatefulSet, name: &str) -> Option<Pod> {
    let mut spec = set.spec.template.spec.clone()?;
    spec.hostname = Some(name.to_owned());
    spec.subdomain.clone_from(&set.spec.service_name);
    let volumes = spec.volumes.get_or_insert_default();
    for template in set.spec.volume_claim_templates.iter().flatten().map(ResourceExt::name_any) {
        let claim_name = format!("{template}-{name}");
        let claim = PersistentVolumeClaimVolumeSource { claim_name, read_only: None };
        volumes.retain(|volume| volume.name != template);
        volumes.push(Volume {
            name: template,
            persistent_volume_claim: Some(claim),
            ..Volume::default()
        });
    }
    let template = set.spec.template.metadata.clone().unwrap_or_default();
    let mut labels = template.labels.unwrap_or_default();
    let revision = set.status.as_ref()?.update_revision.as_deref()?;
    let own = [
        (POD_NAME_LABEL, name),
        ("apps.kubernetes.io/pod-index", name.rsplit_once('-')?.1),
        ("controller-revision-hash", revision),
    ];
    labels.extend(own.map(|(label, value)| (label.to_owned(), value.to_owned())));
    let mut owner = set.controller_owner_ref(&())?;
    // Blocking would need the right to update the StatefulSet's finalizers.
    owner.block_owner_deletion = None;
    let metadata = ObjectMeta {
        name: Some(name.to_owned()),
        labels: Some(labels),
        annotations: template.annotations,
        finalizers: template.finalizers,
        owner_references: Some(vec![owner]),
        ..ObjectMeta::default()
    };
    Some(Pod { metadata, spec: Some(spec), status: None })
}
