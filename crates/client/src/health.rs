//! What a member shows of itself beside its status: whether a quorum is behind it, whom it knows, its certificate and its
//! clock.

use http::header;
use tokio::time::timeout;

use crate::error::{Error, EtcdFault};
use crate::http_api::{VERSION_PATH, is_proxy_response};
use crate::member::Member;
use crate::membership::MemberList;
use crate::proto::etcdserverpb as pb;

/// A key that need not be there, as etcdctl's `endpoint health` asks for it.
const HEALTH: &[u8] = b"health";

/// How a member introduces itself.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Introduction {
    /// The member's server certificate in DER format, or `None` without TLS.
    pub certificate: Option<Vec<u8>>,
    /// Its clock, as the `Date` of an HTTP answer has it (RFC 9110, 6.6.1); none where it answers none.
    pub date: Option<String>,
    /// Whether the HTTP answer is that of a gRPC proxy, and not of a member.
    pub is_proxy: bool,
}

impl Member {
    /// Reads as of now: the member answers only with a leader, and a quorum behind that. That the user may not read
    /// what was asked for is an answer, too; so is that the password is wrong, for etcd reads as of now before it looks at that
    /// (`Authenticate` in `server/etcdserver/v3_server.go`).
    ///
    /// # Errors
    /// [`Error::Deadline`] without a quorum; those of any call.
    pub async fn read_as_of_now(&self) -> Result<(), Error> {
        let request =
            pb::RangeRequest { key: HEALTH.into(), keys_only: true, ..Default::default() };
        match self.call(&pb::RANGE, request).await {
            Err(Error::Etcd {
                fault: EtcdFault::PermissionDenied | EtcdFault::UserEmpty | EtcdFault::AuthFailed,
                ..
            }) => Ok(()),
            answer => answer.map(|_| ()),
        }
    }

    /// The members that this one knows, be they right or not: it is asked where there is no quorum to ask.
    ///
    /// # Errors
    /// Those of any call.
    pub async fn members_known(&self) -> Result<MemberList, Error> {
        let request = pb::MemberListRequest { linearizable: false };
        Ok(self.call(&pb::MEMBER_LIST, request).await?.into())
    }

    /// Has it introduce itself, on a connection of its own, within the times of a dial and a command.
    ///
    /// # Errors
    /// No connection comes about.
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
