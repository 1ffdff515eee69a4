//! The configuration of a [`Client`](crate::Client).

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::endpoint::{Endpoint, EndpointFault};
use crate::error::Error;
use crate::tls::TlsFiles;

/// The endpoints, TLS files, credentials and timeouts for connecting to a cluster.
#[derive(Debug, Clone)]
pub struct Config {
    /// The endpoints, in etcdctl's syntax. Each string may be a comma-separated list.
    pub endpoints: Vec<String>,
    /// The TLS files. If set, endpoints without a scheme use TLS. If not, `https://` endpoints are
    /// verified against the system's CAs.
    pub tls: Option<TlsFiles>,
    /// The user name and password, for a cluster with authentication.
    pub credentials: Option<Credentials>,
    /// Timeouts for connections and requests.
    pub timeouts: Timeouts,
}

impl Config {
    /// A configuration for `endpoints`, with etcdctl's defaults for everything else.
    pub fn new<E: Into<String>>(endpoints: impl IntoIterator<Item = E>) -> Self {
        Self {
            endpoints: endpoints.into_iter().map(Into::into).collect(),
            tls: None,
            credentials: None,
            timeouts: Timeouts::default(),
        }
    }

    /// Parses the endpoints and removes duplicates. The order is preserved.
    pub(crate) fn parsed_endpoints(&self) -> Result<Vec<Endpoint>, Error> {
        let mut endpoints: Vec<Endpoint> = Vec::new();
        for list in &self.endpoints {
            for text in list.split(',') {
                if text.trim().is_empty() && list.contains(',') {
                    let text = list.rsplit('@').next().unwrap_or_default().to_owned();
                    return Err(Error::Endpoint { text, fault: EndpointFault::ExtraComma });
                }
                let endpoint = Endpoint::parse(text, self.tls.is_some())?;
                if !endpoints.contains(&endpoint) {
                    endpoints.push(endpoint);
                }
            }
        }
        if endpoints.is_empty() { Err(Error::NoEndpoints) } else { Ok(endpoints) }
    }
}

/// Timeouts for connections and requests. A stream has no overall timeout, only one between
/// messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Timeouts {
    /// Timeout for connecting, including the TLS handshake. etcdctl's `--dial-timeout`.
    pub dial: Duration,
    /// Timeout for a request to one member. etcdctl's `--command-timeout`.
    pub command: Duration,
    /// Timeout for a request that reads the member's whole database: HashKV, Defragment, and a
    /// physical compaction.
    pub scan: Duration,
    /// Timeout for the next message of a snapshot stream.
    pub stall: Duration,
    /// Idle time after which a keepalive ping is sent. etcdctl's `--keepalive-time`. As in Go's
    /// gRPC, less than 10 s is raised to 10 s, because etcd disconnects clients that ping more
    /// often than every 5 s.
    pub keepalive_time: Duration,
    /// Timeout for the reply to a keepalive ping. etcdctl's `--keepalive-timeout`.
    pub keepalive_timeout: Duration,
}

impl Default for Timeouts {
    fn default() -> Self {
        Self {
            dial: Duration::from_secs(2),
            command: Duration::from_secs(5),
            scan: Duration::from_secs(600),
            stall: Duration::from_secs(30),
            keepalive_time: Duration::from_secs(2),
            keepalive_timeout: Duration::from_secs(6),
        }
    }
}

/// A user name and password. The `Debug` output omits the password.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    user: String,
    password: String,
    password_file: Option<PathBuf>,
}

impl Credentials {
    /// Creates credentials without a password file.
    pub fn new(user: impl Into<String>, password: impl Into<String>) -> Self {
        Self { user: user.into(), password: password.into(), password_file: None }
    }

    /// Names the file that the password came from, so that each login uses the file's present contents.
    #[must_use]
    pub fn with_password_file(self, password_file: Option<PathBuf>) -> Self {
        Self { password_file, ..self }
    }

    pub(crate) fn password_file(&self) -> Option<&Path> {
        self.password_file.as_deref()
    }

    /// Parses etcdctl's `--user` and `--password`. Without a password, `user` is `NAME:PASSWORD`,
    /// split at the first colon (`etcdctl/ctlv3/command/global.go`).
    ///
    /// # Errors
    /// [`Error::NoPassword`] if neither has a password. etcdctl prompts for one in that case.
    pub fn from_flags(user: &str, password: Option<&str>) -> Result<Self, Error> {
        let user_and_password = match password {
            Some(password) => Some((user, password)),
            None => user.split_once(':'),
        };
        let (user, password) =
            user_and_password.ok_or_else(|| Error::NoPassword { user: user.to_owned() })?;
        Ok(Self::new(user, password))
    }

    /// The user name.
    pub fn user(&self) -> &str {
        &self.user
    }

    /// The password. Never print it.
    pub fn password(&self) -> &str {
        &self.password
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").field("user", &self.user).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_and_password_as_etcdctl_takes_them() {
        let flags = Credentials::from_flags;
        assert_eq!(flags("root:a:b", None), Ok(Credentials::new("root", "a:b")));
        assert_eq!(flags("root:a", Some("pw")), Ok(Credentials::new("root:a", "pw")));
        assert_eq!(flags("root", None), Err(Error::NoPassword { user: "root".into() }));
    }

    #[test]
    fn debug_shows_no_password() {
        let mut config = Config::new(["127.0.0.1:2379"]);
        config.credentials = Some(Credentials::new("root", "hunter2"));
        assert!(!format!("{config:?}").contains("hunter2"));
    }

    #[test]
    fn endpoints_are_split_and_deduplicated() {
        let shown = |endpoints: &[&str]| {
            let parsed = Config::new(endpoints.iter().copied()).parsed_endpoints();
            parsed.map(|list| list.iter().map(ToString::to_string).collect::<Vec<_>>())
        };
        let want = ["http://a:1", "http://b:2379"].map(String::from).to_vec();
        assert_eq!(shown(&["a:1,b", "http://a:1"]), Ok(want));
        assert_eq!(shown(&[]), Err(Error::NoEndpoints));
    }
}
