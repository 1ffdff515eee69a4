//! Facts that only etcd's HTTP endpoints provide. The requests are best effort, because a client
//! port may serve only gRPC.

use std::time::Duration;

use http::{Request, Response, StatusCode, header};
use http_body_util::BodyExt;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tokio::time::timeout;

use crate::maintenance::Status;
use crate::member::Member;
use crate::wire::Wire;

/// Served by every member without authentication, and not by grpc-proxy.
pub(crate) const VERSION_PATH: &str = "/version";
/// Timeout for an optional request, including its connection.
const OPTIONAL_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of bytes that are read from `/metrics`, which is usually smaller than 1 MiB.
const METRICS_BYTES_MAX: usize = 8 << 20;
/// Number of bytes of a v2 directory listing that show whether it has entries.
const V2_LISTING_BYTES: usize = 256;

/// The long operations that are running on a member's database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Activity {
    /// Whether a snapshot is being sent to a client or to another member.
    pub is_sending_snapshot: bool,
    pub is_defragmenting: bool,
}

impl Member {
    /// Whether the endpoint is `etcd grpc-proxy`. A proxy lists itself instead of the members, unless
    /// its `--advertise-client-url` is empty. `false` if there is no answer `within` the timeout.
    ///
    /// `etcd gateway` and TCP load balancers connect a client to one real member, so they do not count.
    pub async fn is_grpc_proxy(&self, within: Duration) -> bool {
        let detect = async {
            match self.known_members().await {
                Ok(list) if list.is_from_proxy() => true,
                Ok(_) => {
                    let response = self.get_optional(VERSION_PATH, 0).await;
                    response.is_some_and(|response| is_proxy_response(&response))
                }
                Err(_) => false,
            }
        };
        timeout(within, detect).await.unwrap_or(false)
    }

    /// The backend quota in bytes from `/metrics`, or 0 if the quota is disabled. `None` if the
    /// metrics are unavailable, or are not those of `member_id`, as can happen behind a load balancer.
    pub async fn quota_from_metrics(&self, member_id: u64) -> Option<u64> {
        parse_quota(&self.metrics().await?, member_id)
    }

    /// When the member's process started, as `/metrics` prints it. `None` as for
    /// [`Member::quota_from_metrics`].
    pub async fn start_time(&self, member_id: u64) -> Option<String> {
        let metrics = self.metrics().await.filter(|metrics| is_of_member(metrics, member_id))?;
        let time = metrics.lines().find_map(|it| it.strip_prefix("process_start_time_seconds "));
        time.map(str::to_owned)
    }

    /// What the member is doing, from `/metrics`. `None` as for [`Member::quota_from_metrics`].
    pub(crate) async fn activity(&self, member_id: u64) -> Option<Activity> {
        parse_activity(&self.metrics().await?, member_id)
    }

    /// The auth revision that the member has applied, from `/metrics`.
    pub(crate) async fn auth_revision(&self) -> Option<u64> {
        let metrics = self.metrics().await?;
        let value =
            metrics.lines().find_map(|line| line.strip_prefix("etcd_debugging_auth_revision "));
        // Prometheus prints large numbers with an exponent.
        Some(value?.trim().parse::<f64>().ok()? as u64)
    }

    async fn metrics(&self) -> Option<String> {
        let response = self.get_optional("/metrics", METRICS_BYTES_MAX).await?;
        Some(String::from_utf8_lossy(response.body()).into_owned())
    }

