
use std::fmt::Write;

/// Returns `KIND NAME` of a pod's workload. Generated `ReplicaSet` and Job names change, so they
/// resolve to their Deployment or `CronJob`.
pub(super) fn workload_name(kind: &str, name: &str, hash: Option<&String>) -> String {
    let (kind, name) = (url_escape(kind), url_escape(name));
    let (prefix, suffix) = name.rsplit_once('-').unwrap_or(("", &name));
    // A CronJob's Jobs end in the Unix time in minutes, which has eight digits until 2160.
    let minute = suffix.len() == 8 && suffix.bytes().all(|byte| byte.is_ascii_digit());
    match kind.as_str() {
        "ReplicaSet" if hash.is_some_and(|hash| hash == suffix) => format!("Deployment {prefix}"),
        "Job" if minute => format!("CronJob {prefix}"),
        _ => format!("{kind} {name}"),
    }
}

/// Escapes like Go's `urlquery`, which `drain.sh` uses. Kubernetes does not validate an owner's
/// kind or name, and both are passed to scripts.
fn url_escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for byte in text.bytes() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'_' | b'.' | b'~' => {
                escaped.push(char::from(byte));
            }
            b' ' => escaped.push('+'),
            // Writing to a `String` cannot fail.
            _ => write!(escaped, "%{byte:02X}").unwrap_or_default(),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_escape_removes_whitespace() {
        assert_eq!(url_escape("redis-7.2"), "redis-7.2");
        assert_eq!(url_escape("y\nkube-system x"), "y%0Akube-system+x");
    }
}
