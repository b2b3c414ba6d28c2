
use std::{
    path::Path,
    process::{Output, Stdio},
    time::Duration,
};

use tokio::{process::Command, sync::OnceCell, time::timeout};

use super::master::destination;
use crate::fleet::SshAccess;

/// Keeps ssh a child process regardless of the user's configuration.
const NO_FORK: &str = "ForkAfterAuthentication=no";
/// The option was added in OpenSSH 8.7 (release notes). Older clients exit on unknown options.
const NO_FORK_MIN_VERSION: (u32, u32) = (8, 7);

/// sshd starts dropping connections at ten concurrent logins (`MaxStartups 10:30:100`).
pub(super) const MAX_PROXIED_LOGINS: usize = 8;

/// Returns [`NO_FORK`] if the installed client supports it. The result is cached.
pub(super) async fn no_fork_option() -> Option<&'static str> {
    static SUPPORTED: OnceCell<bool> = OnceCell::const_new();
    let detect = async || {
        let mut command = Command::new("ssh");
        command.arg("-V");
        let output = query_client(command).await;
        let output = output.map(|it| String::from_utf8_lossy(&it.stderr).into_owned());
        output.is_some_and(|it| parse_version(&it).is_some_and(|version| version >= NO_FORK_MIN_VERSION))
    };
    SUPPORTED.get_or_init(detect).await.then_some(NO_FORK)
}

/// Extracts `(9, 2)` from `OpenSSH_9.2p1 Debian-2+deb12u3, OpenSSL …`.
fn parse_version(output: &str) -> Option<(u32, u32)> {
    let (major, rest) = output.strip_prefix("OpenSSH_")?.split_once('.')?;
    let minor = rest.split(|it: char| !it.is_ascii_digit()).next()?;
    Some((major.parse().ok()?, minor.parse().ok()?))
}

/// Returns whether `ProxyJump` or `ProxyCommand` applies to this server. Runs `ssh -G`, which takes
/// a few milliseconds.
pub(super) async fn uses_proxy(access: &SshAccess, config: Option<&Path>) -> bool {
    let mut command = Command::new("ssh");
    command.arg("-G");
    destination(command.as_std_mut(), access, config);
    let output = query_client(command).await;
    output.is_some_and(|output| has_proxy_option(&String::from_utf8_lossy(&output.stdout)))
}

/// Runs a local ssh query. It needs a timeout because `Match exec` and DNS lookups can hang.
async fn query_client(mut command: Command) -> Option<Output> {
    command.stdin(Stdio::null()).kill_on_drop(true);
    timeout(Duration::from_secs(5), command.output())
        .await
        .ok()?
        .ok()
}

fn has_proxy_option(output: &str) -> bool {
    let mut lines = output.lines().filter_map(|line| line.split_once(' '));
    lines.any(|(key, value)| ["proxyjump", "proxycommand"].contains(&key) && value != "none")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_fork_option_requires_openssh_8_7() {
        assert!(parse_version("OpenSSH_8.0p1, OpenSSL 1.1.1k").is_some_and(|it| it < NO_FORK_MIN_VERSION));
        assert!(parse_version("OpenSSH_9.2p1 Debian-2+deb12u3").is_some_and(|it| it >= NO_FORK_MIN_VERSION));
        assert!(parse_version("OpenSSH_10.0p2").is_some_and(|it| it >= NO_FORK_MIN_VERSION));
    }

    #[test]
    fn detects_proxy_jump_and_proxy_command() {
        assert!(has_proxy_option("user ops\nproxyjump bastion\nport 22"));
        assert!(has_proxy_option("proxycommand nc %h %p"));
        assert!(!has_proxy_option("user ops\nproxyjump none\nport 22"));
    }
}
