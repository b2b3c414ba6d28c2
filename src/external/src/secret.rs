//! Reads a secret from a file or the environment at the moment that it is needed.

use std::{env, fs};

use pooldeck_model::{Diagnostic, ErrorKind, auth::credentials::PasswordSource};

/// Returns the secret without its final newline. `subject` names it in errors: `the BMC password`.
///
/// # Errors
/// If it is unreadable or empty, or its file is outside the [allowed paths](crate::allowlist).
pub fn read(source: &PasswordSource, subject: &str) -> Result<String, Diagnostic> {
    let (text, hint) = match source {
        PasswordSource::File(path) => {
            let allowed = crate::allowlist::secret_file(path)
                .map_err(|error| error.context(format!("cannot read {subject}")))?;
            let text = fs::read_to_string(allowed).map_err(|error| error.to_string());
            let hint = format!(
                "write it to {} and let the captain's user read that file",
                path.display()
            );
            (text, hint)
        }
        PasswordSource::Env(name) => (
            // `VarError` would display a value that is not UTF-8.
            env::var(name).map_err(|_| format!("{name} is unset or not UTF-8")),
            format!("restart the captain with {name} in its environment"),
        ),
    };

    let cause = match text
        .as_deref()
        .map(|text| text.trim_end_matches(['\r', '\n']))
    {
        Ok("") => "it is empty",
        Ok(password) => return Ok(password.to_owned()),
        Err(cause) => cause,
    };

    let message = format!("cannot read {subject}");
    Err(Diagnostic::new(ErrorKind::FailedPrecondition, message)
        .with_cause(cause)
        .with_hint(hint))
}
