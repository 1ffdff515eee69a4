//! Server-side encryption and the storage class of new objects.

use super::location::{Provider, invalid_option};
use super::{Location, Store, StoreError, StoreOptions};
use http::{HeaderMap, HeaderValue};
use object_store::{Attribute, Attributes};
use std::str::FromStr;

/// The storage classes of Google Cloud Storage. All of them can be read at once.
const GCS_CLASSES: [&str; 6] =
    ["STANDARD", "NEARLINE", "COLDLINE", "ARCHIVE", "REGIONAL", "MULTI_REGIONAL"];
/// The access tiers of Azure block blobs.
const AZURE_TIERS: [&str; 4] = ["Hot", "Cool", "Cold", "Archive"];

/// The variables with which `object_store` selects the encryption and the KMS key.
const SSE_VARIABLE: &str = "AWS_SERVER_SIDE_ENCRYPTION";
const KMS_KEY_VARIABLE: &str = "AWS_SSE_KMS_KEY_ID";

/// A kind of server-side encryption in S3.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerSideEncryption {
    /// SSE-S3, with keys that the service manages.
    Aes256,
    /// SSE-KMS.
    Kms,
    /// DSSE-KMS, which encrypts twice.
    KmsDsse,
}

impl ServerSideEncryption {
    /// The name in the S3 API and the AWS CLI.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Aes256 => "AES256",
            Self::Kms => "aws:kms",
            Self::KmsDsse => "aws:kms:dsse",
        }
    }
}

impl FromStr for ServerSideEncryption {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut all = [Self::Aes256, Self::Kms, Self::KmsDsse].into_iter();
        all.find(|kind| kind.as_str().eq_ignore_ascii_case(text))
            .ok_or("expected AES256, aws:kms or aws:kms:dsse")
    }
}

/// Settings for new objects. The bucket's default applies to each one that is not set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ObjectSettings {
    /// The kind of server-side encryption. Supported only for S3.
    pub sse: Option<ServerSideEncryption>,
    /// The ID, alias or ARN of the KMS key. Without `sse`, it implies SSE-KMS.
    pub sse_kms_key_id: Option<String>,
    /// The storage class, or Azure's access tier.
    pub storage_class: Option<String>,
}

impl ObjectSettings {
    /// Takes the settings that are not set from `defaults`, unless they contradict those that are.
    #[must_use]
    pub fn or(self, defaults: Self) -> Self {
        let aes = Some(ServerSideEncryption::Aes256);
        let sse = defaults.sse.filter(|_| defaults.sse != aes || self.sse_kms_key_id.is_none());
        let key = defaults.sse_kms_key_id.filter(|_| self.sse != aes);
        Self {
            sse: self.sse.or(sse),
            sse_kms_key_id: self.sse_kms_key_id.or(key),
            storage_class: self.storage_class.or(defaults.storage_class),
        }
    }

    /// The kind of encryption that is requested.
    fn encryption(&self) -> Option<ServerSideEncryption> {
        self.sse.or(self.sse_kms_key_id.as_ref().map(|_| ServerSideEncryption::Kms))
    }

    /// Checks that `provider` supports the settings. `None` stands for a local path.
    ///
    /// # Errors
    /// A message that names the setting.
    pub fn check(&self, provider: Option<Provider>) -> Result<(), String> {
        if self.encryption().is_some() && provider != Some(Provider::S3) {
            return Err("server-side encryption (--sse) is supported only for S3 buckets".into());
        }
        if let Some(key) = &self.sse_kms_key_id {
            if self.sse == Some(ServerSideEncryption::Aes256) {
                return Err("a KMS key requires the encryption aws:kms, not AES256".into());
            }
            if !is_word(key) {
                return Err("invalid KMS key ID: expected an ID, an alias or an ARN".into());
            }
        }
        let Some(class) = &self.storage_class else { return Ok(()) };
        let expected = match provider {
            None => return Err("a storage class is supported only for object storage".into()),
            Some(provider) if self.class(provider).is_some() => return Ok(()),
            Some(Provider::S3) => "a name such as STANDARD_IA".to_owned(),
            Some(Provider::Gcs) => format!("one of {}", GCS_CLASSES.join(", ")),
            Some(Provider::Azure) => format!("one of {}", AZURE_TIERS.join(", ")),
        };
        Err(format!("invalid storage class {class:?}: expected {expected}"))
    }

    /// The storage class as `provider` spells it. S3-compatible servers define their own classes.
    fn class(&self, provider: Provider) -> Option<&str> {
        let class = self.storage_class.as_deref()?;
        let known: &[&str] = match provider {
            Provider::S3 => return is_word(class).then_some(class),
            Provider::Gcs => &GCS_CLASSES,
            Provider::Azure => &AZURE_TIERS,
        };
        known.iter().copied().find(|known| known.eq_ignore_ascii_case(class))
    }

    /// The storage class, if its objects must be restored before they can be read.
    pub(super) fn offline_class(&self, provider: Provider) -> Option<&str> {
        let offline: &[&str] = match provider {
            Provider::S3 => &super::cold::S3_CLASSES,
            Provider::Gcs => &[],
            Provider::Azure => &super::cold::AZURE_TIERS,
        };
        self.class(provider).filter(|class| offline.iter().any(|it| it.eq_ignore_ascii_case(class)))
    }

