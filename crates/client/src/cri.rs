//! Checks whether a container runtime implements Kubernetes's container runtime interface (CRI).

use std::path::Path;
use std::time::Duration;

use http::uri::PathAndQuery;
use tonic::client::Grpc;
use tonic::{Code, Request};
use tonic_prost::ProstCodec;

use crate::config::Timeouts;
use crate::connect::Connector;
use crate::endpoint::Endpoint;
use crate::tls::{TlsFiles, TlsSource};

const TIMEOUT: Duration = Duration::from_secs(5);
/// Kubernetes before 1.26 also accepts the second version.
const VERSION_CALLS: [&str; 2] =
    ["/runtime.v1.RuntimeService/Version", "/runtime.v1alpha2.RuntimeService/Version"];

/// Whether the gRPC server at a Unix socket has the CRI service. `None` if it does not say.
pub async fn serves_cri(socket: &Path) -> Option<bool> {
    let endpoint = Endpoint::parse(&format!("unix://{}", socket.display()), false).ok()?;
    let connector =
        Connector::new(endpoint, TlsSource::new(TlsFiles::default()), Timeouts::default());
    let asking = async {
        let server = tonic::transport::Endpoint::from_static("http://localhost");
        let mut grpc = Grpc::new(server.connect_with_connector(connector).await.ok()?);
        for call in VERSION_CALLS.map(PathAndQuery::from_static) {
            grpc.ready().await.ok()?;
            match grpc.unary(Request::new(()), call, ProstCodec::<(), ()>::default()).await {
                Ok(_) => return Some(true),
                Err(status) if status.code() == Code::Unimplemented => {}
                Err(_) => return None,
            }
        }
        Some(false)
    };
    tokio::time::timeout(TIMEOUT, asking).await.ok()?
}
