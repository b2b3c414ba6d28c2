//! Adds servers to the inventory, as `pooldeck server add` does.

use std::path::Path;

use pooldeck_model::{
    Diagnostic,
    inventory::{
        self, Environment, NewHost,
        add::{self, Addition, Method},
    },
};

/// Adds `hosts` to the inventory at `path`, unless it is one that the operator has to edit.
pub fn write(path: &Path, env: &Environment, hosts: &[NewHost]) -> Result<Addition, Diagnostic> {
    let current = inventory::read_in(path, env).map_err(|errors| {
        let causes: Vec<_> = errors
            .into_iter()
            .map(|error| Diagnostic::from(error).message)
            .collect();
        Diagnostic::invalid_input(
            "cannot read the inventory",
            "see `pooldeck inventory check`",
        )
        .with_cause(causes.join("; "))
    })?;

    let addition = add::generate(&current, env, hosts)?;
    if let Method::Edit { previous, text } = &addition.method {
        pooldeck_client::edit_inventory(&addition.file, previous, text)?;
    }
    Ok(addition)
}
