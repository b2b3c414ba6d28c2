//! Renders requests and plans as equivalent command lines.

use std::{collections::BTreeSet, fmt};

use super::{Clean, Confirmation, Create, Destroy, IfBlocked, Plan, Request, Resize, Return};
use crate::model::{Bytes, ServerName, SizeChange};

/// The program name used in generated commands.
pub const PROGRAM: &str = "pooldeck";

/// Replaces the leading program name with `program`, which may include flags such as `--store`.
pub fn with_program(program: &str, command: &str) -> String {
    match command.strip_prefix(PROGRAM) {
        Some(rest) if rest.starts_with(' ') => format!("{program}{rest}"),
        _ => command.to_owned(),
    }
}

/// Applies [`with_program`] to every backquoted command in `text`, so that a copied hint acts on
/// the same fleet.
pub fn replace_program(program: &str, text: &str) -> String {
    let replaced = text.replace(&format!("`{PROGRAM} "), &format!("`{program} "));
    // The demo has its own store.
    replaced.replace(&format!("`{program} demo`"), &format!("`{PROGRAM} demo`"))
}

impl Plan {
    /// Returns a command that runs this plan and fails if the plan has changed, such as `pooldeck
    /// pool resize web --cores 112 --plan 7f3a --yes`.
    pub fn command_line(&self) -> String {
        let confirm = match &self.summary.confirm {
            Confirmation::Yes => "--yes".to_owned(),
            Confirmation::TypeName { name, .. } => format!("--confirm {name}"),
        };
        format!("{} --plan {} {confirm}", self.request, self.id.short())
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Create(create) => self::create(create, f),
            Self::Resize(resize) => self::resize(resize, f),
            Self::Destroy(Destroy {
                pool,
                without_drain,
            }) => {
                write!(f, "pooldeck pool destroy {pool}")?;
                flag(f, "without-drain", *without_drain)
            }
            Self::Clean(Clean { server }) => write!(f, "pooldeck server clean {server}"),
            Self::Maintain(request) => {
                let (server, until, reason) =
                    (&request.server, request.until, quoted(&request.reason));
                write!(
                    f,
                    "pooldeck server maintain {server} --until {until} --reason {reason}"
                )
            }
            Self::Return(Return { server, .. }) => write!(f, "pooldeck server return {server}"),
        }
    }
}

/// Quotes `text` as one shell word.
pub fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', "'\\''"))
}

fn create(create: &Create, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    write!(f, "pooldeck pool create {}", create.pool)?;
    let desired = create.desired;
    option(f, "cores", (desired.cores > 0).then_some(desired.cores))?;
    let memory = (desired.memory.0 > 0).then(|| desired.memory.exact());
    option(f, "memory", memory)?;
    let control_planes = create.control_planes;
    option(
        f,
        "control-planes",
        (control_planes != 1).then_some(control_planes),
    )?;
    option(f, "version", create.version.as_ref())?;
    servers(f, "server", &create.servers)?;
    option(f, "pod-cidr", create.pod_cidr)?;
    option(f, "service-cidr", create.service_cidr)?;
    flag(f, "accept-less", create.accept_less)
}

fn resize(resize: &Resize, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    write!(f, "pooldeck pool resize {}", resize.pool)?;
    option(
        f,
        "cores",
        resize.cores.map(|change| signed(change, |n| n.to_string())),
    )?;
    option(
        f,
        "memory",
        resize.memory.map(|change| signed(change, Bytes::exact)),
    )?;
    servers(f, "add", &resize.add)?;
    servers(f, "remove", &resize.remove)?;
    flag(f, "shrink", resize.shrink)?;
    flag(f, "accept-less", resize.accept_less)?;
    let answer = match resize.if_blocked {
        IfBlocked::Wait => Some("wait"),
        IfBlocked::Back => None,
        IfBlocked::Another => Some("another"),
    };
    option(f, "if-blocked", answer)
}

fn signed<T>(change: SizeChange<T>, text: fn(T) -> String) -> String {
    match change {
        SizeChange::To(n) => text(n),
        SizeChange::More(n) => format!("+{}", text(n)),
        SizeChange::Less(n) => format!("-{}", text(n)),
    }
}

fn option<T: fmt::Display>(
    f: &mut fmt::Formatter<'_>,
    name: &str,
    value: Option<T>,
) -> fmt::Result {
    value.map_or(Ok(()), |value| write!(f, " --{name} {value}"))
}

fn flag(f: &mut fmt::Formatter<'_>, name: &str, set: bool) -> fmt::Result {
    if set { write!(f, " --{name}") } else { Ok(()) }
}

fn servers(f: &mut fmt::Formatter<'_>, name: &str, servers: &BTreeSet<ServerName>) -> fmt::Result {
    for server in servers {
        write!(f, " --{name} {server}")?;
    }
    Ok(())
}
