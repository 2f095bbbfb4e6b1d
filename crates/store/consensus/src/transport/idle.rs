//! Reads frames with an idle timeout instead of a total deadline, because a frame's size and a link's bandwidth are
//! both unknown.

use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, ReadBuf};
use tokio::time::{Instant, Sleep};

use super::frame::{self, Frame};

/// A frame that takes this long to arrive is slow. Also the interval between two reports about it.
const REPORT_INTERVAL: Duration = Duration::from_millis(200);

/// Reads one frame, or `None` if the connection was closed. Fails with `TimedOut` if no byte arrives for `silence`.
pub(crate) async fn read<R: AsyncRead + Unpin>(from: &mut R, silence: Duration) -> io::Result<Option<Frame>> {
    read_reporting(from, silence, || {}).await
}

/// Like [`read`], and calls `on_slow` periodically while the bytes of a slow frame arrive.
pub(crate) async fn read_reporting<R, F>(
    from: &mut R,
    silence: Duration,
    on_slow: F,
) -> io::Result<Option<Frame>>
where
    R: AsyncRead + Unpin,
    F: FnMut() + Unpin,
{
    let timer = pin!(tokio::time::sleep(silence));
    frame::read(&mut Watched { from, silence, timer, report_at: None, on_slow }).await
}

struct Watched<'a, R, F> {
    from: &'a mut R,
    silence: Duration,
    timer: Pin<&'a mut Sleep>,
    /// `None` before the first byte.
    report_at: Option<Instant>,
    on_slow: F,
}

impl<R: AsyncRead + Unpin, F: FnMut() + Unpin> AsyncRead for Watched<'_, R, F> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let Poll::Ready(read) = Pin::new(&mut *this.from).poll_read(cx, buf) else {
            let silence = this.silence;
            let timed_out =
                |()| Err(io::Error::new(io::ErrorKind::TimedOut, format!("no data for {silence:?}")));
            return this.timer.as_mut().poll(cx).map(timed_out);
        };
        let now = Instant::now();
        if let Some(deadline) = now.checked_add(this.silence) {
            this.timer.as_mut().reset(deadline);
        }
        if now >= *this.report_at.get_or_insert(now + REPORT_INTERVAL) {
            this.report_at = Some(now + REPORT_INTERVAL);
            (this.on_slow)();
        }
        Poll::Ready(read)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;

    use super::*;
    use crate::transport::frame::Outgoing;

    const SILENCE: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn a_slow_frame_is_read_and_a_stalled_one_times_out() {
        let mut bytes = Vec::new();
        frame::write(&mut bytes, &Outgoing::new(&7u64, vec![vec![0; 100].into()]).unwrap()).await.unwrap();
        let (mut ours, mut theirs) = tokio::io::duplex(1024);
        let trickle = async {
            for byte in bytes.iter().chain(&bytes[..50]) {
                tokio::time::sleep(SILENCE / 2).await;
                theirs.write_all(&[*byte]).await.unwrap();
            }
            Instant::now()
        };
        let reads = async {
            let mut reports = 0;
            let frame = read_reporting(&mut ours, SILENCE, || reports += 1).await.unwrap().unwrap();
            assert_eq!((frame.tail.len(), reports), (100, bytes.len() - 1));
            assert_eq!(read(&mut ours, SILENCE).await.unwrap_err().kind(), io::ErrorKind::TimedOut);
        };
        let (last_byte, ()) = tokio::join!(trickle, reads);
        assert_eq!(last_byte.elapsed(), SILENCE);
    }
}
