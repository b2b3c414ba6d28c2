//! A command's definition, from which each front end derives its input.
//!
//! The API and the dashboard pass their values through the CLI's parser, so all three have the same
//! options, defaults and validation.

use std::{collections::BTreeMap, error::Error as _};

use clap::{
    Arg, ArgAction, ArgMatches, Args,
    builder::ValueParser,
    error::{ContextKind, ContextValue, ErrorKind as ClapError},
    parser::ValueSource,
};
use pooldeck_model::{Diagnostic, ErrorKind, Pool};

use super::{Arguments, Names, flag_groups, heading_of};

type Parsed = Box<dyn Arguments>;

/// The text of each given field, by its ID. A flag that is set has an entry without values.
pub type Values = BTreeMap<String, Vec<String>>;

/// One entry of the [`registry`](super::registry).
#[derive(Debug)]
pub struct Spec {
    /// The words of the CLI command, such as `pool upgrade`.
    pub path: &'static str,
    /// Help text. The first line is the summary.
    pub about: &'static str,
    /// The arguments of the example in `--help`.
    pub example: &'static str,
    pub flags: &'static [SharedFlag],
    pub needs: Needs,
    pub impact: Impact,
    /// Its `pool` argument names a pool that does not exist yet.
    pub names_new_pool: bool,
    /// Describes the current state in a pool's form.
    pub current: Option<fn(&Pool) -> String>,
    augment: fn(clap::Command) -> clap::Command,
    parse: fn(&ArgMatches) -> Result<Parsed, clap::Error>,
}

/// A flag of the CLI that many commands have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SharedFlag {
    PlanOnly,
    Plan,
    Yes,
    Confirm,
    Wait,
    NoWait,
    Verbose,
}

/// What a front end must obtain before it resolves a command's arguments.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Needs {
    /// Not even readable records, so that the emergency stop works with a damaged store.
    Nothing,
    /// The stored records, for which no captain has to run.
    Records,
    /// The current observations of a captain.
    Observations,
    /// Observations, and the permission to manage VMs.
    VmAccess,
    /// Observations, that permission, and a current list of Proxmox's hosts and templates.
    VmCatalog,
}

impl Needs {
    pub const fn manages_vms(self) -> bool {
        matches!(self, Self::VmAccess | Self::VmCatalog)
    }
}

/// How much a command can do to a fleet, which decides how the CLI opens the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Impact {
    Changes,
    /// It is harmless to another fleet, so a mismatch of the inventory only warns.
    Harmless,
    /// Under `--read-only`, it can still answer from the store.
    ChangesOrReads,
}

/// An option of a command.
#[derive(Debug, Clone)]
pub struct Field {
    /// The name of the struct's field, which is also its key in an API body.
    pub id: String,
    /// The CLI's spelling, such as `--pod-cidr`. `None` for a positional argument.
    pub flag: Option<String>,
    pub kind: FieldKind,
    pub help: String,
    pub required: bool,
    pub default: Option<String>,
    /// The allowed values, if they are few.
    pub choices: Vec<String>,
    /// The heading in `--help`, if any.
    pub section: Option<String>,
    parser: ValueParser,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FieldKind {
    Flag,
    Value,
    List,
}

/// An error in the values, with the ID of the field that causes it.
#[derive(Debug)]
pub struct InvalidField {
    pub id: Option<String>,
    pub error: Diagnostic,
}

impl InvalidField {
    fn new(id: &str, problem: &str) -> Self {
        Self {
            id: Some(id.to_owned()),
            error: Diagnostic::new(ErrorKind::InvalidInput, format!("`{id}` {problem}")),
        }
    }
}

impl Spec {
    pub(super) fn new<T: Args + Arguments + 'static>(
        path: &'static str,
        flags: &'static [SharedFlag],
        about: &'static str,
        example: &'static str,
    ) -> Self {
        // A preview must not rest on stale observations.
        let needs = if flags.contains(&SharedFlag::PlanOnly) {
            Needs::Observations
        } else {
            Needs::Records
        };

        Self {
            path,
            about,
            example,
            flags,
            needs,
            impact: Impact::Changes,
            names_new_pool: false,
            current: None,
            augment: T::augment_args,
            parse: |matches| Ok(Box::new(T::from_arg_matches(matches)?)),
        }
    }

