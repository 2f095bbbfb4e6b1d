//! Buffers what a connection writes during one poll, and sends it with one system call.
//!
//! HTTP/2 writes one frame at a time, and each response or event has one or two. Writing sixty small responses
//! separately costs several times as much as producing them.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Buffered bytes at which the buffer is sent before it accepts more.
const FLUSH_BYTES: usize = 64 * 1024;
/// Bytes that a connection sends before it yields to the thread's other connections. A client may accept megabytes at
/// once, which would block the thread for milliseconds.
const YIELD_BYTES: usize = 256 * 1024;
/// Size limit of the buffer. A full turn's bytes always fit.
const MAX_BUFFER_BYTES: usize = FLUSH_BYTES + YIELD_BYTES;
/// Maximum buffer capacity that is kept after everything is sent.
const RETAINED_CAPACITY: usize = 16 * 1024;

/// A connection whose writes are sent by [`drive`].
pub(crate) struct Buffered<C>(Arc<Mutex<Outgoing<C>>>);

struct Outgoing<C> {
    stream: C,
    buffer: Vec<u8>,
    /// The number of bytes of `buffer` that are already sent.
    sent: usize,
    /// Bytes sent since the connection last yielded.
    since_yield: usize,
}

impl<C: AsyncWrite + Unpin> Outgoing<C> {
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.sent < self.buffer.len() {
            let sent = ready!(Pin::new(&mut self.stream).poll_write(cx, &self.buffer[self.sent..]))?;
            if sent == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.sent += sent;
        }
        self.sent = 0;
        self.buffer.clear();
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    /// Copies as many bytes as fit into the buffer, and returns their number. The rest of a long frame stays with its owner,
    /// which may count it against a memory budget.
    fn accept(&mut self, bytes: &[u8]) -> usize {
        let accepted = bytes.len().min(MAX_BUFFER_BYTES - self.buffer.len());
        self.buffer.extend_from_slice(&bytes[..accepted]);
        accepted
    }

    /// Sends what was written during a poll, and frees an unusually large buffer.
    fn poll_end(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.since_yield = 0;
        ready!(self.poll_send(cx))?;
        if self.buffer.capacity() > RETAINED_CAPACITY {
            self.buffer = Vec::new();
        }
        Poll::Ready(Ok(()))
    }

    /// Returns once the buffer can accept more. A full buffer is sent first.
    fn poll_capacity(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.buffer.len() < FLUSH_BYTES {
            return Poll::Ready(Ok(()));
        }
        if self.since_yield >= YIELD_BYTES {
            // A task that only wakes itself is polled again before the runtime polls for I/O; `yield_now` defers it.
            let _ = pin!(tokio::task::yield_now()).poll(cx);
            return Poll::Pending;
        }
        self.since_yield += self.buffer.len();
        self.poll_send(cx)
    }
}

impl<C> Buffered<C> {
    /// Returns two handles to the connection: one for the HTTP server and one for [`drive`].
    pub(crate) fn new(stream: C) -> (Self, Self) {
        let outgoing = Arc::new(Mutex::new(Outgoing { stream, buffer: Vec::new(), sent: 0, since_yield: 0 }));
        (Self(outgoing.clone()), Self(outgoing))
    }
}

/// Polls `served` and sends what it wrote after each poll. Fails if a write fails. Normally the HTTP server ends by
/// shutting the connection down, which waits until everything is sent. After an error the rest is dropped.
pub(crate) async fn drive<F: Future, C: AsyncWrite + Unpin>(
    mut served: Pin<&mut F>,
    connection: &Buffered<C>,
) -> io::Result<F::Output> {
    let mut has_yielded = true;
    poll_fn(|cx| {
        // Yield once per wake-up, so that other responses that are ready join the same write.
        has_yielded = !has_yielded;
        if !has_yielded {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let output = served.as_mut().poll(cx);
        // If the socket is full, it wakes this task when it is writable again.
        if let Poll::Ready(Err(broken)) = connection.0.lock().poll_end(cx) {
            return Poll::Ready(Err(broken));
        }
        output.map(Ok)
    })
    .await
}

impl<C: AsyncRead + Unpin> AsyncRead for Buffered<C> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().stream).poll_read(cx, into)
    }
}

