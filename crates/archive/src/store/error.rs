//! Storage errors and their classification.

use super::codes::classify_response;
use super::http::RequestError;
use rekindle_os::text::{error_chain, root_cause};
use std::error::Error as StdError;
use std::io;

/// A failed storage operation.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{doing} {object}: {cause}")]
pub struct StoreError {
    /// The operation that failed, such as "reading".
    pub doing: &'static str,
    /// The full name of the affected object, including the store's location.
    pub object: String,
    /// The category of the failure.
    pub kind: StoreErrorKind,
    /// The error message from the storage backend.
    pub cause: String,
}

/// The category of a storage failure, which determines how callers react.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StoreErrorKind {
    /// The object definitely does not exist.
    NotFound,
    /// The bucket or container does not exist.
    NoBucket,
    /// The store's directory was removed, unmounted or replaced after the store was opened.
    Unmounted,
    /// A different object with the same name already exists.
    Exists,
    /// Permission was denied.
    Denied,
    /// The storage server does not accept the credentials.
    InvalidCredentials,
    /// The access key is known, but the request's signature is wrong.
    WrongSecret,
    /// No credentials were found.
    NoCredentials,
    /// The `credential_process` of an AWS profile failed, or printed no usable credentials.
    CredentialProcess,
    /// The credentials have expired.
    ExpiredCredentials,
    /// The clocks of this host and the storage server differ too much.
    ClockSkew,
    /// The bucket is in another region.
    WrongRegion,
    /// The storage server's certificate is not trusted.
    Certificate,
    /// The TLS handshake failed, typically because only one side uses TLS.
    Tls,
    /// The server at the endpoint does not implement the storage API.
    NotStorageApi,
    /// The connection failed, or the host name cannot be resolved.
    Unreachable,
    /// The storage server is rate-limiting requests.
    Throttled,
    /// The storage server had an internal error or stopped responding. A retry may succeed.
    Unavailable,
    /// The storage is full, or its quota is exceeded.
    Full,
    /// The object exceeds the size limit for its kind, so it must be corrupt.
    TooLarge,
    /// The path or URL of the storage location is invalid.
    InvalidLocation,
    /// An option is invalid, or does not apply to this storage location.
    InvalidOption,
    /// The provider's environment variables, profile or credential file are invalid.
    InvalidEnvironment,
    /// The storage server does not implement the request or one of its headers.
    Unsupported,
    /// The storage cannot create an object on the condition that its name is free.
    NoConditionalWrites,
    /// The storage server does not offer the requested server-side encryption.
    EncryptionUnsupported,
    /// A retention policy or a hold forbids deleting or overwriting the object.
    Retained,
    /// The object is intact, but in a storage class that cannot be read directly.
    Archived,
    /// The object is being restored from an archive tier.
    Rehydrating,
    /// The key for server-side encryption cannot be used. The object may be intact.
    Kms,
    /// The provider has disabled the account.
    AccountDisabled,
    /// Billing is disabled or capped, or the requester must pay.
    Billing,
    /// The bucket does not have object lock enabled.
    LockNotEnabled,
    /// A policy explicitly denies the upload, typically because it requires server-side encryption.
    UploadDenied,
    /// The storage server does not offer the requested storage class.
    InvalidStorageClass,
    /// The network rules of the account or bucket exclude this host.
    Firewall,
    /// A VPC Service Controls perimeter excludes this host.
    ServicePerimeter,
    /// Another client holds a lease on the blob.
    Leased,
    /// The server or a proxy refuses an upload of this size.
    UploadTooLarge,
    /// A failure that fits no other category.
    Other,
}

impl StoreError {
    /// Whether the operation may have taken effect despite the error.
    pub fn may_have_succeeded(&self) -> bool {
        use StoreErrorKind as K;
        matches!(self.kind, K::Other | K::Unavailable | K::Throttled | K::Unreachable)
    }

    /// Whether the store refuses to hand out an object that may well be intact.
    pub fn is_read_refused(&self) -> bool {
        self.is_cold() || matches!(self.kind, StoreErrorKind::Denied | StoreErrorKind::Kms)
    }
}

