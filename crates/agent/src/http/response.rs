//! HTTP responses, including error responses and security headers.

use super::auth::Refusal;
use super::pages;
use axum::body::Body;
use axum::http::header::{self, HeaderName, HeaderValue};
use axum::http::{Response, StatusCode, Uri};
use futures_util::StreamExt;
use maud::Markup;
use rekindle_protocol::diagnostics::CommandFailure;
use schemars::JsonSchema;
use serde::Serialize;
use std::time::Duration;

/// Content security policy: only same-origin resources and scripts, and no embedding in other
/// pages.
const CSP: &str = "default-src 'none'; style-src 'self'; script-src 'self'; img-src 'self'; connect-src 'self'; \
                      form-action 'self'; frame-ancestors 'none'; base-uri 'none'";

/// An HTTP response under construction.
#[derive(Debug)]
pub(super) struct Reply {
    status: u16,
    content_type: &'static str,
    headers: Vec<(HeaderName, String)>,
    body: Content,
}

#[derive(Debug)]
enum Content {
    Bytes(Vec<u8>),
    Stream(Body),
    /// A complete response from a remote agent, including its headers.
    Proxied(Box<Response<Body>>),
    /// An error, rendered as JSON for API requests and as a page otherwise.
    Error(Fault),
}

/// An error response.
#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
pub(super) struct Fault {
    /// Description of the error.
    pub error: String,
    /// Recommended action.
    pub remedy: String,
    /// The failure of a command, if it offers restore points to choose from.
    #[serde(skip)]
    pub ambiguity: Option<Box<CommandFailure>>,
}

impl Reply {
    pub(super) fn json(value: &impl Serialize) -> Self {
        match serde_json::to_vec(value) {
            Ok(bytes) => Self::bytes("application/json", bytes),
            Err(_) => Self::internal_error(),
        }
    }

    pub(super) fn html(page: Markup) -> Self {
        Self::bytes("text/html; charset=utf-8", page.into_string())
    }

    pub(super) fn bytes(kind: &'static str, bytes: impl Into<Vec<u8>>) -> Self {
        Self {
            status: 200,
            content_type: kind,
            headers: Vec::new(),
            body: Content::Bytes(bytes.into()),
        }
    }

    pub(super) fn stream(kind: &'static str, body: Body) -> Self {
        Self { status: 200, content_type: kind, headers: Vec::new(), body: Content::Stream(body) }
    }

    pub(super) fn proxied(response: Response<Body>) -> Self {
        let body = Content::Proxied(Box::new(response));
        Self { status: 200, content_type: "", headers: Vec::new(), body }
    }

    pub(super) fn error(status: u16, error: impl Into<String>, remedy: &str) -> Self {
        let fault = Fault { error: error.into(), remedy: remedy.to_owned(), ambiguity: None };
        Self { status, content_type: "", headers: Vec::new(), body: Content::Error(fault) }
    }

    /// Attaches a command's failure to an error response, if it offers restore points.
    pub(super) fn with_candidates(mut self, failure: Option<&CommandFailure>) -> Self {
        if let Content::Error(fault) = &mut self.body {
            let ambiguity = failure.filter(|failure| !failure.candidates.is_empty());
            fault.ambiguity = ambiguity.cloned().map(Box::new);
        }
        self
    }

    pub(super) fn internal_error() -> Self {
        Self::error(
            500,
            "internal error in the agent",
            "retry the request, and check the agent log",
        )
    }

    pub(super) fn refused(refusal: Refusal) -> Self {
        let (error, remedy) = refusal.message_and_remedy();
        let reply = Self::error(refusal.status(), error, remedy);
        match refusal {
            Refusal::Unauthenticated => reply.with_header(header::WWW_AUTHENTICATE, "Bearer"),
            _ => reply,
        }
    }

    pub(super) fn too_many_requests(wait: Duration) -> Self {
        let seconds = wait.as_secs_f64().ceil().max(1.0);
        Self::error(429, "too many requests", "wait a few seconds, then retry")
            .with_header(header::RETRY_AFTER, seconds)
    }

    /// Returns the error, if this is an error response.
    pub(super) fn as_error(&self) -> Option<&Fault> {
        match &self.body {
            Content::Error(fault) => Some(fault),
            _ => None,
        }
    }

    /// Returns the error of an error response.
    pub(super) fn into_fault(self) -> Fault {
        self.as_error().cloned().unwrap_or_default()
    }

    /// Ends a streamed response at the first chunk for which `is_allowed` is false.
    pub(super) fn stream_while(mut self, is_allowed: impl Fn() -> bool + Send + 'static) -> Self {
        let body = match &mut self.body {
            Content::Stream(body) => body,
            Content::Proxied(response) => response.body_mut(),
            Content::Bytes(_) | Content::Error(_) => return self,
        };
        let chunks = std::mem::take(body).into_data_stream();
        *body = Body::from_stream(chunks.take_while(move |_| std::future::ready(is_allowed())));
        self
    }

    /// Whether the status is 400 Bad Request.
    pub(super) fn is_bad_request(&self) -> bool {
        self.status == 400
    }

    /// Redirects to `to` with 303 See Other.
    pub(super) fn redirect(to: &str) -> Self {
        Self { status: 303, ..Self::bytes("text/plain", "") }.with_header(header::LOCATION, to)
    }

    pub(super) fn with_status(self, status: u16) -> Self {
        Self { status, ..self }
    }

    pub(super) fn with_header(mut self, name: HeaderName, value: impl ToString) -> Self {
        self.headers.push((name, value.to_string()));
        self
    }

    /// Replaces a 401 response with the sign-in form if `uri` is a dashboard page.
    pub(super) fn or_sign_in_form(self, uri: &Uri) -> Self {
        let path = uri.path();
        if self.status != 401 || path.starts_with("/api/") || path == "/live" {
            return self;
        }
        let next = uri.path_and_query().map_or(path, |target| target.as_str());
        Self { status: 401, headers: self.headers, ..Self::html(pages::sign_in(next, false)) }
    }

    pub(super) fn into_response(self, is_api: bool) -> Response<Body> {
        let (kind, body) = match self.body {
            Content::Bytes(bytes) => (self.content_type, Body::from(bytes)),
            Content::Stream(body) => (self.content_type, body),
            Content::Proxied(response) => return *response,
            Content::Error(fault) if is_api => {
                ("application/json", Body::from(serde_json::to_vec(&fault).unwrap_or_default()))
            }
            Content::Error(fault) => {
                let page = pages::error_page(self.status, &fault).into_string();
                ("text/html; charset=utf-8", Body::from(page))
            }
        };
        let mut response = Response::new(body);
        *response.status_mut() =
            StatusCode::from_u16(self.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let headers = response.headers_mut();
        let fixed = [
            (header::CONTENT_TYPE, kind),
            (header::CONTENT_SECURITY_POLICY, CSP),
            (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
            // With `no-referrer` browsers send `Origin: null` with forms, and are refused.
            (header::REFERRER_POLICY, "same-origin"),
            (header::CACHE_CONTROL, "no-store"),
        ];
        for (name, value) in fixed {
            headers.insert(name, HeaderValue::from_static(value));
        }
        for (name, value) in self.headers {
            if let Ok(value) = HeaderValue::from_str(&value) {
                headers.insert(name, value);
            }
        }
        response
    }
}
