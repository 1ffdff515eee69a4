//! Probes a peer URL to find out whether a member listens there, and to which cluster it belongs.

use bytes::Bytes;
use http::{Request, header};
use http_body_util::{BodyExt, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tokio::time::timeout;

use crate::config::Timeouts;
use crate::connect::Connector;
use crate::endpoint::Endpoint;
use crate::error::Error;
use crate::kv::Header;
use crate::membership::{MemberInfo, MemberList, Role};
use crate::tls::{TlsFiles, TlsSource};
use crate::wire::Wire;

/// The path at which a member serves its member list (etcd's
/// `server/etcdserver/api/etcdhttp/peer.go`).
const MEMBERS: &str = "/members";
/// The response header with the cluster ID, in hexadecimal.
const CLUSTER_ID: &str = "x-etcd-cluster-id";

/// Maximum size of the member list, in bytes.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// The result of probing a peer URL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AtPeerUrl {
    /// Nothing accepts connections at the URL.
    Unreachable,
    /// An etcd member answered.
    Cluster {
        /// The ID of the member's cluster.
        id: u64,
        /// The IDs of the members that have published their client URLs. A member does so when it
        /// first starts.
        started: Vec<u64>,
    },
    /// A server accepts connections, but its cluster is unknown for this reason.
    Unknown(String),
}

/// Probes a peer URL. Takes at most the dial timeout plus the command timeout.
///
/// `identity` has the peer certificate and key. Its CA file is ignored and the server is not
/// verified, because nothing is entrusted to the response.
///
/// # Errors
/// [`Error::Endpoint`] if `url` is invalid.
pub async fn at_peer_url(
    url: &str,
    identity: TlsFiles,
    timeouts: &Timeouts,
) -> Result<AtPeerUrl, Error> {
    let endpoint = Endpoint::parse(url, false)?;
    let files = TlsFiles { ca_cert: None, insecure_skip_verify: true, ..identity };
    let connector = Connector::new(endpoint.clone(), TlsSource::new(files), timeouts.clone());
    if !connector.accepts_connections().await {
        return Ok(AtPeerUrl::Unreachable);
    }
    let fetching = async {
        match fetch_members(&endpoint, &connector).await {
            Err(why) => Err(match connector.explain_loss().await {
                Some(better) => better.to_string(),
                None => why,
            }),
            answer => answer,
        }
    };
    let within = timeouts.command;
    let answer = timeout(within, fetching).await;
    let answer = answer.unwrap_or_else(|_| Err(format!("the request timed out after {within:?}")));
    let cluster = |(id, list): (u64, Bytes)| AtPeerUrl::Cluster { id, started: started(&list) };
    Ok(answer.map_or_else(AtPeerUrl::Unknown, cluster))
}

/// The member list that is served at a peer URL, if there is one. The server is not verified, so the
/// list is only a hint. `identity` is as for [`at_peer_url`].
pub async fn members_at_peer_url(
    url: &str,
    identity: TlsFiles,
    timeouts: &Timeouts,
) -> Option<MemberList> {
    let endpoint = Endpoint::parse(url, false).ok()?;
    let files = TlsFiles { ca_cert: None, insecure_skip_verify: true, ..identity };
    let connector = Connector::new(endpoint.clone(), TlsSource::new(files), timeouts.clone());
    let (cluster_id, list) =
        timeout(timeouts.command, fetch_members(&endpoint, &connector)).await.ok()?.ok()?;
    let members: Vec<serde_json::Value> = serde_json::from_slice(&list).ok()?;
    let urls = |list: &serde_json::Value| serde_json::from_value(list.clone()).unwrap_or_default();
    let members = members.iter().map(|member| MemberInfo {
        id: member["id"].as_u64().unwrap_or_default(),
        name: member["name"].as_str().unwrap_or_default().to_owned(),
        peer_urls: urls(&member["peerURLs"]),
        client_urls: urls(&member["clientURLs"]),
        role: if member["isLearner"] == true { Role::Learner } else { Role::Voter },
    });
    let header = Header { cluster_id, member_id: 0, revision: 0, raft_term: 0 };
    Some(MemberList { header, members: members.collect() })
}

/// Fetches the cluster ID and the JSON member list. The error is a message for the user.
async fn fetch_members(endpoint: &Endpoint, connector: &Connector) -> Result<(u64, Bytes), String> {
    request_members(endpoint, connector.connect().await.map_err(|error| error.to_string())?).await
}

/// Whether `endpoint` serves a member list, as only a peer port does.
pub(crate) async fn is_peer_port(endpoint: &Endpoint, connector: &Connector) -> bool {
    let Ok((wire, _)) = connector.introduction().await else { return false };
    request_members(endpoint, wire).await.is_ok_and(|(_, list)| list.starts_with(b"["))
}

async fn request_members(endpoint: &Endpoint, wire: Wire) -> Result<(u64, Bytes), String> {
    let failed = |error: hyper::Error| error.to_string();
    let (mut sender, connection) = http1::handshake(TokioIo::new(wire)).await.map_err(failed)?;
    let request = Request::get(MEMBERS)
        .header(header::HOST, endpoint.authority())
        .body(String::new())
        .map_err(|error| error.to_string())?;
    // The connection makes progress only while it is polled, and ends when the sender is dropped.
    let fetching = async move {
        let response = sender.send_request(request).await.map_err(failed)?;
        let id = response.headers().get(CLUSTER_ID).and_then(|value| value.to_str().ok());
        let id = id.and_then(|id| u64::from_str_radix(id, 16).ok());
        let id = id.ok_or_else(|| {
            format!("the server returned HTTP {} without an etcd cluster ID", response.status())
        })?;
        let body = Limited::new(response.into_body(), RESPONSE_BYTES_MAX).collect().await;
        Ok((id, body.map_err(|error| error.to_string())?.to_bytes()))
    };
    tokio::join!(fetching, connection).0
}

/// Returns the IDs of the members that have client URLs in a JSON member list. The result is empty
/// if the list is invalid.
fn started(list: &[u8]) -> Vec<u64> {
    let members: Vec<serde_json::Value> = serde_json::from_slice(list).unwrap_or_default();
    let has_started = |member: &&serde_json::Value| {
        member["clientURLs"].as_array().is_some_and(|urls| !urls.is_empty())
    };
    members.iter().filter(has_started).filter_map(|member| member["id"].as_u64()).collect()
}
