//! Storage errors and their classification.

use super::http::{Answer, HttpFault};
use std::error::Error as StdError;
use std::io;

/// A failed storage operation.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{doing} {object}: {cause}")]
pub struct StoreFault {
    /// The operation that failed, such as "reading".
    pub doing: &'static str,
    /// The full name of the affected object, including the store's location.
    pub object: String,
    /// The category of the failure.
    pub kind: StoreFaultKind,
    /// The error message from the storage backend.
    pub cause: String,
}

/// The category of a storage failure, which determines how callers react.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StoreFaultKind {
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
    Credentials,
    /// No credentials were found.
    NoCredentials,
    /// The credentials have expired.
    Expired,
    /// The clocks of this host and the storage server differ too much.
    ClockSkew,
    /// The bucket is in another region.
    Region,
    /// The storage server's certificate is not trusted.
    Certificate,
    /// The TLS handshake failed, typically because only one side uses TLS.
    Tls,
    /// The server at the endpoint does not implement the storage API.
    NoStore,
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
    Place,
    /// A failure that fits no other category.
    Failed,
}

impl StoreFault {
    /// Whether the operation may have taken effect despite the error.
    #[must_use]
    pub fn may_be_done(&self) -> bool {
        use StoreFaultKind as K;
        matches!(self.kind, K::Failed | K::Unavailable | K::Throttled | K::Unreachable)
    }
}

/// Classifies an `object_store` error. The entire source chain is inspected, because the relevant
/// cause is deeply nested.
pub(super) fn fault(
    doing: &'static str,
    object: String,
    error: &object_store::Error,
) -> StoreFault {
    let layers = layers(error);
    let (kind, cause) = layers
        .iter()
        .find_map(|layer| http_fault(*layer))
        .unwrap_or_else(|| (plain_kind(error, &layers), innermost(&layers)));
    StoreFault { doing, object, kind, cause }
}

/// Whether the store rejected a request permanently, with a status but without an error code.
pub(super) fn lacks_error_code(error: &object_store::Error) -> bool {
    layers(error).iter().any(|layer| match layer.downcast_ref() {
        Some(HttpFault::Answer(answer)) => answer.code.is_empty() && !answer.may_pass(),
        _ => false,
    })
}

