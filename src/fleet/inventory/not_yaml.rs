
pub(super) const INI_HINT: &str = "this looks like Ansible's INI form: `ansible-inventory -i FILE --list --yaml` writes it as YAML";

pub(super) fn syntax_hint(text: &str) -> &'static str {
    if is_ini(text) {
        INI_HINT
    } else {
        "look at the indentation, quotes and colons here"
    }
}

/// Detects an INI inventory from a first line of the form `[group]` or `name key=value`.
pub(super) fn is_ini(text: &str) -> bool {
    let mut lines = text.lines().map(str::trim);
    let first = lines.find(|line| !line.is_empty() && !line.starts_with(['#', ';']));
    first.is_some_and(|line| {
        line.starts_with('[') && line.ends_with(']') || line.contains('=') && !line.contains(": ")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ini_inventory_gets_conversion_hint() {
        for ini in ["# ours\n\n[web]\ns01", "s01 ansible_host=10.0.0.5"] {
            assert!(syntax_hint(ini).contains("--yaml"), "{ini}");
        }
        assert!(!syntax_hint("all:\n  hosts: {s01: {a: b=c}").contains("--yaml"));
    }
}
