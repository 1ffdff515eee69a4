//! Finds the bucket's region.
//!
//! Requests are signed for the configured region, so the normal case costs no request. If the server
//! names another region, the request is repeated there, and later ones go there directly. A
//! redirect's `Location` is never used: a custom endpoint stays as it is, and an AWS host name is
//! derived from the region.

use crate::store::StoreOptions;
use crate::store::response::ErrorResponse;

/// The S3 region to try if none is configured.
pub(super) const DEFAULT_REGION: &str = "us-east-1";
/// Maximum length of a DNS label.
const MAX_REGION_LEN: usize = 63;

/// The AWS partitions that have their own domain, by the start of their regions' names.
const PARTITIONS: [(&str, &str); 6] = [
    ("cn-", "amazonaws.com.cn"),
    ("eusc-", "amazonaws.eu"),
    ("us-iso-", "c2s.ic.gov"),
    ("us-isob-", "sc2s.sgov.gov"),
    ("eu-isoe-", "cloud.adc-e.uk"),
    ("us-isof-", "csp.hci.ic.gov"),
];

/// The region from the options or the environment.
pub(super) fn configured(options: &StoreOptions) -> Option<&str> {
    let variables = || options.variable("AWS_REGION").or(options.variable("AWS_DEFAULT_REGION"));
    options.region.as_deref().or_else(variables)
}

/// Checks a configured region. With a custom endpoint, it is only part of the signature.
pub(super) fn check(region: &str, has_endpoint: bool) -> Result<(), String> {
    match is_label(region) || has_endpoint && !region.contains(char::is_control) {
        true => Ok(()),
        false => Err(format!("invalid region {region:?}: expected a name such as eu-west-1")),
    }
}

/// Whether `region` can be one label of a host name.
fn is_label(region: &str) -> bool {
    (1..=MAX_REGION_LEN).contains(&region.len())
        && region.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

/// The region that a rejected request should have used.
pub(super) fn named(response: &ErrorResponse) -> Option<&str> {
    let region = response.region.as_deref().filter(|region| is_label(region));
    region.filter(|_| [301, 307, 400].contains(&response.status))
}

/// The domain of the region's partition, unless it is `amazonaws.com`.
pub(super) fn partition_domain(region: &str) -> Option<&'static str> {
    PARTITIONS.iter().find(|(start, _)| region.starts_with(start)).map(|(_, domain)| *domain)
}

/// The host name of an AWS service.
pub(in crate::store) fn host(service: &str, region: &str) -> String {
    format!("{service}.{region}.{}", partition_domain(region).unwrap_or("amazonaws.com"))
}

/// How the URL of a bucket depends on its region.
#[derive(Clone, Debug)]
pub(in crate::store) enum BucketUrl {
    /// The URL at a custom endpoint.
    Fixed(String),
    /// Amazon S3, with this bucket name in the host name.
    VirtualHost(String),
    /// Amazon S3, with this bucket name in the path.
    Path(String),
}

impl BucketUrl {
    pub(super) fn in_region(&self, region: &str) -> String {
        match self {
            Self::Fixed(url) => url.clone(),
            Self::VirtualHost(bucket) => format!("https://{bucket}.{}", host("s3", region)),
            Self::Path(bucket) => format!("https://{}/{bucket}", host("s3", region)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::Provider;

    #[test]
    fn accepts_only_a_region_that_cannot_name_another_host() {
        let found = |status, region: &str| {
            let body = format!("<Error><Code>X</Code><Region>{region}</Region></Error>");
            let headers = http::HeaderMap::new();
            let response = ErrorResponse::new(Provider::S3, "h", status, &headers, body.as_bytes());
            named(&response).map(str::to_owned)
        };
        assert_eq!(found(301, "us-gov-west-1").as_deref(), Some("us-gov-west-1"));
        assert_eq!(found(400, "garage").as_deref(), Some("garage"));
        assert_eq!(found(404, "garage"), None);
        for region in ["", "example.invalid/", "a.b", "a@b", "a\nb", "é", &"a".repeat(64)] {
            assert_eq!(found(301, region), None, "{region}");
        }
    }

    #[test]
    fn each_partition_has_its_own_domain() {
        let (by_host, by_path) = (BucketUrl::VirtualHost("b".into()), BucketUrl::Path("b".into()));
        assert_eq!(by_host.in_region("eu-west-1"), "https://b.s3.eu-west-1.amazonaws.com");
        assert_eq!(by_host.in_region("cn-north-1"), "https://b.s3.cn-north-1.amazonaws.com.cn");
        assert_eq!(by_path.in_region("cn-north-1"), "https://s3.cn-north-1.amazonaws.com.cn/b");
        for (region, domain) in [
            ("us-gov-west-1", "amazonaws.com"),
            ("eusc-de-east-1", "amazonaws.eu"),
            ("us-iso-east-1", "c2s.ic.gov"),
            ("us-isob-east-1", "sc2s.sgov.gov"),
            ("eu-isoe-west-1", "cloud.adc-e.uk"),
            ("us-isof-south-1", "csp.hci.ic.gov"),
        ] {
            assert_eq!(host("sts", region), format!("sts.{region}.{domain}"));
        }
    }
}
