//! Implements [`Transport`] for simulated hosts. As with SSH, units keep running when the
//! connection drops.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use pooldeck_external::ssh::{
    self, ProbeOutput, ScriptOutput, Stream, Transport, TransportError, UnitName, UnitState,
};
use pooldeck_model::{
    BootId, ConnectErrorKind, Script, Server, ServerName,
    cluster::control_plane::ControlPlaneStatus, host::evidence::Evidence, script::exit,
};
use secrecy::SecretString;

use crate::{
    fault::{Disconnect, HostFaults},
    host::SimUnit,
    inspection, probe,
    simulator::{SimState, Simulator},
    steps::{self, ScriptCall},
};

/// One command's SSH session and its scheduled disconnect.
pub struct SshSession {
    disconnect: Option<Disconnect>,
    _session: Option<Arc<()>>,
}

impl SshSession {
    /// Returns whether the connection drops before the command's result arrives.
    pub const fn is_cut(&self) -> bool {
        self.disconnect.is_some()
    }
}

/// What a session is opened for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// Is counted, so that a test can schedule a disconnect for it.
    Command,
    /// A probe or a sample. It is not counted, because its timing varies.
    Probe,
}

/// The outcome of connecting to a server, which the caller learns after `latency`.
struct ConnectAttempt {
    latency: Duration,
    error: Option<ConnectErrorKind>,
    /// Counts as open during the latency, even if the attempt fails.
    session: SshSession,
}

fn attempt_connection(world: &mut SimState, server: &Server, purpose: Purpose) -> ConnectAttempt {
    let disconnect = match purpose {
        Purpose::Command => world.next_disconnect(),
        Purpose::Probe => None,
    };
    let now = world.now();
    let usual_latency = Duration::from_millis(world.prng.between(2, 30));

    let Some(machine) = world.machines.get(&server.name) else {
        return ConnectAttempt {
            latency: usual_latency,
            error: Some(ConnectErrorKind::Unreachable),
            session: SshSession {
                disconnect,
                _session: None,
            },
        };
    };

    let (latency, mut error) = machine.faults.link(
        machine.is_up(now),
        purpose == Purpose::Probe,
        usual_latency,
        machine.sessions(),
    );
    if error.is_none()
        && let Some(pinned) = &server.access.host_key
        && *pinned != crate::proxmox::public_key(machine)
    {
        error = Some(ConnectErrorKind::HostKeyChanged);
    }

    ConnectAttempt {
        latency,
        error,
        session: SshSession {
            disconnect,
            _session: Some(Arc::clone(&machine.session)),
        },
    }
}

impl Simulator {
    /// Opens a session, applying latency and connection faults.
    async fn connect(
        &self,
        server: &Server,
        purpose: Purpose,
    ) -> Result<SshSession, TransportError> {
        let attempt = self.with(|world| attempt_connection(world, server, purpose));
        self.clock.sleep(attempt.latency).await;

        if let Some(kind) = attempt.error {
            return Err(transport_error(server, kind));
        }
        if attempt.session.disconnect == Some(Disconnect::Before) {
            return Err(transport_error(server, ConnectErrorKind::Disconnected));
        }
        Ok(attempt.session)
    }

    /// Opens the session for a command that runs for as long as the session is kept.
    pub(crate) async fn open_ssh(&self, server: &Server) -> Result<SshSession, TransportError> {
        self.connect(server, Purpose::Command).await
    }

    /// Sleeps for the time that `select` takes from the server's faults.
    async fn delay(&self, server: &Server, select: fn(&HostFaults) -> Duration) {
        let delay = self.machine(&server.name, |host| select(&host.faults));
        if let Some(delay) = delay.filter(|delay| !delay.is_zero()) {
            self.clock.sleep(delay).await;
        }
    }

    /// Returns `result` unless the session is scheduled to disconnect.
    fn respond<R>(server: &Server, session: &SshSession, result: R) -> Result<R, TransportError> {
        match session.disconnect {
            None => Ok(result),
            Some(_) => Err(transport_error(server, ConnectErrorKind::Disconnected)),
        }
    }

    /// Returns the boot ID of a host that has power. If it changes, a session to the host is lost.
    pub(crate) fn boot_id(&self, server: &ServerName) -> Option<BootId> {
        self.machine(server, |machine| {
            machine.power.then(|| machine.boot.id.clone())
        })
        .flatten()
    }

    /// Returns a unit's output from line `from`, and its result.
    fn poll_unit(&self, server: &ServerName, unit: &UnitName, from: usize) -> Option<UnitUpdate> {
        self.machine(server, |machine| {
            let unit = machine.boot.units.get(unit)?;
            Some(UnitUpdate {
                lines: unit.lines.get(from..).unwrap_or_default().to_vec(),
                result: unit.result.clone(),
                more: unit.updates.subscribe(),
            })
        })
        .flatten()
    }
}

fn transport_error(server: &Server, kind: ConnectErrorKind) -> TransportError {
    ssh::transport_error(server, kind, "simulated")
}

struct UnitUpdate {
    lines: Vec<String>,
    result: Option<(i32, BootId)>,
    more: tokio::sync::watch::Receiver<u64>,
}

#[async_trait]
impl Transport for Simulator {
    async fn check(
        &self,
        server: &Server,
        script: &Script,
    ) -> Result<ScriptOutput, TransportError> {
        let session = self.connect(server, Purpose::Command).await?;
        let boot = self.boot_id(&server.name);
        let answer = steps::check(self, &ScriptCall::new(&server.name, script)).await;
        if self.boot_id(&server.name) != boot {
            return Err(transport_error(server, ConnectErrorKind::Disconnected));
        }
        Self::respond(server, &session, answer)
    }

