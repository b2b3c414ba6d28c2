//! Tunnels TCP connections through remote commands, for an sshd that forbids port forwarding.

use std::{io, net::Ipv4Addr, sync::Arc};

use pooldeck_model::{ConnectErrorKind, Server};
use tokio::{net::TcpListener, task::JoinSet};
use tokio_util::task::AbortOnDropHandle;

use super::{TransportError, error, openssh::OpenSsh, remote_command::RemoteCommand, shell};

/// Relays are long-lived, so they leave the sessions of connection 0 to steps and probes.
const FIRST_CONNECTION: usize = 1;

/// A local port whose connections are relayed to a server. Dropping it closes them.
#[derive(Debug)]
pub struct Relay {
    /// The port on 127.0.0.1.
    pub port: u16,
    _task: AbortOnDropHandle<()>,
}

impl Relay {
    /// Relays to `port` on the server's loopback interface, with one SSH session per connection.
    ///
    /// # Errors
    /// If a test connection fails or no local port is free.
    pub async fn open(
        ssh: Arc<OpenSsh>,
        server: Server,
        port: u16,
    ) -> Result<Self, TransportError> {
        drop(connect(&ssh, &server, port).await?);
        let local_error = |error: io::Error| {
            let cause = format!("no free local port: {error}");
            error::transport_error(&server, ConnectErrorKind::Disconnected, &cause)
        };
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
            .await
            .map_err(local_error)?;
        let local = listener.local_addr().map_err(local_error)?;
        let task = tokio::spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                while connections.try_join_next().is_some() {}
                let (ssh, server) = (Arc::clone(&ssh), server.clone());
                connections.spawn(async move {
                    // On failure, the client sees its connection close.
                    if let Ok(command) = connect(&ssh, &server, port).await {
                        command.pipe(stream).await;
                    }
                });
            }
        });
        Ok(Self {
            port: local.port(),
            _task: AbortOnDropHandle::new(task),
        })
    }
}

async fn connect<'a>(
    ssh: &OpenSsh,
    server: &'a Server,
    port: u16,
) -> Result<RemoteCommand<'a>, TransportError> {
    let port = port.to_string();
    OpenSsh::with_timeout(server, async {
        let mut command = ssh
            .start_command(
                server,
                FIRST_CONNECTION,
                &[("PORT", &port)],
                &[shell::RELAY],
            )
            .await?;
        command.skip_banner().await?;
        // The second marker confirms the TCP connection.
        command.skip_banner().await?;
        Ok(command)
    })
    .await
}
