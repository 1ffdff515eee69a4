//! Decides which error responses are transient. Each provider's rules are those of its own SDK.

use super::location::Provider;
use super::open::retry_config;
use http::HeaderMap;
use object_store::client::{HttpError, HttpErrorKind};
use std::time::Duration;
use tokio::time::Instant;

/// The error codes that the AWS SDK treats as throttling, whatever their status.
pub(super) const AWS_THROTTLING_CODES: &[&str] = &[
    "BandwidthLimitExceeded",
    "EC2ThrottledException",
    "LimitExceededException",
    "PriorRequestNotComplete",
    "ProvisionedThroughputExceededException",
    "RequestLimitExceeded",
    "RequestThrottled",
    "RequestThrottledException",
    "SlowDown",
    "ThrottledException",
    "Throttling",
    "ThrottlingException",
    "TooManyRequestsException",
    "TransactionInProgressException",
];

/// Whether a request that failed with this status and error code is retried.
pub(super) fn is_transient(provider: Provider, status: u16, code: &str) -> bool {
    match provider {
        Provider::S3 => is_transient_on_s3(status, code),
        // google-cloud-storage, and google-auth for the codes of the token service.
        Provider::Gcs => {
            matches!(status, 408 | 429 | 500 | 502..=504)
                || matches!(code, "internal_failure" | "server_error" | "temporarily_unavailable")
        }
        // azure-storage-blob, and azure-core for the 429 of the token services.
        Provider::Azure => matches!(status, 408 | 429 | 500 | 502..=504 | 506..=599),
    }
}

/// The standard retry mode of botocore, which treats an error inside a 200 response as a 500.
///
/// The SDK also retries `ExpiredToken`, with new credentials. That is useless here, because a retry
/// repeats the signed request.
fn is_transient_on_s3(status: u16, code: &str) -> bool {
    matches!(status, 200 | 429 | 500 | 502..=504)
        || AWS_THROTTLING_CODES.contains(&code)
        || matches!(code, "RequestTimeout" | "RequestTimeoutException" | "IDPCommunicationError")
        // The SDK leaves these to its caller, whom the S3 API reference tells to try again. Until
        // then, it is unknown which of two concurrent requests took effect.
        || matches!(code, "ConditionalRequestConflict" | "OperationAborted")
}

/// The delay before a retry that the server asks for, in the header that the provider's SDK obeys.
pub(super) fn requested_delay(provider: Provider, headers: &HeaderMap) -> Option<Duration> {
    let number = |name: &str| headers.get(name)?.to_str().ok()?.trim().parse::<u64>().ok();
    match provider {
        Provider::S3 => Some(Duration::from_millis(number("x-amz-retry-after")?.min(5000))),
        Provider::Azure => Some(Duration::from_secs(number("retry-after")?.min(30))),
        Provider::Gcs => None,
    }
}

/// Repeats a request that bypasses `object_store` after transient failures, within the same limits.
pub(super) async fn with_retries<T, F>(attempt: impl Fn() -> F) -> Result<T, HttpError>
where
    F: Future<Output = Result<T, HttpError>>,
{
    let retry = retry_config();
    let began = Instant::now();
    let mut wait = retry.backoff.init_backoff;
    for _ in 0..retry.max_retries {
        match attempt().await {
            Err(error)
                if matches!(error.kind(), HttpErrorKind::Request | HttpErrorKind::Interrupted)
                    && began.elapsed() <= retry.retry_timeout => {}
            result => return result,
        }
        tokio::time::sleep(wait).await;
        wait = retry.backoff.max_backoff.min(wait * 2);
    }
    attempt().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_the_statuses_of_each_sdk() {
        let retried = |provider| -> Vec<u16> {
            (300..=508).filter(|status| is_transient(provider, *status, "")).collect()
        };
        assert_eq!(retried(Provider::S3), [429, 500, 502, 503, 504]);
        assert_eq!(retried(Provider::Gcs), [408, 429, 500, 502, 503, 504]);
        assert_eq!(retried(Provider::Azure), [408, 429, 500, 502, 503, 504, 506, 507, 508]);
    }

    #[test]
    fn retries_the_codes_of_each_sdk() {
        for (provider, status, code, want) in [
            (Provider::S3, 400, "Throttling", true),
            (Provider::S3, 403, "RequestThrottled", true),
            (Provider::S3, 400, "RequestTimeout", true),
            (Provider::S3, 400, "IDPCommunicationError", true),
            (Provider::S3, 200, "InternalError", true),
            (Provider::S3, 409, "ConditionalRequestConflict", true),
            (Provider::S3, 400, "ExpiredToken", false),
            (Provider::S3, 403, "InvalidObjectState", false),
            (Provider::Gcs, 400, "temporarily_unavailable", true),
            (Provider::Gcs, 400, "invalid_grant", false),
            (Provider::Gcs, 400, "Throttling", false),
            (Provider::Azure, 500, "OperationTimedOut", true),
            (Provider::Azure, 409, "BlobBeingRehydrated", false),
        ] {
            assert_eq!(is_transient(provider, status, code), want, "{provider:?} {code}");
        }
    }

    #[test]
    fn limits_the_requested_delay() {
        let delay_ms = |provider, name: &'static str, value: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(name, value.parse().unwrap());
            requested_delay(provider, &headers).map(|delay| delay.as_millis())
        };
        assert_eq!(delay_ms(Provider::S3, "x-amz-retry-after", "1500"), Some(1500));
        assert_eq!(delay_ms(Provider::S3, "x-amz-retry-after", "-1"), None);
        assert_eq!(delay_ms(Provider::Azure, "retry-after", "2"), Some(2000));
        assert_eq!(delay_ms(Provider::Azure, "retry-after", "86400"), Some(30_000));
    }
}
