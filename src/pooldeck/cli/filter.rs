//! The flags that narrow the `list` commands.

use clap::Args;
use pooldeck_model::{PoolName, inventory::nearest};
use pooldeck_status::{
    FleetStatus, ServerCondition, ServerRow,
    server_query::{ServerSelector, ServerSort},
};

use super::{CliError, CliResult, pool};

/// Selects rows by their STATE column.
#[derive(Debug, Args)]
pub struct StateFilter {
    /// Show only those with one of these comma-separated values in the STATE column
    #[arg(long, value_delimiter = ',')]
    state: Vec<String>,
}

impl StateFilter {
    /// Fails if a requested state is not `known`. An empty list would hide the typo.
    pub fn require_known(&self, known: impl Iterator<Item = &'static str>) -> CliResult<()> {
        let known: Vec<_> = known.map(normalize).collect();
        let Some(unknown) = self
            .state
            .iter()
            .find(|state| !known.contains(&normalize(state)))
        else {
            return Ok(());
        };

        let hint = match nearest(&normalize(unknown), known.iter().map(String::as_str)) {
            Some(state) => format!("did you mean `{state}`?"),
            None => "omit `--state` to see the values in the STATE column".to_owned(),
        };
        Err(CliError::usage(format!("unknown state `{unknown}`"), hint))
    }

    /// Returns whether a row with this state is selected. Case is ignored, and `-` matches a space.
    pub fn matches(&self, state: &str) -> bool {
        self.state.is_empty()
            || self
                .state
                .iter()
                .any(|wanted| normalize(wanted) == normalize(state))
    }
}

fn normalize(state: &str) -> String {
    state.to_lowercase().replace(' ', "-")
}

/// Selects the servers that match every given flag.
#[derive(Debug, Args)]
pub struct ServerFilter {
    /// Show only the members of this pool
    #[arg(long, value_name = "NAME")]
    pool: Option<PoolName>,
    #[command(flatten)]
    state: StateFilter,
    /// Show only the servers in one of these comma-separated zones
    #[arg(long, value_delimiter = ',')]
    zone: Vec<String>,
    /// Show only the servers that match this selector of labels and sizes, such as 'disk=ssd,cores>16,memory>=128GiB'
    #[arg(short = 'l', long)]
    selector: Option<ServerSelector>,
    /// Sort by this column, with the largest amount first
    #[arg(long, value_enum, value_name = "KEY", default_value = "name")]
    sort: ServerSort,
}

impl ServerFilter {
    /// Returns the selected servers in the requested order. Fails if the pool or a state does not exist.
    pub fn select<'s>(&self, status: &'s FleetStatus) -> CliResult<Vec<&'s ServerRow>> {
        self.state
            .require_known(ServerCondition::labels().chain(["spare"]))?;
        if let Some(name) = &self.pool {
            pool::find(&status.snapshot.fleet, name)?;
        }

        let mut rows: Vec<_> = status
            .servers
            .iter()
            .filter(|row| self.matches(status, row))
            .collect();
        self.sort.sort(&mut rows);
        Ok(rows)
    }

    fn matches(&self, status: &FleetStatus, row: &ServerRow) -> bool {
        (self.pool.is_none() || row.pool == self.pool)
            && self.state.matches(row.state_label())
            && (self.zone.is_empty() || row.zone.iter().any(|zone| self.zone.contains(zone)))
            && self
                .selector
                .as_ref()
                .is_none_or(|selector| selector.matches(status, row))
    }
}
