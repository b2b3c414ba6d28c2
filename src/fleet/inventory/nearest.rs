
/// Returns the candidate closest to `text` if it is similar enough for a "did you mean" hint.
pub fn nearest<'a>(text: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    candidates
        .into_iter()
        .map(|candidate| (distance(text, candidate), candidate))
        .filter(|(edits, candidate)| *edits <= candidate.len().max(3) / 3)
        .min_by_key(|(edits, _)| *edits)
        .map(|(_, candidate)| candidate)
}

pub fn distance(a: &str, b: &str) -> usize {
    let b: Vec<char> = b.chars().collect();
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, from) in a.chars().enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, to) in b.iter().enumerate() {
            let exchanged = diagonal + usize::from(from != *to);
            diagonal = row[j + 1];
            row[j + 1] = exchanged.min(diagonal + 1).min(row[j] + 1);
        }
    }
    row[b.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nearest_suggests_only_close_matches() {
        let candidates = ["pooldeck_use", "pooldeck_zone", "pooldeck_labels"];
        assert_eq!(nearest("pooldeck_usee", candidates), Some("pooldeck_use"));
        assert_eq!(nearest("pooldeck_lables", candidates), Some("pooldeck_labels"));
        assert_eq!(nearest("xyz", candidates), None);
        assert_eq!(nearest("", candidates), None);
    }
}
