//! Recognises mistyped URLs, which would otherwise be taken for relative paths on the local disk.

/// Schemes that users may try, and the supported scheme that each stands for, if any.
const SCHEMES: [(&str, Option<&str>); 19] = [
    ("s3", Some("s3")),
    ("s3a", Some("s3")),
    ("s3n", Some("s3")),
    ("minio", Some("s3")),
    ("gs", Some("gs")),
    ("gcs", Some("gs")),
    ("az", Some("az")),
    ("abs", Some("az")),
    ("azure", Some("az")),
    ("abfs", None),
    ("abfss", None),
    ("wasb", None),
    ("wasbs", None),
    ("arn", None),
    ("oss", None),
    ("swift", None),
    ("http", None),
    ("https", None),
    ("file", None),
];

/// Why `path` looks like a mistyped URL or a remote path such as `host:/dir`; `None` for an ordinary path. A path
/// that begins with `/` or `./` is always ordinary. Text that may hold a secret is not repeated.
pub(super) fn mistyped_url(path: &str) -> Option<String> {
    let text = path.trim_start_matches([' ', '\t', '"', '\'']);
    let scheme_end = text.find(|c: char| !c.is_ascii_alphanumeric()).unwrap_or(text.len());
    let (scheme, rest) = text.split_at(scheme_end);
    let has_separator = [":", "//", ";/", "\\"].iter().any(|separator| rest.starts_with(separator));
    let known = SCHEMES.iter().find(|(known, _)| known.eq_ignore_ascii_case(scheme));
    let known = known.filter(|_| has_separator);
    let is_remote = text.split_once('/').is_some_and(|(first, _)| first.ends_with(':'));
    if known.is_none() && !is_remote {
        return None;
    }
    let rest = rest.trim_start_matches([':', ';', '/', '\\']).replace('\\', "/");
    let is_printable = !rest.is_empty() && !rest.contains(['@', '?', '#', ':']);
    let advice = match known {
        Some((_, Some(scheme))) if is_printable => format!("Did you mean {scheme}://{rest}?"),
        _ => "A storage URL starts with s3://, gs://, az:// or file://.".to_owned(),
    };
    Some(format!("invalid URL. {advice} If you mean a local path, start it with ./"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mistyped_urls_are_recognised() {
        for text in
            ["s3:/b/x", "s3:b/x", "s3//b/x", "S3:/b/x", "s3;//b/x", "s3:\\\\b\\x", " s3a:/b/x"]
        {
            assert!(mistyped_url(text).unwrap().contains("s3://b/x"), "{text}");
        }
        for text in ["gs:/b", "az:c", "file:/x", "https:/h/x", "root@host:/x", "arn:aws:s3:::b"] {
            assert!(mistyped_url(text).is_some(), "{text}");
        }
        for text in ["s3:/key:secret@b/x", "az:/c/x?sig=secret", "s3:/key:secret"] {
            assert!(!mistyped_url(text).unwrap().contains("secret"), "{text}");
        }
    }

    #[test]
    fn ordinary_paths_are_accepted() {
        for text in
            ["s3", "s3/x", "s3.db", "./s3:/b", "/s3:/b", "10:30.db", "a@7e6c:10m", "%H:%M/x", "é"]
        {
            assert_eq!(mistyped_url(text), None, "{text}");
        }
    }
}
