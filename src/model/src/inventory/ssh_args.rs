//! Translates `ansible_ssh_common_args` and its siblings to SSH options.
//!
//! Messages name options but not their values, which may be secret. Sources: `ssh(1)` and
//! `ssh_config(5)`.

use std::path::{Path, PathBuf};

use super::{InventoryError, value::Errors, yaml::Position};
use crate::{SshAccess, SshOption};

pub(super) const HOST_KEY_HINT: &str =
    "host keys are always verified; add them with `pooldeck server trust`";
const FLAGS_WITH_VALUE: &str = "BDEFIJLOPQRSWbceilmopw";

/// Lowercase prefixes of the options that the transport sets itself or cannot work with.
const MANAGED: [&str; 20] = [
    "batchmode",
    "clearallforwardings",
    "connectionattempts",
    "connecttimeout",
    "control",
    "dynamicforward",
    "forkafterauthentication",
    "forward",
    "localcommand",
    "localforward",
    "loglevel",
    "permitlocalcommand",
    "remote",
    "requesttty",
    "serveralive",
    "sessiontype",
    "stdinnull",
    "tunnel",
    "updatehostkeys",
    "visualhostkey",
];

/// Adds the arguments in `text` to `access`. As in ssh, a user or port that is already set wins.
///
/// Relative paths start at `dir`. Arguments that are not applied are added to `warnings`.
pub(super) fn apply(
    text: &str,
    at: &Position,
    dir: &Path,
    access: &mut SshAccess,
    warnings: &mut Errors,
) -> Result<(), InventoryError> {
    let invalid = |hint: &str| InventoryError::new(at, "invalid SSH arguments", hint);
    let options = parse(text).ok_or_else(|| {
        invalid("write options such as `-o ProxyJump=HOST`, and quote values that contain spaces")
    })?;

    let mut managed = Vec::new();
    let mut insecure = Vec::new();
    for (name, value) in options {
        // This comes first, so that no arm below accepts `UserKnownHostsFile=/dev/null`.
        if weakens_host_keys(&name, &value) {
            insecure.push(name);
            continue;
        }

        let value = match name.to_ascii_lowercase().as_str() {
            // Only `yes` gets here, and host keys are always verified anyway.
            "stricthostkeychecking" => continue,
            "user" if value.starts_with('-') || value.contains(char::is_whitespace) => {
                return Err(invalid(
                    "the user must not contain whitespace or start with `-`",
                ));
            }
            "user" => {
                access.user.get_or_insert(value);
                continue;
            }
            "port" => {
                let Ok(port @ 1..) = value.parse::<u16>() else {
                    return Err(invalid("use a port from 1 to 65535"));
                };
                access.port.get_or_insert(port);
                continue;
            }
            "proxycommand" => proxy_command(&value, &mut insecure).map_err(invalid)?,
            "identityfile" | "certificatefile" | "userknownhostsfile" => {
                resolve_path(&value, dir).display().to_string()
            }
            // Flags are case-sensitive, and `-F` is the only one that is passed on as a flag.
            _ if name == SshOption::CONFIG_FILE => value,
            lower
                if lower.starts_with('-')
                    || MANAGED.iter().any(|prefix| lower.starts_with(prefix)) =>
            {
                managed.push(name);
                continue;
            }
            _ => value,
        };
        access
            .options
            .push(SshOption::from_inventory(&name, &value, dir));
    }

    let managed_hint =
        "pooldeck manages connection sharing, timeouts, terminals and forwarding itself";
    for (names, hint) in [(managed, managed_hint), (insecure, HOST_KEY_HINT)] {
        if !names.is_empty() {
            let message = format!("ignoring SSH options: {}", names.join(", "));
            warnings.push(InventoryError::new(at, message, hint));
        }
    }
    Ok(())
}

/// Makes a path absolute, unless ssh expands its start.
pub(super) fn resolve_path(path: &str, dir: &Path) -> PathBuf {
    if path == "none" || path.starts_with(['~', '%', '$', '"']) {
        return path.into();
    }
    dir.join(path).components().collect()
}

/// Returns `(option, value)` pairs. A flag without an equivalent option is named like `-t`.
fn parse(text: &str) -> Option<Vec<(String, String)>> {
    let mut words = shlex::split(text)?
        .into_iter()
        .filter(|word| !word.trim().is_empty());

    let mut options = Vec::new();
    while let Some(word) = words.next() {
        let mut flags = word.trim().strip_prefix('-')?.chars();
        // Flags can be combined, as in `-4p22`. A value is the rest of the word, or the next word.
        while let Some(flag) = flags.next() {
            let mut value = String::new();
            if FLAGS_WITH_VALUE.contains(flag) {
                value.extend(flags.by_ref());
                if value.is_empty() {
                    value = words.next()?;
                }
            }

            let flag_name = format!("-{flag}");
            let value = value.trim();
            let (name, value) = match flag {
                'o' => split_option(value)?,
                '4' => ("AddressFamily", "inet"),
                '6' => ("AddressFamily", "inet6"),
                'B' => ("BindInterface", value),
                'C' => ("Compression", "yes"),
                'I' => ("PKCS11Provider", value),
                'J' => ("ProxyJump", value),
                'b' => ("BindAddress", value),
                'c' => ("Ciphers", value),
                'i' => ("IdentityFile", value),
                'l' => ("User", value),
                'm' => ("MACs", value),
                'p' => ("Port", value),
                _ => (flag_name.as_str(), value),
            };
            options.push((name.to_owned(), value.to_owned()));
        }
    }
    Some(options)
}

