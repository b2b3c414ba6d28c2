//! A simulated client. Like the CLI, it passes a command line through the registry's parser, the
//! preview and the confirmation.

use jiff::tz::TimeZone;
use pooldeck_commands::{Arguments, Intent, Spec, State};
use pooldeck_model::{Actor, Diagnostic, RunId};
use pooldeck_planner::{ops::Request, plan::Confirmation};
use pooldeck_state::store::command::{CommandKind, CommandResult};

use super::simulation::{OPERATOR, Simulation};

/// The runs that a command has started, or the reason for its rejection.
pub type Reply = Result<Vec<RunId>, Diagnostic>;

/// A command of the registry with valid arguments.
pub struct CommandLine {
    spec: &'static Spec,
    arguments: Box<dyn Arguments>,
    text: String,
}

impl CommandLine {
    /// Parses the arguments of the command `path`.
    pub fn new(path: &str, words: &[String]) -> Result<Self, String> {
        let text = format!("{path} {}", words.join(" "));
        let spec = pooldeck_commands::find(path)
            .ok_or_else(|| format!("`{text}` is not in the registry"))?;
        let arguments = spec
            .command()
            .no_binary_name(true)
            .try_get_matches_from(words)
            .and_then(|matches| spec.arguments(&matches))
            .map_err(|error| format!("`{text}`: {error}"))?;
        Ok(Self {
            spec,
            arguments,
            text,
        })
    }

    /// Like [`Self::new`], for arguments with shell quoting. Panics if they are invalid.
    pub fn parse(path: &str, arguments: &str) -> Self {
        Self::new(path, &shlex::split(arguments).unwrap()).unwrap()
    }
}

impl Simulation {
    /// Runs a command as the operator.
    pub async fn enter(&self, path: &str, arguments: &str) -> Reply {
        self.enter_as(&OPERATOR.into(), &CommandLine::parse(path, arguments))
            .await
    }

    /// Runs a command, confirms whatever its preview asks for, and counts it.
    pub async fn enter_as(&self, by: &Actor, line: &CommandLine) -> Reply {
        self.wait_for_power().await;
        self.trace(|| format!("{by}: {}", line.text));

        let reply = self.execute(by, line).await;
        self.record_command(line.spec.path, reply.is_ok());
        self.trace(|| match &reply {
            Ok(runs) => format!("accepted {}: runs {runs:?}", line.spec.path),
            Err(error) => format!("rejected {}: {}", line.spec.path, error.summary()),
        });
        reply
    }

    async fn execute(&self, by: &Actor, line: &CommandLine) -> Reply {
        let intent = line.arguments.resolve(&State {
            snapshot: &self.site.store.current(),
            now: self.site.sim.clock.now(),
            zone: &TimeZone::UTC,
        })?;

        let mut result = match intent {
            Intent::Run(request) => self.confirm_plan(by, &request).await?,
            Intent::Command(kind) => self.confirm_command(by, kind).await?,
        };
        // A restore can be planned only after the captain has inspected its archive.
        if let CommandResult::Inspected(restore) = result {
            result = self.confirm_plan(by, &(*restore).into()).await?;
        }

        match result {
            CommandResult::Rejected(error) => Err(error),
            CommandResult::Run(run) => Ok(vec![run]),
            CommandResult::Runs { started, .. } => Ok(started),
            _ => Ok(Vec::new()),
        }
    }

    async fn confirm_command(
        &self,
        by: &Actor,
        kind: CommandKind,
    ) -> Result<CommandResult, Diagnostic> {
        let now = self.site.sim.clock.now();
        let preview = pooldeck_commands::preview(&self.site.store.current(), &kind, now)?;
        let typed = preview.required_name().map(|(name, _)| name.to_owned());
        self.submit(by, kind.typed(typed)).await
    }

    async fn confirm_plan(
        &self,
        by: &Actor,
        request: &Request,
    ) -> Result<CommandResult, Diagnostic> {
        let (store, clock) = (&self.site.store, self.site.sim.clock);

        // As in the CLI, a preview uses the last reports if they cannot be refreshed.
        let stale = pooldeck_client::stale_before_preview(&store.current(), request, clock.now());
        if !stale.is_empty() {
            drop(self.submit(by, CommandKind::Refresh(stale).into()).await);
        }

        let plan = pooldeck_client::preview(&store.current(), request, clock.now())?;
        let typed = match &plan.summary.confirm {
            Confirmation::Yes => None,
            Confirmation::TypeName { name, .. } => Some(name.clone()),
        };
        self.submit(by, CommandKind::Confirm(Box::new(plan)).typed(typed))
            .await
    }
}