    pub(super) const fn current(self, describe: fn(&Pool) -> String) -> Self {
        Self {
            current: Some(describe),
            ..self
        }
    }

    pub(super) const fn needs(self, needs: Needs) -> Self {
        Self { needs, ..self }
    }

    pub(super) const fn impact(self, impact: Impact) -> Self {
        Self { impact, ..self }
    }

    pub(super) const fn new_pool(self) -> Self {
        Self {
            names_new_pool: true,
            ..self
        }
    }

    /// Returns the command's name in the API, such as `pool-upgrade`.
    pub fn operation(&self) -> String {
        self.path.replace(' ', "-")
    }

    pub fn summary(&self) -> &'static str {
        self.about.lines().next().unwrap_or_default()
    }

    /// Returns the CLI subcommand, without the shared flags.
    pub fn command(&self) -> clap::Command {
        let name = self.path.rsplit(' ').next().unwrap_or_default();
        (self.augment)(clap::Command::new(name))
            .about(self.summary())
            .long_about(self.about.contains('\n').then_some(self.about))
    }

    /// Reads the arguments from the matches of [`Self::command`].
    pub fn arguments(&self, matches: &ArgMatches) -> Result<Parsed, clap::Error> {
        (self.parse)(matches)
    }

    pub fn fields(&self) -> Vec<Field> {
        let groups = flag_groups(self.path);
        let mut fields = Vec::new();
        for arg in self.command().get_arguments() {
            let heading = arg.get_long().and_then(|long| heading_of(groups, long));
            fields.push(Field {
                section: heading.map(str::to_owned),
                ..Field::new(arg)
            });
        }
        fields
    }

    /// Assigns the arguments of a command line to the fields, without checking the values. Required ones may be
    /// missing.
    ///
    /// # Errors
    /// If an option is unknown, lacks its value or conflicts with another.
    pub fn values(&self, arguments: &[String]) -> Result<Values, clap::Error> {
        let command = self.command().no_binary_name(true).mut_args(|arg| {
            if arg.get_action().takes_values() {
                arg.value_parser(ValueParser::string())
            } else {
                arg
            }
        });

        // Parse strictly first, because `ignore_errors` would also hide every other error.
        let matches = match command.clone().try_get_matches_from(arguments) {
            Err(error) if error.kind() == ClapError::MissingRequiredArgument => command
                .ignore_errors(true)
                .try_get_matches_from(arguments)?,
            result => result?,
        };

        let mut values = Values::new();
        for field in self.fields() {
            // A default does not count as given.
            if matches.value_source(&field.id) != Some(ValueSource::CommandLine) {
                continue;
            }
            let texts = match matches.get_raw(&field.id) {
                Some(raw) if field.kind != FieldKind::Flag => raw
                    .map(|text| text.to_string_lossy().into_owned())
                    .collect(),
                _ => Vec::new(),
            };
            values.insert(field.id, texts);
        }
        Ok(values)
    }

    /// Parses the values of a form or an API body.
    pub fn parse(&self, values: &Values) -> Result<Parsed, InvalidField> {
        let (arguments, _names) = self.parse_with_names(values)?;
        Ok(arguments)
    }

    /// Like [`Self::parse`], and also returns the names that must be authorized before the arguments
    /// are resolved.
    pub fn parse_with_names(&self, values: &Values) -> Result<(Parsed, Names), InvalidField> {
        let mut command = self.command().no_binary_name(true).disable_help_flag(true);
        command.build();

        let words = command_line(&command, values)?;
        command
            .try_get_matches_from_mut(words)
            .and_then(|matches| Ok((self.arguments(&matches)?, Names::in_arguments(&matches))))
            .map_err(|error| describe_error(&command, &error))
    }
}

impl Field {
    fn new(arg: &Arg) -> Self {
        let kind = match arg.get_action() {
            ArgAction::SetTrue => FieldKind::Flag,
            ArgAction::Append => FieldKind::List,
            _ => FieldKind::Value,
        };
        let default = arg.get_default_values().first();
        let choices = match arg.get_value_parser().possible_values() {
            Some(values) if kind != FieldKind::Flag => {
                values.map(|value| value.get_name().to_owned()).collect()
            }
            _ => Vec::new(),
        };

        Self {
            id: arg.get_id().to_string(),
            flag: arg.get_long().map(|long| format!("--{long}")),
            kind,
            help: arg.get_help().map(ToString::to_string).unwrap_or_default(),
            required: arg.is_required_set(),
            default: default.map(|value| value.to_string_lossy().into_owned()),
            choices,
            section: None,
            parser: arg.get_value_parser().clone(),
        }
    }

