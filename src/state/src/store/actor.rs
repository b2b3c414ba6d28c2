//! Identifies the operator for the audit log, looking through sudo and SSH.
//!
//! The kernel's login UID takes precedence over environment variables, which can be forged.

use std::{env, fs};

/// Directory services allow longer user names than Linux's own limit of 32.
const MAX_NAME_LEN: usize = 64;

/// Returns the login name: the audit login UID's user, else the sudo caller, else the process
/// owner.
pub fn login() -> String {
    IdentitySources::current().login()
}

/// Returns `user@host`, plus the SSH client address if any: `ops1@jump1 from 10.0.0.9`.
pub fn actor() -> pooldeck_model::Actor {
    pooldeck_model::Actor::Operator(IdentitySources::current().actor())
}

/// The files and environment variables that identify a user.
#[derive(Debug, Clone, Default)]
struct IdentitySources {
    /// `/proc/self/loginuid`, which sudo and su do not change.
    login_uid: String,
    /// `/proc/self/status`, for the uid of this process.
    status: String,
    /// `/etc/passwd`.
    passwd: String,
    host: String,
    sudo_user: Option<String>,
    user: Option<String>,
    ssh_connection: Option<String>,
}

impl IdentitySources {
    fn current() -> Self {
        let text = |path: &str| fs::read_to_string(path).unwrap_or_default();
        let variable = |name: &str| env::var(name).ok().filter(|value| !value.is_empty());

        Self {
            login_uid: text("/proc/self/loginuid"),
            status: text("/proc/self/status"),
            passwd: text("/etc/passwd"),
            host: text("/proc/sys/kernel/hostname"),
            sudo_user: variable("SUDO_USER"),
            user: variable("USER"),
            ssh_connection: variable("SSH_CONNECTION"),
        }
    }

    /// Returns the user's name from the source that is hardest to forge.
    fn login(&self) -> String {
        if let Some(name) = self.user_name(self.login_uid.trim()) {
            return name;
        }

        // Under sudo the process belongs to root, which does not identify the operator.
        if let Some(name) = self.sudo_caller() {
            return name;
        }
        if let Some(uid) = self.own_uid()
            && let Some(name) = self.user_name(uid)
        {
            return name;
        }

        // A user of a directory service is not in `/etc/passwd`.
        match &self.user {
            Some(name) if is_valid_name(name) => name.clone(),
            _ => "unknown".to_owned(),
        }
    }

    fn actor(&self) -> String {
        let connection = self.ssh_connection.as_deref().unwrap_or_default();
        let client = connection.split_whitespace().next();
        let from = client.map_or_else(String::new, |client| format!(" from {client}"));
        format!("{}@{}{from}", self.login(), self.host.trim())
    }

    /// Trusts `SUDO_USER` only when running as root, because any user can set it.
    fn sudo_caller(&self) -> Option<String> {
        if self.own_uid() != Some("0") {
            return None;
        }
        self.sudo_user.clone().filter(|name| is_valid_name(name))
    }

    fn own_uid(&self) -> Option<&str> {
        let line = self.status.lines().find(|line| line.starts_with("Uid:"))?;
        line.split_whitespace().nth(1)
    }

    /// Looks up a user name. Returns `None` for unknown UIDs, including "unset" (4294967295).
    fn user_name(&self, uid: &str) -> Option<String> {
        self.passwd.lines().find_map(|line| {
            // NAME:PASSWORD:UID:...
            let mut fields = line.split(':');
            let name = fields.next()?;
            (fields.nth(1)? == uid).then(|| name.to_owned())
        })
    }
}

/// Rejects names that could inject a line into the audit log.
fn is_valid_name(name: &str) -> bool {
    let is_allowed = |c: char| c.is_alphanumeric() || "._-@+$\\".contains(c);
    name.len() <= MAX_NAME_LEN && name.chars().all(is_allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A root shell opened with sudo from an SSH session of ops1.
    fn sudo_session() -> IdentitySources {
        let some = |text: &str| Some(text.to_owned());
        IdentitySources {
            login_uid: "1001\n".to_owned(),
            status: "Name:\tpooldeck\nUid:\t0\t0\t0\t0\n".to_owned(),
            passwd: "root:x:0:0::/root:/bin/sh\nops1:x:1001:1001::/home/ops1:/bin/sh\n".to_owned(),
            host: "jump1\n".to_owned(),
            sudo_user: some("ops2"),
            user: some("nobody"),
            ssh_connection: some("10.0.0.9 50022 10.0.0.1 22"),
        }
    }

    #[test]
    fn login_uid_takes_precedence_over_environment() {
        let mut sources = sudo_session();
        assert_eq!(sources.login(), "ops1");
        // Services and kernels without auditing have no login UID.
        for unset in ["4294967295", ""] {
            unset.clone_into(&mut sources.login_uid);
            assert_eq!(sources.login(), "ops2");
        }
        sources.sudo_user = Some("ops2\n12:00 op3".to_owned());
        assert_eq!(sources.login(), "root", "multi-line names are rejected");
        sources.sudo_user = Some("ops2".to_owned());
        sources.status = sources.status.replace('0', "1001");
        assert_eq!(sources.login(), "ops1", "SUDO_USER is ignored unless root");
        sources.status = sources.status.replace("1001", "0");
        sources.sudo_user = None;
        assert_eq!(sources.login(), "root");
        sources.passwd.clear();
        assert_eq!(sources.login(), "nobody");
        sources.user = None;
        assert_eq!(sources.login(), "unknown");
    }

    #[test]
    fn actor_includes_host_and_ssh_client() {
        let mut sources = sudo_session();
        assert_eq!(sources.actor(), "ops1@jump1 from 10.0.0.9");
        sources.ssh_connection = None;
        assert_eq!(sources.actor(), "ops1@jump1");
    }
}
