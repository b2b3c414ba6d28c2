//! Confirmation by prompt, `--yes`, `--confirm` or `--plan`.

use pooldeck_model::{Diagnostic, ErrorKind, hint::shell_word};
use pooldeck_planner::{ops::Plan, plan::Confirmation};

use super::{CliContext, CliError, CliResult};

/// Obtains the confirmation that `plan` requires. Returns the name, if the operator gave one.
pub fn plan(ctx: &mut CliContext<'_>, plan: &Plan) -> CliResult<Option<String>> {
    // A script can have a terminal too, so only a prompt shows that someone has seen the preview.
    let needs_name = matches!(plan.summary.confirm, Confirmation::TypeName { .. });
    let prompts = ctx.interactive && ctx.flags.confirm.is_none() && (needs_name || !ctx.flags.yes);
    if !prompts && ctx.flags.plan.is_none() {
        let side_effects = plan.side_effects();
        if !side_effects.is_empty() {
            let hint = format!("to accept that, run `{}`", plan.command_line());
            return Err(plan_id_required(&side_effects).with_hint(hint).into());
        }
    }

    match &plan.summary.confirm {
        Confirmation::TypeName { name, reason } => return self::name(ctx, name, reason).map(Some),
        Confirmation::Yes => (),
    }

    // The pool name is the stronger confirmation, so it also counts as yes.
    if let Some(given) = &ctx.flags.confirm
        && !ctx.flags.yes
    {
        return match plan.request.pool() {
            Some(pool) if given == pool.as_str() => Ok(Some(given.clone())),
            _ => Err(mismatch(given)),
        };
    }

    yes(ctx, "apply this plan")?;
    Ok(None)
}

/// Asks a yes/no question. `action` is an imperative phrase such as `cancel run 3`.
pub fn yes(ctx: &mut CliContext<'_>, action: &str) -> CliResult<()> {
    if ctx.flags.yes {
        return Ok(());
    }
    if !ctx.interactive {
        return Err(required()
            .with_hint(format!("add `--yes` to {action}"))
            .into());
    }

    let answer = ctx.prompt(&format!("{action}? [y/N]"))?;
    match answer.to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => {
            Err(Diagnostic::new(ErrorKind::Cancelled, "not confirmed; nothing was changed").into())
        }
    }
}

/// Requires `name` to be typed or passed with `--confirm`. `--yes` is never enough.
pub fn name(ctx: &mut CliContext<'_>, name: &str, reason: &str) -> CliResult<String> {
    let given = match ctx.flags.confirm.clone() {
        Some(given) => given,
        None if ctx.interactive => ctx.prompt(&format!("{reason}\ntype \"{name}\" to confirm:"))?,
        None => {
            let hint = format!(
                "add `--confirm {}`; `--yes` is not sufficient",
                shell_word(name)
            );
            return Err(required().with_cause(reason).with_hint(hint).into());
        }
    };

    if given == name {
        Ok(given)
    } else {
        Err(mismatch(&given))
    }
}

/// Returns the error for a confirmation that is missing and cannot be prompted for.
pub fn required() -> Diagnostic {
    Diagnostic::new(
        ErrorKind::FailedPrecondition,
        "confirmation required; nothing was changed",
    )
}

/// Returns the error for [side effects](Plan::side_effects) that nobody is known to have seen.
pub fn plan_id_required(side_effects: &[String]) -> Diagnostic {
    Diagnostic::new(
        ErrorKind::FailedPrecondition,
        "a plan that harms workloads or data needs its ID; nothing was changed",
    )
    .with_cause(side_effects.join("\n"))
}

fn mismatch(given: &str) -> CliError {
    CliError::failed(
        ErrorKind::InvalidInput,
        format!("confirmation \"{given}\" does not match; nothing was changed"),
        "enter the name exactly as the prompt shows it; without `--confirm`, the command says which",
    )
}
