//! Parses the error responses of storage servers and token services.

use super::location::Provider;
use super::retry;
use http::header::{DATE, HeaderMap};
use http::{Method, Uri};
use std::error::Error as StdError;

/// Maximum number of characters to keep of a server's error message. S3 names the reason for a
/// denial only after two ARNs.
const MAX_MESSAGE_CHARS: usize = 700;
/// How Azure's explanations of an expired signature or token begin.
pub(super) const AZURE_EXPIRED: &[&str] =
    &["Signature not valid in the specified", "Signed expiry time", "Lifetime validation failed"];
/// How Azure's explanations of a wrong clock begin.
pub(super) const AZURE_SKEWED: &[&str] = &["Request date header"];

/// An HTTP error response from the storage server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ErrorResponse {
    pub provider: Provider,
    pub host: String,
    pub status: u16,
    /// The store's error code, or empty if the response has none.
    pub code: String,
    /// The store's error message, as a single line.
    pub message: String,
    /// The bucket's region, if the response names it. S3 does so when a request goes to the wrong
    /// region.
    pub region: Option<String>,
    /// The server's time, from the `Date` header.
    pub date: Option<String>,
}

impl std::fmt::Display for ErrorResponse {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} returned HTTP {}", self.host, self.status)?;
        if !self.code.is_empty() {
            write!(f, " {}", self.code)?;
        }
        if !self.message.is_empty() {
            write!(f, " with the message \"{}\"", self.message)?;
        } else if self.status == 501 {
            write!(f, ": the server does not implement this request")?;
        }
        if let Some(region) = &self.region {
            write!(f, " (the bucket is in region {region})")?;
        }
        if let Some(date) = self.date.as_ref().filter(|_| self.code == "RequestTimeTooSkewed") {
            write!(f, " (the server's time is {date})")?;
        }
        Ok(())
    }
}

impl StdError for ErrorResponse {}

impl ErrorResponse {
    pub(super) fn new(
        provider: Provider,
        host: &str,
        status: u16,
        headers: &HeaderMap,
        body: &[u8],
    ) -> Self {
        let header = |name: &str| Some(headers.get(name)?.to_str().ok()?.to_owned());
        let text = String::from_utf8_lossy(body);
        let (code, message) =
            parse_xml_error(&text).or_else(|| parse_json_error(&text)).unwrap_or_default();
        let code = match code.is_empty() {
            // Azure documents this header. S3 and Google Cloud Storage give the code in the body only.
            true => header("x-ms-error-code"),
            false => Some(code),
        };
        let message =
            if message.is_empty() && !text.contains('<') { text.trim() } else { &message };
        let message = message.chars().map(|c| if c.is_control() { ' ' } else { c });
        Self {
            provider,
            host: host.to_owned(),
            status,
            code: code.unwrap_or_default(),
            message: message.take(MAX_MESSAGE_CHARS).collect::<String>().trim().to_owned(),
            region: header("x-amz-bucket-region").or_else(|| parse_region(&text)),
            date: header(DATE.as_str()),
        }
    }

    pub(super) fn is_retryable(&self) -> bool {
        retry::is_transient(self.provider, self.status, &self.code)
    }
}

/// Extracts the expected region from an `AuthorizationHeaderMalformed` response.
fn parse_region(text: &str) -> Option<String> {
    let (region, _) = text.split_once("<Region>")?.1.split_once("</Region>")?;
    let is_printable = region.len() <= MAX_MESSAGE_CHARS && !region.contains(char::is_control);
    (is_printable && !region.is_empty()).then(|| region.to_owned())
}

/// Extracts the error code and message from an XML response of S3, Azure or Google Cloud Storage.
fn parse_xml_error(text: &str) -> Option<(String, String)> {
    let element = |name: &str| {
        let (_, rest) = text.split_once(&format!("<{name}>"))?;
        let (content, _) = rest.split_once(&format!("</{name}>"))?;
        Some(content.replace("&quot;", "\"").replace("&apos;", "'").replace("&amp;", "&"))
    };
    // Google Cloud Storage and Azure give the specific reason in a further element. Azure's is used
    // only if it concerns time, because the others quote the request's signature.
    let is_about_time = |detail: &String| {
        [AZURE_EXPIRED, AZURE_SKEWED].concat().iter().any(|start| detail.starts_with(start))
    };
    let detail =
        element("Details").or_else(|| element("AuthenticationErrorDetail").filter(is_about_time));
    let message: Vec<_> = element("Message").into_iter().chain(detail).collect();
    Some((element("Code")?, message.join(" ")))
}

