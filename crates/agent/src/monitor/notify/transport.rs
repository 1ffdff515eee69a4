//! Sends one HTTP request to a receiver. Errors never contain a URL, because it may be a secret.

use jiff::Timestamp;
use rekindle_net::http_client;
use rekindle_net::proxy::Proxies;
use rekindle_net::tls::{Authorities, Verifier};
use reqwest::header::{CONTENT_TYPE, HeaderName, LOCATION, RETRY_AFTER};
use reqwest::{Client, Method, Request, RequestBuilder, Response, Url, redirect};
use std::io;
use std::time::Duration;
use tokio::runtime::Runtime;

/// Timeout for one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Discord rejects requests without a `User-Agent`. A webhook's `headers` can replace it.
const USER_AGENT: &str = concat!("rekindle/", env!("CARGO_PKG_VERSION"));
const REDIRECTS_MAX: usize = 5;
/// Longest `Retry-After` that is honoured, so that a wrong value cannot silence a webhook.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(120);

/// The reason why a receiver did not accept a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Failure {
    pub cause: String,
    /// Time for which the receiver asked not to be contacted.
    pub retry_after: Option<Duration>,
}

impl From<String> for Failure {
    fn from(cause: String) -> Self {
        Self { cause, retry_after: None }
    }
}

impl From<reqwest::Error> for Failure {
    fn from(error: reqwest::Error) -> Self {
        let error = error.without_url();
        let mut innermost: &dyn std::error::Error = &error;
        while let Some(source) = innermost.source() {
            innermost = source;
        }
        innermost.to_string().into()
    }
}

/// Whether a request body contains a credential.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BodySecrecy {
    Public,
    Secret,
}

/// A blocking HTTP client.
pub(super) struct Transport {
    runtime: Runtime,
    /// Created on first use.
    client: Option<Client>,
}

impl Transport {
    pub(super) fn new() -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        Ok(Self { runtime, client: None })
    }

    /// Sends the request that `build` returns, and repeats it at the target of each safe redirect.
    pub(super) fn send(
        &mut self,
        secrecy: BodySecrecy,
        build: impl FnOnce(&Client) -> Result<RequestBuilder, String>,
    ) -> Result<(), Failure> {
        let client = match &self.client {
            Some(client) => client,
            None => {
                // reqwest's own redirects turn a POST into a GET, and send the URL as `Referer`.
                let builder =
                    http_client(Verifier::new(Authorities::system()), Proxies::from_env());
                let builder = builder.redirect(redirect::Policy::none());
                // The runtime is idle between requests and would not notice a closed connection.
                let builder = builder.timeout(REQUEST_TIMEOUT).pool_max_idle_per_host(0);
                self.client.insert(builder.user_agent(USER_AGENT).build()?)
            }
        };
        let request = build(client)?.build()?;
        self.runtime.block_on(follow_redirects(client, request, secrecy))
    }
}

async fn follow_redirects(
    client: &Client,
    mut request: Request,
    secrecy: BodySecrecy,
) -> Result<(), Failure> {
    // A user and password in the URL have become an `Authorization` header by now.
    let has_credentials =
        secrecy == BodySecrecy::Secret || request.headers().keys().any(|name| name != CONTENT_TYPE);
    let is_post = request.method() == Method::POST;
    for redirects in 0..=REDIRECTS_MAX {
        let copy = request.try_clone().ok_or_else(|| "cannot repeat the request".to_owned())?;
        let response = client.execute(copy).await?;
        let status = response.status();
        let cause = format!("the server responded with HTTP {status}");
        if status.is_success() {
            if is_post && redirects > 0 && is_web_page(response).await {
                let cause = "redirected to a web page, such as a login form: check the URL and \
                             the credentials";
                return Err(cause.to_owned().into());
            }
            return Ok(());
        }
        if !status.is_redirection() {
            let retry_after = header(&response, RETRY_AFTER);
            let retry_after = retry_after.and_then(|text| parse_delay(text, Timestamp::now()));
            return Err(Failure { cause, retry_after });
        }
        let target = match status.as_u16() {
            303 if is_post => Err("it asks for a GET, which would drop the notification"),
            301..=303 | 307 | 308 => {
                redirect_target(request.url(), header(&response, LOCATION), has_credentials)
            }
            _ => Err("it does not name a single location"),
        };
        *request.url_mut() = target.map_err(|reason| {
            format!(
                "{cause}. The redirect was not followed because {reason}: configure the final URL"
            )
        })?;
    }
    Err("too many redirects: configure the final URL".to_owned().into())
}

fn header(response: &Response, name: HeaderName) -> Option<&str> {
    response.headers().get(name)?.to_str().ok()
}

/// Whether the response is an HTML document. Slack labels its plain `ok` as HTML too.
async fn is_web_page(mut response: Response) -> bool {
    let is_html = header(&response, CONTENT_TYPE).is_some_and(|it| it.starts_with("text/html"));
    is_html && response.chunk().await.ok().flatten().is_some_and(|start| start.contains(&b'<'))
}

/// The URL at which a redirected request may be repeated, or the reason why it may not.
fn redirect_target(
    from: &Url,
    location: Option<&str>,
    has_credentials: bool,
) -> Result<Url, &'static str> {
    let to = location.and_then(|location| from.join(location).ok());
    let to = to.ok_or("it has no valid location")?;
    let is_upgrade = match (from.scheme(), to.scheme()) {
        ("https", "http") => return Err("it leads from HTTPS to HTTP"),
        // The port is `None` if it is the scheme's default.
        ("http", "https") => from.host() == to.host() && from.port() == to.port(),
        (_, "http" | "https") => false,
        _ => return Err("it has no valid location"),
    };
    if has_credentials && from.origin() != to.origin() && !is_upgrade {
        return Err("it would send credentials to another origin");
    }
    Ok(to)
}

