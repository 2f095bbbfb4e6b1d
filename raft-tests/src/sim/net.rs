//! Connects replicas and clients over turmoil's simulated TCP.

use std::io;
use std::net::SocketAddr;

use consensus::{BoxFuture, Connection, Incoming, Listener, Net};
use hyper_util::rt::TokioIo;
use kv_client::{EtcdKv, EtcdOptions, KvError, etcd};
use kv_types::seams::Rng;
use std::sync::Arc;
use tonic::transport::{Channel, Uri};
use turmoil::net::{TcpListener, TcpStream};

/// The port of every replica's etcd API.
pub(crate) const CLIENT_PORT: u16 = 2379;
/// Every replica's Raft port, until a fault moves the replica to another peer address.
pub(crate) const PEER_PORT: u16 = 2380;

/// turmoil's TCP. It does not retransmit, so a lost segment silently stalls its connection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SimNet;

struct SimListener(TcpListener);

impl Net for SimNet {
    fn bind<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let listener = TcpListener::bind(addr).await?;
            Ok(Box::new(SimListener(listener)) as Box<dyn Listener>)
        })
    }

    fn connect<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Connection>>> {
        Box::pin(async move { Ok(Box::new(TcpStream::connect(addr).await?) as Box<dyn Connection>) })
    }
}

impl Listener for SimListener {
    fn accept(&self) -> BoxFuture<'_, io::Result<Box<dyn Connection>>> {
        Box::pin(async move {
            let (stream, _) = self.0.accept().await?;
            Ok(Box::new(stream) as Box<dyn Connection>)
        })
    }

    fn accept_incoming(&self) -> BoxFuture<'_, io::Result<Incoming>> {
        Box::pin(async move {
            let (stream, remote) = self.0.accept().await?;
            Ok(Incoming::new(Box::new(stream), Some(remote)))
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }
}

/// A client of the replicas with these names. To be called on a simulated host.
pub(crate) fn client(
    replicas: &[String],
    options: EtcdOptions,
    rng: Arc<dyn Rng>,
) -> Result<EtcdKv, KvError> {
    EtcdKv::over(channels(replicas, &options)?, options, rng)
}

/// A gRPC channel to each of the replicas, with its `host:port`. To be called on a simulated host.
pub(crate) fn channels(
    replicas: &[String],
    options: &EtcdOptions,
) -> Result<Vec<(String, Channel)>, KvError> {
    let mut channels = Vec::new();
    for replica in replicas {
        let name = format!("{replica}:{CLIENT_PORT}");
        let endpoint = etcd::endpoint(&name, options)?;
        let channel = endpoint.connect_with_connector_lazy(tower::service_fn(|uri: Uri| async move {
            let host = uri.host().unwrap_or_default().to_owned();
            let stream = TcpStream::connect((host, uri.port_u16().unwrap_or(CLIENT_PORT))).await?;
            Ok::<_, io::Error>(TokioIo::new(stream))
        }));
        channels.push((name, channel));
    }
    Ok(channels)
}
