//! A server on a free port, on a thread of its own.

use std::net::{Ipv4Addr, SocketAddr};
use std::thread::{self, JoinHandle};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;

/// A server that runs until it is dropped. Dropping it closes its connections.
#[derive(Debug)]
pub(crate) struct Serving {
    address: SocketAddr,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Serving {
    /// Starts a server on loopback that calls `connection` for each accepted connection.
    pub(crate) fn start<C>(connection: impl Fn(TcpStream) -> C + Send + 'static) -> Self
    where
        C: Future<Output: Send> + Send + 'static,
    {
        Self::start_at(Ipv4Addr::LOCALHOST, connection)
    }

    /// Like [`Self::start`], on another address.
    pub(crate) fn start_at<C>(
        address: Ipv4Addr,
        connection: impl Fn(TcpStream) -> C + Send + 'static,
    ) -> Self
    where
        C: Future<Output: Send> + Send + 'static,
    {
        let listener = std::net::TcpListener::bind((address, 0)).expect("a port");
        listener.set_nonblocking(true).expect("a socket option");
        let address = listener.local_addr().expect("it is bound");
        let (stop, stopped) = oneshot::channel();
        let thread = thread::spawn(move || {
            let mut runtime = tokio::runtime::Builder::new_current_thread();
            runtime.enable_all().build().expect("a runtime").block_on(async move {
                let listener = TcpListener::from_std(listener).expect("it is non-blocking");
                let accept = async {
                    while let Ok((socket, _)) = listener.accept().await {
                        tokio::spawn(connection(socket));
                    }
                };
                tokio::select! {
                    _ = stopped => {}
                    () = accept => {}
                }
            });
        });
        Self { address, stop: Some(stop), thread: Some(thread) }
    }

    /// Its URL.
    pub(crate) fn url(&self) -> String {
        format!("http://{}", self.address)
    }
}

impl Drop for Serving {
    fn drop(&mut self) {
        drop(self.stop.take());
        if let Some(thread) = self.thread.take() {
            // A panic in there has been printed, and the test sees its connection end.
            let _ = thread.join();
        }
    }
}
