//! etcd's own errors, recognised by the message of their gRPC status.

use super::Retry;

/// A reason that etcd gives for refusing a call.
///
/// The texts are those of etcd's `api/v3rpc/rpctypes/error.go`, 3.4 to 3.7, and of `auth/store.go`,
/// whose errors the maintenance calls of older servers return unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, thiserror::Error)]
#[non_exhaustive]
pub enum EtcdFault {
    /// The requested revision has been compacted.
    #[error("the required revision has been compacted")]
    Compacted,
    /// The requested revision is a future revision.
    #[error("the required revision is a future revision: the cluster has not reached it yet")]
    FutureRevision,
    /// The cluster has no leader, or the member cannot reach it.
    #[error("the cluster has no leader")]
    NoLeader,
    /// The request must be sent to the leader.
    #[error("the member is not the leader")]
    NotLeader,
    /// The leader changed during the request.
    #[error("the leader changed during the request")]
    LeaderChanged,
    /// The request timed out inside the cluster, usually while waiting for raft.
    #[error("the request timed out inside the etcd cluster")]
    TimedOut,
    /// The member is stopping.
    #[error("the etcd member is shutting down")]
    Stopped,
    /// Too few members are healthy.
    #[error("the cluster is unhealthy")]
    Unhealthy,
    /// The cluster does not support the request: it is still starting, or its version is too old.
    #[error(
        "the cluster does not support this request (etcd is still starting, or its version is too \
         old)"
    )]
    NotCapable,
    /// The cluster has a CORRUPT alarm: a member's data differs from that of the others.
    #[error("the cluster has an active CORRUPT alarm")]
    Corrupt,
    /// The database has reached its quota.
    #[error("database space exceeded: the database has reached its quota")]
    NoSpace,
    /// The member is overloaded.
    #[error("too many requests: the member is overloaded")]
    TooManyRequests,
    /// The request exceeds `--max-request-bytes`.
    #[error("the request is too large (etcd's --max-request-bytes)")]
    RequestTooLarge,
    /// The transaction exceeds `--max-txn-ops`.
    #[error("the transaction has too many operations (etcd's --max-txn-ops)")]
    TooManyOps,
    /// One key is changed twice in a transaction.
    #[error("the transaction modifies the same key twice")]
    DuplicateKey,
    /// The key is empty.
    #[error("the request has an empty key")]
    EmptyKey,
    /// The user name or the password is wrong.
    #[error("authentication failed: invalid user name or password")]
    AuthFailed,
    /// Authentication is off.
    #[error("authentication is not enabled")]
    AuthNotEnabled,
    /// The user lacks the permission. Maintenance requests require the root role.
    #[error("permission denied")]
    PermissionDenied,
    /// The token has expired or is not known.
    #[error("the authentication token is invalid or has expired")]
    InvalidAuthToken,
    /// Users or roles have changed since the token was issued.
    #[error("the authentication token is outdated, because users or roles have changed")]
    AuthRevisionOld,
    /// Authentication is on, and the request names no user.
    #[error("authentication is enabled, but no user was given")]
    UserEmpty,
    /// The user exists already.
    #[error("the user already exists")]
    UserExists,
    /// There is no such user.
    #[error("user not found")]
    UserNotFound,
    /// The role exists already.
    #[error("the role already exists")]
    RoleExists,
    /// There is no such role.
    #[error("role not found")]
    RoleNotFound,
    /// Authentication cannot be enabled without a user called root that has the root role.
    #[error("authentication requires a user named root that has the root role")]
    NoRoot,
    /// There is no such member.
    #[error("member not found")]
    MemberNotFound,
    /// The member exists already.
    #[error("the member already exists")]
    MemberExists,
    /// Another member has this peer URL.
    #[error("another member already uses this peer URL")]
    PeerUrlExists,
    /// A peer URL is invalid.
    #[error("a peer URL is invalid")]
    BadPeerUrls,
    /// The change would leave too few started members for a quorum.
    #[error("this membership change would leave too few started members for a quorum")]
    TooFewStarted,
    /// The member is not a learner.
    #[error("the member is not a learner")]
    NotLearner,
    /// The learner has not caught up with the leader yet.
    #[error("the learner has not caught up with the leader yet")]
    LearnerNotReady,
    /// The cluster already has the maximum number of learners.
    #[error("the cluster has too many learners")]
    TooManyLearners,
    /// A learner does not serve this request.
    #[error("the member is a learner, and learners do not serve this request")]
    LearnerCannot,
    /// The member cannot become the leader.
    #[error("leadership cannot be transferred to this member")]
    BadTransferee,
    /// There is no such lease.
    #[error("lease not found")]
    LeaseNotFound,
    /// The lease exists already.
    #[error("the lease already exists")]
    LeaseExists,
    /// The lease's TTL exceeds etcd's maximum.
    #[error("the lease TTL is too large")]
    LeaseTtlTooLarge,
    /// The server cancelled the request.
    #[error("the etcd server canceled the request")]
    Canceled,
}

impl EtcdFault {
    /// Recognises the message of a gRPC status, or the cancel reason of a watch.
    pub(crate) fn from_message(message: &str) -> Option<Self> {
        // A cancelled watch quotes a whole status: "rpc error: code = … desc = etcdserver: …".
        let text = message.rsplit_once("desc = ").map_or(message, |(_, text)| text);
        let text = ["etcdserver: ", "auth: "]
            .into_iter()
            .find_map(|source| text.strip_prefix(source))
            .unwrap_or(text);
        KNOWN.iter().find(|(known, _)| *known == text).map(|(_, fault)| *fault)
    }

