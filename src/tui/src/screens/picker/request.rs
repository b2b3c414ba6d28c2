//! Validates the form and converts it to a request for the planner.

use std::collections::BTreeSet;

use pooldeck_model::{
    Bytes, Capacity, Diagnostic, ErrorKind, PoolName, SizeChange,
    cluster::scheduling::HOSTNAME_LABEL,
    pool::{
        labels::{LabelSelector, PoolScheduling},
        security::SecurityRequest,
    },
    units::capacity::with_default_gib,
};
use pooldeck_planner::{
    ops::{Create, Request, Resize},
    plan::procedures::endpoint::EndpointRequest,
};
use pooldeck_status::{FleetStatus, ServerRow};

use super::{FieldError, Focus, Picker};
use crate::widgets::input::TextInput;

/// Stands in for the name of a new pool until one is typed, so that the effect can be shown.
const PLACEHOLDER_NAME: &str = "new-pool";

/// The values of a valid form. A size is `None` if its field is blank.
struct FormValues {
    name: PoolName,
    cores: Option<SizeChange<u32>>,
    memory: Option<SizeChange<Bytes>>,
    gpus: Option<SizeChange<u32>>,
    endpoint: EndpointRequest,
    /// The new pool's selector for workers.
    selector: LabelSelector,
    /// Limits the planner to the servers that the filter shows.
    only: LabelSelector,
}

impl Picker {
    /// Returns the request for the current input, or `None` while it asks for no change.
    pub(super) fn request(&self, status: &FleetStatus) -> Result<Option<Request>, Vec<FieldError>> {
        let values = self.validate()?;
        let request = match &self.pool {
            Some(name) => self.resize_request(status, name, values).into(),
            None => self.create_request(values).into(),
        };

        let is_change =
            self.has_target() || !self.changes.is_empty() || self.schedule_on_control_planes;
        Ok(is_change.then_some(request))
    }

    /// Parses all fields, or returns all of their errors in the order of the form.
    fn validate(&self) -> Result<FormValues, Vec<FieldError>> {
        let mut errors = Vec::new();

        let name = check(&mut errors, Focus::Name, self.parse_name());
        let cores = check(&mut errors, Focus::Cores, parse_count(&self.cores));
        let memory = check(&mut errors, Focus::Memory, parse_memory(&self.memory));
        let gpus = check(&mut errors, Focus::Gpus, parse_count(&self.gpus));

        let endpoint = check(
            &mut errors,
            Focus::Endpoint,
            EndpointRequest::from_field(self.endpoint.value()),
        );
        for error in self.addons.errors() {
            errors.push(FieldError {
                field: Focus::Addons,
                error,
            });
        }
        let selector = check(&mut errors, Focus::Selector, self.selector.value().parse());

        // Servers that are picked by name need no selector.
        let only = match &self.filter_selector {
            Some(selector) if self.has_target() => {
                check(&mut errors, Focus::Servers, selector.clone())
            }
            _ => None,
        };

        match name {
            Some(name) if errors.is_empty() => Ok(FormValues {
                name,
                cores: cores.flatten(),
                memory: memory.flatten(),
                gpus: gpus.flatten(),
                endpoint: endpoint.unwrap_or_default(),
                selector: selector.unwrap_or_default(),
                only: only.unwrap_or_default(),
            }),
            _ => Err(errors),
        }
    }

    fn parse_name(&self) -> Result<PoolName, Diagnostic> {
        match self.name.value() {
            "" if self.submitted && self.pool.is_none() => Err(Diagnostic::new(
                ErrorKind::InvalidInput,
                "a value is required",
            )),
            "" => PLACEHOLDER_NAME.parse::<PoolName>(),
            name => name.parse(),
        }
    }

    fn resize_request(&self, status: &FleetStatus, name: &PoolName, values: FormValues) -> Resize {
        let mut resize = Resize {
            cores: values.cores,
            memory: values.memory,
            gpus: values.gpus,
            accept_less: self.accept_less,
            only: values.only,
            ..Resize::unchanged(name.clone())
        };

        // With a typed size, the selection only mirrors the last plan and must not constrain the next.
        if !self.has_target() {
            resize.add = self.added().cloned().collect();
            resize.remove = self.removed().cloned().collect();
        }

        // `--shrink` guards against a typo, which the form's live effect already shows.
        resize.shrink = self
            .record(status)
            .is_some_and(|pool| resize.lowers_a_total(pool));
        resize
    }

