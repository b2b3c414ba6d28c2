//! The inventory file that `pooldeck init` writes and `pooldeck server add` extends.

use super::NewHost;

/// The comment that identifies the file. An operator who removes it keeps pooldeck from editing it.
const MARKER: &str = "# An Ansible inventory. Run `pooldeck inventory check` after editing it.";

const HEADER: &str = "\
# pooldeck changes only the servers with `pooldeck_use: true`.
all:
  hosts:
";

/// The indentation of the host names below [`HEADER`].
pub(super) const HOST_INDENT: usize = 4;

/// Renders a YAML inventory of `hosts`.
pub fn render(hosts: &[NewHost]) -> String {
    format!("{MARKER}\n{HEADER}{}", entries(hosts))
}

/// Renders the lines of `hosts` in such an inventory.
pub(super) fn entries(hosts: &[NewHost]) -> String {
    hosts.iter().map(|host| host.yaml(HOST_INDENT)).collect()
}

/// Inserts `hosts` after the last host of the `all` group, and keeps every other line.
///
/// Returns `None` if `text` does not come from [`render`], or no longer has its layout.
pub(super) fn extend(text: &str, hosts: &[NewHost]) -> Option<String> {
    let lines: Vec<&str> = text.split_inclusive('\n').collect();
    if lines.iter().all(|line| line.trim_end() != MARKER) {
        return None;
    }

    let group_start = 1 + lines.iter().position(|line| content(line) == "all:")?;
    let group = block(&lines[group_start..], 1);
    let start = group_start + 1 + group.iter().position(|line| content(line) == "  hosts:")?;
    let existing = block(&lines[start..], HOST_INDENT - 1);
    let first_host = existing.iter().find(|line| !content(line).is_empty());
    if first_host.is_some_and(|line| indentation(line) != HOST_INDENT) {
        return None;
    }

    let newline = if text.contains("\r\n") { "\r\n" } else { "\n" };
    let (before, after) = lines.split_at(start + existing.len());
    let mut extended = before.concat();
    if !extended.ends_with('\n') {
        extended.push_str(newline);
    }
    extended.push_str(&entries(hosts).replace('\n', newline));
    extended.push_str(&after.concat());
    Some(extended)
}

/// Returns the leading `lines` that are indented by at least `indent`, with the blank lines and
/// comments between them.
fn block<'a>(lines: &'a [&'a str], indent: usize) -> &'a [&'a str] {
    let mut length = 0;
    for (index, line) in lines.iter().enumerate() {
        if indentation(line) >= indent {
            length = index + 1;
        } else if !content(line).is_empty() {
            break;
        }
    }
    &lines[..length]
}

/// Returns a line without its comment and trailing whitespace.
fn content(line: &str) -> &str {
    line.split('#').next().unwrap_or_default().trim_end()
}

fn indentation(line: &str) -> usize {
    line.len() - line.trim_start_matches(' ').len()
}
