//! Local port forwarding (`ssh -L`), bound to 127.0.0.1 only.

use std::{net::Ipv4Addr, sync::Arc, time::Duration};

use ::openssh::{ForwardType, Socket};
use pooldeck_model::{ConnectErrorKind, Server};
use tokio::time::timeout;

use super::{TransportError, connection::SshConnection, error, openssh::OpenSsh};

/// An open port forward, closed on drop.
#[derive(Debug)]
pub struct PortForward {
    /// The port on 127.0.0.1.
    pub port: u16,
    target: (String, u16),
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
        // Another process may take the port before ssh binds it.
        for _ in 0..3 {
            let local_port = free_port(server)?;
            let request = connection.session.request_port_forward(
                ForwardType::Local,
                Socket::from((Ipv4Addr::LOCALHOST, local_port)),
                Socket::new(host, port),
            );
            match timeout(Duration::from_secs(5), request).await {
                Ok(Ok(())) => {
                    return Ok(PortForward {
                        port: local_port,
                        target: (host.to_owned(), port),
                        connection,
                    });
                }
                Ok(Err(error)) => last_error = error.to_string(),
                Err(_) => "request timed out".clone_into(&mut last_error),
            }
        }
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
        let (connection, (host, port), local_port) =
            (Arc::clone(&self.connection), self.target.clone(), self.port);
        runtime.spawn(async move {
            let request = connection.session.close_port_forward(
                ForwardType::Local,
                Socket::from((Ipv4Addr::LOCALHOST, local_port)),
                Socket::new(&*host, port),
            );
            drop(timeout(Duration::from_secs(2), request).await);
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
