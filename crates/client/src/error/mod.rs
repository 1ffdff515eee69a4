//! Errors of the etcd client.
//!
//! An error names what failed, and the endpoint or file. [`Error::retry`] tells whether a retry can
//! help. No error contains a password, a token or a private key.

mod etcd;
mod tls;

use std::io;
use std::path::PathBuf;
use std::time::Duration;

pub use etcd::EtcdFault;
pub use rekindle_net::tls::UnsupportedAlgorithm;
pub use tls::{CertificateSummary, TlsFault};
pub use tonic::Code;

use crate::discovery::Identity;
use crate::endpoint::{Endpoint, EndpointFault};

/// Why a request to a cluster failed, or a client could not be configured.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// An endpoint is invalid.
    #[error("invalid endpoint {text:?}: {fault}")]
    Endpoint {
        /// The endpoint as given, without any user information before an `@`.
        text: String,
        /// Why the endpoint is invalid.
        fault: EndpointFault,
    },
    /// No endpoint was given.
    #[error("no etcd endpoint was given")]
    NoEndpoints,
    /// The user was given without a password.
    #[error("no password was given for etcd user {user:?}")]
    NoPassword {
        /// The user name.
        user: String,
    },
    /// A TLS file cannot be used.
    #[error("{role} {}: {fault}", path.display())]
    File {
        /// The purpose of the file.
        role: FileRole,
        /// The path of the file.
        path: PathBuf,
        /// Why the file cannot be used.
        fault: FileFault,
    },
    /// A client certificate was given without its key, or a key without its certificate.
    #[error("{given} {} was given without a {missing}", path.display())]
    HalfIdentity {
        /// The kind of file that was given.
        given: FileRole,
        /// The path of the given file.
        path: PathBuf,
        /// The kind of file that is missing.
        missing: FileRole,
    },
    /// The private key does not match the client certificate.
    #[error("the private key in {} does not match the certificate in {}", key.display(), cert.display())]
    KeyMismatch {
        /// The certificate's file.
        cert: PathBuf,
        /// The key's file.
        key: PathBuf,
    },
    /// The connection could not be opened. No request was sent.
    #[error("cannot connect to {endpoint}: {fault}")]
    Unreachable {
        /// The unreachable endpoint.
        endpoint: Endpoint,
        /// The cause of the failure.
        fault: DialFault,
    },
    /// The endpoint is a member's peer URL. It did not process any request.
    #[error("{endpoint} is the peer port of an etcd member, not its client port")]
    PeerPort {
        /// The endpoint of the member.
        endpoint: Endpoint,
    },
    /// The TLS handshake failed. The server did not process any request.
    #[error("TLS handshake with {endpoint} failed: {fault}")]
    Tls {
        /// The endpoint of the server.
        endpoint: Endpoint,
        /// The cause of the failure.
        fault: Box<TlsFault>,
    },
    /// The connection was lost before the response was complete. The request may have been
    /// executed.
    #[error("connection to {endpoint} was lost during the {call} request. Details: {cause}")]
    Lost {
        /// The endpoint of the member.
        endpoint: Endpoint,
        /// The method that was called.
        call: &'static str,
        /// The error of HTTP/2 or of the network.
        cause: String,
    },
    /// The request timed out. It may have been executed, or may still be executed later.
    #[error("{call} request to {endpoint} timed out after {after:?}")]
    Deadline {
        /// The endpoint of the member.
        endpoint: Endpoint,
        /// The method that was called.
        call: &'static str,
        /// The timeout that expired.
        after: Duration,
    },
    /// A stream delivered no message within the stall timeout.
    #[error(
        "{call} stream from {endpoint} stalled after {}: no data arrived for {after:?}",
        rekindle_os::text::format_bytes(*received)
    )]
    Stalled {
        /// The endpoint of the member.
        endpoint: Endpoint,
        /// The streaming method that was called.
        call: &'static str,
        /// The timeout that expired.
        after: Duration,
        /// Number of payload bytes received before the stall.
        received: u64,
    },
    /// A snapshot stream was ended, because it would block the member's defragmentation.
    #[error("snapshot cancelled: {endpoint} started a defragmentation")]
    Defragmenting {
        /// The member's endpoint.
        endpoint: Endpoint,
    },
    /// etcd rejected the request with a known error.
    #[error("{endpoint} rejected the {call} request: {fault}")]
    Etcd {
        /// The endpoint of the member.
        endpoint: Endpoint,
        /// The method that was called.
        call: &'static str,
        /// The recognised error.
        fault: EtcdFault,
        /// etcd's original message.
        message: String,
    },
    /// The request failed with an unrecognised gRPC status.
    #[error("{call} request to {endpoint} failed with gRPC status {code:?}: {message}")]
    Rpc {
        /// The endpoint of the member.
        endpoint: Endpoint,
        /// The method that was called.
        call: &'static str,
        /// gRPC's status code.
        code: Code,
        /// The server's message.
        message: String,
    },
    /// The response violates etcd's protocol.
    #[error("unexpected response from {endpoint} to the {call} request: received {what}")]
    Protocol {
        /// The endpoint of the member.
        endpoint: Endpoint,
        /// The method that was called.
        call: &'static str,
        /// Description of the unexpected response.
        what: &'static str,
    },
    /// Another member or cluster answers at a discovered endpoint.
    #[error("a different member answers at {endpoint}: expected {expected}, found {found}")]
    WrongMember {
        /// The discovered endpoint.
        endpoint: Endpoint,
        /// The member that advertises the endpoint.
        expected: Identity,
        /// The member that answered.
        found: Identity,
    },
    /// A watch cannot continue, because its next revision has been compacted.
    #[error(
        "cannot watch {endpoint} from revision {start}: revisions before {compact_revision} \
             have been compacted"
    )]
    WatchCompacted {
        /// The endpoint of the member.
        endpoint: Endpoint,
        /// The next revision that the watch needed.
        start: i64,
        /// The compact revision, which is the oldest revision that can be watched.
        compact_revision: i64,
    },
    /// One revision exceeds the memory limit of a watch.
    #[error(
        "revision {revision} from the watch on {endpoint} exceeds the size limit of {limit} bytes"
    )]
    RevisionTooLarge {
        /// The endpoint of the member.
        endpoint: Endpoint,
        /// The revision that is too large.
        revision: i64,
        /// The limit in bytes.
        limit: usize,
    },
    /// The request failed on every endpoint.
    #[error("the request failed on every endpoint:{}", listed(failures))]
    AllFailed {
        /// The error of each endpoint, in the order in which they were tried.
        failures: Vec<Self>,
    },
}

