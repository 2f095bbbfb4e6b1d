//! Verifies a user's certificate again while its connection is open.

use std::future::Future as _;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::Context;
use std::time::{Duration, SystemTime};

use rustls::pki_types::{CertificateDer, UnixTime};
use tokio::time::{Instant, Sleep, sleep};

use crate::constraints::Purpose;
use crate::explain::cause;
use crate::identity::Identity;
use crate::source::Tls;
use crate::verify::Verifier;

/// The longest time between two verifications. It bounds the effect of a CA's expiry, and of a step of the clock.
const MAX_INTERVAL: Duration = Duration::from_secs(60);
/// The shortest time, for a certificate that is valid by this host's clock only.
const MIN_INTERVAL: Duration = Duration::from_millis(250);

/// The state of one connection's verification. It is repeated when the certificate expires, and after each reload.
pub(crate) struct Validity {
    listener: &'static str,
    peer: Option<SocketAddr>,
    user: String,
    not_after: SystemTime,
    /// The generation of the files against which the certificate was last verified.
    generation: u64,
    due: Pin<Box<Sleep>>,
    failure: Option<rustls::Error>,
}

impl Validity {
    /// `generation` is that of the files before the handshake.
    pub(crate) fn new(
        listener: &'static str,
        peer: Option<SocketAddr>,
        user: &Identity,
        generation: u64,
    ) -> Self {
        Self {
            listener,
            peer,
            user: user.common_name.clone(),
            not_after: user.not_after,
            generation,
            due: Box::pin(sleep(interval(user.not_after))),
            failure: None,
        }
    }

    /// Fails once the certificate is no longer valid. Otherwise wakes the task when the next verification is due, so that an
    /// idle connection closes too.
    pub(crate) fn check(
        &mut self,
        cx: &mut Context<'_>,
        tls: &Tls,
        chain: &[CertificateDer<'_>],
    ) -> io::Result<()> {
        let generation = tls.generation();
        while self.failure.is_none()
            && (generation != self.generation || self.due.as_mut().poll(cx).is_ready())
        {
            self.generation = generation;
            self.due.as_mut().reset(Instant::now() + interval(self.not_after));
            self.failure = verify(tls, chain).err();
            if let Some(error) = &self.failure {
                tracing::warn!(
                    listener = self.listener,
                    peer = self.peer.map(tracing::field::display),
                    user = self.user,
                    cause = cause(error),
                    "closed a connection whose client certificate is no longer valid"
                );
            }
        }
        self.failure.clone().map_or(Ok(()), |error| Err(io::Error::new(io::ErrorKind::InvalidData, error)))
    }
}

fn verify(tls: &Tls, chain: &[CertificateDer<'_>]) -> Result<(), rustls::Error> {
    let (leaf, intermediates) = chain.split_first().ok_or(rustls::Error::NoCertificatesPresented)?;
    Verifier::new(tls.clone()).verify(Purpose::Client, leaf, intermediates, UnixTime::now())
}

/// Returns the time until the next verification. A certificate is valid throughout the second of `not_after`.
fn interval(not_after: SystemTime) -> Duration {
    let now = SystemTime::UNIX_EPOCH + Duration::from_millis(cluster_clock::now_ms());
    let remaining = (not_after + Duration::from_secs(1)).duration_since(now).unwrap_or_default();
    remaining.clamp(MIN_INTERVAL, MAX_INTERVAL)
}