/// Parses a `Retry-After` header, which is a number of seconds or a date.
fn parse_delay(text: &str, now: Timestamp) -> Option<Duration> {
    let delay = text.trim().parse().map(Duration::from_secs).ok().or_else(|| {
        let date = jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(text).ok()?;
        Duration::try_from(date.duration_since(now)).ok()
    })?;
    Some(delay.min(RETRY_AFTER_MAX))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use std::io::{BufRead, BufReader, Read, Write};
    use std::net::TcpListener;
    use std::sync::mpsc::{Receiver, channel};

    /// Starts a server that gives these responses in turn, and then `200 OK`. A response is a
    /// status with headers, and a body after `|`. Returns the URL and the requests.
    pub(in crate::monitor::notify) fn serve(responses: &[&str]) -> (String, Receiver<String>) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/canary", listener.local_addr().unwrap());
        let responses: Vec<String> = responses.iter().map(ToString::to_string).collect();
        let (received, requests) = channel();
        std::thread::spawn(move || {
            for (index, stream) in listener.incoming().enumerate() {
                let (mut stream, mut request) = (BufReader::new(stream.unwrap()), String::new());
                while stream.read_line(&mut request).unwrap() > 2 {}
                let length = request.lines().find_map(|it| it.strip_prefix("content-length: "));
                let length = length.map_or(0, |length| length.parse().unwrap());
                stream.by_ref().take(length).read_to_string(&mut request).unwrap();
                let _ = received.send(request);
                let response = responses.get(index).map_or("200 OK", String::as_str);
                let (head, body) = response.split_once('|').unwrap_or((response, ""));
                let length = body.len();
                let text = format!("HTTP/1.1 {head}\r\nContent-Length: {length}\r\n\r\n{body}");
                let _ = stream.get_mut().write_all(text.as_bytes());
            }
        });
        (url, requests)
    }

    fn post(url: &str, secrecy: BodySecrecy) -> Result<(), Failure> {
        Transport::new().unwrap().send(secrecy, |client| Ok(client.post(url).body("alert")))
    }

    #[test]
    fn a_redirect_repeats_the_post() {
        for status in [301, 302, 307, 308] {
            let (target, requests) = serve(&["200 OK\r\nContent-Type: text/html|ok"]);
            let (url, _) = serve(&[&format!("{status} Moved\r\nLocation: {target}")]);
            assert_eq!(post(&url, BodySecrecy::Public), Ok(()));
            let request = requests.try_recv().unwrap();
            assert!(request.starts_with("POST ") && request.ends_with("alert"), "{request}");
            assert!(!request.contains("referer"), "{request}");
            assert!(request.contains("user-agent: rekindle/"), "{request}");
        }
    }

    #[test]
    fn credentials_stay_at_their_origin() {
        let (target, requests) = serve(&[]);
        let moved = format!("307 Moved\r\nLocation: {target}");
        let (url, _) = serve(&[&moved, &moved]);
        let with_password = url.replace("//", "//user:password@");
        for result in [post(&with_password, BodySecrecy::Public), post(&url, BodySecrecy::Secret)] {
            assert!(result.unwrap_err().cause.contains("another origin"));
        }
        assert!(requests.try_recv().is_err());
    }

    #[test]
    fn failures_give_the_cause_but_not_the_url() {
        let moved = "302 Found\r\nLocation: /canary";
        let cases: [(&[&str], &str); 6] = [
            (&["303 See Other\r\nLocation: /canary"], "asks for a GET"),
            (&["301 Moved"], "no valid location"),
            (&[moved; 6], "too many redirects"),
            (&[moved, "200 OK\r\nContent-Type: text/html|<html>"], "web page"),
            (&["503 Unavailable"], "HTTP 503"),
            (&["not a status"], "invalid"),
        ];
        for (responses, expected) in cases {
            let cause = post(&serve(responses).0, BodySecrecy::Public).unwrap_err().cause;
            assert!(cause.contains(expected) && !cause.contains("canary"), "{cause}");
        }
        assert!(!post("canary", BodySecrecy::Public).unwrap_err().cause.contains("canary"));
    }

    #[test]
    fn redirects_with_credentials() {
        for (from, location, is_followed) in [
            ("http://a/x", "/y", true),
            ("http://a/x", "https://a/x", true),
            ("http://a/x", "https://a:8443/x", false),
            ("http://a/x", "https://b/x", false),
            ("https://a/x", "//b/x", false),
            ("https://a/x", "http://a/x", false),
            ("https://a/x", "ftp://a/x", false),
        ] {
            let target = redirect_target(&Url::parse(from).unwrap(), Some(location), true);
            assert_eq!(target.is_ok(), is_followed, "{from} to {location}");
        }
    }

    #[test]
    fn retry_after_is_read_and_bounded() {
        let (url, _) = serve(&["429 Too Many Requests\r\nRetry-After: 7"]);
        let failure = post(&url, BodySecrecy::Public).unwrap_err();
        assert_eq!(failure.retry_after, Some(Duration::from_secs(7)));
        let seconds = |text| parse_delay(text, Timestamp::UNIX_EPOCH).map(|it| it.as_secs());
        let delays = ["Thu, 01 Jan 1970 00:00:09 GMT", "99999", "soon"].map(seconds);
        assert_eq!(delays, [Some(9), Some(120), None]);
    }
}
