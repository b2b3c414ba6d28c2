
use super::{
    TransportError, UnitName, UnitState,
    openssh::{OpenSsh, secret},
    remote, trouble,
};
use crate::fleet::{BootId, Script, Server, ConnectErrorKind};

impl OpenSsh {
    /// Starts the unit if `script` is set, then follows it if `from` is set, in a single SSH
    /// session.
    pub(super) async fn start_or_follow(
        &self,
        server: &Server,
        unit: &UnitName,
        script: Option<&Script>,
        from: Option<u64>,
        on_line: &mut (dyn FnMut(String) + Send),
    ) -> Result<Option<UnitState>, TransportError> {
        let text = script.map(|script| self.render(server, script)).transpose()?;
        let from_text = from.unwrap_or_default().to_string();
        let mut variables = vec![("UNIT", unit.0.as_str()), ("FROM", &from_text)];
        let mut fragments = Vec::new();
        if let (Some(script), Some(text)) = (script, &text) {
            variables.extend([
                ("VERB", script.verb.as_str()),
                ("WRAP", remote::UNIT),
                ("SCRIPT", text),
                ("SECRET", secret(script)),
            ]);
            fragments.extend([remote::PROXIES, remote::START, "printf 's\\n'"]);
        }
        if from.is_some() {
            fragments.push(remote::FOLLOW);
        }
        let mut command = self.start_command(server, &variables, &fragments).await?;
        command.skip_banner().await?;
        while let Some(raw) = command.line().await {
            match parse_unit_line(&raw) {
                UnitLine::Started if from.is_none() => return Ok(None),
                UnitLine::Output(output) => on_line(output.to_owned()),
                UnitLine::State(state) => return Ok(Some(state)),
                UnitLine::Error(reason) => {
                    return Err(trouble::transport_error(server, ConnectErrorKind::InvalidResponse, reason));
                }
                UnitLine::Started | UnitLine::Unrecognized => {}
            }
        }
        Err(command.diagnose().await)
    }
}

/// A line printed by `start.sh` or `follow.sh`. The first character gives its type.
enum UnitLine<'a> {
    Started,
    Output(&'a str),
    State(UnitState),
    Error(&'a str),
    Unrecognized,
}

fn parse_unit_line(line: &str) -> UnitLine<'_> {
    let finished = |rest: &str| {
        let (code, boot) = rest.split_once(' ')?;
        Some(UnitState::Finished {
            code: code.parse().ok()?,
            boot: BootId(boot.to_owned()),
        })
    };
    match line.split_at_checked(1) {
        Some(("s", "")) => UnitLine::Started,
        Some(("o", output)) => UnitLine::Output(output),
        Some(("a", "")) => UnitLine::State(UnitState::Absent),
        Some(("f", rest)) => finished(rest).map_or(UnitLine::Unrecognized, UnitLine::State),
        Some(("e", reason)) => UnitLine::Error(reason),
        _ => UnitLine::Unrecognized,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distinguishes_unit_output_from_control_lines() {
        assert!(matches!(parse_unit_line("of0 boot"), UnitLine::Output("f0 boot")));
        assert!(matches!(parse_unit_line("o"), UnitLine::Output("")));
        assert!(matches!(parse_unit_line("a"), UnitLine::State(UnitState::Absent)));
        assert!(matches!(
            parse_unit_line("f75 4124"),
            UnitLine::State(UnitState::Finished { code: 75, .. })
        ));
        assert!(matches!(parse_unit_line("eno space"), UnitLine::Error("no space")));
        for noise in ["", "f", "fx y", "again", "é", "süß"] {
            assert!(matches!(parse_unit_line(noise), UnitLine::Unrecognized), "{noise}");
        }
    }
}