    /// The attributes of a new object. S3 gets its class from [`Self::s3_headers`].
    pub(super) fn attributes(&self, provider: Provider) -> Attributes {
        let class = self.class(provider).filter(|_| provider != Provider::S3);
        class.map(|class| (Attribute::StorageClass, class.to_owned())).into_iter().collect()
    }

    /// The headers of a request that creates an object in S3, or starts its multipart upload.
    pub(super) fn s3_headers(&self) -> HeaderMap {
        let headers = [
            ("x-amz-server-side-encryption", self.encryption().map(ServerSideEncryption::as_str)),
            ("x-amz-server-side-encryption-aws-kms-key-id", self.sse_kms_key_id.as_deref()),
            ("x-amz-storage-class", self.class(Provider::S3)),
        ];
        let header = |(name, value): (&'static str, Option<&str>)| {
            Some((http::HeaderName::from_static(name), HeaderValue::from_str(value?).ok()?))
        };
        headers.into_iter().filter_map(header).collect()
    }
}

/// Checks the settings for new objects in `location`, and gives them precedence over the variables.
pub(super) fn resolve(
    options: &StoreOptions,
    location: &Location,
) -> Result<StoreOptions, StoreError> {
    let invalid = |cause: &str| invalid_option(&location.to_string(), cause);
    let mut resolved = options.clone();
    match options.new_objects.encryption() {
        None => {}
        Some(_) if options.variable(SSE_VARIABLE) == Some("sse-c") => {
            return Err(invalid("--sse cannot be used with AWS_SERVER_SIDE_ENCRYPTION=sse-c"));
        }
        Some(ServerSideEncryption::Aes256) => drop(resolved.variables.remove(SSE_VARIABLE)),
        Some(_) => {
            let key = &mut resolved.new_objects.sse_kms_key_id;
            *key = key.take().or_else(|| options.variable(KMS_KEY_VARIABLE).map(str::to_owned));
        }
    }
    let provider = match location {
        Location::Directory(_) => None,
        Location::Bucket { provider, .. } => Some(*provider),
    };
    resolved.new_objects.check(provider).map_err(|cause| invalid(&cause))?;
    Ok(resolved)
}

fn is_word(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic())
}

impl Store {
    /// Fails if new objects could not be read at once, which an archive requires.
    pub(crate) fn check_storage_class(&self) -> Result<(), StoreError> {
        let Some(class) = &self.inner.offline_class else { return Ok(()) };
        let cause = format!(
            "an archive cannot use the storage class {class}, because backups must be readable \
             without delay. Choose another storage class"
        );
        Err(invalid_option(self.location(), &cause))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Provider::{Azure, Gcs, S3};

    fn settings(sse: &str, key: &str, class: &str) -> ObjectSettings {
        let given = |text: &str| (!text.is_empty()).then(|| text.to_owned());
        let (sse_kms_key_id, storage_class) = (given(key), given(class));
        ObjectSettings { sse: sse.parse().ok(), sse_kms_key_id, storage_class }
    }

    #[test]
    fn refuses_what_a_provider_cannot_do() {
        for (provider, settings, is_valid) in [
            (None, settings("", "", ""), true),
            (None, settings("AES256", "", ""), false),
            (None, settings("", "", "STANDARD"), false),
            (Some(S3), settings("aws:kms", "alias/a", "own-class"), true),
            (Some(S3), settings("AES256", "alias/a", ""), false),
            (Some(S3), settings("", "a\nb", ""), false),
            (Some(S3), settings("", "", "a b"), false),
            (Some(Gcs), settings("", "key", ""), false),
            (Some(Gcs), settings("", "", "nearline"), true),
            (Some(Gcs), settings("", "", "STANDARD_IA"), false),
            (Some(Azure), settings("", "", "COOL"), true),
        ] {
            assert_eq!(settings.check(provider).is_ok(), is_valid, "{provider:?} {settings:?}");
        }
        let attributes = settings("", "", "COOL").attributes(Azure);
        assert_eq!(attributes.get(&Attribute::StorageClass), Some(&"Cool".into()));
    }

    #[test]
    fn finds_classes_that_cannot_be_read_at_once() {
        let is_offline =
            |provider, class| settings("", "", class).offline_class(provider).is_some();
        assert!(is_offline(S3, "GLACIER") && is_offline(S3, "deep_archive"));
        assert!(is_offline(Azure, "archive"));
        assert!(!is_offline(S3, "GLACIER_IR") && !is_offline(Gcs, "ARCHIVE"));
    }

    #[test]
    fn flags_override_contradicting_defaults() {
        let merged = settings("AES256", "", "").or(settings("aws:kms", "key", "A"));
        assert_eq!(merged, settings("AES256", "", "A"));
        let merged = settings("", "key", "B").or(settings("AES256", "", "A"));
        assert_eq!(merged.s3_headers()["x-amz-server-side-encryption"], "aws:kms");
        assert_eq!(merged.storage_class.as_deref(), Some("B"));
    }
}
