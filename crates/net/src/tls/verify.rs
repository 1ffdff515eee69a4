//! The verifier that rustls calls during a handshake.

use std::sync::{Arc, OnceLock};

use rustls::client::WantsClientCert;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::verify_tls13_signature_with_raw_key;
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::{CertificateError, DigitallySignedStruct, Error, PeerMisbehaved, SignatureScheme};
use rustls::{ClientConfig, ConfigBuilder};

use super::algorithms::{ALGORITHMS, is_signed};
use super::authorities::Authorities;
use super::certificate::{parse, unsupported_key};
use super::trust::unsupported;

/// Verifies servers, and keeps the first certificate for the error message: rustls forgets a
/// certificate that it refused.
#[derive(Debug)]
pub struct Verifier {
    /// `None` accepts every certificate.
    authorities: Option<Authorities>,
    presented: OnceLock<CertificateDer<'static>>,
}

impl Verifier {
    /// Accepts the certificates that `authorities` trust.
    pub fn new(authorities: Authorities) -> Self {
        Self { authorities: Some(authorities), presented: OnceLock::new() }
    }

    /// Accepts every certificate. The server must still prove that it holds the key.
    pub fn insecure() -> Self {
        Self { authorities: None, presented: OnceLock::new() }
    }

    /// The certificate of the first handshake, if it came that far.
    pub fn presented(&self) -> Option<&CertificateDer<'static>> {
        self.presented.get()
    }

    /// Starts a TLS configuration with this verifier. The process's default provider is not used.
    pub fn into_config(self) -> ConfigBuilder<ClientConfig, WantsClientCert> {
        ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .with_safe_default_protocol_versions()
            .expect("ring supports TLS 1.2 and TLS 1.3")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(self))
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.presented.get_or_init(|| end_entity.clone().into_owned());
        if let Some(algorithm) = unsupported_key(&parse(end_entity)?) {
            return Err(unsupported(algorithm));
        }
        if let Some(authorities) = &self.authorities {
            authorities.check(|trust| trust.verify(end_entity, intermediates, server_name, now))?;
        }
        Ok(ServerCertVerified::assertion())
    }

    // rustls's own function for this cannot read a version 1 certificate.
    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let (_, algorithms) = ALGORITHMS
            .mapping
            .iter()
            .find(|(scheme, _)| *scheme == dss.scheme)
            .ok_or(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme)?;
        if is_signed(algorithms, parse(cert)?.public_key().raw, message, dss.signature()) {
            Ok(HandshakeSignatureValid::assertion())
        } else {
            Err(CertificateError::BadSignature.into())
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let certificate = parse(cert)?;
        let key = SubjectPublicKeyInfoDer::from(certificate.public_key().raw);
        verify_tls13_signature_with_raw_key(message, &key, dss, &ALGORITHMS)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ALGORITHMS.supported_schemes()
    }
}