impl<C: AsyncWrite + Unpin> AsyncWrite for Buffered<C> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let mut outgoing = self.0.lock();
        ready!(outgoing.poll_capacity(cx))?;
        Poll::Ready(Ok(outgoing.accept(bytes)))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut outgoing = self.0.lock();
        ready!(outgoing.poll_capacity(cx))?;
        Poll::Ready(Ok(parts.iter().map(|part| outgoing.accept(part)).sum()))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    /// Returns at once, because [`drive`] sends the buffer.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut outgoing = self.0.lock();
        ready!(outgoing.poll_send(cx))?;
        Pin::new(&mut outgoing.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::io::AsyncWriteExt as _;

    use super::*;

    /// Takes so many bytes, and notes each write.
    struct Taker {
        writes: Arc<Mutex<Vec<usize>>>,
        room: usize,
    }

    impl AsyncWrite for Taker {
        fn poll_write(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
            bytes: &[u8],
        ) -> Poll<io::Result<usize>> {
            let taken = bytes.len().min(self.room);
            if taken == 0 {
                return Poll::Pending;
            }
            self.room -= taken;
            self.writes.lock().push(taken);
            Poll::Ready(Ok(taken))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    fn connection(room: usize) -> (Buffered<Taker>, Buffered<Taker>, Arc<Mutex<Vec<usize>>>) {
        let writes = Arc::default();
        let (server, sent) = Buffered::new(Taker { writes: Arc::clone(&writes), room });
        (server, sent, writes)
    }

    #[tokio::test]
    async fn what_is_written_in_one_go_is_sent_at_once() {
        let (mut server, connection, writes) = connection(usize::MAX);
        let served = pin!(async {
            for answer in ["one", "two", "three"] {
                server.write_all(answer.as_bytes()).await.unwrap();
                server.flush().await.unwrap();
            }
            tokio::task::yield_now().await;
            server.write_all(b"four").await.unwrap();
        });
        drive(served, &connection).await.unwrap();
        assert_eq!(*writes.lock(), [11, 4]);
    }

    #[tokio::test]
    async fn a_long_answer_lets_others_have_their_turn() {
        let (mut server, connection, writes) = connection(usize::MAX);
        const FRAME: usize = 16 * 1024;
        let served = pin!(async {
            for _ in 0..3 * YIELD_BYTES / FRAME {
                server.write_all(&[0; FRAME]).await.unwrap();
            }
        });
        let mut driven = pin!(drive(served, &connection));
        let mut has_ended = false;
        while !has_ended {
            has_ended = driven.as_mut().now_or_never().is_some();
            let sent: usize = writes.lock().drain(..).sum();
            assert!(sent <= YIELD_BYTES + FLUSH_BYTES, "{sent} bytes in one turn");
        }
    }

    #[tokio::test]
    async fn a_client_that_takes_nothing_makes_the_server_wait() {
        let (mut server, connection, writes) = connection(100);
        let written = std::cell::Cell::new(0);
        let served = pin!(async {
            loop {
                written.set(written.get() + server.write(&[0; 1000]).await.unwrap());
            }
        });
        let mut driven = pin!(drive(served, &connection));
        for _ in 0..10 {
            assert!(driven.as_mut().now_or_never().is_none());
        }
        assert_eq!(*writes.lock(), [100]);
        assert!((FLUSH_BYTES..FLUSH_BYTES + 1000).contains(&written.get()), "{written:?}");
    }

    #[tokio::test]
    async fn a_long_frame_is_not_copied_at_once() {
        let (mut server, _connection, _) = connection(0);
        let frame = vec![0; 4 * MAX_BUFFER_BYTES];
        let parts = [io::IoSlice::new(&frame), io::IoSlice::new(b"\r\n")];
        assert_eq!(server.write_vectored(&parts).await.unwrap(), MAX_BUFFER_BYTES);
        assert!(server.write(&frame).now_or_never().is_none());
    }

    /// A client that is gone takes nothing for a quarter of an hour, until the system gives up.
    #[tokio::test]
    async fn a_connection_that_ended_waits_for_nobody() {
        let (mut server, connection, _) = connection(0);
        let served = pin!(async { server.write_all(b"good bye").await });
        let mut driven = pin!(drive(served, &connection));
        let ended = (0..10).find_map(|_| driven.as_mut().now_or_never());
        assert!(ended.is_some_and(|ended| ended.is_ok()));
    }
}
