//! The response headers with which a storage announces the deletion of an object.

use super::Expiry;
use http::HeaderMap;
use http::response::Parts;
use jiff::Timestamp;
use jiff::fmt::rfc2822::DateTimeParser;
use object_store::GetResult;
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use std::collections::VecDeque;

/// Number of responses that [`Announcements`] keeps.
const MAX_RESPONSES: usize = 64;

/// What the latest responses of a store have announced, by object name.
#[derive(Debug, Default)]
pub(in crate::store) struct Announcements(Mutex<VecDeque<(String, Option<Expiry>)>>);

impl Announcements {
    /// Records the response to a read of the object `name`.
    pub(in crate::store) fn record(&self, name: &str, response: &GetResult) {
        let mut responses = self.0.lock();
        if responses.len() >= MAX_RESPONSES {
            responses.pop_front();
        }
        responses.push_back((name.to_owned(), response.extensions.get().cloned()));
    }

    /// Returns the responses since the last call, oldest first.
    pub(super) fn take(&self) -> VecDeque<(String, Option<Expiry>)> {
        std::mem::take(&mut self.0.lock())
    }
}

/// Adds a response's announcement to its extensions, because `object_store` drops the headers.
pub(in crate::store) fn attach(response: &mut Parts) {
    if let Some(expiry) = parse(&response.headers) {
        response.extensions.insert(expiry);
    }
}

fn parse(headers: &HeaderMap) -> Option<Expiry> {
    let header = |name: &str| Some(String::from_utf8_lossy(headers.get(name)?.as_bytes()));
    if let Some(date) = header("x-goog-expiration").or_else(|| header("x-ms-expiry-time")) {
        return Some(Expiry::deletion(parse_date(&date)?, None));
    }
    // In a versioned bucket, many releases of Ceph announce the rule for noncurrent versions instead.
    if headers.contains_key("x-rgw-object-type") && headers.contains_key("x-amz-version-id") {
        return None;
    }
    parse_s3(&header("x-amz-expiration")?)
}

/// Parses `expiry-date="DATE", rule-id="ID"`. Amazon S3 percent-encodes the ID. Other servers do not,
/// so the ID may contain quotes.
fn parse_s3(value: &str) -> Option<Expiry> {
    let (before, rest) = value.split_once("expiry-date=\"")?;
    let (date, after) = rest.split_once('"')?;
    let rule = [after, before].into_iter().find_map(|part| {
        let (id, _) = part.split_once("rule-id=\"")?.1.rsplit_once('"')?;
        Some(percent_decode_str(id).decode_utf8_lossy().into_owned())
    });
    Some(Expiry::deletion(parse_date(date)?, rule.filter(|id| !id.is_empty())))
}

/// Parses an HTTP date or an RFC 3339 time. A zero time stands for no date.
fn parse_date(text: &str) -> Option<Timestamp> {
    let http = DateTimeParser::new().relaxed_weekday(true).parse_timestamp(text);
    http.or_else(|_| text.parse()).ok().filter(|date| *date > Timestamp::UNIX_EPOCH)
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::{HeaderName, HeaderValue};

    const DATE: &str = "Fri, 21 Dec 2029 00:00:00 GMT";

    fn announced(headers: &[(&'static str, &str)]) -> Option<Expiry> {
        let header = |(name, value): &(&'static str, &str)| {
            (HeaderName::from_static(name), HeaderValue::from_bytes(value.as_bytes()).unwrap())
        };
        parse(&headers.iter().map(header).collect())
    }

    fn expiry(rule: Option<&str>) -> Option<Expiry> {
        Some(Expiry::deletion("2029-12-21T00:00Z".parse().unwrap(), rule.map(str::to_owned)))
    }

    #[test]
    fn parses_the_header_of_each_provider() {
        assert_eq!(announced(&[("x-goog-expiration", DATE)]), expiry(None));
        assert_eq!(announced(&[("x-ms-expiry-time", DATE)]), expiry(None));
        for (value, rule) in [
            (r#"expiry-date="DATE", rule-id="30%20days""#, Some("30 days")),
            (r#"expiry-date="DATE", rule-id="a "b", ü""#, Some(r#"a "b", ü"#)),
            (r#"rule-id="first", expiry-date="DATE""#, Some("first")),
            (r#"expiry-date="2029-12-21T00:00:00Z", rule-id="""#, None),
            (r#"expiry-date="DATE""#, None),
        ] {
            let value = value.replace("DATE", DATE);
            assert_eq!(announced(&[("x-amz-expiration", &value)]), expiry(rule), "{value}");
        }
    }

    #[test]
    fn a_header_without_a_valid_date_announces_nothing() {
        for value in [
            "",
            "NotImplemented",
            r#"expiry-date="soon", rule-id="a""#,
            r#"expiry-date="Fri, 21 Dec 2029"#,
            r#"expiry-date="Mon, 01 Jan 0001 00:00:00 GMT", rule-id="""#,
            r#"expiry-date="Fri, 21 Dec 99999 00:00:00 GMT""#,
        ] {
            for name in ["x-amz-expiration", "x-goog-expiration", "x-ms-expiry-time"] {
                assert_eq!(announced(&[(name, value)]), None, "{name}: {value}");
            }
        }
    }

    #[test]
    fn ceph_is_believed_only_without_versioning() {
        let value = format!(r#"expiry-date="{DATE}", rule-id="a""#);
        let header = ("x-amz-expiration", value.as_str());
        let (ceph, version) = (("x-rgw-object-type", "Normal"), ("x-amz-version-id", "1"));
        assert_eq!(announced(&[header, ceph]), expiry(Some("a")));
        assert_eq!(announced(&[header, version]), expiry(Some("a")));
        assert_eq!(announced(&[header, ceph, version]), None);
    }

    #[test]
    fn a_rule_cannot_control_the_terminal() {
        let value = format!(r#"expiry-date="{DATE}", rule-id="a%1B[2J%0Ab""#);
        let text = announced(&[("x-amz-expiration", &value)]).unwrap().describe("s3://b");
        assert!(!text.contains(char::is_control), "{text:?}");
    }
}