    pub(super) fn retry(self) -> Retry {
        match self {
            Self::NoLeader
            | Self::LeaderChanged
            | Self::TimedOut
            | Self::Stopped
            | Self::Unhealthy
            | Self::NotLeader
            | Self::LearnerCannot => Retry::Elsewhere,
            Self::TooManyRequests
            | Self::NotCapable
            | Self::AuthRevisionOld
            | Self::InvalidAuthToken
            | Self::LearnerNotReady
            | Self::Canceled => Retry::Later,
            _ => Retry::Never,
        }
    }
}

const KNOWN: &[(&str, EtcdFault)] = &[
    ("mvcc: required revision has been compacted", EtcdFault::Compacted),
    ("mvcc: required revision is a future revision", EtcdFault::FutureRevision),
    ("no leader", EtcdFault::NoLeader),
    ("not leader", EtcdFault::NotLeader),
    ("leader changed", EtcdFault::LeaderChanged),
    ("request timed out", EtcdFault::TimedOut),
    ("request timed out, possibly due to previous leader failure", EtcdFault::TimedOut),
    ("request timed out, possibly due to connection lost", EtcdFault::TimedOut),
    ("request timed out, waiting for the applied index took too long", EtcdFault::TimedOut),
    ("context deadline exceeded", EtcdFault::TimedOut),
    ("server stopped", EtcdFault::Stopped),
    ("unhealthy cluster", EtcdFault::Unhealthy),
    ("not capable", EtcdFault::NotCapable),
    ("corrupt cluster", EtcdFault::Corrupt),
    ("mvcc: database space exceeded", EtcdFault::NoSpace),
    ("too many requests", EtcdFault::TooManyRequests),
    ("request is too large", EtcdFault::RequestTooLarge),
    ("too many operations in txn request", EtcdFault::TooManyOps),
    ("duplicate key given in txn request", EtcdFault::DuplicateKey),
    ("key is not provided", EtcdFault::EmptyKey),
    ("authentication failed, invalid user ID or password", EtcdFault::AuthFailed),
    ("authentication failed, password was given for no password user", EtcdFault::AuthFailed),
    ("authentication is not enabled", EtcdFault::AuthNotEnabled),
    ("permission denied", EtcdFault::PermissionDenied),
    ("invalid auth token", EtcdFault::InvalidAuthToken),
    ("revision of auth store is old", EtcdFault::AuthRevisionOld),
    ("revision in header is old", EtcdFault::AuthRevisionOld),
    ("user name is empty", EtcdFault::UserEmpty),
    ("user name already exists", EtcdFault::UserExists),
    ("user already exists", EtcdFault::UserExists),
    ("user name not found", EtcdFault::UserNotFound),
    ("user not found", EtcdFault::UserNotFound),
    ("role name already exists", EtcdFault::RoleExists),
    ("role already exists", EtcdFault::RoleExists),
    ("role name not found", EtcdFault::RoleNotFound),
    ("role not found", EtcdFault::RoleNotFound),
    ("root user does not exist", EtcdFault::NoRoot),
    ("root user does not have root role", EtcdFault::NoRoot),
    ("member not found", EtcdFault::MemberNotFound),
    ("member ID already exist", EtcdFault::MemberExists),
    ("Peer URLs already exists", EtcdFault::PeerUrlExists),
    ("given member URLs are invalid", EtcdFault::BadPeerUrls),
    ("re-configuration failed due to not enough started members", EtcdFault::TooFewStarted),
    ("can only promote a learner member", EtcdFault::NotLearner),
    ("can only promote a learner member which is in sync with leader", EtcdFault::LearnerNotReady),
    ("too many learner members in cluster", EtcdFault::TooManyLearners),
    ("rpc not supported for learner", EtcdFault::LearnerCannot),
    ("bad leader transferee", EtcdFault::BadTransferee),
    ("requested lease not found", EtcdFault::LeaseNotFound),
    ("lease already exists", EtcdFault::LeaseExists),
    ("too large lease TTL", EtcdFault::LeaseTtlTooLarge),
    ("watch canceled", EtcdFault::Canceled),
    ("request canceled", EtcdFault::Canceled),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_of_every_server_are_recognised() {
        for (message, want) in [
            ("etcdserver: mvcc: required revision has been compacted", Some(EtcdFault::Compacted)),
            ("etcdserver: invalid auth token", Some(EtcdFault::InvalidAuthToken)),
            ("auth: permission denied", Some(EtcdFault::PermissionDenied)),
            (
                "rpc error: code = PermissionDenied desc = etcdserver: permission denied",
                Some(EtcdFault::PermissionDenied),
            ),
            ("etcdserver: no such thing", None),
            ("", None),
        ] {
            assert_eq!(EtcdFault::from_message(message), want, "{message}");
        }
    }

    #[test]
    fn known_messages_are_unique() {
        for (index, (text, _)) in KNOWN.iter().enumerate() {
            assert!(KNOWN[..index].iter().all(|(other, _)| other != text), "{text}");
        }
    }
}