/// Lists an error and all its nested causes. Includes the inner error of an `io::Error`, which
/// `source()` skips.
fn layers<'a>(error: &'a (dyn StdError + 'static)) -> Vec<&'a (dyn StdError + 'static)> {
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

fn innermost(layers: &[&(dyn StdError + 'static)]) -> String {
    layers.last().map(ToString::to_string).unwrap_or_default()
}

fn http_fault(layer: &(dyn StdError + 'static)) -> Option<(StoreFaultKind, String)> {
    let fault = layer.downcast_ref::<HttpFault>()?;
    if is_metadata_service(fault.host()) {
        let cause = format!(
            "no storage credentials were found in the environment, and the cloud metadata service \
             provided none ({fault})"
        );
        return Some((StoreFaultKind::NoCredentials, cause));
    }
    let kind = match fault {
        HttpFault::Answer(answer) => answer_kind(answer),
        HttpFault::Certificate { .. } => StoreFaultKind::Certificate,
        HttpFault::Tls { .. } => StoreFaultKind::Tls,
        HttpFault::Unreachable { .. } => StoreFaultKind::Unreachable,
        HttpFault::Stalled { .. } | HttpFault::Cut { .. } => StoreFaultKind::Unavailable,
    };
    Some((kind, fault.to_string()))
}

/// Whether `host` is a cloud provider's instance metadata service, which supplies credentials.
fn is_metadata_service(host: &str) -> bool {
    host.starts_with("169.254.") || host == "[fd00:ec2::254]" || host.starts_with("metadata.")
}

/// Classifies an error response by its error code, or by its HTTP status if the code is unknown.
fn answer_kind(answer: &Answer) -> StoreFaultKind {
    use StoreFaultKind as K;
    let skewed = ["time frame", "clock", "RequestTime", "Request date header"];
    match answer.code.as_str() {
        "NoSuchKey" | "BlobNotFound" | "NoSuchVersion" => return K::NotFound,
        "NoSuchBucket" | "ContainerNotFound" | "ContainerBeingDeleted" => return K::NoBucket,
        "RequestTimeTooSkewed" => return K::ClockSkew,
        "AuthenticationFailed" if skewed.iter().any(|word| answer.message.contains(word)) => {
            return K::Expired;
        }
        "ExpiredToken" | "ExpiredTokenException" | "TokenRefreshRequired" => return K::Expired,
        "InvalidAccessKeyId"
        | "SignatureDoesNotMatch"
        | "AuthenticationFailed"
        | "InvalidToken"
        | "InvalidTokenId"
        | "invalid_grant"
        | "InvalidClientTokenId"
        | "InvalidIdentityToken" => {
            return K::Credentials;
        }
        // Azure's firewall returns the same code, with a different message.
        "AuthorizationFailure" if answer.message.contains("failed to authenticate") => {
            return K::Credentials;
        }
        "PermanentRedirect" | "AuthorizationHeaderMalformed" | "IllegalLocationConstraint" => {
            return K::Region;
        }
        "SlowDown" | "ServerBusy" | "TooManyRequests" | "RequestLimitExceeded" => {
            return K::Throttled;
        }
        "QuotaExceeded" | "InsufficientAccountCapacity" => return K::Full,
        "RequestTimeout" | "ConditionalRequestConflict" | "OperationAborted" => {
            return K::Unavailable;
        }
        // These come with status 409 or 412, but do not mean that the name is taken.
        "BlobArchived" | "BlobBeingRehydrated" | "InvalidBucketState" => return K::Failed,
        _ => {}
    }
    match answer.status {
        301 | 307 => K::Region,
        400 if answer.message.contains("HTTP request to an HTTPS server") => K::Tls,
        401 => K::Credentials,
        403 => K::Denied,
        // Any web server can return these statuses. A store adds an error code, except for HEAD
        // requests, which `head` repeats as a GET.
        404 | 405 if answer.code.is_empty() => K::NoStore,
        409 | 412 | 304 => K::Exists,
        429 => K::Throttled,
        507 => K::Full,
        408 | 500..=599 if answer.status != 501 => K::Unavailable,
        _ => K::Failed,
    }
}

/// Classifies an error that did not come from the HTTP layer.
fn plain_kind(error: &object_store::Error, layers: &[&(dyn StdError + 'static)]) -> StoreFaultKind {
    use StoreFaultKind as K;
    use io::ErrorKind as I;
    use object_store::Error as E;
    let io = layers.iter().rev().find_map(|layer| layer.downcast_ref::<io::Error>());
    match (error, io.map(io::Error::kind)) {
        (E::NotFound { .. }, _) | (_, Some(I::NotFound)) => K::NotFound,
        (E::AlreadyExists { .. } | E::Precondition { .. }, _) => K::Exists,
        (E::Unauthenticated { .. }, _) => K::Credentials,
        (E::PermissionDenied { .. }, _) | (_, Some(I::PermissionDenied)) => K::Denied,
        (_, Some(I::StorageFull | I::QuotaExceeded)) => K::Full,
        (_, Some(I::ResourceBusy)) => K::Throttled,
        (_, Some(I::TimedOut | I::Interrupted)) => K::Unavailable,
        _ => K::Failed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use object_store::client::{HttpError, HttpErrorKind};

    #[test]
    fn answers_are_told_apart_by_their_codes() {
        use StoreFaultKind as K;
        let check = |status: u16, code: &str, message: &str, want: StoreFaultKind| {
            let answer = Answer {
                host: "h".to_owned(),
                status,
                code: code.to_owned(),
                message: message.to_owned(),
                region: None,
                date: None,
            };
            assert_eq!(answer_kind(&answer), want, "{status} {code}");
        };
        check(404, "NoSuchKey", "", K::NotFound);
        check(404, "", "", K::NoStore);
        check(404, "NoSuchUpload", "", K::Failed);
        check(400, "RequestTimeout", "", K::Unavailable);
        check(409, "ConditionalRequestConflict", "", K::Unavailable);
        check(409, "BlobArchived", "", K::Failed);
        check(507, "", "", K::Full);
        check(404, "NoSuchBucket", "", K::NoBucket);
        check(404, "ContainerNotFound", "", K::NoBucket);
        check(403, "AccessDenied", "", K::Denied);
        check(403, "RequestTimeTooSkewed", "", K::ClockSkew);
        check(403, "InvalidAccessKeyId", "", K::Credentials);
        check(403, "SignatureDoesNotMatch", "", K::Credentials);
        check(400, "ExpiredToken", "", K::Expired);
        let sas = "Signature not valid in the specified time frame";
        check(403, "AuthenticationFailed", sas, K::Expired);
        check(403, "AuthenticationFailed", "MAC signature", K::Credentials);
        check(301, "PermanentRedirect", "", K::Region);
        check(400, "AuthorizationHeaderMalformed", "", K::Region);
        check(503, "SlowDown", "", K::Throttled);
        check(429, "", "", K::Throttled);
        check(500, "InternalError", "", K::Unavailable);
        check(501, "NotImplemented", "", K::Failed);
        check(507, "XMinioStorageFull", "", K::Full);
        check(412, "PreconditionFailed", "", K::Exists);
        check(409, "BlobAlreadyExists", "", K::Exists);
        let plain = "Client sent an HTTP request to an HTTPS server.";
        check(400, "", plain, K::Tls);
    }

    #[test]
    fn who_has_no_credentials_is_told_so() {
        let check = |host: &str, want: StoreFaultKind| {
            let (host, cause) = (host.to_owned(), "refused".to_owned());
            let source =
                HttpError::new(HttpErrorKind::Unknown, HttpFault::Unreachable { host, cause });
            let error = object_store::Error::Generic { store: "S3", source: Box::new(source) };
            assert_eq!(fault("reading", "o".to_owned(), &error).kind, want);
        };
        check("169.254.169.254", StoreFaultKind::NoCredentials);
        check("metadata.google.internal", StoreFaultKind::NoCredentials);
        check("s3.example:443", StoreFaultKind::Unreachable);
    }
}
