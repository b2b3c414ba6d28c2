//! Expands Ansible host patterns: `node[01:20]`, `node[a:d]`, `node[0:10:2]-[x:z]`, `s01:2222`.

use std::net::IpAddr;

/// Ten times the largest benchmarked fleet.
pub(super) const MAX_HOSTS: usize = 100_000;

const LETTERS: &str = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";

/// Returns the pattern's host names and optional port, or a description of the syntax error.
pub(super) fn expand(pattern: &str) -> Result<(Vec<String>, Option<u16>), String> {
    let (pattern, port) = split_port(pattern)?;

    // `[fd00::1]` is an address, not a range.
    if let Some(rest) = pattern.strip_prefix('[')
        && let Some(address) = rest.strip_suffix(']')
        && address.parse::<IpAddr>().is_ok()
    {
        return Ok((vec![address.to_owned()], port));
    }

    let mut names = Vec::new();
    expand_into(pattern, &mut names)?;
    Ok((names, port))
}

/// Splits off a `:2222` suffix, ignoring colons inside a range or an IPv6 address.
fn split_port(pattern: &str) -> Result<(&str, Option<u16>), String> {
    let Some((name, port)) = pattern.rsplit_once(':') else {
        return Ok((pattern, None));
    };

    let is_number = !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit());
    let mut outside_brackets = name.split(['[', ']']).step_by(2);
    if !is_number || name.is_empty() || outside_brackets.any(|part| part.contains(':')) {
        return Ok((pattern, None));
    }

    let port = port.parse().map_err(|_| format!("invalid port `{port}`"))?;
    Ok((name, Some(port)))
}

/// Expands the first range of `pattern`, and recurses for the others.
fn expand_into(pattern: &str, names: &mut Vec<String>) -> Result<(), String> {
    let Some((head, rest)) = pattern.split_once('[') else {
        if names.len() >= MAX_HOSTS {
            return Err(format!("range expands to more than {MAX_HOSTS} hosts"));
        }
        names.push(pattern.to_owned());
        return Ok(());
    };

    let (range, tail) = rest
        .split_once(']')
        .ok_or_else(|| "range is missing a closing `]`".to_owned())?;
    for part in expand_range(range)? {
        expand_into(&format!("{head}{part}{tail}"), names)?;
    }
    Ok(())
}

/// Expands `first:last` or `first:last:step`.
fn expand_range(range: &str) -> Result<Vec<String>, String> {
    let parts: Vec<&str> = range.split(':').collect();
    let (first, last, step) = match parts[..] {
        [first, last] => (first, last, 1),
        [first, last, step] => match step.parse::<usize>() {
            Ok(step) if step > 0 => (first, last, step),
            _ => {
                return Err(format!("range step `{step}` is not a positive integer"));
            }
        },
        _ => {
            return Err(format!(
                "invalid range `[{range}]`: expected `[first:last]` or `[first:last:step]`"
            ));
        }
    };

    let first = if first.is_empty() { "0" } else { first };
    let values = match (letter_index(first), letter_index(last)) {
        (Some(from), Some(to)) if from <= to => {
            LETTERS[from..=to].chars().map(String::from).collect()
        }
        (None, None) => numbers(first, last)?,
        _ => {
            return Err(format!(
                "range `[{range}]` is descending or mixes letters and numbers"
            ));
        }
    };
    Ok(values.into_iter().step_by(step).collect())
}

/// Returns the position of a single letter in [`LETTERS`].
fn letter_index(text: &str) -> Option<usize> {
    if text.len() != 1 {
        return None;
    }
    LETTERS.find(text)
}

fn parse_bound(text: &str) -> Result<usize, String> {
    text.parse()
        .map_err(|_| format!("range bound `{text}` is not a number or a letter"))
}

/// Expands an inclusive numeric range. A leading zero in `first` pads all numbers to its width.
fn numbers(first: &str, last: &str) -> Result<Vec<String>, String> {
    let from = parse_bound(first)?;
    let to = parse_bound(last)?;

    let width = if first.len() > 1 && first.starts_with('0') {
        first.len()
    } else {
        0
    };
    if width > 0 && width != last.len() {
        return Err(format!(
            "zero-padded range bounds `{first}` and `{last}` differ in length"
        ));
    }

    if from > to {
        return Err(format!("range `[{first}:{last}]` is descending"));
    }
    if to - from >= MAX_HOSTS {
        return Err(format!("range expands to more than {MAX_HOSTS} hosts"));
    }

    Ok((from..=to).map(|n| format!("{n:0width$}")).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expands_ranges_like_ansible() {
        let check = |pattern: &str, expected: &[&str]| {
            let (names, _) = expand(pattern).unwrap();
            assert_eq!(names, expected, "{pattern}");
        };
        check("s01", &["s01"]);
        check("node[08:11]", &["node08", "node09", "node10", "node11"]);
        check("node[8:10]x", &["node8x", "node9x", "node10x"]);
        check("node[a:c]", &["nodea", "nodeb", "nodec"]);
        check("node[0:10:5]", &["node0", "node5", "node10"]);
        check("r[1:2]s[x:y]", &["r1sx", "r1sy", "r2sx", "r2sy"]);
        check("n[:2]", &["n0", "n1", "n2"]);
    }

    #[test]
    fn splits_port_suffix() {
        assert_eq!(
            expand("s[1:2]:2222").unwrap(),
            (vec!["s1".to_owned(), "s2".to_owned()], Some(2222))
        );
        assert!(expand("s1:70000").is_err());
        assert_eq!(
            expand("fd00::1").unwrap(),
            (vec!["fd00::1".to_owned()], None)
        );
        assert_eq!(
            expand("[fd00::1]:22").unwrap(),
            (vec!["fd00::1".to_owned()], Some(22))
        );
    }

    #[test]
    fn rejects_invalid_ranges() {
        for bad in [
            "n[1:",
            "n[1]",
            "n[3:1]",
            "n[c:a]",
            "n[01:100]",
            "n[1:x]",
            "n[1:9:0]",
            "n[0:99999999]",
            "n[1:999][1:999]",
            "n[1:2:3:4]",
            "n[1:]",
        ] {
            assert!(expand(bad).is_err(), "{bad}");
        }
    }
}
