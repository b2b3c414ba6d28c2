//! Local port forwarding (`ssh -L`), bound to 127.0.0.1 only.

use std::{net::Ipv4Addr, sync::Arc, time::Duration};

use ::openssh::{ForwardType, Socket};
use pooldeck_model::{ConnectErrorKind, Server};
use tokio::time::timeout;

use super::{TransportError, connection::SshConnection, error, openssh::OpenSsh};

/// How many local ports are tried. Another process may take one before ssh binds it.
const MAX_ATTEMPTS: usize = 3;

const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// An open port forward, closed on drop.
#[derive(Debug)]
pub struct PortForward {
    /// The port on 127.0.0.1.
    pub port: u16,
    target_host: String,
    target_port: u16,
    connection: Arc<SshConnection>,
}

impl OpenSsh {
    /// Forwards a local port to `host:port`, as resolved on `server`.
    ///
    /// # Errors
    /// If the connection or the forwarding request fails.
    pub async fn forward(
        &self,
        server: &Server,
        host: &str,
        port: u16,
    ) -> Result<PortForward, TransportError> {
        let connection = self.connections.connection(server).await?;

        let mut last_error = String::new();
        for _ in 0..MAX_ATTEMPTS {
            let local_port = free_port(server)?;
            let request = connection.session.request_port_forward(
                ForwardType::Local,
                Socket::from((Ipv4Addr::LOCALHOST, local_port)),
                Socket::new(host, port),
            );
            match timeout(OPEN_TIMEOUT, request).await {
                Ok(Ok(())) => {
                    return Ok(PortForward {
                        port: local_port,
                        target_host: host.to_owned(),
                        target_port: port,
                        connection,
                    });
                }
                Ok(Err(error)) => last_error = error.to_string(),
                Err(_) => "request timed out".clone_into(&mut last_error),
            }
        }

        // Drop a dead connection, so that the next call logs in again.
        if !connection.is_responsive().await {
            self.connections.close(server, 0, &connection).await;
        }
        let cause = format!("failed to forward a port to {host}:{port}: {last_error}");
        Err(error::transport_error(
            server,
            ConnectErrorKind::Disconnected,
            &cause,
        ))
    }
}

impl PortForward {
    /// Returns whether the underlying connection is still open.
    pub fn is_alive(&self) -> bool {
        self.connection.is_alive()
    }
}

impl Drop for PortForward {
    fn drop(&mut self) {
        let Ok(runtime) = tokio::runtime::Handle::try_current() else {
            return;
        };

        let connection = Arc::clone(&self.connection);
        let host = self.target_host.clone();
        let port = self.target_port;
        let local_port = self.port;
        runtime.spawn(async move {
            let request = connection.session.close_port_forward(
                ForwardType::Local,
                Socket::from((Ipv4Addr::LOCALHOST, local_port)),
                Socket::new(&*host, port),
            );
            drop(timeout(CLOSE_TIMEOUT, request).await);
        });
    }
}

fn free_port(server: &Server) -> Result<u16, TransportError> {
    let free = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0));
    free.and_then(|listener| listener.local_addr())
        .map(|address| address.port())
        .map_err(|error| {
            let cause = format!("no free local port: {error}");
            error::transport_error(server, ConnectErrorKind::Disconnected, &cause)
        })
}
