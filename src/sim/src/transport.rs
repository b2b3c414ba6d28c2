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
    fault::Disconnect,
    host::SimUnit,
    inspection, probe,
    simulator::Simulator,
    steps::{self, ScriptCall},
};

/// One command's SSH session and its scheduled disconnect.
struct SimSession {
    disconnect: Option<Disconnect>,
    _session: Option<Arc<()>>,
}

impl Simulator {
    /// Opens a session, applying latency and connection faults.
    async fn connect(&self, server: &Server, counts: bool) -> Result<SimSession, TransportError> {
        let (disconnect, latency, error, session) = self.with(|world| {
            let disconnect = world.next_disconnect(counts);
            let (now, millis) = (world.now(), world.prng.between(2, 30));
            let usual = Duration::from_millis(millis);
            let Some(machine) = world.machines.get_mut(&server.name) else {
                return (disconnect, usual, Some(ConnectErrorKind::Unreachable), None);
            };
            let up = machine.is_up(now);
            let (latency, error) = machine.faults.link(up, !counts, usual, machine.sessions());
            let pinned = server.access.host_key.as_ref();
            let is_changed = pinned.is_some_and(|key| *key != crate::proxmox::public_key(machine));
            let error = error.or(is_changed.then_some(ConnectErrorKind::HostKeyChanged));
            (
                disconnect,
                latency,
                error,
                Some(Arc::clone(&machine.session)),
            )
        });
        self.clock.sleep(latency).await;
        match (error, disconnect) {
            (Some(kind), _) => Err(transport_error(server, kind)),
            (None, Some(Disconnect::Before)) => {
                Err(transport_error(server, ConnectErrorKind::Disconnected))
            }
            (None, disconnect) => Ok(SimSession {
                disconnect,
                _session: session,
            }),
        }
    }

    /// Returns `result` unless the session is scheduled to disconnect.
    fn respond<R>(server: &Server, session: &SimSession, result: R) -> Result<R, TransportError> {
        match session.disconnect {
            None => Ok(result),
            Some(_) => Err(transport_error(server, ConnectErrorKind::Disconnected)),
        }
    }

    fn boot(&self, server: &ServerName) -> Option<BootId> {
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
        let session = self.connect(server, true).await?;
        let boot = self.boot(&server.name);
        let answer = steps::check(self, &ScriptCall::new(&server.name, script)).await;
        if self.boot(&server.name) != boot {
            return Err(transport_error(server, ConnectErrorKind::Disconnected));
        }
        Self::respond(server, &session, answer)
    }

    async fn fetch(
        &self,
        server: &Server,
        script: &Script,
    ) -> Result<SecretString, TransportError> {
        let session = self.connect(server, true).await?;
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
        let session = self.connect(server, true).await?;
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

    async fn start(
        &self,
        server: &Server,
        unit: &UnitName,
        script: &Script,
    ) -> Result<(), TransportError> {
        let session = self.connect(server, true).await?;
        let call = ScriptCall::new(&server.name, script);
        let limit = call.env("POOLDECK_LIMIT").parse().unwrap_or(60);
        let until = self.clock.now() + Duration::from_secs(limit);
        let fresh = self.machine(&server.name, |machine| {
            let exists = machine.boot.units.contains_key(unit);
            let new = || SimUnit::new(call.epoch(), call.env("POOLDECK_ON") == "target", until);
            machine.boot.units.entry(unit.clone()).or_insert_with(new);
            !exists
        });
        if fresh == Some(true) {
            let task = tokio::spawn(steps::unit(self.clone(), unit.clone(), call));
            let handle = task.abort_handle();
            let registered = self.machine(&server.name, |machine| {
                machine
                    .boot
                    .units
                    .get_mut(unit)
                    .map(|unit| unit.task = Some(handle))
            });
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
        let session = self.connect(server, true).await?;
        let lost = || transport_error(server, ConnectErrorKind::Disconnected);
        let boot = self.boot(&server.name);
        let mut next = usize::try_from(from).unwrap_or(usize::MAX);
        loop {
            if self.boot(&server.name) != boot {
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
        let session = self.connect(server, true).await?;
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
                (host.is_up(world.now()) && host.faults.connect_error.is_none()).then(|| {
                    ScriptOutput {
                        code: exit::OK,
                        output: match script.name {
                            Evidence::SCRIPT => inspection::evidence(host),
                            _ => inspection::output(world, &server.name, script),
                        },
                    }
                })
            })
        } else {
            self.machine(&server.name, |it| steps::preflight::output(it, script))
        };
        output.ok_or_else(|| transport_error(server, ConnectErrorKind::Unreachable))
    }

    async fn sample(&self, server: &Server, _: bool) -> Result<String, TransportError> {
        match self.connect(server, false).await {
            // A sample does not use sudo.
            Err(error) if error.kind != ConnectErrorKind::SudoRefused => Err(error),
            _ => Ok(self.with(|world| probe::sample(world, &server.name, self.clock.now()))),
        }
    }

    async fn probe(&self, server: &Server) -> Result<ProbeOutput, TransportError> {
        let session = self.connect(server, false).await?;
        let text = self.with(|world| probe::text(world, &server.name, self.clock.now()));
        Self::respond(server, &session, text)
    }
}
