//! An HTTP proxy in front of an S3 server. It removes MinIO's vendor headers, so that a client sees only what the S3
//! API documents, and it can delay requests or reject chosen ones.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use super::Bucket;
use super::server::content_length;

/// Lower-case beginnings of the response header lines that are removed.
const VENDOR_HEADERS: [&str; 3] = ["x-minio-", "x-ratelimit-", "server:"];

/// Decides by a request's head whether the proxy answers with this status and S3 error code.
type Rule = Box<dyn Fn(&str) -> Option<(u16, &'static str)> + Send>;

/// A running proxy.
pub struct S3Proxy {
    address: SocketAddr,
    shared: Arc<Shared>,
    acceptor: Option<JoinHandle<()>>,
}

struct Shared {
    server: String,
    rule: Mutex<Rule>,
    added_header: Mutex<Option<String>>,
    delay: Mutex<Duration>,
    /// The path of each uploaded object, and whether it is in Glacier.
    uploaded: Mutex<BTreeMap<String, bool>>,
    ignores_conditions: AtomicBool,
    denies_missing_keys: AtomicBool,
    stopping: AtomicBool,
}

impl S3Proxy {
    /// Starts a proxy in front of the server at `address`, a host and port.
    pub(super) fn start(address: String) -> Self {
        Self::start_at((Ipv4Addr::LOCALHOST, 0).into(), address)
    }

    /// Starts a proxy that listens on `listen`, for hosts in their own network namespaces.
    ///
    /// # Panics
    ///
    /// If the port is in use.
    pub fn start_at(listen: SocketAddr, address: String) -> Self {
        let listener = TcpListener::bind(listen).expect("a port");
        let rule: Rule = Box::new(|_| None);
        let shared = Shared {
            server: address,
            rule: Mutex::new(rule),
            added_header: Mutex::default(),
            delay: Mutex::default(),
            uploaded: Mutex::default(),
            ignores_conditions: false.into(),
            denies_missing_keys: false.into(),
            stopping: false.into(),
        };
        let (address, shared) = (listener.local_addr().expect("it is bound"), Arc::new(shared));
        let accepting = Arc::clone(&shared);
        let acceptor = thread::spawn(move || {
            let running = |_: &_| !accepting.stopping.load(Ordering::SeqCst);
            for client in listener.incoming().take_while(running).flatten() {
                let shared = Arc::clone(&accepting);
                // The client sees a failure as a broken connection.
                thread::spawn(move || shared.serve(&client));
            }
        });
        Self { address, shared, acceptor: Some(acceptor) }
    }

    /// The same bucket, reached through the proxy.
    pub(super) fn in_front_of(&self, bucket: Bucket) -> Bucket {
        Bucket { endpoint_url: format!("http://{}", self.address), ..bucket }
    }

    /// Reports success for an upload whose `If-None-Match` condition failed, like a server that ignores the header.
    /// The header itself is signed, so it cannot be removed.
    pub fn ignore_if_none_match(&self) {
        self.shared.ignores_conditions.store(true, Ordering::SeqCst);
    }

    /// Answers a read of a missing key with 403, as Amazon S3 does to a host that may not list the bucket.
    pub fn deny_missing_keys(&self) {
        self.shared.denies_missing_keys.store(true, Ordering::SeqCst);
    }

    /// Adds a header line, such as `name: value`, to each response of the server. It replaces any earlier one.
    pub fn add_header(&self, line: &str) {
        *self.shared.added_header.lock().unwrap_or_else(PoisonError::into_inner) =
            Some(line.to_owned());
    }

    /// Delays each request, as the distance to a bucket in another region does.
    pub fn delay(&self, delay: Duration) {
        *self.shared.delay.lock().unwrap_or_else(PoisonError::into_inner) = delay;
    }

    /// Treats the existing objects whose paths `is_moved` selects as S3 treats those in Glacier, and all others as
    /// standard ones. MinIO has no such class.
    pub fn move_to_glacier(&self, is_moved: impl Fn(&str) -> bool) {
        let mut uploaded = self.shared.uploaded.lock().unwrap_or_else(PoisonError::into_inner);
        uploaded.iter_mut().for_each(|(path, is_cold)| *is_cold = is_moved(path));
    }

    /// Rejects the requests for which `rule` returns a status and an S3 error code, replacing any earlier rule. The
    /// rule is given the request line and the headers. As on S3, the response to a HEAD has no body and so no code.
    pub fn reject(&self, rule: impl Fn(&str) -> Option<(u16, &'static str)> + Send + 'static) {
        *self.shared.rule.lock().unwrap_or_else(PoisonError::into_inner) = Box::new(rule);
    }
}

impl Drop for S3Proxy {
    fn drop(&mut self) {
        self.shared.stopping.store(true, Ordering::SeqCst);
        // Wakes the acceptor.
        let _ = TcpStream::connect(self.address);
        if let Some(acceptor) = self.acceptor.take() {
            let _ = acceptor.join();
        }
    }
}

impl Shared {
    /// Serves one request and closes the connection.
    fn serve(&self, mut client: &TcpStream) -> io::Result<()> {
        let mut from_client = BufReader::new(client);
        let head = read_head(&mut from_client, &[])?;
        let length = content_length(&head);
        let mut body = Vec::new();
        from_client.take(length.unwrap_or(0)).read_to_end(&mut body)?;
        let delay = *self.delay.lock().unwrap_or_else(PoisonError::into_inner);
        thread::sleep(delay);
        let rejection = self.rule.lock().unwrap_or_else(PoisonError::into_inner)(&head);
        if let Some((status, code)) = rejection {
            return reject(client, &head, status, code);
        }
        if length.is_some_and(|length| length > body.len() as u64) {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let path = head.split([' ', '?']).nth(1).unwrap_or_default();
        let cold = self.cold_paths(head.starts_with("PUT ").then_some(path));
        let is_cold = cold.iter().any(|it| it == path);
        if is_cold && head.starts_with("GET ") && !head.contains("?retention") {
            return reject(client, &head, 403, "InvalidObjectState");
        }
        let mut server = TcpStream::connect(&self.server)?;
        server.write_all(head.as_bytes())?;
        server.write_all(&body)?;
        let mut from_server = BufReader::new(server);
        let mut response = read_head(&mut from_server, &VENDOR_HEADERS)?;
        if let Some(line) = &*self.added_header.lock().unwrap_or_else(PoisonError::into_inner) {
            response = response.replacen("\r\n", &format!("\r\n{line}\r\n"), 1);
        }
        let is_read = head.starts_with("GET ") || head.starts_with("HEAD ");
        if is_read
            && response.starts_with("HTTP/1.1 404")
            && self.denies_missing_keys.load(Ordering::SeqCst)
        {
            return reject(client, &head, 403, "AccessDenied");
        }
        let is_refused_upload = head.starts_with("PUT ") && response.starts_with("HTTP/1.1 412");
        if is_refused_upload && self.ignores_conditions.load(Ordering::SeqCst) {
            return client.write_all(
                b"HTTP/1.1 200 OK\r\nETag: \"0\"\r\nContent-Length: 0\r\nConnection: close\r\n\r\n",
            );
        }
        if is_cold {
            response = response.replacen("\r\n", "\r\nx-amz-storage-class: GLACIER\r\n", 1);
        }
        client.write_all(response.as_bytes())?;
        if head.contains("list-type=2") && !cold.is_empty() {
            let listing = io::read_to_string(&mut from_server)?;
            client.write_all(with_glacier(&listing, &cold).as_bytes())?;
        }
        io::copy(&mut from_server, &mut client)?;
        client.shutdown(Shutdown::Write)
    }

    /// The paths of the objects in Glacier. Records the path of a `new` object.
    fn cold_paths(&self, new: Option<&str>) -> Vec<String> {
        let mut uploaded = self.uploaded.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(path) = new {
            uploaded.entry(path.to_owned()).or_default();
        }
        uploaded.iter().filter(|(_, is_cold)| **is_cold).map(|(path, _)| path.clone()).collect()
    }
}

/// Changes the storage class of the `cold` objects in a listing, and keeps its length.
fn with_glacier(listing: &str, cold: &[String]) -> String {
    let change = |entry: &str| {
        let mut keys = cold.iter().filter_map(|path| path.splitn(3, '/').nth(2));
        if keys.any(|key| entry.contains(&format!("<Key>{key}</Key>"))) {
            entry.replace(">STANDARD</StorageClass>", ">GLACIER</StorageClass> ")
        } else {
            entry.to_owned()
        }
    };
    listing.split_inclusive("</Contents>").map(change).collect()
}

/// Answers the request whose head is `head` with an S3 error.
fn reject(mut client: &TcpStream, head: &str, status: u16, code: &str) -> io::Result<()> {
    let error = format!("<Error><Code>{code}</Code></Error>");
    let sent = if head.starts_with("HEAD ") { "" } else { &error };
    let headers = format!("Content-Length: {}\r\nConnection: close", error.len());
    client.write_all(format!("HTTP/1.1 {status} Error\r\n{headers}\r\n\r\n{sent}").as_bytes())
}

/// Reads the head of a request or response, without the `removed` headers and with `Connection: close`.
fn read_head(input: &mut impl BufRead, removed: &[&str]) -> io::Result<String> {
    let mut head = String::new();
    for line in input.lines() {
        let line = line?;
        if line.is_empty() {
            return Ok(head + "Connection: close\r\n\r\n");
        }
        let lower = line.to_ascii_lowercase();
        if !removed.iter().chain(&["connection:"]).any(|start| lower.starts_with(start)) {
            head.extend([&line, "\r\n"]);
        }
    }
    Err(io::ErrorKind::UnexpectedEof.into())
}
