//! The certificate authorities (CAs) that a client trusts, kept up to date with their files.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, io};

use parking_lot::Mutex;
use rekindle_os::reload::Reloading;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{CertificateError, Error};

use super::reason::INVALID_CERTIFICATE;
use super::trust::Trust;

/// CA certificates in PEM, and the file that they were read from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CaBundle {
    pem: Vec<u8>,
    path: Option<PathBuf>,
}

/// The reason why a [`CaBundle`] cannot be used. It never quotes the file, which may contain a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidBundle(&'static str);

impl From<Vec<u8>> for CaBundle {
    fn from(pem: Vec<u8>) -> Self {
        Self { pem, path: None }
    }
}

impl CaBundle {
    /// Reads a CA file. A client that trusts the bundle reads the file again for each connection.
    ///
    /// # Errors
    /// The file cannot be read, or is too large.
    pub fn read(path: &Path) -> io::Result<Self> {
        Ok(Self { pem: rekindle_os::fs::read_small(path)?, path: Some(path.to_owned()) })
    }

    /// The certificates in PEM.
    pub fn pem(&self) -> &[u8] {
        &self.pem
    }

    fn parse(&self) -> Result<Arc<Trust>, InvalidBundle> {
        let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&self.pem).collect();
        let certificates = certificates.map_err(|_| InvalidBundle("the file is not valid PEM"))?;
        if certificates.is_empty() {
            return Err(InvalidBundle("the file contains no PEM certificate"));
        }
        Trust::new(certificates).map(Arc::new).ok_or(InvalidBundle(INVALID_CERTIFICATE))
    }
}

/// The user's CAs, the system's, or both.
pub struct Authorities {
    own: Option<OwnAuthorities>,
    /// `None` if the system's CAs are not trusted. They are read on first use.
    system: Option<Mutex<Option<Trust>>>,
}

enum OwnAuthorities {
    Fixed(Arc<Trust>),
    File(PathBuf, Reloading<Arc<Trust>>),
}

impl OwnAuthorities {
    fn current(&self) -> Result<Arc<Trust>, Error> {
        let (path, trust) = match self {
            Self::Fixed(trust) => return Ok(Arc::clone(trust)),
            Self::File(path, trust) => (path, trust),
        };
        let load = || {
            let invalid = |cause: &dyn fmt::Display| format!("{}: {cause}", path.display());
            let bundle = CaBundle::read(path).map_err(|error| invalid(&error))?;
            bundle.parse().map_err(|error| invalid(&error))
        };
        trust.get(load).map_err(Error::General)
    }
}

impl From<Arc<Trust>> for Authorities {
    fn from(trust: Arc<Trust>) -> Self {
        Self { own: Some(OwnAuthorities::Fixed(trust)), system: None }
    }
}

impl fmt::Debug for Authorities {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authorities").finish_non_exhaustive()
    }
}

impl Authorities {
    /// The system's CAs.
    pub fn system() -> Self {
        Self { own: None, system: Some(Mutex::default()) }
    }

    /// Only the CAs in `bundle`.
    ///
    /// # Errors
    /// The bundle contains no valid certificate.
    pub fn only(bundle: CaBundle) -> Result<Self, InvalidBundle> {
        let trust = bundle.parse()?;
        let Some(path) = bundle.path else { return Ok(trust.into()) };
        let trust = Reloading::new([path.clone()]).starting_with(trust);
        Ok(Self { own: Some(OwnAuthorities::File(path, trust)), system: None })
    }

    /// The system's CAs, and those in `bundle` if there is one.
    ///
    /// # Errors
    /// The bundle contains no valid certificate.
    pub fn system_and(bundle: Option<CaBundle>) -> Result<Self, InvalidBundle> {
        let own = bundle.map(Self::only).transpose()?.and_then(|only| only.own);
        Ok(Self { own, ..Self::system() })
    }

    /// Succeeds if `verify` succeeds with the user's CAs or with the system's.
    pub(super) fn check(&self, verify: impl Fn(&Trust) -> Result<(), Error>) -> Result<(), Error> {
        let unknown = Error::from(CertificateError::UnknownIssuer);
        let own = match &self.own {
            Some(own) => verify(&*own.current()?),
            None => Err(unknown.clone()),
        };
        let (Err(own_error), Some(system)) = (&own, &self.system) else { return own };
        let mut system = system.lock();
        if system.as_ref().is_some_and(|trust| verify(trust).is_ok()) {
            return Ok(());
        }
        // The system's CAs may have been updated since they were read.
        *system = Trust::of_system();
        match system.as_ref().map(verify) {
            Some(result) if result.is_ok() || *own_error == unknown => result,
            _ => own,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rekindle_testkit::certs::{Ca, Leaf};
    use rustls::pki_types::UnixTime;
    use std::fs;

    #[test]
    fn a_changed_ca_file_applies_to_the_next_connection() {
        let (old, new) = (Ca::new("old"), Ca::new("new"));
        let authorities = Authorities::only(CaBundle::read(&old.path()).unwrap()).unwrap();
        let is_trusted = |ca: &Ca| {
            let server =
                CertificateDer::from_pem_file(ca.issue("s", &Leaf::server()).cert).unwrap();
            let name = "localhost".try_into().unwrap();
            authorities.check(|trust| trust.verify(&server, &[], &name, UnixTime::now())).is_ok()
        };
        assert!(is_trusted(&old) && !is_trusted(&new));
        fs::write(old.path(), "-----BEGIN CERT").unwrap();
        assert!(is_trusted(&old), "a half-written file is ignored");
        fs::copy(new.path(), old.path()).unwrap();
        assert!(!is_trusted(&old) && is_trusted(&new));
    }
}