    fn create_request(&self, values: FormValues) -> Create {
        // With a typed size, the planner selects the workers.
        let servers = if self.has_target() {
            BTreeSet::new()
        } else {
            self.added().cloned().collect()
        };

        Create {
            pool: values.name,
            desired: Capacity::new(initial(values.cores), initial(values.memory))
                .with_gpus(initial(values.gpus)),
            fit: None,
            control_planes: self.control_plane_count,
            control_plane_servers: self.control_planes.clone(),
            servers,
            accept_less: self.accept_less,
            only: values.only,
            version: None,
            pod_cidr: None,
            service_cidr: None,
            cni: self.cni,
            endpoint: values.endpoint,
            addons: self.addons.selection(),
            scheduling: PoolScheduling {
                selector: values.selector,
                schedule_on_control_planes: self.schedule_on_control_planes,
                ..PoolScheduling::default()
            },
            sources: None,
            security: SecurityRequest::default(),
        }
    }
}

/// Returns the size of a new pool, in which zero is no minimum.
fn initial<T: Default>(size: Option<SizeChange<T>>) -> T {
    match size {
        Some(SizeChange::To(amount) | SizeChange::More(amount)) => amount,
        Some(SizeChange::Less(_)) | None => T::default(),
    }
}

/// Converts the picker's filter to a label selector that matches the `shown` servers and no `hidden` one.
///
/// Uses `query` if it is a label selector with that result. Otherwise it selects by the hostname label.
pub(super) fn selector_for(
    status: &FleetStatus,
    query: &str,
    shown: &[&ServerRow],
    hidden: &[&ServerRow],
) -> Result<LabelSelector, Diagnostic> {
    if shown.is_empty() {
        return Err(Diagnostic::invalid_input(
            "none matches the filter",
            "change or clear the filter",
        ));
    }

    // The filter separates its terms with spaces, and a selector with commas.
    let typed = query.parse().or_else(|_| {
        query
            .split_whitespace()
            .collect::<Vec<_>>()
            .join(",")
            .parse()
    });
    if let Ok(selector) = typed
        && shown.iter().all(|row| selects(status, &selector, row))
        && !hidden.iter().any(|row| selects(status, &selector, row))
    {
        return Ok(selector);
    }

    let (operator, rows) = if shown.len() <= hidden.len() {
        ("in", shown)
    } else {
        ("notin", hidden)
    };
    let names: Vec<_> = rows.iter().map(|row| row.name.as_str()).collect();
    let listed = format!("{HOSTNAME_LABEL} {operator} ({})", names.join(",")).parse();
    listed.map_err(|_| {
        Diagnostic::invalid_input(
            "too many match this text to list them",
            "filter by label, such as zone=r1",
        )
    })
}

fn selects(status: &FleetStatus, selector: &LabelSelector, row: &ServerRow) -> bool {
    let server = &status.snapshot.fleet.servers[&row.name];
    let facts = status.snapshot.observed.facts(&row.name);
    selector.mismatch_reason(server, facts).is_none()
}

/// Returns the value of a valid field, or adds its error to `errors`.
fn check<T>(
    errors: &mut Vec<FieldError>,
    field: Focus,
    result: Result<T, Diagnostic>,
) -> Option<T> {
    match result {
        Ok(value) => Some(value),
        Err(error) => {
            errors.push(FieldError { field, error });
            None
        }
    }
}

/// Returns the text of a size field, unless it is empty or only a sign.
pub(super) fn size_text(input: &TextInput) -> Option<&str> {
    match input.value().trim() {
        "" | "+" | "-" => None,
        text => Some(text),
    }
}

/// Parses a field of cores or GPUs.
fn parse_count(input: &TextInput) -> Result<Option<SizeChange<u32>>, Diagnostic> {
    let Some(text) = size_text(input) else {
        return Ok(None);
    };
    pooldeck_model::units::parse_count(text)
        .map(Some)
        .map_err(|hint| Diagnostic::invalid_input(format!("invalid number `{text}`"), hint))
}

/// Parses the memory field like `--memory`, except that a number without a unit is in GiB.
fn parse_memory(input: &TextInput) -> Result<Option<SizeChange<Bytes>>, Diagnostic> {
    size_text(input)
        .map(|text| with_default_gib(text).parse())
        .transpose()
}
