//! Parses and displays storage locations, which are paths or URLs.

use super::typo::mistyped_url;
use super::{StoreError, StoreErrorKind};
use object_store::path::Path as ObjectPath;
pub use rekindle_os::provider::Provider;
use std::fmt;
use std::path::{Path, PathBuf};

/// The location of a store: a directory, or a prefix in a bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    /// A local or mounted directory, given as a path or as `file://PATH`.
    Directory(PathBuf),
    /// A prefix in a bucket: `s3://BUCKET/PREFIX`, `gs://BUCKET/PREFIX` or `az://CONTAINER/PREFIX`.
    Bucket {
        /// The storage API of the bucket's provider.
        provider: Provider,
        /// The name of the bucket, or of the Azure container.
        bucket: String,
        /// The prefix of all object names; empty for the entire bucket.
        prefix: String,
    },
}

impl Location {
    /// Parses a path or a URL.
    ///
    /// # Errors
    /// [`StoreErrorKind::InvalidLocation`] if the location is invalid. The error omits any part
    /// that may contain a secret.
    pub fn parse(text: &str) -> Result<Self, StoreError> {
        let path = text.strip_prefix("file://").unwrap_or(text);
        let Some((scheme, rest)) = path.split_once("://") else {
            Self::check_not_mistyped(path)?;
            return match path.trim_end_matches('/') {
                "" if path.is_empty() => {
                    Err(invalid_location("\"\"", "the location is an empty string"))
                }
                "" => Ok(Self::Directory("/".into())),
                path => Ok(Self::Directory(Path::new(path).to_owned())),
            };
        };
        if path.len() < text.len() {
            return Err(invalid_location(
                "file://…",
                "invalid URL: a second scheme follows file://",
            ));
        }
        let Some(provider) = Provider::from_scheme(scheme) else {
            let shown = format!("{scheme}://…");
            return Err(invalid_location(
                &shown,
                "unsupported URL scheme: use s3://, gs://, az:// or file://",
            ));
        };
        if rest.contains(['?', '#', '@']) {
            let shown = format!("{scheme}://…");
            let why = "a storage URL must not contain a user name, a password or query parameters. Set \
                 credentials in environment variables";
            return Err(invalid_location(&shown, why));
        }
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let prefix = prefix.trim_end_matches('/');
        let is_name = |c: char| c.is_ascii_alphanumeric() || "-._$".contains(c);
        if bucket.is_empty() || !bucket.chars().all(is_name) {
            return Err(invalid_location(
                &format!("{scheme}://…"),
                "invalid URL: the bucket name is missing or contains invalid characters",
            ));
        }
        ObjectPath::parse(prefix).map_err(|_| {
            invalid_location(
                text,
                "invalid URL: a path segment is empty, is \".\" or \"..\", or contains control \
                 characters",
            )
        })?;
        Ok(Self::Bucket { provider, bucket: bucket.to_owned(), prefix: prefix.to_owned() })
    }

    /// Refuses a path that looks like a mistyped URL, such as `s3:/bucket/x`.
    pub fn check_not_mistyped(path: &str) -> Result<(), StoreError> {
        let Some(cause) = mistyped_url(path) else { return Ok(()) };
        let start = path.split([':', '/', '\\']).next().unwrap_or_default();
        Err(invalid_location(&format!("{start}…"), &cause))
    }

    /// Splits the URL of an object into its parent location and its name. Returns `None` for a
    /// local path or a bare bucket.
    pub fn split_object(&self) -> Option<(Self, String)> {
        let Self::Bucket { provider, bucket, prefix } = self else { return None };
        let (folder, name) = prefix.rsplit_once('/').unwrap_or(("", prefix));
        let (bucket, prefix) = (bucket.clone(), folder.to_owned());
        let place = Self::Bucket { provider: *provider, bucket, prefix };
        (!name.is_empty()).then(|| (place, name.to_owned()))
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(path) => write!(f, "{}", path.display()),
            Self::Bucket { provider, bucket, prefix } if prefix.is_empty() => {
                write!(f, "{}://{bucket}", provider.scheme())
            }
            Self::Bucket { provider, bucket, prefix } => {
                write!(f, "{}://{bucket}/{prefix}", provider.scheme())
            }
        }
    }
}

pub(super) fn invalid_option(object: &str, cause: &str) -> StoreError {
    StoreError { kind: StoreErrorKind::InvalidOption, ..invalid_location(object, cause) }
}

pub(super) fn invalid_location(object: &str, cause: &str) -> StoreError {
    StoreError {
        doing: "opening storage location",
        object: object.to_owned(),
        kind: StoreErrorKind::InvalidLocation,
        cause: cause.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_and_displays_locations() {
        let check = |text: &str, want: &str| {
            assert_eq!(Location::parse(text).unwrap().to_string(), want);
        };
        check("/backup/etcd", "/backup/etcd");
        check("file:///backup/etcd", "/backup/etcd");
        check("/backup/etcd//", "/backup/etcd");
        check("/", "/");
        check("s3://bucket", "s3://bucket");
        check("s3://bucket/", "s3://bucket");
        check("gs://bucket/a/b/", "gs://bucket/a/b");
        check("az://container/a", "az://container/a");
    }

    #[test]
    fn rejects_invalid_location_without_leaking_secrets() {
        let check = |text: &str, want: &str| {
            let error = Location::parse(text).unwrap_err();
            assert_eq!(error.kind, StoreErrorKind::InvalidLocation);
            assert!(error.to_string().contains(want), "{error}");
            assert!(!error.to_string().contains("secret"), "{error}");
        };
        check("", "the location is an empty string");
        check("ftp://secret@host/x", "unsupported URL scheme");
        check("s3://key:secret@bucket/x", "Set credentials in environment variables");
        check("az://container/x?sig=secret", "Set credentials in environment variables");
        check("s3://key:secret", "the bucket name is missing");
        check("s3:/key:secret@bucket/x", "invalid URL");
        check("file://s3:/bucket/x", "invalid URL");
        check("file://s3://bucket/x", "invalid URL");
        check("s3:///x", "the bucket name is missing");
        check("s3://bucket/a//b", "a path segment is empty");
        check("s3://bucket/../b", "a path segment is empty");
    }

    #[test]
    fn splits_object_name_from_location() {
        let check = |text: &str, want: Option<(&str, &str)>| {
            let split = Location::parse(text).unwrap().split_object();
            let split = split.map(|(place, name)| (place.to_string(), name));
            assert_eq!(split, want.map(|(place, name)| (place.to_owned(), name.to_owned())));
        };
        check("s3://bucket/a/b.db", Some(("s3://bucket/a", "b.db")));
        check("s3://bucket/b.db", Some(("s3://bucket", "b.db")));
        check("s3://bucket", None);
        check("/a/b.db", None);
    }
}
