
use crate::rules::Files;

/// Reports patches with a hunk whose original lines are no longer in the source file.
pub fn stale_patches(patches: &Files, sources: &Files) -> Vec<String> {
    let mut violations = Vec::new();
    for (path, patch) in patches {
        let mut file = "";
        for part in patch.split("\n@@ ").flat_map(|part| part.split("\ndiff ")) {
            if let Some((_, name)) = part.split_once("\n+++ b/") {
                file = name.trim();
                continue;
            }
            // Skip the hunk header. An empty context line may have lost its leading space.
            let lines = part.lines().skip(1).filter(|line| !line.starts_with('+'));
            let original: Vec<&str> = lines.map(|line| line.get(1..).unwrap_or("")).collect();
            let original = original.join("\n");
            let applies = sources
                .get(file)
                .is_some_and(|text| text.contains(original.trim_end()));
            if !applies {
                violations.push(format!("{path}: no longer applies to {file}"));
            }
        }
    }
    violations
}
