//! Holds back the responses on one peer connection, and delivers them even after their sender has crashed, as a proxy
//! or a congested path can. The fault in `late_response` uses this.

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker, ready};

use consensus::Connection;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A write of at least this size carries data: entries or a part of a checkpoint. Heartbeats and votes are smaller.
const MIN_DATA_WRITE_BYTES: usize = 128;

/// For each peer address, the response buffer of this replica's outgoing connection that last carried data.
#[derive(Debug, Clone, Default)]
pub(crate) struct DataConnections(Arc<Mutex<BTreeMap<String, Weak<Mutex<Responses>>>>>);

#[derive(Debug, Default)]
struct Responses {
    is_held: bool,
    bytes: Vec<u8>,
    /// The peer closed the connection after `bytes`.
    is_closed: bool,
    reader: Option<Waker>,
}

/// While a `Hold` exists, the connection's responses are buffered. Dropping it delivers them.
pub(crate) struct Hold(Arc<Mutex<Responses>>);

impl DataConnections {
    pub(crate) fn wrap(&self, addr: &str, inner: Box<dyn Connection>) -> Box<dyn Connection> {
        let connections = self.clone();
        Box::new(DelayedConnection { inner, addr: addr.to_owned(), connections, responses: Arc::default() })
    }

    /// Starts to hold the responses from `addr`. Returns `None` if no open connection has carried data to it.
    pub(crate) fn hold(&self, addr: &str) -> Option<Hold> {
        let responses = self.0.lock().get(addr)?.upgrade()?;
        responses.lock().is_held = true;
        Some(Hold(responses))
    }
}

impl Hold {
    pub(crate) fn has_response(&self) -> bool {
        !self.0.lock().bytes.is_empty()
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        let mut responses = self.0.lock();
        responses.is_held = false;
        if let Some(reader) = responses.reader.take() {
            reader.wake();
        }
    }
}

struct DelayedConnection {
    inner: Box<dyn Connection>,
    addr: String,
    connections: DataConnections,
    responses: Arc<Mutex<Responses>>,
}

impl DelayedConnection {
    /// Turns a write error into `success` while responses are buffered: the crashed peer's TCP reset must arrive after them.
    fn delay_error<T>(&self, result: io::Result<T>, success: T) -> Poll<io::Result<T>> {
        let is_delayed = !self.responses.lock().bytes.is_empty();
        Poll::Ready(if result.is_err() && is_delayed { Ok(success) } else { result })
    }
}

impl AsyncRead for DelayedConnection {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let mut responses = this.responses.lock();
        if responses.is_held {
            responses.reader = Some(cx.waker().clone());
            while !responses.is_closed {
                let mut chunk = [0; 256];
                let mut chunk = ReadBuf::new(&mut chunk);
                let read = ready!(Pin::new(&mut this.inner).poll_read(cx, &mut chunk));
                responses.is_closed = read.is_err() || chunk.filled().is_empty();
                responses.bytes.extend_from_slice(chunk.filled());
            }
            return Poll::Pending; // Dropping the `Hold` wakes the reader.
        }
        if responses.bytes.is_empty() && !responses.is_closed {
            return Pin::new(&mut this.inner).poll_read(cx, buf);
        }
        let size = buf.remaining().min(responses.bytes.len());
        buf.put_slice(responses.bytes.drain(..size).as_slice());
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for DelayedConnection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        if buf.len() >= MIN_DATA_WRITE_BYTES {
            self.connections.0.lock().insert(self.addr.clone(), Arc::downgrade(&self.responses));
        }
        let written = ready!(Pin::new(&mut self.inner).poll_write(cx, buf));
        self.delay_error(written, buf.len())
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = ready!(Pin::new(&mut self.inner).poll_flush(cx));
        self.delay_error(flushed, ())
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}