    /// Parses one value without regard to the other fields.
    ///
    /// # Errors
    /// If the value is malformed. The error does not name the field.
    pub fn check(&self, value: &str) -> Result<(), Diagnostic> {
        // clap runs a value parser only as part of a command.
        let arg = Arg::new("value").value_parser(self.parser.clone());
        let command = clap::Command::new("check").arg(arg);
        let Err(error) = command.try_get_matches_from(["check", "--", value]) else {
            return Ok(());
        };

        let Some(cause) = error.source() else {
            return Err(Diagnostic::new(ErrorKind::InvalidInput, "invalid value"));
        };
        match cause.downcast_ref::<Diagnostic>() {
            Some(diagnostic) => Err(diagnostic.clone()),
            None => Err(Diagnostic::new(ErrorKind::InvalidInput, cause.to_string())),
        }
    }
}

/// Converts the values of a form or an API body to the equivalent arguments of `command`.
///
/// Options have the form `--name=value` and positional values follow `--`, so that no value can be
/// mistaken for an option.
fn command_line(command: &clap::Command, values: &Values) -> Result<Vec<String>, InvalidField> {
    for id in values.keys() {
        if command.get_arguments().all(|arg| arg.get_id() != id) {
            return Err(InvalidField::new(id, "is not a field of this command"));
        }
    }

    let mut words = Vec::new();
    let mut positional = Vec::new();
    for arg in command.get_arguments() {
        let id = arg.get_id().as_str();
        let Some(given) = values.get(id) else {
            // Otherwise the next positional value would take its place.
            if arg.is_required_set() {
                return Err(InvalidField::new(id, "is required"));
            }
            continue;
        };
        if Field::new(arg).kind == FieldKind::Value && given.len() != 1 {
            return Err(InvalidField::new(id, "takes one value"));
        }

        match arg.get_long() {
            None => positional.extend(given.iter().cloned()),
            Some(long) if given.is_empty() => words.push(format!("--{long}")),
            Some(long) => words.extend(given.iter().map(|value| format!("--{long}={value}"))),
        }
    }

    words.push("--".to_owned());
    words.extend(positional);
    Ok(words)
}

/// Converts a parser error, naming fields instead of flags. It omits the value, which may be a
/// secret in the wrong field.
fn describe_error(command: &clap::Command, error: &clap::Error) -> InvalidField {
    let subject = field_in_error(command, error, ContextKind::InvalidArg);
    let other = field_in_error(command, error, ContextKind::PriorArg);
    let message = match (&subject, other, error.kind()) {
        // What is missing is not one field but any of a required group, as in `pool resize`.
        (None, _, ClapError::MissingRequiredArgument) => "no change requested".to_owned(),
        (Some(field), _, ClapError::MissingRequiredArgument) => {
            format!("`{}` is required", field.id)
        }
        (Some(field), Some(other), _) => {
            format!("`{}` cannot be used with `{}`", field.id, other.id)
        }
        (Some(field), None, _) => format!("invalid value for `{}`", field.id),
        (None, ..) => "invalid arguments".to_owned(),
    };

    let cause = if let Some(source) = error.source() {
        Some(source.to_string())
    } else if let Some(field) = &subject
        && !field.choices.is_empty()
    {
        Some(format!("expected {}", field.choices.join(", ")))
    } else {
        None
    };

    InvalidField {
        error: Diagnostic {
            cause,
            ..Diagnostic::new(ErrorKind::InvalidInput, message)
        },
        id: subject.map(|field| field.id),
    }
}

/// Returns the field that a parser error names in `context`. clap identifies it by its usage text,
/// such as `--cores <N>`.
fn field_in_error(
    command: &clap::Command,
    error: &clap::Error,
    context: ContextKind,
) -> Option<Field> {
    let usage = match error.get(context)? {
        ContextValue::String(usage) => usage,
        ContextValue::Strings(usages) => usages.first()?,
        _ => return None,
    };
    command
        .get_arguments()
        .find(|arg| arg.to_string() == *usage)
        .map(Field::new)
}
