//! Resolves the `# include:` lines with which a script names the files that it needs.
//!
//! A name without an extension, such as `apt-lib`, is a shell library, which can include others. A name
//! with one, such as `events.gotmpl`, is a file in `assets/steps/programs/`. Its text becomes the
//! value of a shell variable, here `EVENTS_GOTMPL`.

use std::collections::BTreeSet;

/// Looks up the text of a script, library or program by name. Tests replace [`super::source`].
pub type Sources = fn(&str) -> Option<&'static str>;

/// The only script that gets neither `lib` nor a call to `main`, because it also runs on servers that
/// pooldeck may not change.
pub const PROBE: &str = "probe";

/// Shell code that is sent to a server as part of a script.
#[derive(Debug, Clone)]
pub struct Part {
    pub name: &'static str,
    /// Ends with a line break.
    pub code: String,
}

/// Returns the shell code that a server needs to run `script`, in order: `lib.sh` (except for the probe),
/// the files named in `# include:` lines, and the script itself.
///
/// Each file occurs once. Returns `None` if one of them does not exist.
pub fn parts(sources: Sources, script: &'static str) -> Option<Vec<Part>> {
    let mut seen = BTreeSet::new();
    let mut parts = Vec::new();

    if script != PROBE {
        append(sources, "lib", &mut seen, &mut parts)?;
    }
    append(sources, script, &mut seen, &mut parts)?;

    Some(parts)
}

/// Returns the names in the `# include:` lines of a script or library.
pub fn includes(text: &str) -> impl Iterator<Item = &str> {
    text.lines()
        .filter_map(|line| line.strip_prefix("# include:"))
        .flat_map(str::split_whitespace)
}

/// Appends the file `name` to `parts`, after the files that it includes, unless it is in `seen`.
/// Returns `None` if a file does not exist.
fn append(
    sources: Sources,
    name: &'static str,
    seen: &mut BTreeSet<&'static str>,
    parts: &mut Vec<Part>,
) -> Option<()> {
    // Marking the file before its includes are visited also ends a cycle of includes.
    if !seen.insert(name) {
        return Some(());
    }

    let text = sources(name)?;
    let is_program = name.contains('.');
    let code = if is_program {
        program_assignment(name, text)
    } else {
        for included in includes(text) {
            append(sources, included, seen, parts)?;
        }
        format!("{}\n", text.trim_end())
    };

    parts.push(Part { name, code });
    Some(())
}

/// Returns the shell statement that assigns a program's text to the variable named after its file.
fn program_assignment(file_name: &str, text: &str) -> String {
    let variable = file_name.replace(['-', '.'], "_").to_uppercase();
    format!("{variable}='{}'\n", text.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(name: &str) -> Option<&'static str> {
        Some(match name {
            "lib" | "unused-lib" | "probe" => "",
            "step" => "# include: a-lib\n# include: b-lib\n",
            "a-lib" => "# include: b-lib count-lines.awk\n",
            "b-lib" => "# include: a-lib\n",
            "count-lines.awk" => "# It's short.\n",
            "broken" => "# include: missing-lib\n",
            _ => return None,
        })
    }

    fn names(script: &'static str) -> Option<Vec<&'static str>> {
        let parts = parts(sample, script)?;
        Some(parts.iter().map(|part| part.name).collect())
    }

    #[test]
    fn includes_are_transitive_and_occur_once() {
        let expected = ["lib", "b-lib", "count-lines.awk", "a-lib", "step"];
        assert_eq!(names("step").unwrap(), expected);
        assert_eq!(names("probe").unwrap(), ["probe"]);
        assert_eq!(names("broken"), None);
    }

    #[test]
    fn program_becomes_a_quoted_variable() {
        let parts = parts(sample, "step").unwrap();
        assert_eq!(parts[2].code, "COUNT_LINES_AWK='# It'\\''s short.\n'\n");
    }
}