/// Splits `Name=value` or `Name value`.
fn split_option(option: &str) -> Option<(&str, &str)> {
    let separators = ['=', ' ', '\t'];
    let (name, value) = option.split_once(separators)?;
    let value = value.trim_start_matches(separators);
    let is_name = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric());
    (is_name && !value.is_empty()).then_some((name, value))
}

/// Returns whether an option skips or relaxes the verification of host keys.
fn weakens_host_keys(name: &str, value: &str) -> bool {
    let value = value.trim_matches(['"', '\'']).to_ascii_lowercase();
    match name.to_ascii_lowercase().as_str() {
        "stricthostkeychecking" | "checkhostip" => value != "yes",
        "nohostauthenticationforlocalhost" | "verifyhostkeydns" => value != "no",
        "userknownhostsfile" | "globalknownhostsfile" | "revokedhostkeys" => {
            value == "none" || value.starts_with("/dev/null")
        }
        "knownhostscommand" => value != "none",
        _ => false,
    }
}

/// Removes the options that skip the bastion's host key, and adds their names to `insecure`.
///
/// The rest is kept verbatim, because a shell interprets it. An error holds the operator's hint.
fn proxy_command(command: &str, insecure: &mut Vec<String>) -> Result<String, &'static str> {
    if command.contains("sshpass -p") {
        return Err("`sshpass -p` exposes the password to other users; use a key for the bastion");
    }

    // With combined flags separated, each unquoted option follows ` -o`.
    let words: Vec<_> = command.split(' ').map(separate_option_flag).collect();
    let separated = words.join(" ");
    let mut parts = separated.split(" -o");
    let mut kept = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (option, rest) = split_first_word(part.trim_start());
        match split_option(option) {
            Some((name, value)) if weakens_host_keys(name, value) => {
                insecure.push(format!("{name} in ProxyCommand"));
                kept.push_str(rest);
            }
            _ => kept.extend([" -o", part]),
        }
    }

    // A shell accepts many more spellings than can be removed safely, so the others are rejected.
    if mentions_insecure_option(&kept) {
        return Err("remove the options that skip host key verification from ProxyCommand");
    }

    // If nothing was removed, the flags need not be separated either.
    if kept == separated {
        return Ok(command.to_owned());
    }
    Ok(kept)
}

/// Splits `text` into its first word, without surrounding quotes, and the rest.
fn split_first_word(text: &str) -> (&str, &str) {
    for quote in ['"', '\''] {
        if let Some(quoted) = text.strip_prefix(quote)
            && let Some(parts) = quoted.split_once(quote)
        {
            return parts;
        }
    }
    text.split_at(text.find(' ').unwrap_or(text.len()))
}

/// Returns whether a command, with its quoting removed, has an option that weakens host key checks.
fn mentions_insecure_option(command: &str) -> bool {
    let unquoted = command.replace(['"', '\'', '\\'], "").replace('=', " ");
    let words: Vec<_> = unquoted.split_whitespace().collect();
    words.windows(2).any(|pair| {
        let name = split_option_flag(pair[0]).map_or(pair[0], |(_, name)| name);
        weakens_host_keys(name, pair[1])
    })
}

/// Splits a word such as `-qoName` into the flags before `o` and the rest.
fn split_option_flag(word: &str) -> Option<(&str, &str)> {
    let is_switch = |c: char| c.is_ascii_alphanumeric() && !FLAGS_WITH_VALUE.contains(c);
    word.strip_prefix('-')?
        .split_once('o')
        .filter(|(flags, _)| flags.chars().all(is_switch))
}

/// Rewrites `-qo` as `-q -o`.
fn separate_option_flag(word: &str) -> String {
    match split_option_flag(word) {
        Some((flags, rest)) if !flags.is_empty() => format!("-{flags} -o{rest}"),
        _ => word.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::proxy_command;

    #[test]
    fn proxy_command_cannot_skip_host_keys() {
        for (command, expected) in [
            ("ssh -qo StrictHostKeyChecking=no jump", Some("ssh -q jump")),
            (
                "ssh -4qoStrictHostKeyChecking=no -lroot jump",
                Some("ssh -4q -lroot jump"),
            ),
            ("ssh -qo Port=2 jump", Some("ssh -qo Port=2 jump")),
            ("ssh '-oStrictHostKeyChecking no' jump", None),
        ] {
            let kept = proxy_command(command, &mut Vec::new()).ok();
            assert_eq!(kept.as_deref(), expected, "{command}");
        }
    }
}
