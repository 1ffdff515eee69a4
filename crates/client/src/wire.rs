//! A connection wrapper that records the details that HTTP/2 errors omit.
//!
//! HTTP/2 reports a broken connection only as text. The wrapper records whether any data was
//! received and which TLS error occurred, so that an error can say more than "broken pipe".

use std::io;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A byte stream to a peer: TCP or a Unix socket, with or without TLS.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// The diagnostic record of one connection.
#[derive(Debug, Default)]
pub(crate) struct Trace {
    /// The first byte that the peer has sent.
    first_byte: OnceLock<u8>,
    tls_error: OnceLock<rustls::Error>,
}

impl Trace {
    /// Whether the peer has sent any data, not counting the TLS handshake.
    pub(crate) fn has_received_data(&self) -> bool {
        self.first_byte.get().is_some()
    }

    /// Whether the peer has answered in HTTP/2, whose first frame is short and so starts with a zero.
    pub(crate) fn has_received_http2(&self) -> bool {
        self.first_byte.get() == Some(&0)
    }

    /// The first TLS error of the connection.
    pub(crate) fn tls_error(&self) -> Option<&rustls::Error> {
        self.tls_error.get()
    }

    fn note<T>(&self, polled: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if let Poll::Ready(Err(error)) = &polled
            && let Some(error) = tls_error(error)
        {
            self.tls_error.get_or_init(|| error.clone());
        }
        polled
    }
}

/// The TLS error that an I/O error wraps, if there is one.
pub(crate) fn tls_error(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}

/// A connection that keeps a [`Trace`].
pub(crate) struct Wire {
    stream: Box<dyn Stream>,
    trace: Arc<Trace>,
}

impl Wire {
    pub(crate) fn new(stream: Box<dyn Stream>, trace: Arc<Trace>) -> Self {
        Self { stream, trace }
    }
}

impl AsyncRead for Wire {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let polled = Pin::new(&mut self.stream).poll_read(cx, buf);
        let done = ready!(self.trace.note(polled));
        if let Some(byte) = buf.filled().get(before) {
            self.trace.first_byte.get_or_init(|| *byte);
        }
        Poll::Ready(done)
    }
}

impl AsyncWrite for Wire {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_write(cx, buf);
        self.trace.note(polled)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_flush(cx);
        self.trace.note(polled)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