fn listed(failures: &[Error]) -> String {
    failures.iter().map(|failure| format!("\n  {failure}")).collect()
}

/// The purpose of a TLS file, named after etcdctl's flags.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum FileRole {
    /// `--cacert`: the CAs that may sign the server's certificate.
    CaCert,
    /// `--cert`: the client's certificate.
    Cert,
    /// `--key`: the client's private key.
    Key,
}

impl std::fmt::Display for FileRole {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::CaCert => "CA certificate",
            Self::Cert => "client certificate",
            Self::Key => "client key",
        })
    }
}

/// Why a TLS file cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FileFault {
    /// The file cannot be read.
    #[error("cannot read the file: {message}")]
    Read {
        /// The kind of the I/O error.
        kind: io::ErrorKind,
        /// The operating system's message.
        message: String,
    },
    /// The file contains no PEM certificate.
    #[error("no PEM certificate was found")]
    NoCertificate,
    /// The file contains no PEM private key.
    #[error("no PEM private key was found")]
    NoKey,
    /// The private key is encrypted. etcd's own tools do not accept that either.
    #[error("passphrase-protected private keys are not supported, and this key is encrypted")]
    EncryptedKey,
    /// The certificate has a key of an unsupported type or size.
    #[error("{0}")]
    Unsupported(Box<UnsupportedAlgorithm>),
    /// The PEM content is corrupt or of an unsupported type.
    #[error("invalid or unsupported PEM content: {0}")]
    Unusable(String),
}

/// Why a connection could not be opened.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DialFault {
    /// The host name cannot be resolved.
    #[error("cannot resolve host name {host:?}: {message}")]
    UnknownHost {
        /// The host name.
        host: String,
        /// The resolver's message.
        message: String,
    },
    /// The connection was refused: no process listens at the address.
    #[error("connection refused")]
    Refused,
    /// The connection and the TLS handshake did not complete within this timeout.
    #[error("connection timed out after {0:?}")]
    TimedOut(Duration),
    /// Any other network or socket error.
    #[error("{message}")]
    Io {
        /// The kind of the I/O error.
        kind: io::ErrorKind,
        /// The operating system's message.
        message: String,
    },
}

/// The name of the method that obtains a token. It precedes the request that needs the token.
const AUTHENTICATE_METHOD: &str = "Authenticate";

/// Whether and how a failed request can be retried.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Retry {
    /// A retry fails again until something is changed.
    Never,
    /// Another member may succeed at once, and the same member may succeed later.
    Elsewhere,
    /// A retry may succeed after a delay.
    Later,
}

