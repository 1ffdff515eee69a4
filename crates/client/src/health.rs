//! Health probes of one member: a linearizable read, its certificate and its clock.

use http::header;
use tokio::time::timeout;

use crate::error::{Error, EtcdFault};
use crate::http_api::{VERSION_PATH, is_proxy_response};
use crate::kv::Header;
use crate::member::Member;
use crate::proto::etcdserverpb as pb;

/// The key that etcdctl's `endpoint health` reads. It does not have to exist.
const HEALTH: &[u8] = b"health";

/// What a new HTTP connection reveals about a member.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Introduction {
    /// The member's server certificate in DER format, or `None` without TLS.
    pub certificate: Option<Vec<u8>>,
    /// The member's clock, from the `Date` header of its HTTP response (RFC 9110, 6.6.1). `None` if
    /// there was no response, or it had no such header.
    pub date: Option<String>,
    /// Whether the HTTP answer is that of a gRPC proxy, and not of a member.
    pub is_proxy: bool,
}

impl Member {
    /// Performs a linearizable read, which succeeds only if the member has a leader with a quorum.
    ///
    /// A denied permission counts as success. So does a wrong password, because etcd performs a
    /// linearizable read before it checks the password (`Authenticate` in
    /// `server/etcdserver/v3_server.go`).
    ///
    /// # Errors
    /// [`Error::Deadline`] if there is no quorum, or any other request error.
    pub async fn read_as_of_now(&self) -> Result<(), Error> {
        self.linearizable_header().await.map(drop)
    }

    /// Like [`Member::read_as_of_now`], but returns the response header if the user may read.
    ///
    /// # Errors
    /// Those of [`Member::read_as_of_now`].
    pub async fn linearizable_header(&self) -> Result<Option<Header>, Error> {
        let request =
            pb::RangeRequest { key: HEALTH.into(), keys_only: true, ..Default::default() };
        match self.call(&pb::RANGE, request).await {
            Err(Error::Etcd {
                fault: EtcdFault::PermissionDenied | EtcdFault::UserEmpty | EtcdFault::AuthFailed,
                ..
            }) => Ok(None),
            answer => answer.map(|answer| Some(answer.header.into())),
        }
    }

    /// Gets the member's certificate and clock over a separate connection. Takes at most the dial
    /// timeout plus the command timeout.
    ///
    /// # Errors
    /// The connection cannot be opened.
    pub async fn introduction(&self) -> Result<Introduction, Error> {
        let (wire, certificate) = self.connector().introduction().await?;
        let response = timeout(self.timeouts().command, self.get(wire, VERSION_PATH, 0)).await;
        let response = response.ok().flatten();
        let date = response.as_ref().and_then(|response| {
            Some(response.headers().get(header::DATE)?.to_str().ok()?.to_owned())
        });
        let is_proxy = response.as_ref().is_some_and(is_proxy_response);
        Ok(Introduction { certificate, date, is_proxy })
    }
}
