//! Storage errors and their classification.

use super::http::{ErrorResponse, RequestError};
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
    /// The storage server does not know the credentials, or their secret is wrong.
    InvalidCredentials,
    /// No credentials were found.
    NoCredentials,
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
    /// The storage location or its settings are invalid.
    InvalidLocation,
    /// A failure that fits no other category.
    Other,
}

impl StoreError {
    /// Whether the operation may have taken effect despite the error.
    #[must_use]
    pub fn may_have_succeeded(&self) -> bool {
        use StoreErrorKind as K;
        matches!(self.kind, K::Other | K::Unavailable | K::Throttled | K::Unreachable)
    }
}

/// Classifies an `object_store` error. The entire source chain is inspected, because the relevant
/// cause is deeply nested.
pub(super) fn classify_error(
    operation: &'static str,
    object: String,
    error: &object_store::Error,
) -> StoreError {
    let layers = error_chain(error);
    let (kind, cause) = layers
        .iter()
        .find_map(|layer| classify_http(*layer))
        .unwrap_or_else(|| (classify_non_http(error, &layers), root_cause(&layers)));
    StoreError { doing: operation, object, kind, cause }
}

/// Whether the store rejected a request permanently, with a status but without an error code.
pub(super) fn lacks_error_code(error: &object_store::Error) -> bool {
    error_chain(error).iter().any(|layer| match layer.downcast_ref() {
        Some(RequestError::Response(answer)) => answer.code.is_empty() && !answer.is_retryable(),
        _ => false,
    })
}

/// Lists an error and all its nested causes. Includes the inner error of an `io::Error`, which
/// `source()` skips.
fn error_chain<'a>(error: &'a (dyn StdError + 'static)) -> Vec<&'a (dyn StdError + 'static)> {
    let (mut layers, mut next) = (Vec::new(), Some(error));
    while let Some(layer) = next {
        layers.push(layer);
        let within = layer.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        next = match within {
            Some(within) => Some(within),
            None => layer.source(),
        };
    }
    layers
}

fn root_cause(layers: &[&(dyn StdError + 'static)]) -> String {
    layers.last().map(ToString::to_string).unwrap_or_default()
}

fn classify_http(layer: &(dyn StdError + 'static)) -> Option<(StoreErrorKind, String)> {
    let error = layer.downcast_ref::<RequestError>()?;
    if is_metadata_service(error.host()) {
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

/// Classifies an error response by its error code, or by its HTTP status if the code is unknown.
fn classify_response(answer: &ErrorResponse) -> StoreErrorKind {
    use StoreErrorKind as K;
    let skewed = ["time frame", "clock", "RequestTime", "Request date header"];
    match answer.code.as_str() {
        "NoSuchKey" | "BlobNotFound" | "NoSuchVersion" => return K::NotFound,
        "NoSuchBucket" | "ContainerNotFound" | "ContainerBeingDeleted" => return K::NoBucket,
        "RequestTimeTooSkewed" => return K::ClockSkew,
        "AuthenticationFailed" if skewed.iter().any(|word| answer.message.contains(word)) => {
            return K::ExpiredCredentials;
        }
        "ExpiredToken" | "ExpiredTokenException" | "TokenRefreshRequired" => {
            return K::ExpiredCredentials;
        }
        "InvalidAccessKeyId"
        | "SignatureDoesNotMatch"
        | "AuthenticationFailed"
        | "InvalidToken"
        | "InvalidTokenId"
        | "invalid_grant"
        | "InvalidClientTokenId"
        | "InvalidIdentityToken" => {
            return K::InvalidCredentials;
        }
        // Azure's firewall returns the same code, with a different message.
        "AuthorizationFailure" if answer.message.contains("failed to authenticate") => {
            return K::InvalidCredentials;
        }
        "PermanentRedirect" | "AuthorizationHeaderMalformed" | "IllegalLocationConstraint" => {
            return K::WrongRegion;
        }
        "SlowDown" | "ServerBusy" | "TooManyRequests" | "RequestLimitExceeded" => {
            return K::Throttled;
        }
        "QuotaExceeded" | "InsufficientAccountCapacity" => return K::Full,
        "RequestTimeout" | "ConditionalRequestConflict" | "OperationAborted" => {
            return K::Unavailable;
        }
        // These come with status 409 or 412, but do not mean that the name is taken.
        "BlobArchived" | "BlobBeingRehydrated" | "InvalidBucketState" => return K::Other,
        _ => {}
    }
    match answer.status {
        301 | 307 => K::WrongRegion,
        400 if answer.message.contains("HTTP request to an HTTPS server") => K::Tls,
        401 => K::InvalidCredentials,
        403 => K::Denied,
        // Any web server can return these statuses. A store adds an error code, except for HEAD
        // requests, which `head` repeats as a GET.
        404 | 405 if answer.code.is_empty() => K::NotStorageApi,
        409 | 412 | 304 => K::Exists,
        429 => K::Throttled,
        507 => K::Full,
        408 | 500..=599 if answer.status != 501 => K::Unavailable,
        _ => K::Other,
    }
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
    fn classifies_responses_by_error_code() {
        use StoreErrorKind as K;
        let check = |status: u16, code: &str, message: &str, want: StoreErrorKind| {
            let answer = ErrorResponse {
                host: "h".to_owned(),
                status,
                code: code.to_owned(),
                message: message.to_owned(),
                region: None,
                date: None,
            };
            assert_eq!(classify_response(&answer), want, "{status} {code}");
        };
        check(404, "NoSuchKey", "", K::NotFound);
        check(404, "", "", K::NotStorageApi);
        check(404, "NoSuchUpload", "", K::Other);
        check(400, "RequestTimeout", "", K::Unavailable);
        check(409, "ConditionalRequestConflict", "", K::Unavailable);
        check(409, "BlobArchived", "", K::Other);
        check(507, "", "", K::Full);
        check(404, "NoSuchBucket", "", K::NoBucket);
        check(404, "ContainerNotFound", "", K::NoBucket);
        check(403, "AccessDenied", "", K::Denied);
        check(403, "RequestTimeTooSkewed", "", K::ClockSkew);
        check(403, "InvalidAccessKeyId", "", K::InvalidCredentials);
        check(403, "SignatureDoesNotMatch", "", K::InvalidCredentials);
        check(400, "ExpiredToken", "", K::ExpiredCredentials);
        let sas = "Signature not valid in the specified time frame";
        check(403, "AuthenticationFailed", sas, K::ExpiredCredentials);
        check(403, "AuthenticationFailed", "MAC signature", K::InvalidCredentials);
        check(301, "PermanentRedirect", "", K::WrongRegion);
        check(400, "AuthorizationHeaderMalformed", "", K::WrongRegion);
        check(503, "SlowDown", "", K::Throttled);
        check(429, "", "", K::Throttled);
        check(500, "InternalError", "", K::Unavailable);
        check(501, "NotImplemented", "", K::Other);
        check(507, "XMinioStorageFull", "", K::Full);
        check(412, "PreconditionFailed", "", K::Exists);
        check(409, "BlobAlreadyExists", "", K::Exists);
        let plain = "Client sent an HTTP request to an HTTPS server.";
        check(400, "", plain, K::Tls);
    }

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
