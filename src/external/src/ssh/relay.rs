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
        // Later connections cannot report why they fail, so test one now.
        drop(connect(&ssh, &server, port).await?);

        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
            .await
            .map_err(|error| no_local_port(&server, &error))?;
        let local = listener
            .local_addr()
            .map_err(|error| no_local_port(&server, &error))?;

        let task = tokio::spawn(serve(listener, ssh, server, port));
        Ok(Self {
            port: local.port(),
            _task: AbortOnDropHandle::new(task),
        })
    }
}

fn no_local_port(server: &Server, error: &io::Error) -> TransportError {
    let cause = format!("no free local port: {error}");
    error::transport_error(server, ConnectErrorKind::Disconnected, &cause)
}

/// Relays each accepted connection in a task of its own. Dropping the future aborts those tasks.
async fn serve(listener: TcpListener, ssh: Arc<OpenSsh>, server: Server, port: u16) {
    let mut connections = JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        // The set keeps finished tasks until they are joined.
        while connections.try_join_next().is_some() {}

        let ssh = Arc::clone(&ssh);
        let server = server.clone();
        connections.spawn(async move {
            // On failure, the client sees its connection close.
            if let Ok(command) = connect(&ssh, &server, port).await {
                command.pipe(stream).await;
            }
        });
    }
}

/// Starts a remote command whose stdin and stdout are connected to `port` on the server.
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
