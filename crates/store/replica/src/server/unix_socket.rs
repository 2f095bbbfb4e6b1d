//! Listens on a Unix socket and manages its file.
//!
//! A process that is killed leaves the file behind. The next start replaces it only if it is a socket that refuses
//! connections. Any other file at the path is an error, and is never removed.
//!
//! Abstract sockets are not supported. While the replica starts, a call on a socket waits up to 5 s for it, where one
//! over TCP waits 200 ms. The `Host` header is checked only with `--host-whitelist`.

use std::fs::{self, File, Metadata, TryLockError};
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use consensus::{BoxFuture, Connection, Incoming, Listener};
use tokio::net::{UnixListener, UnixStream};

use crate::config::Socket;
use crate::error::StartError;

/// Attempts to lock the socket's directory, and the time between them. Another replica holds the lock only briefly.
const LOCK_ATTEMPTS: usize = 100;
const LOCK_INTERVAL: Duration = Duration::from_millis(10);

/// A listening socket. Dropping it removes its file.
pub(super) struct UnixSocket {
    listener: UnixListener,
    path: PathBuf,
    /// Identifies the file, which another process may have replaced by the time of the drop.
    file: Metadata,
}

impl UnixSocket {
    pub(super) async fn bind(socket: &Socket) -> Result<Self, StartError> {
        let Socket { key, url, .. } = socket;
        let failed = |error| StartError::Config { key, why: format!("failed to listen on {url}: {error}") };
        let bound = Self::bind_path(url.path()).await.map_err(failed)?;
        tracing::info!(%url, mode = format!("{:04o}", bound.file.mode() & 0o777), "listening on a Unix socket");
        Ok(bound)
    }

    async fn bind_path(path: &Path) -> io::Result<Self> {
        let _lock = lock_directory(path).await;
        let listener = match UnixListener::bind(path) {
            Err(error) if error.kind() == ErrorKind::AddrInUse => {
                remove_stale(path).await?;
                UnixListener::bind(path)?
            }
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return Err(io::Error::other("the directory does not exist; create it first"));
            }
            bound => bound?,
        };
        Ok(Self { listener, path: path.to_owned(), file: fs::symlink_metadata(path)? })
    }
}

/// Keeps two replicas that start together from removing each other's new socket as stale. The start continues without
/// the lock, because any user who can read the directory can hold it.
async fn lock_directory(socket: &Path) -> Option<File> {
    // The last `.` makes the open fail, and not block, if the parent is a pipe.
    let directory = File::open(Path::new(".").join(socket.parent()?).join(".")).ok()?;
    for _ in 0..LOCK_ATTEMPTS {
        match directory.try_lock() {
            Err(TryLockError::WouldBlock) => tokio::time::sleep(LOCK_INTERVAL).await,
            locked => return locked.ok().map(|()| directory),
        }
    }
    None
}

async fn remove_stale(path: &Path) -> io::Result<()> {
    if !fs::symlink_metadata(path)?.file_type().is_socket() {
        return Err(io::Error::other("the path exists and is not a socket; move it, or use another path"));
    }
    match UnixStream::connect(path).await {
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => {
            fs::remove_file(path)?;
            tracing::info!(?path, "removed a stale socket file");
            Ok(())
        }
        // A listener with a full backlog causes `WouldBlock`.
        Err(error) if error.kind() != ErrorKind::WouldBlock => {
            Err(io::Error::other(format!("a socket exists there and may be in use: {error}")))
        }
        _ => {
            Err(io::Error::other("the socket is in use; stop the process that uses it, or use another path"))
        }
    }
}

impl Drop for UnixSocket {
    fn drop(&mut self) {
        // The listener is still open, so no other file can have its inode number.
        let is_own = |file: Metadata| (file.dev(), file.ino()) == (self.file.dev(), self.file.ino());
        if fs::symlink_metadata(&self.path).is_ok_and(is_own)
            && let Err(error) = fs::remove_file(&self.path)
        {
            tracing::warn!(path = ?self.path, %error, "failed to remove the socket file");
        }
    }
}

impl Listener for UnixSocket {
    fn accept(&self) -> BoxFuture<'_, io::Result<Box<dyn Connection>>> {
        Box::pin(async move { Ok(self.accept_incoming().await?.stream) })
    }

    fn accept_incoming(&self) -> BoxFuture<'_, io::Result<Incoming>> {
        Box::pin(async move {
            let (stream, _) = self.listener.accept().await?;
            let process = stream.peer_cred().ok();
            let mut incoming = Incoming::new(Box::new(stream), None);
            incoming.process = process;
            Ok(incoming)
        })
    }

    /// A socket has no IP address, so this is `0.0.0.0:0`.
    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok((Ipv4Addr::UNSPECIFIED, 0).into())
    }
}
