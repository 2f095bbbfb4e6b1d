//! Binds a replica's ports. One port may listen on several addresses, which are all equivalent.

use std::io;
use std::net::SocketAddr;

use futures_util::future::select_all;
use meta_raft::{Connection, Listener};
use process_kit::net::{BindError, Listen, bind};

use crate::config::{ReplicaOptions, listen_addresses};

/// The ports, open.
pub struct Ports {
    /// Where clients come.
    pub client: Box<dyn Listener>,
    /// Where peers come.
    pub peer: Box<dyn Listener>,
    /// Where only figures and probes are answered, if anywhere.
    pub metrics: Option<Box<dyn Listener>>,
}

impl Ports {
    /// Binds everything that the options name.
    pub(crate) async fn bind(options: &ReplicaOptions) -> Result<Self, BindError> {
        let [client, peer, client_also, peer_also, metrics] = listen_addresses(options);
        let (mut client, mut peer) = (all(client).await?, all(peer).await?);
        client.extend(all(client_also).await?);
        peer.extend(all(peer_also).await?);
        let mut metrics = all(metrics).await?;
        Ok(Self {
            client: joined(client.remove(0), client),
            peer: joined(peer.remove(0), peer),
            metrics: (!metrics.is_empty()).then(|| joined(metrics.remove(0), metrics)),
        })
    }
}

async fn all(wanted: Vec<Listen>) -> Result<Vec<Box<dyn Listener>>, BindError> {
    let mut open: Vec<Box<dyn Listener>> = Vec::new();
    for listen in wanted {
        open.push(Box::new(bind(listen).await?));
    }
    Ok(open)
}

fn joined(first: Box<dyn Listener>, also: Vec<Box<dyn Listener>>) -> Box<dyn Listener> {
    if also.is_empty() { first } else { Box::new(Several { first, also }) }
}

/// Several addresses as one port; it goes by the first.
struct Several {
    first: Box<dyn Listener>,
    also: Vec<Box<dyn Listener>>,
}

impl Listener for Several {
    fn accept(&self) -> meta_raft::BoxFuture<'_, io::Result<Box<dyn Connection>>> {
        Box::pin(async move {
            // Whoever is not the first to accept has taken nothing yet.
            select_all(std::iter::once(&self.first).chain(&self.also).map(|port| port.accept())).await.0
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.first.local_addr()
    }
}
