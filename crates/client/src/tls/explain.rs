//! Converts rustls errors into faults that an administrator can act on.

use rekindle_net::tls::{describe, in_words, parse, unsupported_signature};
use rustls::{AlertDescription, CertificateError, Error};

use super::{Tls, Verifier};
use crate::error::{CertificateSummary, TlsFault, UnsupportedAlgorithm};

/// Why a handshake failed.
pub(crate) fn handshake_fault(
    error: &Error,
    tls: &Tls,
    seen: &Verifier,
    server_name: &str,
) -> TlsFault {
    let presented = seen.presented().and_then(|der| CertificateSummary::from_der(der));
    match error {
        Error::InvalidCertificate(reason) => certificate_fault(reason, tls, presented, server_name),
        // Before its certificate, a server can only object to what the client offers.
        Error::AlertReceived(
            AlertDescription::HandshakeFailure
            | AlertDescription::InsufficientSecurity
            | AlertDescription::ProtocolVersion,
        )
        | Error::PeerIncompatible(_)
            if seen.presented().is_none() =>
        {
            TlsFault::NothingInCommon
        }
        // In TLS 1.2, newer versions of Go answer a missing client certificate in this way.
        Error::AlertReceived(AlertDescription::HandshakeFailure) if tls.identity.is_none() => {
            TlsFault::ClientCertificateWanted
        }
        other => session_fault(other, tls),
    }
}

/// Why a TLS session failed, possibly after its handshake seemed complete. In TLS 1.3, the server
/// checks the client certificate only after the client has finished the handshake.
pub(crate) fn session_fault(error: &Error, tls: &Tls) -> TlsFault {
    use AlertDescription as Alert;
    let Error::AlertReceived(alert) = error else {
        return TlsFault::Other(error.to_string());
    };
    let about_our_certificate = matches!(
        alert,
        Alert::BadCertificate
            | Alert::UnsupportedCertificate
            | Alert::CertificateRevoked
            | Alert::CertificateExpired
            | Alert::CertificateUnknown
            | Alert::UnknownCA
            | Alert::AccessDenied
            | Alert::CertificateRequired
    );
    match &tls.identity {
        _ if !about_our_certificate => {
            TlsFault::Other(format!("the server ended the TLS session: {}", in_words(alert)))
        }
        // TLS 1.2 has no alert for a missing certificate; Go sends "bad certificate".
        None => TlsFault::ClientCertificateWanted,
        Some((cert, der)) => TlsFault::ClientCertificateRefused {
            cert: cert.clone(),
            presented: CertificateSummary::from_der(der),
            alert: match parse(der).ok().as_ref().and_then(unsupported_signature) {
                Some(algorithm) => format!("{}; {algorithm}", in_words(alert)),
                None => in_words(alert),
            },
        },
    }
}

fn certificate_fault(
    reason: &CertificateError,
    tls: &Tls,
    presented: Option<CertificateSummary>,
    server_name: &str,
) -> TlsFault {
    use CertificateError as Reason;
    match reason {
        Reason::UnknownIssuer => TlsFault::UnknownAuthority {
            presented,
            ca_file: tls.ca_file.clone(),
            // The system has too many CAs to list them.
            trusted: match (&tls.ca_file, &tls.trust) {
                (Some(_), Some(trust)) => trust.names(),
                _ => Vec::new(),
            },
        },
        Reason::Expired | Reason::ExpiredContext { .. } => TlsFault::Expired { presented },
        Reason::NotValidYet | Reason::NotValidYetContext { .. } => {
            TlsFault::NotYetValid { presented }
        }
        Reason::NotValidForName | Reason::NotValidForNameContext { .. } => TlsFault::WrongName {
            wanted: server_name.to_owned(),
            presented: presented.map(|summary| summary.names).unwrap_or_default(),
        },
        other => match UnsupportedAlgorithm::of(other) {
            Some(algorithm) => TlsFault::Unsupported(algorithm.clone()),
            None => TlsFault::BadCertificate { presented, reason: describe(other) },
        },
    }
}
