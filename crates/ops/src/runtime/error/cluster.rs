//! Maps errors of the etcd client and of continuous backup to exit codes and remedies.

use super::{Failure, FailureKind, suggest};
use rekindle_capture::Error as CaptureError;
use rekindle_client::{DialFault, Error, EtcdFault, FileFault, FileRole, TlsFault};
use rekindle_os::advice;
use rekindle_os::advice::Advice;
use rekindle_os::command::ShellCommand;
use rekindle_protocol::exit::Code;

impl From<CaptureError> for Failure {
    fn from(error: CaptureError) -> Self {
        match error {
            CaptureError::Cluster(error) => explain(error),
            CaptureError::Archive(error) => error.into(),
            CaptureError::MixedClusters(error) => Self::usage(error.to_string()),
            CaptureError::Stopped => Self::interrupted(),
            error => Self::new(Code::Failed, error.to_string()),
        }
    }
}

/// Converts a client error into a failure with an exit code and a remedy.
pub fn explain(error: Error) -> Failure {
    let failure = Failure::new(exit_code(&error), error.to_string());
    let kind = kind(&error).unwrap_or(failure.kind);
    let failure = failure.of_kind(kind);
    match remedy(&error) {
        Some(remedy) => failure.remedy(remedy),
        None => failure,
    }
}

fn exit_code(error: &Error) -> Code {
    match error {
        Error::Endpoint { .. }
        | Error::NoEndpoints
        | Error::NoPassword { .. }
        | Error::PeerPort { .. }
        | Error::HalfIdentity { .. } => Code::Usage,
        error if error.is_transient() && !error.is_refused_by_learners() => Code::Transient,
        _ => Code::Failed,
    }
}

fn kind(error: &Error) -> Option<FailureKind> {
    use EtcdFault::{AuthFailed, PermissionDenied, UserEmpty};
    match error {
        Error::Unreachable { .. } => Some(FailureKind::EtcdUnreachable),
        Error::Tls { .. } => Some(FailureKind::EtcdTls),
        Error::Deadline { .. } => Some(FailureKind::EtcdTimeout),
        Error::Etcd { fault: AuthFailed | PermissionDenied | UserEmpty, .. } => {
            Some(FailureKind::EtcdDenied)
        }
        // The kind belongs to the failure that provides the remedy.
        Error::AllFailed { failures } => {
            failures.iter().find(|error| remedy(error).is_some()).and_then(kind)
        }
        _ => None,
    }
}

fn remedy(error: &Error) -> Option<Advice> {
    let text = match error {
        error if error.is_refused_by_learners() => {
            "add the client URL of a voting member to --endpoints. A learner serves only its status, \
             snapshots and serializable reads, and accepts no --user"
        }
        Error::Endpoint { .. } | Error::NoEndpoints => {
            "set --endpoints in the same format as for etcdctl, for example https://10.0.0.1:2379"
        }
        Error::PeerPort { .. } => {
            "use the member's client URL in --endpoints; its port is usually 2379"
        }
        Error::NoPassword { .. } => "use --user NAME:PASSWORD, or set ETCDCTL_PASSWORD",
        Error::HalfIdentity { .. } => "set both --cert and --key, or neither",
        Error::KeyMismatch { .. } => "set --key to the private key of the certificate in --cert",
        Error::File { fault: FileFault::Unsupported(algorithm), .. } => algorithm.remedy(),
        Error::File { fault: FileFault::EncryptedKey, path, .. } => {
            let script = r#"umask 077; openssl pkey -in "$1" -out decrypted.key"#;
            let decrypt =
                ShellCommand::new("sh").args(["-c", script, "sh"]).location(path.display());
            let decrypt = decrypt.purpose("decrypt the key");
            return Some(advice!(
                "decrypt the key with ",
                decrypt,
                ", and set --key to decrypted.key"
            ));
        }
        Error::File { role, .. } => {
            let flag = tls_file_flag(*role);
            return Some(format!(
                "check that {flag} names a PEM file that the current user can read (with kubeadm, \
                 the files are in /etc/kubernetes/pki/etcd and only root can read them)"
            ).into());
        }
        Error::Unreachable { fault, .. } => dial_remedy(fault),
        Error::Tls { fault, .. } => return tls_remedy(fault).map(Advice::from),
        Error::Etcd { fault: EtcdFault::NoLeader | EtcdFault::TimedOut, .. } => {
            return Some(advice!(
                "the cluster has no leader; check the members with ",
                suggest::check_cluster(),
                ". To save the data of one member anyway, run ",
                suggest::save_without_quorum()
            ));
        }
        Error::Etcd { fault, .. } => return etcd_remedy(*fault).map(Advice::from),
        Error::Stalled { .. } => {
            "try one of these:\n  - Check the member's disk and network.\n  - Increase \
             --stall-timeout.\n  - Add other members to --endpoints"
        }
        Error::Deadline { .. } => {
            return Some(advice!(
                "check that the cluster has a leader: ",
                suggest::check_cluster(),
                "\n  - If it has a leader, increase --command-timeout.\
                 \n  - If it has none, you can save the data of one member with ",
                suggest::save_without_quorum()
            ));
        }
        Error::AllFailed { failures } => return failures.iter().find_map(remedy),
        _ => return None,
    };
    Some(text.into())
}

