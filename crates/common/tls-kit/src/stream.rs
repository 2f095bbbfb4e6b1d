//! Defines an established connection, encrypted or not, that ends when the other side's certificate is revoked, or a user's
//! is no longer valid.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use rustls::AlertDescription;
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsStream;

use crate::explain::find;
use crate::identity::{Identity, Role};
use crate::source::Tls;
use crate::validity::Validity;

/// A connection from an [`crate::Acceptor`] or a [`crate::Connector`]. Writes may be buffered until a flush.
pub struct Stream<S>(Inner<S>);

enum Inner<S> {
    Plain(Peeked<S>),
    Tls(Box<Encrypted<S>>),
}

struct Encrypted<S> {
    stream: TlsStream<Peeked<S>>,
    tls: Tls,
    /// The generation of the files whose CRL was last checked.
    checked: u64,
    /// Present if the connection lasts only while the client's certificate is valid.
    validity: Option<Validity>,
}

impl<S> Encrypted<S> {
    fn chain(&self) -> &[CertificateDer<'static>] {
        self.stream.get_ref().1.peer_certificates().unwrap_or_default()
    }

    /// Fails if the connection must end. It precedes every read and write.
    fn check(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        self.check_revocation()?;
        let Some(validity) = &mut self.validity else { return Ok(()) };
        validity.check(cx, &self.tls, self.stream.get_ref().1.peer_certificates().unwrap_or_default())
    }

    fn check_revocation(&mut self) -> io::Result<()> {
        let generation = self.tls.generation();
        if generation != self.checked {
            let revoked = self.tls.material().revoked;
            if self.chain().iter().any(|der| revoked.contains(der)) {
                let error = rustls::Error::from(rustls::CertificateError::Revoked);
                return Err(io::Error::new(io::ErrorKind::InvalidData, error));
            }
            self.checked = generation;
        }
        Ok(())
    }

    /// Records a replica's report that this endpoint's certificate is revoked. In TLS 1.3, it arrives after the
    /// replica has proven its identity.
    fn note_rejection(&self, error: &io::Error) {
        let is_replica = |leaf: &CertificateDer<'_>| {
            Identity::parse(leaf, &self.tls.options().roles)
                .is_ok_and(|peer| peer.role == Some(Role::Replica))
        };
        if matches!(find(error), Some(rustls::Error::AlertReceived(AlertDescription::CertificateRevoked)))
            && self.chain().first().is_some_and(is_replica)
        {
            self.tls.note_own_revocation();
        }
    }
}

impl<S> Stream<S> {
    /// Wraps a connection without TLS.
    pub fn plain(stream: S) -> Self {
        Self::peeked(Peeked { first: None, stream })
    }

    pub(crate) fn peeked(stream: Peeked<S>) -> Self {
        Self(Inner::Plain(stream))
    }

    pub(crate) fn encrypted(stream: TlsStream<Peeked<S>>, tls: Tls) -> Self {
        Self(Inner::Tls(Box::new(Encrypted { stream, tls, checked: 0, validity: None })))
    }

    /// Ends the connection once the client's certificate is no longer valid.
    pub(crate) fn limit_to(&mut self, validity: Validity) {
        if let Inner::Tls(encrypted) = &mut self.0 {
            encrypted.validity = Some(validity);
        }
    }

    /// Keeps the connection usable under the current CRLs. Returns true if they list the other side's certificate.
    pub(crate) fn tolerate_revocation(&mut self) -> bool {
        let Inner::Tls(encrypted) = &mut self.0 else { return false };
        let is_revoked = encrypted.check_revocation().is_err();
        if is_revoked {
            encrypted.checked = encrypted.tls.generation();
        }
        is_revoked
    }

    /// Whether the connection is encrypted.
    pub fn is_tls(&self) -> bool {
        matches!(self.0, Inner::Tls(_))
    }

    /// Parses the certificate that the other side presented, if any.
    pub fn peer_identity(&self) -> Option<Identity> {
        let Inner::Tls(encrypted) = &self.0 else { return None };
        let (leaf, intermediates) = encrypted.chain().split_first()?;
        let mut identity = Identity::parse(leaf, &encrypted.tls.options().roles).ok()?;
        identity.intermediates = intermediates.to_vec();
        Some(identity)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Stream<S> {
    fn writer<'a>(
        self: Pin<&'a mut Self>,
        cx: &mut Context<'_>,
    ) -> io::Result<Pin<&'a mut (dyn AsyncWrite + Unpin + 'a)>> {
        Ok(match &mut self.get_mut().0 {
            Inner::Plain(peeked) => Pin::new(&mut peeked.stream),
            Inner::Tls(encrypted) => {
                encrypted.check(cx)?;
                Pin::new(&mut encrypted.stream)
            }
        })
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Stream<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let encrypted = match &mut self.get_mut().0 {
            Inner::Plain(peeked) => return Pin::new(peeked).poll_read(cx, buf),
            Inner::Tls(encrypted) => encrypted,
        };
        encrypted.check(cx)?;
        Poll::Ready(match ready!(Pin::new(&mut encrypted.stream).poll_read(cx, buf)) {
            // Many peers omit close_notify. Every protocol on these streams frames its messages and detects truncation.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(()),
            other => other.inspect_err(|error| encrypted.note_rejection(error)),
        })
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Stream<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.writer(cx)?.poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.writer(cx)?.poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        match &self.0 {
            Inner::Plain(peeked) => peeked.is_write_vectored(),
            Inner::Tls(_) => true,
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.writer(cx)?.poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.writer(cx)?.poll_shutdown(cx)
    }
}

/// A stream whose first byte may have been read already.
pub(crate) struct Peeked<S> {
    pub(crate) first: Option<u8>,
    pub(crate) stream: S,
}

impl<S: AsyncRead + Unpin> AsyncRead for Peeked<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(first) = self.first.take_if(|_| buf.remaining() > 0) {
            buf.put_slice(&[first]);
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Peeked<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
