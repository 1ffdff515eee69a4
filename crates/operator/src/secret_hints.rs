//! Names the Secrets that may have caused a failure. Agents know only the files made from them.

use crate::agent_config::{Remote, bucket_url, remotes};
use crate::report::{truncate_message, truncate_to};
use crate::resources::{ConfigurationSpec, NamedSecret};
use rekindle_agent::state::cause::{Cause, Component, storage_of};
use rekindle_os::provider::Provider;
use rekindle_protocol::failure_kind::FailureKind;

/// Maximum length of the message before a hint, in characters.
const MESSAGE_CHARS_MAX: usize = 700;

/// Returns `message`, followed by the Secrets that its `causes` involve.
pub(crate) fn with_secret_hint(
    spec: &ConfigurationSpec,
    message: &str,
    causes: &[Cause],
) -> String {
    let describe =
        |(field, secret): (String, &NamedSecret)| format!("Secret {} (spec.{field})", secret.id());
    let secrets: Vec<_> = involved_secrets(spec, causes).into_iter().map(describe).collect();
    if secrets.is_empty() {
        return truncate_message(message);
    }
    let message = truncate_to(message, MESSAGE_CHARS_MAX);
    format!("{}. Check {}.", message.trim_end_matches('.'), secrets.join(" and "))
}

fn involved_secrets<'a>(
    spec: &'a ConfigurationSpec,
    causes: &[Cause],
) -> Vec<(String, &'a NamedSecret)> {
    let mut found = Vec::new();

    for (field, name, remote) in remotes(spec) {
        let (url, secret, ca) = match remote {
            Remote::S3(it) => (
                bucket_url(Provider::S3, &it.bucket, it.dir.as_deref()),
                &it.secret_ref,
                it.ca_secret_ref.as_ref(),
            ),
            Remote::Gcs(it) => {
                (bucket_url(Provider::Gcs, &it.bucket, it.dir.as_deref()), &it.secret_ref, None)
            }
            Remote::Azure(it) => (
                bucket_url(Provider::Azure, &it.container, it.dir.as_deref()),
                &it.secret_ref,
                None,
            ),
        };
        let is_its_fault = |cause: &Cause| match cause.component {
            Component::Storage => cause.subject == storage_of(&url),
            Component::Job => cause.subject == format!("snapshot-{name}"),
            _ => false,
        };
        if causes.iter().any(is_its_fault) {
            found.extend(secret.as_ref().map(|secret| (format!("{field}.secretRef"), secret)));
            found.extend(ca.map(|ca| (format!("{field}.caSecretRef"), ca)));
        }
    }
    let (etcd, encryption) = (spec.etcd.as_ref(), spec.encryption.as_ref());
    let identity = encryption.and_then(|it| it.identity_secret_ref.as_ref());

    for (field, secret, kind) in [
        ("etcd.tlsSecretRef", etcd.and_then(|it| it.tls_secret_ref.as_ref()), FailureKind::EtcdTls),
        ("etcd.caSecretRef", etcd.and_then(|it| it.ca_secret_ref.as_ref()), FailureKind::EtcdTls),
        (
            "etcd.userSecretRef",
            etcd.and_then(|it| it.user_secret_ref.as_ref()),
            FailureKind::EtcdDenied,
        ),
        ("encryption.identitySecretRef", identity, FailureKind::WrongKey),
    ] {
        let is_involved = causes.iter().any(|cause| cause.kind == kind);
        found.extend(secret.filter(|_| is_involved).map(|secret| (field.to_owned(), secret)));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn failure_names_the_secrets_that_it_involves() {
        let spec: ConfigurationSpec = serde_json::from_value(json!({
            "etcd": {
                "endpoints": ["https://etcd:2379"],
                "tlsSecretRef": {"name": "tls"}, "userSecretRef": {"name": "user"},
            },
            "remoteStorage": {
                "s3": {"bucket": "b", "secretRef": {"name": "keys"}, "caSecretRef": {"name": "ca"}},
                "gcs": {"bucket": "b", "secretRef": {"name": "google"}},
            },
            "encryption": {"recipients": ["age1"], "identitySecretRef": {"name": "age"}},
        }))
        .unwrap();
        for (kind, place, want) in [
            (FailureKind::StorageDenied, "s3://b/x.db", &["keys", "ca"][..]),
            (FailureKind::StorageDenied, "gs://b/archive", &["google"]),
            (FailureKind::EtcdTls, "s3://b/x.db", &["tls"]),
            (FailureKind::EtcdDenied, "", &["user"]),
            (FailureKind::WrongKey, "s3://b/archive", &["age"]),
            (FailureKind::StorageDenied, "s3://b2/x.db", &[]),
        ] {
            let found = involved_secrets(&spec, Cause::of_kind(kind, place).as_slice());
            assert_eq!(found.iter().map(|it| &*it.1.name).collect::<Vec<_>>(), want, "{kind:?}");
        }
        let denied = Cause::of_kind(FailureKind::EtcdDenied, "");
        let message = with_secret_hint(&spec, &"x".repeat(5000), denied.as_slice());
        assert!(
            truncate_message(&message).ends_with("Check Secret user (spec.etcd.userSecretRef).")
        );
    }
}