impl Error {
    /// Whether and how the request can be retried.
    pub fn retry(&self) -> Retry {
        match self {
            Self::Unreachable { .. }
            | Self::Lost { .. }
            | Self::Deadline { .. }
            | Self::WrongMember { .. }
            | Self::Defragmenting { .. }
            | Self::Stalled { .. } => Retry::Elsewhere,
            Self::Etcd { fault, .. } => fault.retry(),
            Self::Rpc { code: Code::Unavailable | Code::DeadlineExceeded, .. } => Retry::Elsewhere,
            Self::Rpc { code: Code::ResourceExhausted | Code::Aborted, .. } => Retry::Later,
            // Every endpoint has been tried. A later retry can succeed if any one of them recovers.
            Self::AllFailed { failures } if failures.iter().any(Self::is_transient) => Retry::Later,
            _ => Retry::Never,
        }
    }

    /// Whether the same request may succeed later, or at another member, with nothing changed.
    pub fn is_transient(&self) -> bool {
        self.retry() != Retry::Never
    }

    /// Whether every endpoint that was tried is a learner, which does not serve the request.
    pub fn is_refused_by_learners(&self) -> bool {
        match self {
            Self::AllFailed { failures } => {
                !failures.is_empty() && failures.iter().all(Self::is_refused_by_learners)
            }
            _ => self.etcd_fault() == Some(EtcdFault::LearnerCannot),
        }
    }

    /// The error that etcd returned, if it is a known one.
    pub fn etcd_fault(&self) -> Option<EtcdFault> {
        match self {
            Self::Etcd { fault, .. } => Some(*fault),
            _ => None,
        }
    }

    /// Whether the request was certainly not executed, so that even a write may fail over.
    pub(crate) fn was_not_executed(&self) -> bool {
        match self {
            Self::Unreachable { .. } | Self::Tls { .. } | Self::PeerPort { .. } => true,
            Self::Etcd { fault: EtcdFault::LearnerCannot, .. } => true,
            // The login failed, so the request itself was never sent.
            Self::Lost { call, .. } | Self::Deadline { call, .. } => *call == AUTHENTICATE_METHOD,
            Self::Etcd { call, fault, .. } => {
                *call == AUTHENTICATE_METHOD && fault.retry() == Retry::Elsewhere
            }
            _ => false,
        }
    }

    /// Whether a request that is safe to repeat should be tried on another member.
    pub(crate) fn may_succeed_on_another_member(&self) -> bool {
        self.retry() == Retry::Elsewhere || self.was_not_executed()
    }

    /// Whether the request may succeed with a new authentication token.
    pub(crate) fn needs_new_token(&self, had_token: bool) -> bool {
        use EtcdFault::{AuthRevisionOld, InvalidAuthToken, PermissionDenied, UserEmpty};
        match self.etcd_fault() {
            Some(InvalidAuthToken | AuthRevisionOld | UserEmpty) => true,
            // Without a token, etcd takes the user from the client certificate.
            Some(PermissionDenied) => !had_token,
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn an_endpoint() -> Endpoint {
        Endpoint::parse("http://h:2379", false).expect("an endpoint")
    }

    fn refused(fault: EtcdFault) -> Error {
        let message = String::from("etcdserver: …");
        Error::Etcd { endpoint: an_endpoint(), call: "Range", fault, message }
    }

    fn unreachable() -> Error {
        Error::Unreachable { endpoint: an_endpoint(), fault: DialFault::Refused }
    }

    #[test]
    fn errors_are_classified_for_retry() {
        let denied = refused(EtcdFault::PermissionDenied);
        for (error, want) in [
            (unreachable(), Retry::Elsewhere),
            (refused(EtcdFault::NoLeader), Retry::Elsewhere),
            (refused(EtcdFault::TooManyRequests), Retry::Later),
            (denied.clone(), Retry::Never),
            (Error::NoEndpoints, Retry::Never),
            (Error::AllFailed { failures: vec![unreachable(), denied.clone()] }, Retry::Later),
            (Error::AllFailed { failures: vec![denied.clone()] }, Retry::Never),
        ] {
            assert_eq!(error.retry(), want, "{error}");
        }
    }

    #[test]
    fn write_fails_over_only_if_it_was_not_executed() {
        let lost = |call| Error::Lost { endpoint: an_endpoint(), call, cause: String::new() };
        for (error, want) in [
            (unreachable(), true),
            (refused(EtcdFault::LearnerCannot), true),
            (refused(EtcdFault::TimedOut), false),
            (lost("Put"), false),
            (lost("Authenticate"), true),
        ] {
            assert_eq!(error.was_not_executed(), want, "{error}");
            assert!(error.may_succeed_on_another_member(), "{error}");
        }
    }

    #[test]
    fn every_failure_is_listed() {
        let error = Error::AllFailed {
            failures: vec![unreachable(), refused(EtcdFault::PermissionDenied)],
        };
        assert_eq!(
            error.to_string(),
            "the request failed on every endpoint:\n  cannot connect to http://h:2379: connection \
             refused\n  http://h:2379 rejected the Range request: permission denied"
        );
    }
}
