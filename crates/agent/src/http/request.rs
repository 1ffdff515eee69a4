//! A parsed HTTP request and its parameters.

use super::auth::Principal;
use super::response::Reply;
use axum::http::Uri;
use jiff::Timestamp;
use std::net::{IpAddr, Ipv4Addr};

/// A request that has passed access control.
#[derive(Clone, Debug)]
pub(super) struct ApiRequest {
    /// The requesting user.
    pub(super) principal: Principal,
    pub(super) peer_ip: IpAddr,
    pub(super) has_tls: bool,
    /// Whether the request was forwarded by a dashboard that combines several agents.
    pub(super) is_proxied: bool,
    pub(super) path: String,
    /// Name of the cluster in the request path, if any.
    pub(super) cluster: Option<String>,
    /// Query parameters, followed by the form fields of the body.
    pub(super) fields: Vec<(String, String)>,
    pub(super) cookie: Option<String>,
    pub(super) now: Timestamp,
    /// Time when the page was first rendered. Ages are rendered relative to it, and the browser
    /// keeps them current.
    pub(super) rendered_at: Timestamp,
}

impl ApiRequest {
    pub(super) fn new(
        uri: &Uri,
        body: &[u8],
        cluster: Option<String>,
        principal: Principal,
    ) -> Self {
        let query = uri.query().unwrap_or_default().as_bytes();
        let fields = form_urlencoded::parse(query).chain(form_urlencoded::parse(body));
        let now = crate::jobs::records::now();
        Self {
            principal,
            peer_ip: Ipv4Addr::UNSPECIFIED.into(),
            has_tls: false,
            is_proxied: false,
            path: uri.path().to_owned(),
            cluster,
            fields: fields.map(|(name, value)| (name.into(), value.into())).collect(),
            cookie: None,
            now,
            rendered_at: now,
        }
    }

    /// Returns the first non-empty value of a parameter.
    pub(super) fn field(&self, name: &str) -> Option<&str> {
        let found = self.fields.iter().find(|(field, value)| field == name && !value.is_empty());
        found.map(|(_, value)| &**value)
    }

    /// Parses an optional parameter. `want` describes the expected value in the 400 response.
    pub(super) fn parse_field<T>(
        &self,
        name: &str,
        parse: impl FnOnce(&str) -> Option<T>,
        want: &str,
    ) -> Result<Option<T>, Reply> {
        let Some(text) = self.field(name) else { return Ok(None) };
        let wrong = || {
            Reply::error(
                400,
                format!("invalid parameter {name}: expected {want}"),
                "see /api/openapi.json for the valid parameters",
            )
        };
        parse(text).map(Some).ok_or_else(wrong)
    }

    /// Parses an optional time parameter. A time without a zone is UTC.
    pub(super) fn time(&self, name: &str) -> Result<Option<Timestamp>, Reply> {
        let want = "a time such as 2026-11-20T10:00:00Z";
        self.parse_field(name, time, want)
    }

    /// Parses an optional restore point as it follows the `@`. It cannot name another location.
    pub(super) fn point(&self, name: &str) -> Result<Option<String>, Reply> {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || ":.-".contains(c);
        let parse = |text: &str| text.chars().all(is_allowed).then(|| text.to_owned());
        self.parse_field(name, parse, "a restore point such as CLUSTER:latest")
    }

    /// Parses an optional integer parameter from 1 to `max`.
    pub(super) fn number(&self, name: &str, max: usize) -> Result<Option<usize>, Reply> {
        let parse = |text: &str| text.parse().ok().filter(|it| (1..=max).contains(it));
        self.parse_field(name, parse, &format!("an integer from 1 to {max}"))
    }
}

/// Parses an RFC 3339 time, or the value of a browser's `datetime-local` field as UTC.
fn time(text: &str) -> Option<Timestamp> {
    let of_utc = || {
        let civil: jiff::civil::DateTime = text.parse().ok()?;
        Some(civil.to_zoned(jiff::tz::TimeZone::UTC).ok()?.timestamp())
    };
    text.parse().ok().or_else(of_utc)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_rfc3339_and_browser_times() {
        let ten = "2026-11-20T10:00:00Z".parse().ok();
        for text in ["2026-11-20T10:00:00Z", "2026-11-20T10:00", "2026-11-20 10:00:00"] {
            assert_eq!(time(text), ten, "{text}");
        }
        assert_eq!(time("2026-11-20T11:00:00+01:00"), ten);
        assert_eq!(time("yesterday"), None);
        let uri = "/x?at=2026-11-20T10%3A00&limit=0".parse().unwrap();
        let request = ApiRequest::new(&uri, b"token=a+b", None, Principal::default());
        assert_eq!(request.time("at").ok().flatten(), ten);
        assert_eq!(request.field("token"), Some("a b"));
        assert!(request.number("limit", 9).is_err() && request.number("none", 9).is_ok());
    }
}
