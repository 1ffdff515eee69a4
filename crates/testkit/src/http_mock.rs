//! An HTTP server on loopback, for the cloud services that have no real counterpart in tests.

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};

use tokio::net::TcpStream;

use crate::serving::Serving;

/// A server that answers each request with a status and a body. It stops when it is dropped.
#[derive(Debug)]
pub struct HttpMock {
    serving: Serving,
    requests: Receiver<String>,
}

impl HttpMock {
    /// Starts the server. `answer` is given the request line, the headers and the body as text.
    pub fn start(answer: impl Fn(&str) -> (u16, String) + Send + Sync + 'static) -> Self {
        Self::start_at(Ipv4Addr::LOCALHOST, answer)
    }

    /// Starts the server on another address, for hosts in their own network namespaces.
    pub fn start_at(
        address: Ipv4Addr,
        answer: impl Fn(&str) -> (u16, String) + Send + Sync + 'static,
    ) -> Self {
        let (received, requests) = channel();
        let answer = Arc::new(answer);
        let serving = Serving::start_at(address, move |socket| {
            let answer = Arc::clone(&answer);
            let received = received.clone();
            async move {
                let request = read_request(&socket).await?;
                let (status, body) = answer(&request);
                let _ = received.send(request);
                let headers = format!("Content-Length: {}\r\nConnection: close", body.len());
                write(&socket, &format!("HTTP/1.1 {status} X\r\n{headers}\r\n\r\n{body}")).await
            }
        });
        Self { serving, requests }
    }

    /// The server's URL, without a trailing slash.
    pub fn url(&self) -> String {
        self.serving.url()
    }

    /// The requests since the last call.
    pub fn take_requests(&self) -> Vec<String> {
        self.requests.try_iter().collect()
    }
}

async fn read_request(socket: &TcpStream) -> io::Result<String> {
    let mut bytes = Vec::new();
    loop {
        let text = String::from_utf8_lossy(&bytes);
        if let Some((head, _)) = text.split_once("\r\n\r\n") {
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
            if bytes.len() >= head.len() + 4 + length.map_or(0, |it| it.parse().expect("a length"))
            {
                return Ok(text.into_owned());
            }
        }
        socket.readable().await?;
        let mut buffer = [0; 4096];
        match socket.try_read(&mut buffer) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(count) => bytes.extend_from_slice(&buffer[..count]),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
    }
}

async fn write(socket: &TcpStream, text: &str) -> io::Result<()> {
    let mut rest = text.as_bytes();
    while !rest.is_empty() {
        socket.writable().await?;
        match socket.try_write(rest) {
            Ok(count) => rest = &rest[count..],
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
