//! Renders requests and plans as equivalent command lines.

use std::fmt;

pub use pooldeck_model::hint::PROGRAM;
use pooldeck_model::{
    Hint,
    hint::ShellArguments,
    pool::{fit::Fit, labels::LabelSelector},
};

use super::{Confirmation, Plan, PlanRequest};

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

impl<R: PlanRequest> Plan<R> {
    /// Returns a command that runs this plan and fails if the plan has changed, such as `pooldeck
    /// pool resize web --cores 112 --plan 7f3a --yes`.
    pub fn command_line(&self) -> String {
        let confirm = match &self.summary.confirm {
            Confirmation::Yes => "--yes".to_owned(),
            Confirmation::TypeName { name, .. } => format!("--confirm {}", name.to_shell()),
        };
        format!("{} --plan {} {confirm}", self.request, self.id.short())
    }
}

/// Builds a `pooldeck` command line, and quotes its arguments.
pub struct CommandLine(Vec<String>);

impl CommandLine {
    pub fn new(subcommand: &str, arguments: &impl ShellArguments) -> Self {
        Self(vec![subcommand.to_owned(), arguments.to_shell()])
    }

    /// Appends `--name VALUE` once per value, so `None` appends nothing.
    pub fn option(mut self, name: &str, values: impl IntoIterator<Item: fmt::Display>) -> Self {
        for value in values {
            self.0.push(format!("--{name} {}", value.to_shell()));
        }
        self
    }

    /// Appends `--fit` and `--survive`.
    pub fn fit(self, fit: Option<Fit>) -> Self {
        self.option("fit", fit).option(
            "survive",
            fit.map(|fit| fit.survive).filter(|failures| *failures > 0),
        )
    }

    /// Appends a label selector, unless it is empty.
    pub fn selector(self, name: &str, selector: &LabelSelector) -> Self {
        if selector.is_empty() {
            return self;
        }
        self.option(name, [selector])
    }

    /// Appends `--name` if `set` is true.
    pub fn flag(mut self, name: &str, set: bool) -> Self {
        if set {
            self.0.push(format!("--{name}"));
        }
        self
    }
}

impl From<CommandLine> for Hint {
    fn from(line: CommandLine) -> Self {
        Self::command(&line.0[0], &line.0[1..].join(" "))
    }
}

impl fmt::Display for CommandLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PROGRAM} {}", self.0.join(" "))
    }
}