    async fn fetch(
        &self,
        server: &Server,
        script: &Script,
    ) -> Result<SecretString, TransportError> {
        let session = self.connect(server, Purpose::Command).await?;
        let secret = steps::fetch(self, &ScriptCall::new(&server.name, script)).await;
        let secret = Self::respond(server, &session, secret)?;
        secret
            .map_err(|text| ssh::transport_error(server, ConnectErrorKind::InvalidResponse, &text))
    }

    async fn transfer(
        &self,
        server: &Server,
        script: &Script,
        mut stream: Stream<'_>,
    ) -> Result<ScriptOutput, TransportError> {
        let session = self.connect(server, Purpose::Command).await?;
        let local_error = |_| transport_error(server, ConnectErrorKind::InvalidResponse);

        let mut received = Vec::new();
        if let Stream::Upload(source) = &mut stream {
            source.read_to_end(&mut received).map_err(local_error)?;
        }

        let sent = steps::transfer(self, &ScriptCall::new(&server.name, script), received).await;
        match (Self::respond(server, &session, sent)?, stream) {
            (Err(failure), _) => return Ok(failure),
            (Ok(data), Stream::Download { sink, .. }) => {
                sink.write_all(&data).map_err(local_error)?;
            }
            (Ok(_), Stream::Upload(_)) => (),
        }

        Ok(ScriptOutput {
            code: exit::OK,
            output: String::new(),
        })
    }

    /// Starts a unit unless it exists, so that a request repeated after a disconnect runs it once.
    async fn start(
        &self,
        server: &Server,
        unit: &UnitName,
        script: &Script,
    ) -> Result<(), TransportError> {
        let session = self.connect(server, Purpose::Command).await?;
        let call = ScriptCall::new(&server.name, script);
        let limit = call.env("POOLDECK_LIMIT").parse().unwrap_or(60);
        let deadline = self.clock.now() + Duration::from_secs(limit);

        let is_new = self.machine(&server.name, |machine| {
            if machine.boot.units.contains_key(unit) {
                return false;
            }
            let new = SimUnit::new(call.epoch(), call.runs_on_target(), deadline);
            machine.boot.units.insert(unit.clone(), new);
            true
        });

        if is_new == Some(true) {
            let task = tokio::spawn(steps::unit(self.clone(), unit.clone(), call));
            let handle = task.abort_handle();
            let registered = self.machine(&server.name, |machine| {
                machine.boot.units.get_mut(unit)?.task = Some(handle);
                Some(())
            });
            // The lock was released in between, so a reboot may have discarded the unit.
            if registered.flatten().is_none() {
                task.abort();
            }
        }

        Self::respond(server, &session, ())
    }

    async fn follow(
        &self,
        server: &Server,
        unit: &UnitName,
        from: u64,
        line: &mut (dyn FnMut(String) + Send),
    ) -> Result<UnitState, TransportError> {
        let session = self.connect(server, Purpose::Command).await?;
        let lost = || transport_error(server, ConnectErrorKind::Disconnected);
        let boot = self.boot_id(&server.name);
        let mut next = usize::try_from(from).unwrap_or(usize::MAX);

        loop {
            if self.boot_id(&server.name) != boot {
                return Err(lost());
            }
            let Some(mut update) = self.poll_unit(&server.name, unit, next) else {
                return Self::respond(server, &session, UnitState::Absent);
            };

            next += update.lines.len();
            update.lines.into_iter().for_each(&mut *line);
            if let Some((code, boot)) = update.result {
                return Self::respond(server, &session, UnitState::Finished { code, boot });
            }
            if session.disconnect == Some(Disconnect::During) {
                return Err(lost());
            }

            // The channel closes when the unit disappears, which the next iteration handles.
            let _closed = update.more.changed().await;
        }
    }

    async fn remove_units(
        &self,
        server: &Server,
        units: &[UnitName],
    ) -> Result<(), TransportError> {
        let session = self.connect(server, Purpose::Command).await?;
        self.machine(&server.name, |machine| {
            machine.boot.units.retain(|name, _| !units.contains(name));
        });
        Self::respond(server, &session, ())
    }

    /// These scripts follow a successful probe, so they have no latency or faults of their own.
    async fn preflight(
        &self,
        server: &Server,
        script: &Script,
    ) -> Result<ScriptOutput, TransportError> {
        let output = if [ControlPlaneStatus::SCRIPT, Evidence::SCRIPT].contains(&script.name) {
            self.with(|world| {
                let host = world.machines.get(&server.name)?;
                if !host.is_up(world.now()) || host.faults.connect_error.is_some() {
                    return None;
                }

                let output = match script.name {
                    Evidence::SCRIPT => inspection::evidence(host),
                    _ => inspection::output(world, &server.name, script),
                };
                Some(ScriptOutput {
                    code: exit::OK,
                    output,
                })
            })
        } else {
            self.machine(&server.name, |host| steps::preflight::output(host, script))
        };
        output.ok_or_else(|| transport_error(server, ConnectErrorKind::Unreachable))
    }

    async fn sample(&self, server: &Server, _: bool) -> Result<String, TransportError> {
        self.delay(server, |faults| faults.sample_delay).await;
        match self.connect(server, Purpose::Probe).await {
            // A sample does not use sudo.
            Err(error) if error.kind != ConnectErrorKind::SudoRefused => Err(error),
            _ => Ok(self.with(|world| probe::sample(world, &server.name, self.clock.now()))),
        }
    }

    async fn probe(&self, server: &Server) -> Result<ProbeOutput, TransportError> {
        self.delay(server, |faults| faults.probe_delay).await;
        let session = self.connect(server, Purpose::Probe).await?;
        let text = self.with(|world| probe::text(world, &server.name, self.clock.now()));
        Self::respond(server, &session, text)
    }
}
