//! Tunnels TCP connections through remote commands.
//!
//! A watch uses this if sshd forbids port forwarding. A step always does, because a command can check
//! the server's epoch, and a fence can end it.

use std::{io, net::Ipv4Addr, sync::Arc};

use pooldeck_model::{ConnectErrorKind, Script, ScriptVerb, Server};
use secrecy::SecretString;
use tokio::{net::TcpListener, task::JoinSet};
use tokio_util::task::AbortOnDropHandle;

use super::{ScriptOutput, TransportError, error, openssh::OpenSsh, remote_command::Pipe, shell};

/// Relays are long-lived, so they leave the sessions of connection 0 to scripts and probes, and do not
/// wait for each other's.
const FIRST_CONNECTION: usize = 1;

/// Starts the line that `api-session.sh` prints once it is connected.
const HEADER_PREFIX: &str = "::session:: ";

/// A local port whose connections are relayed to a server, with one SSH session each. Dropping it
/// closes them.
#[derive(Debug)]
pub struct Relay {
    /// The port on 127.0.0.1.
    pub port: u16,
    _task: AbortOnDropHandle<()>,
}

/// What the remote command connects to.
enum Target {
    /// A port on the server's loopback interface.
    Port(u16),
    Script(Script),
}

impl Relay {
    /// Relays to `port` on the server's loopback interface.
    ///
    /// # Errors
    /// If the first connection fails or no local port is free.
    pub async fn open(
        ssh: Arc<OpenSsh>,
        server: Server,
        port: u16,
    ) -> Result<Self, TransportError> {
        // Later connections cannot report why they fail, so the first is opened now.
        let first = connect_to_port(&ssh, &server, port).await?;
        Self::listen(ssh, server, first, Target::Port(port)).await
    }

    /// Relays through `api-session.sh`, and returns its header. The inner error is the script's refusal.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub async fn open_session(
        ssh: Arc<OpenSsh>,
        server: Server,
        mut script: Script,
    ) -> Result<Result<(Self, SecretString), ScriptOutput>, TransportError> {
        let (first, header) = match connect_through_script(&ssh, &server, &script).await? {
            Ok(connected) => connected,
            Err(refusal) => return Ok(Err(refusal)),
        };

        // Further connections are fenced too, but do not count as another apply or undo.
        if script.verb != ScriptVerb::Check {
            script.verb = ScriptVerb::Fetch;
        }
        let relay = Self::listen(ssh, server, first, Target::Script(script)).await?;
        Ok(Ok((relay, header)))
    }

    async fn listen(
        ssh: Arc<OpenSsh>,
        server: Server,
        first: Pipe,
        target: Target,
    ) -> Result<Self, TransportError> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
            .await
            .map_err(|error| no_local_port(&server, &error))?;
        let local = listener
            .local_addr()
            .map_err(|error| no_local_port(&server, &error))?;

        let remote = Arc::new(Remote {
            ssh,
            server,
            target,
        });
        Ok(Self {
            port: local.port(),
            _task: AbortOnDropHandle::new(tokio::spawn(serve(listener, first, remote))),
        })
    }
}

fn no_local_port(server: &Server, error: &io::Error) -> TransportError {
    let cause = format!("no free local port: {error}");
    error::transport_error(server, ConnectErrorKind::Disconnected, &cause)
}

/// The far end of a relay.
struct Remote {
    ssh: Arc<OpenSsh>,
    server: Server,
    target: Target,
}

impl Remote {
    async fn connect(&self) -> Option<Pipe> {
        let Self { ssh, server, .. } = self;
        match &self.target {
            Target::Port(port) => connect_to_port(ssh, server, *port).await.ok(),
            Target::Script(script) => {
                let (pipe, _header) = connect_through_script(ssh, server, script)
                    .await
                    .ok()?
                    .ok()?;
                Some(pipe)
            }
        }
    }
}

/// Relays each accepted connection in a task of its own. Dropping the future aborts those tasks.
async fn serve(listener: TcpListener, first: Pipe, remote: Arc<Remote>) {
    let mut unused = Some(first);
    let mut connections = JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        // The set keeps finished tasks until they are joined.
        while connections.try_join_next().is_some() {}

        // A response arrives in several pieces, and its last must not wait for an acknowledgement.
        drop(stream.set_nodelay(true));
        let opened = unused.take();
        let remote = Arc::clone(&remote);
        connections.spawn(async move {
            let pipe = match opened {
                Some(pipe) => Some(pipe),
                None => remote.connect().await,
            };

            // On failure, the client sees its connection close.
            if let Some(pipe) = pipe {
                pipe.connect(stream).await;
            }
        });
    }
}

async fn connect_to_port(
    ssh: &OpenSsh,
    server: &Server,
    port: u16,
) -> Result<Pipe, TransportError> {
    let port = port.to_string();
    OpenSsh::with_timeout(server, async {
        let mut command = ssh
            .start_command(
                server,
                ssh.connections.first_free(server, FIRST_CONNECTION),
                &[("PORT", &port)],
                &[shell::RELAY],
            )
            .await?;
        command.skip_banner().await?;

        // The second marker confirms the TCP connection.
        command.skip_banner().await?;
        Ok(command.into_pipe())
    })
    .await
}

async fn connect_through_script(
    ssh: &OpenSsh,
    server: &Server,
    script: &Script,
) -> Result<Result<(Pipe, SecretString), ScriptOutput>, TransportError> {
    let index = ssh.connections.first_free(server, FIRST_CONNECTION);
    let mut command = ssh.start_transfer(server, index, script, true).await?;
    let header = OpenSsh::with_timeout(server, async {
        command.skip_banner().await?;
        command.header(HEADER_PREFIX).await
    });
    Ok(header.await?.map(|header| (command.into_pipe(), header)))
}