fn tls_file_flag(role: FileRole) -> &'static str {
    match role {
        FileRole::CaCert => "--cacert",
        FileRole::Cert => "--cert",
        FileRole::Key => "--key",
    }
}

fn dial_remedy(fault: &DialFault) -> &'static str {
    match fault {
        DialFault::UnknownHost { .. } => "check the host name in --endpoints",
        DialFault::Refused => {
            "check the address and port in --endpoints, and that etcd is running on that host"
        }
        DialFault::TimedOut(_) => {
            "check the address in --endpoints, the firewall rules, and that etcd is running on \
             that host"
        }
        _ => "check --endpoints and the network connection",
    }
}

fn tls_remedy(fault: &TlsFault) -> Option<&'static str> {
    Some(match fault {
        TlsFault::UnknownAuthority { .. } => {
            "set --cacert to the CA certificate that signed the server's certificate (kubeadm: \
             /etc/kubernetes/pki/etcd/ca.crt)"
        }
        TlsFault::Expired { .. } => {
            "check this host's clock.\n  - If the clock is wrong, correct it.\n  - Otherwise, renew \
             the server's certificate (kubeadm certs renew etcd-server)"
        }
        TlsFault::NotYetValid { .. } => "correct the clock on this host or on the server",
        TlsFault::WrongName { presented, .. } if presented.is_empty() => {
            "reissue the server's certificate with its host names and addresses as subject \
             alternative names (subjectAltName in openssl; kubeadm: `kubeadm certs renew \
             etcd-server`)"
        }
        TlsFault::Unsupported(algorithm) => algorithm.remedy(),
        TlsFault::NothingInCommon => {
            "add TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256 and TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256 \
             to etcd's --cipher-suites, or reissue the server's certificate if it has a P-224 key"
        }
        TlsFault::WrongName { .. } => {
            "use a host name or IP address from the server's certificate in --endpoints, or \
             reissue the certificate to include this address"
        }
        TlsFault::ClientCertificateWanted => {
            "set --cert and --key to a client certificate and its key (kubeadm: \
             /etc/kubernetes/pki/etcd/healthcheck-client.crt and .key)"
        }
        TlsFault::ClientCertificateRefused { .. } => {
            "set --cert and --key to a client certificate that has not expired and is signed by a \
             CA that the server trusts"
        }
        TlsFault::PeerIsPlain => "use http:// in --endpoints, because the server does not use TLS",
        TlsFault::PeerIsTls => "use https:// in --endpoints, because the server requires TLS",
        _ => return None,
    })
}

fn etcd_remedy(fault: EtcdFault) -> Option<&'static str> {
    Some(match fault {
        EtcdFault::AuthFailed => "check --user and --password",
        EtcdFault::PermissionDenied => {
            "snapshots need the root role. Do one of these:\n  - Use an etcd user who has this \
             role.\n  - Grant the role to your user: etcdctl user grant-role NAME root"
        }
        EtcdFault::UserEmpty => {
            "authentication is enabled. Set --user, or set --cert and --key to the client \
             certificate of an etcd user"
        }
        _ => return None,
    })
}