/// Classifies an `object_store` error. The entire source chain is inspected, because the relevant
/// cause is deeply nested.
pub(super) fn classify_error(
    operation: &'static str,
    object: String,
    error: &object_store::Error,
) -> StoreError {
    let layers: Vec<_> = error_chain(error).collect();
    let (kind, cause) = layers
        .iter()
        .find_map(|layer| match layer.downcast_ref::<StoreError>() {
            // A credential provider classifies its own errors.
            Some(error) => Some((error.kind, error.cause.clone())),
            None => classify_http(*layer),
        })
        .unwrap_or_else(|| (classify_non_http(error, &layers), root_cause(error)));
    StoreError { doing: operation, object, kind, cause }
}

/// Whether the store rejected a request permanently, with a status but without an error code.
pub(super) fn lacks_error_code(error: &object_store::Error) -> bool {
    error_chain(error).any(|layer| match layer.downcast_ref() {
        Some(RequestError::Response(answer)) => answer.code.is_empty() && !answer.is_retryable(),
        _ => false,
    })
}

fn classify_http(layer: &(dyn StdError + 'static)) -> Option<(StoreErrorKind, String)> {
    let error = layer.downcast_ref::<RequestError>()?;
    let is_transient = matches!(error, RequestError::Response(answer) if answer.is_retryable());
    if is_metadata_service(error.host()) && !is_transient {
        let cause = format!(
            "no storage credentials were found in the environment, and the cloud metadata service \
             provided none ({error})"
        );
        return Some((StoreErrorKind::NoCredentials, cause));
    }
    let kind = match error {
        RequestError::Response(answer) => classify_response(answer),
        RequestError::Certificate { .. } => StoreErrorKind::Certificate,
        RequestError::Tls { .. } => StoreErrorKind::Tls,
        RequestError::Unreachable { .. } => StoreErrorKind::Unreachable,
        RequestError::Stalled { .. } | RequestError::ConnectionLost { .. } => {
            StoreErrorKind::Unavailable
        }
    };
    Some((kind, error.to_string()))
}

/// Whether `host` is a cloud provider's instance metadata service, which supplies credentials.
fn is_metadata_service(host: &str) -> bool {
    host.starts_with("169.254.") || host == "[fd00:ec2::254]" || host.starts_with("metadata.")
}

/// Classifies an error that did not come from the HTTP layer.
fn classify_non_http(
    error: &object_store::Error,
    layers: &[&(dyn StdError + 'static)],
) -> StoreErrorKind {
    use StoreErrorKind as K;
    use io::ErrorKind as I;
    use object_store::Error as E;
    let io = layers.iter().rev().find_map(|layer| layer.downcast_ref::<io::Error>());
    match (error, io.map(io::Error::kind)) {
        (E::NotFound { .. }, _) | (_, Some(I::NotFound)) => K::NotFound,
        (E::AlreadyExists { .. } | E::Precondition { .. }, _) => K::Exists,
        (E::Unauthenticated { .. }, _) => K::InvalidCredentials,
        (E::PermissionDenied { .. }, _) | (_, Some(I::PermissionDenied)) => K::Denied,
        (_, Some(I::StorageFull | I::QuotaExceeded)) => K::Full,
        (_, Some(I::Unsupported)) => K::Unsupported,
        (_, Some(I::ResourceBusy)) => K::Throttled,
        (_, Some(I::TimedOut | I::Interrupted)) => K::Unavailable,
        _ => K::Other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use object_store::client::{HttpError, HttpErrorKind};

    #[test]
    fn reports_missing_credentials() {
        let check = |host: &str, want: StoreErrorKind| {
            let (host, cause) = (host.to_owned(), "refused".to_owned());
            let source =
                HttpError::new(HttpErrorKind::Unknown, RequestError::Unreachable { host, cause });
            let error = object_store::Error::Generic { store: "S3", source: Box::new(source) };
            assert_eq!(classify_error("reading", "o".to_owned(), &error).kind, want);
        };
        check("169.254.169.254", StoreErrorKind::NoCredentials);
        check("metadata.google.internal", StoreErrorKind::NoCredentials);
        check("s3.example:443", StoreErrorKind::Unreachable);
    }
}
