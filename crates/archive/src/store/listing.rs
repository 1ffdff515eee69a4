//! Removes the entries from a listing that are not objects with a usable name, and marks those in
//! cold storage.
//!
//! `object_store` strips the slash from the key of a folder marker, which then looks like an empty
//! object. It also fails a whole listing for one key such as `a//b`. Both can be prevented only
//! before it parses the response.

use super::cold;
use http::Method;
use object_store::client::{HttpError, HttpRequest, HttpResponse};
use object_store::path::Path;
use quick_xml::escape::unescape;

/// The XML elements of an entry and of its key.
#[derive(Clone, Copy)]
pub(super) struct ListingFormat {
    entry: (&'static str, &'static str),
    key: (&'static str, &'static str),
    /// The start tag of the ETag.
    tag: &'static str,
    /// The start tag of the storage class, and its cold values.
    class: (&'static str, &'static [&'static str]),
}

/// The format of S3 and Google Cloud Storage.
const S3: ListingFormat = ListingFormat {
    entry: ("<Contents>", "</Contents>"),
    key: ("<Key>", "</Key>"),
    tag: "<ETag>",
    class: ("<StorageClass>", &cold::S3_CLASSES),
};
const AZURE: ListingFormat = ListingFormat {
    entry: ("<Blob>", "</Blob>"),
    key: ("<Name>", "</Name>"),
    tag: "<Etag>",
    class: ("<AccessTier>", &cold::AZURE_TIERS),
};

/// Whether `key` names an object that a store can address. A folder marker does not.
pub(super) fn is_object_key(key: &str) -> bool {
    Path::parse(key).is_ok_and(|path| path.as_ref() == key)
}

impl ListingFormat {
    /// The format of the response to `request`, if it lists objects.
    pub(super) fn of(request: &HttpRequest) -> Option<Self> {
        let query = request.uri().query().filter(|_| request.method() == Method::GET)?;
        query.split('&').find_map(|parameter| match parameter {
            "list-type=2" => Some(S3),
            "comp=list" => Some(AZURE),
            _ => None,
        })
    }

    /// Removes folder markers and unusable keys from a response.
    pub(super) async fn filter(self, response: HttpResponse) -> Result<HttpResponse, HttpError> {
        let (mut parts, body) = response.into_parts();
        let body = body.bytes().await?;
        parts.headers.remove(http::header::CONTENT_LENGTH);
        let filtered = str::from_utf8(&body).ok().map(|xml| self.filter_text(xml).into());
        Ok(HttpResponse::from_parts(parts, filtered.unwrap_or(body).into()))
    }

    /// XML escapes every `<` in text, so a tag cannot occur inside a key.
    fn filter_text(self, xml: &str) -> String {
        let mut kept = String::with_capacity(xml.len());
        for part in xml.split_inclusive(self.entry.1) {
            match part.split_once(self.entry.0) {
                Some((before, entry))
                    if entry.ends_with(self.entry.1) && self.is_unusable(entry) =>
                {
                    kept.push_str(before);
                }
                Some((_, entry)) if self.is_cold(entry) => {
                    kept.push_str(&part.replace(self.tag, &[self.tag, cold::ETAG_PREFIX].concat()));
                }
                _ => kept.push_str(part),
            }
        }
        kept
    }

    fn is_cold(self, entry: &str) -> bool {
        let class = entry.split_once(self.class.0).and_then(|(_, rest)| rest.split_once('<'));
        class.is_some_and(|(class, _)| self.class.1.contains(&class))
    }

    fn is_unusable(self, entry: &str) -> bool {
        let key = entry.split_once(self.key.0).and_then(|(_, rest)| rest.split_once(self.key.1));
        key.is_some_and(|(key, _)| !unescape(key).is_ok_and(|key| is_object_key(&key)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_the_objects_in_cold_storage() {
        let s3 = |class| {
            format!(
                "<Contents><Key>a</Key><ETag>1</ETag><StorageClass>{class}</StorageClass></Contents>"
            )
        };
        let azure = |tier| {
            format!("<Blob><Name>a</Name><Etag>1</Etag><AccessTier>{tier}</AccessTier></Blob>")
        };
        for (format, entry, is_cold) in [
            (S3, s3("GLACIER"), true),
            (S3, s3("DEEP_ARCHIVE"), true),
            (S3, s3("GLACIER_IR"), false),
            (S3, s3("ARCHIVE"), false),
            (AZURE, azure("Archive"), true),
            (AZURE, azure("Cold"), false),
        ] {
            assert_eq!(format.filter_text(&entry).contains(">cold:1<"), is_cold, "{entry}");
        }
    }

    #[test]
    fn removes_markers_and_unusable_keys() {
        for format in [S3, AZURE] {
            let listing = |keys: &[&str]| {
                let ListingFormat { entry, key, .. } = format;
                let one = |name: &&str| [entry.0, key.0, name, key.1, entry.1].concat();
                format!("<List>{}<Next>a/</Next></List>", keys.iter().map(one).collect::<String>())
            };
            let all = ["a/", "a/b", "a//b", "/a", "a/../b", "a&#x1;", "a&#47;", "ü&amp;~", "z/"];
            assert_eq!(format.filter_text(&listing(&all)), listing(&["a/b", "ü&amp;~"]));
        }
    }
}