/// Extracts the error code and message from a JSON response of Google Cloud Storage or a token
/// service.
fn parse_json_error(text: &str) -> Option<(String, String)> {
    let value: serde_json::Value = serde_json::from_str(text).ok()?;
    let text = |value: &serde_json::Value| value.as_str().map(str::to_owned);
    let error = value.get("error")?;
    let code = text(error).or_else(|| text(error.pointer("/errors/0/reason")?));
    let message = error.get("message").or_else(|| value.get("error_description"));
    Some((code.unwrap_or_default(), message.and_then(text).unwrap_or_default()))
}

/// Whether the response to this request can report a failure despite a 2xx status: the completion
/// of a multipart upload on S3, and a batch on Azure, which is how `object_store` deletes a blob.
pub(super) fn may_embed_error(provider: Provider, method: &Method, uri: &Uri) -> bool {
    let mut query = uri.query().unwrap_or_default().split('&');
    method == Method::POST
        && match provider {
            Provider::S3 => query.any(|pair| pair.starts_with("uploadId=")),
            Provider::Azure => query.any(|pair| pair == "comp=batch"),
            Provider::Gcs => false,
        }
}

/// The failure in the body of a 2xx response, if any; see [`may_embed_error`].
pub(super) fn embedded_error(provider: Provider, host: &str, body: &[u8]) -> Option<ErrorResponse> {
    let (text, mut headers) = (String::from_utf8_lossy(body), HeaderMap::new());
    let status = match provider {
        // A batch holds one request.
        Provider::Azure => {
            let code = text.lines().find_map(|line| line.strip_prefix("x-ms-error-code:"));
            if let Some(code) = code.and_then(|code| code.trim().parse().ok()) {
                headers.insert("x-ms-error-code", code);
            }
            let status = text.split_once("HTTP/1.1 ")?.1.get(..3)?.parse().ok();
            // `object_store` recognises a missing blob by itself.
            status.filter(|status| *status >= 400 && *status != 404)?
        }
        _ => text.contains("<Error>").then_some(200)?,
    };
    Some(ErrorResponse::new(provider, host, status, &headers, body))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error_response(body: &str) -> ErrorResponse {
        ErrorResponse::new(Provider::S3, "h", 404, &HeaderMap::new(), body.as_bytes())
    }

    #[test]
    fn parses_error_code_and_message() {
        let check = |body: &str, want: &str| assert_eq!(error_response(body).to_string(), want);
        check(
            "<?xml?><Error><Code>NoSuchKey</Code><Message>It&apos;s\nnot there</Message></Error>",
            "h returned HTTP 404 NoSuchKey with the message \"It's not there\"",
        );
        check(
            r#"{"error": {"message": "gone", "errors": [{"reason": "notFound"}]}}"#,
            "h returned HTTP 404 notFound with the message \"gone\"",
        );
        check(
            r#"{"error": "invalid_grant", "error_description": "Bad"}"#,
            "h returned HTTP 404 invalid_grant with the message \"Bad\"",
        );
        check("plain\u{1b}[31m", "h returned HTTP 404 with the message \"plain [31m\"");
        check("<html>Not Found</html>", "h returned HTTP 404");
        check("", "h returned HTTP 404");
        assert!(error_response(&"long ".repeat(1000)).message.len() <= MAX_MESSAGE_CHARS);
    }

    #[test]
    fn includes_details_but_no_signature() {
        let message = |name: &str, detail: &str| {
            let detail = format!("<{name}>{detail}</{name}>");
            error_response(&format!("<Code>C</Code><Message>No.</Message>{detail}")).message
        };
        assert_eq!(message("Details", "Too young"), "No. Too young");
        let azure = |detail| message("AuthenticationErrorDetail", detail);
        assert_eq!(azure("Request date header too old"), "No. Request date header too old");
        assert_eq!(azure("The MAC signature found in the HTTP request 'abc' is not"), "No.");
    }

    #[test]
    fn explains_a_bare_501() {
        let bare = ErrorResponse { status: 501, ..error_response("") };
        assert!(bare.to_string().ends_with("the server does not implement this request"));
    }

    #[test]
    fn finds_errors_in_successful_responses() {
        let find = |provider, body: &str| {
            embedded_error(provider, "h", body.as_bytes()).map(|it| (it.status, it.code))
        };
        let failed = "  <Error><Code>InternalError</Code></Error>";
        assert_eq!(find(Provider::S3, failed), Some((200, "InternalError".to_owned())));
        assert_eq!(find(Provider::S3, "<CompleteMultipartUploadResult/>"), None);
        let batch = |status: u16| {
            let part =
                format!("--b\r\n\r\nHTTP/1.1 {status} X\r\nx-ms-error-code: Held\r\n\r\n--b--");
            find(Provider::Azure, &part)
        };
        assert_eq!(batch(409), Some((409, "Held".to_owned())));
        assert_eq!([batch(202), batch(404)], [None, None]);
    }
}
