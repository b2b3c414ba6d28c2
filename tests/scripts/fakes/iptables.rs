//! `iptables-save` and `iptables-restore --noflush`.

use std::collections::BTreeMap;

use crate::harness::{Call, Reply};

/// The IPv4 packet filter: for each table, its chains (`:NAME`) and rules (`-A CHAIN ...`).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Iptables(BTreeMap<String, Vec<String>>);

impl Iptables {
    /// Appends chains and rules to a table.
    pub fn add(&mut self, table: &str, lines: &[&str]) {
        let table = self.0.entry(table.to_owned()).or_default();
        table.extend(lines.iter().copied().map(str::to_owned));
    }

    pub(super) fn reply(&mut self, call: &Call) -> Option<Reply> {
        if call.program == "iptables-save" {
            let tables = self.0.iter();
            let text =
                |(name, lines): (_, &Vec<_>)| format!("*{name}\n{}\nCOMMIT", lines.join("\n"));
            return Some(Reply::lines(tables.map(text)));
        }
        call.has("--noflush").then(|| {
            let restored = self.restore(&call.stdin);
            restored.map_or_else(|| Reply::error("iptables-restore failed"), |()| Reply::ok())
        })
    }

    /// Commits each table as a whole. Fails at a missing rule, or at a chain that is still in use.
    fn restore(&mut self, input: &str) -> Option<()> {
        for block in input.split_terminator("COMMIT\n") {
            let mut lines = block.lines();
            let stored = self.0.get_mut(lines.next()?.strip_prefix('*')?)?;
            let mut table = stored.clone();
            for line in lines {
                let (command, rest) = line.split_once(' ')?;
                if let Some(chain) = command.strip_prefix(':') {
                    table.retain(|rule| !rule.starts_with(&format!("-A {chain} ")));
                    continue;
                }
                let is_used = |rule: &String| rule.ends_with(&format!(" -j {rest}"));
                let deleted = match command {
                    "-D" => format!("-A {rest}"),
                    "-X" if !table.iter().any(is_used) => format!(":{rest}"),
                    _ => return None,
                };
                table.remove(table.iter().position(|own| *own == deleted)?);
            }
            *stored = table;
        }
        Some(())
    }
}
