//! Limits the open connections, so that clients without a token cannot lock out the others.

use std::{
    future::{Ready, ready},
    io,
    net::{self, IpAddr, Shutdown},
    os::fd::AsFd,
    sync::{Arc, Mutex, Weak},
};

use axum::{Extension, middleware::AddExtension};
use axum_server::accept::Accept;
use tokio::net::TcpStream;
use tower_layer::Layer;

use super::view::lock;

/// Maximum number of open connections. Until it has authenticated, each takes two file descriptors,
/// so this leaves half of the usual limit of 1,024 to SSH and the store.
const MAX_CONNECTIONS: usize = 256;

/// Maximum number of open connections from one IP address, so that it cannot lock out the others.
const MAX_CONNECTIONS_PER_ADDRESS: usize = 96;

/// An open connection. It counts against the limits until it is dropped.
pub struct Connection {
    peer: IpAddr,
    /// A second handle of the socket, with which it can be closed. `None` once a request had a valid token.
    anonymous: Mutex<Option<net::TcpStream>>,
}

impl Connection {
    /// Keeps the connection from being closed in favour of a new one.
    pub fn mark_authenticated(&self) {
        lock(&self.anonymous).take();
    }
}

/// The open connections, oldest first.
#[derive(Clone, Default)]
pub struct ConnectionLimit(Arc<Mutex<Vec<Weak<Connection>>>>);

impl ConnectionLimit {
    /// Registers a new connection, or returns `None` if a limit has been reached. If all connections
    /// are in use, first tries to close an anonymous one.
    fn admit(&self, peer: IpAddr, socket: net::TcpStream) -> Option<Arc<Connection>> {
        let mut all = lock(&self.0);
        let mut open: Vec<_> = all.iter().filter_map(Weak::upgrade).collect();
        if open.iter().filter(|other| other.peer == peer).count() >= MAX_CONNECTIONS_PER_ADDRESS {
            return None;
        }

        if open.len() >= MAX_CONNECTIONS {
            let evicted = open.remove(eviction_candidate(&open)?);
            // If it has authenticated since it was selected, the new connection is refused instead.
            let evicted_socket = lock(&evicted.anonymous).take()?;
            // This fails only if the peer has already closed it.
            drop(evicted_socket.shutdown(Shutdown::Both));
        }

        let connection = Arc::new(Connection {
            peer,
            anonymous: Mutex::new(Some(socket)),
        });
        open.push(Arc::clone(&connection));

        // Rebuilding the list also removes the connections that have ended.
        *all = open.iter().map(Arc::downgrade).collect();
        Some(connection)
    }

    /// Admits a TCP stream and configures its socket. Fails if a limit has been reached.
    fn admit_stream(&self, stream: &TcpStream) -> io::Result<Arc<Connection>> {
        let peer = stream.peer_addr()?.ip();
        let socket = stream.as_fd().try_clone_to_owned()?.into();
        let Some(connection) = self.admit(peer, socket) else {
            return Err(io::Error::other("too many connections"));
        };

        stream.set_nodelay(true)?;
        Ok(connection)
    }
}

/// Returns the index of the oldest anonymous connection of the address that has the most of them.
///
/// An address that floods the API thus loses its connections before a health check does.
fn eviction_candidate(open: &[Arc<Connection>]) -> Option<usize> {
    let anonymous: Vec<usize> = (0..open.len())
        .filter(|&index| lock(&open[index].anonymous).is_some())
        .collect();

    // `max_by_key` returns the last maximum, which in reverse order is the oldest connection.
    anonymous.iter().copied().rev().max_by_key(|&index| {
        let peer = open[index].peer;
        anonymous
            .iter()
            .filter(|&&other| open[other].peer == peer)
            .count()
    })
}

impl<S> Accept<TcpStream, S> for ConnectionLimit {
    type Stream = TcpStream;
    type Service = AddExtension<S, Arc<Connection>>;
    type Future = Ready<io::Result<(TcpStream, Self::Service)>>;

    fn accept(&self, stream: TcpStream, service: S) -> Self::Future {
        // The extension keeps the `Connection` alive, and lets a request mark it as authenticated.
        let admitted = self.admit_stream(&stream);
        ready(admitted.map(|connection| (stream, Extension(connection).layer(service))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn anonymous_connections_give_way_to_new_ones() {
        let (limit, listener) = (
            ConnectionLimit::default(),
            net::TcpListener::bind("127.0.0.1:0").unwrap(),
        );
        let socket = net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let connect = |host, count| -> Vec<_> {
            let admit = || limit.admit([10, 0, 0, host].into(), socket.try_clone().unwrap());
            std::iter::from_fn(admit).take(count).collect()
        };
        let is_closed = |connection: &&Arc<Connection>| lock(&connection.anonymous).is_none();
        let attackers = [connect(1, 200), connect(2, 96), connect(3, 64)];
        assert_eq!(attackers.each_ref().map(Vec::len), [96, 96, 64]);

        let health_check = connect(4, 1);
        let flood = connect(3, 30);
        assert_eq!((health_check.len(), flood.len()), (1, 30));
        assert_eq!(health_check.iter().filter(is_closed).count(), 0);
        assert_eq!(attackers.iter().flatten().filter(is_closed).count(), 31);

        for connection in attackers.iter().chain([&health_check, &flood]).flatten() {
            connection.mark_authenticated();
        }
        assert!(connect(5, 1).is_empty());
    }
}