    /// Whether the member, whose status is `status`, serves the v2 API and has keys in the v2 store.
    /// `false` after any error. etcd 3.6 removed that API.
    pub async fn has_v2_keys(&self, status: &Status) -> bool {
        if !["3.4.", "3.5."].iter().any(|minor| status.version.starts_with(minor)) {
            return false;
        }
        self.get_optional("/v2/keys", V2_LISTING_BYTES).await.is_some_and(|response| {
            response.status().is_success()
                && String::from_utf8_lossy(response.body()).contains(r#""nodes":[{"#)
        })
    }

    async fn get_optional(&self, path: &str, body_bytes: usize) -> Option<Response<Vec<u8>>> {
        let request = async {
            let (wire, _) = self.connector().introduction().await.ok()?;
            self.get(wire, path, body_bytes).await
        };
        timeout(OPTIONAL_TIMEOUT, request).await.ok().flatten()
    }

    /// Sends an HTTP/1.1 GET request. Stops reading the body once it has `body_bytes` bytes.
    pub(crate) async fn get(
        &self,
        wire: Wire,
        path: &str,
        body_bytes: usize,
    ) -> Option<Response<Vec<u8>>> {
        let (mut sender, connection) = http1::handshake(TokioIo::new(wire)).await.ok()?;
        let request = Request::get(path).header(header::HOST, self.endpoint().authority());
        let request = request.body(String::new()).ok()?;
        // The connection makes progress only while it is polled, and ends when the sender is dropped.
        let response = async move {
            let (head, mut stream) = sender.send_request(request).await.ok()?.into_parts();
            let mut body = Vec::new();
            while body.len() < body_bytes
                && let Some(frame) = stream.frame().await
            {
                body.extend(frame.ok()?.into_data().unwrap_or_default());
            }
            Some(Response::from_parts(head, body))
        };
        tokio::join!(response, connection).0
    }
}

/// Whether the response to a request for [`VERSION_PATH`] comes from a proxy.
pub(crate) fn is_proxy_response(response: &Response<Vec<u8>>) -> bool {
    response.status() == StatusCode::NOT_FOUND
}

fn is_of_member(metrics: &str, member_id: u64) -> bool {
    metrics.contains(&format!("etcd_server_id{{server_id=\"{member_id:x}\"}}"))
}

fn parse_activity(metrics: &str, member_id: u64) -> Option<Activity> {
    let sum = |name: &str, label: &str| -> f64 {
        let series = metrics.lines().filter(|line| line.starts_with(name) && line.contains(label));
        series.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum()
    };
    let is_running = |method: &str| {
        let label = format!("grpc_method=\"{method}\"");
        sum("grpc_server_started_total{", &label) > sum("grpc_server_handled_total{", &label)
    };
    is_of_member(metrics, member_id).then(|| Activity {
        is_sending_snapshot: is_running("Snapshot")
            || sum("etcd_network_snapshot_send_inflights_total{", "") > 0.0,
        is_defragmenting: is_running("Defragment"),
    })
}

fn parse_quota(metrics: &str, member_id: u64) -> Option<u64> {
    if !is_of_member(metrics, member_id) {
        return None;
    }
    let value = |name: &str| metrics.lines().find_map(|line| line.strip_prefix(name));
    // Prometheus prints a float, such as 2.147483648e+09.
    let bytes: f64 = value("etcd_server_quota_backend_bytes ")?.trim().parse().ok()?;
    if bytes < 0.0 {
        return Some(0);
    }
    format!("{bytes:.0}").parse().ok().filter(|bytes| *bytes > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_running_snapshots_and_defragmentations() {
        let started = |method: &str, count: u32| {
            format!("grpc_server_started_total{{grpc_method=\"{method}\"}} {count}\n")
        };
        let handled = |method: &str, code: &str| {
            format!(
                "grpc_server_handled_total{{grpc_code=\"{code}\",grpc_method=\"{method}\"}} 1\n"
            )
        };
        let to_peer = |count: u32| {
            format!("etcd_network_snapshot_send_inflights_total{{To=\"c\"}} {count}\n")
        };
        let ended = [handled("Snapshot", "OK"), handled("Snapshot", "Unknown")].concat();
        for (series, is_sending_snapshot, is_defragmenting) in [
            (vec![], false, false),
            (vec![started("Snapshot", 2), ended.clone(), started("Watch", 5)], false, false),
            (vec![started("Snapshot", 3), ended, handled("Range", "OK")], true, false),
            (vec![started("Defragment", 2), handled("Defragment", "OK")], false, true),
            (vec![to_peer(1)], true, false),
            (vec![to_peer(0)], false, false),
        ] {
            let metrics = format!("etcd_server_id{{server_id=\"ab\"}} 1\n{}", series.concat());
            let want = Activity { is_sending_snapshot, is_defragmenting };
            assert_eq!(parse_activity(&metrics, 0xab), Some(want), "{metrics}");
            assert_eq!(parse_activity(&metrics, 0xa), None, "{metrics}");
        }
    }

    #[test]
    fn reads_the_quota_of_the_expected_member() {
        for (member, value, want) in [
            (0xab, "2.147483648e+09", Some(2 << 30)),
            (0xab, "65536", Some(65536)),
            (0xab, "-1", Some(0)),
            (0xab, "0", None),
            (0xab, "NaN", None),
            (0xab, "1e300", None),
            (0xa, "65536", None),
        ] {
            let metrics = format!(
                "etcd_server_id{{server_id=\"ab\"}} 1\n# TYPE etcd_server_quota_backend_bytes gauge\n\
                 etcd_server_quota_backend_bytes {value}\n"
            );
            assert_eq!(parse_quota(&metrics, member), want, "{value}");
        }
    }
}
