//! Removes credentials from collected logs.

use std::sync::LazyLock;

use regex::Regex;

use super::KnownSecrets;

/// Stands for `@KEY` in [`RULES`]: the end of a name that suggests a secret value.
const SECRET_KEY: &str = "(?i-u:passw(?:or)?d|passphrase|secret|token|authorization|auth|signature|credentials?\
                          |(?:account|api|access|secret|private)[_-]?key|key-data\
                          |(?:\\b|_)pass|_pwd|(?:[?&]|u0026)sig)";

/// The patterns of credentials. If one has a capture group, only that is removed. Quotes may be escaped,
/// because logs and JSON documents quote JSON.
const RULES: [&str; 20] = [
    // A private key in PEM format: whole, without its end, and without its start. The first cannot
    // cross another marker, which would make the search quadratic.
    r"-----BEGIN [A-Z ]*PRIVATE KEY-----(?:[^-]|-[^-])*-----END [A-Z ]*PRIVATE KEY-----",
    r"-----BEGIN [A-Z ]*PRIVATE KEY-----(?:[A-Za-z0-9+/=\n]|\\n)*",
    r"(?:[A-Za-z0-9+/=\n]|\\n)*-----END [A-Z ]*PRIVATE KEY-----",
    // Any PEM block in base64, as in a kubeconfig or a Secret.
    r"LS0tLS1CRUdJTi[A-Za-z0-9+/=]*",
    r"AGE-SECRET-KEY-[A-Z0-9-]+",
    // A token of pooldeck's API.
    r"pooldeck_[a-z0-9-]+_[0-9a-f]{64}",
    r#"hooks\.slack\.com/([^ \n"\\]+)"#,
    // A bootstrap token. Its ID is public. No word boundary precedes it, as after an escaped `\n`.
    r"[a-z0-9]{6}\.([a-z0-9]{16})(?:[^a-z0-9]|$)",
    // A JSON Web Token, such as that of a ServiceAccount.
    r"eyJ[A-Za-z0-9_-]+\.[A-Za-z0-9_-]+\.[A-Za-z0-9_-]*",
    // The key with which kubeadm encrypts the certificates that it uploads.
    r#"[cC]ertificate-?[kK]ey[ =:"\\]+([0-9a-f]{64})"#,
    // The user and password in the URL of a proxy or registry.
    r#"://([^/ \n"]*)@"#,
    r"(?:Bearer|Basic) ([A-Za-z0-9._~+/-]{16,}=*)",
    r#"(?i-u:authorization): [A-Za-z]+ ([^ \n"'\\]+)"#,
    // A quoted value, a value after `=` without and with spaces, and the value of a flag.
    r#"@KEY\\*["']?[ \t]*[=:][ \t]*\\*["']([^"'\\\n]+)"#,
    r#"@KEY=([^ \n"'\\&]+)"#,
    r#"@KEY(?:[ \t]+=[ \t]*|=[ \t]+)([^= \t\n"'\\][^ \n"'\\]*)"#,
    r#"--[a-z-]*(?:password|secret|token) ([^- \n"'\\][^ \n"'\\]*)"#,
    // An unquoted value in YAML. After most keys, a short word is more likely prose.
    r#"(?i-u:passw(?:or)?d|passphrase|_pass|_pwd)[ \t]*:[ \t]+([^ \n"'\\]+)"#,
    r"@KEY[ \t]*:[ \t]+([A-Za-z0-9._~+/=-]{16,})",
    // An entry of `env` or `extraArgs`.
    r#""name\\*": ?\\*"[^"]*@KEY[^"]*",[ \n]*\\*"value\\*": ?\\*"([^"\\]+)"#,
];

/// Replaces known secrets, and whatever looks like a credential, with `(redacted)`.
pub struct Redactor {
    secrets: Vec<String>,
    rules: Vec<Regex>,
}

impl Redactor {
    pub fn new(secrets: KnownSecrets) -> Result<Self, regex::Error> {
        // A log that is followed needs a new redactor every two seconds.
        static COMPILED: LazyLock<Result<Vec<Regex>, regex::Error>> = LazyLock::new(|| {
            let compile = |pattern: &str| Regex::new(&pattern.replace("@KEY", SECRET_KEY));
            RULES.into_iter().map(compile).collect()
        });

        Ok(Self {
            secrets: secrets.into_texts(),
            rules: COMPILED.clone()?,
        })
    }

    pub fn redact(&self, text: &str) -> String {
        // Find all secrets in the original text, because replacing one could hide another.
        let mut ranges = Vec::new();
        for secret in &self.secrets {
            for (start, _) in text.match_indices(secret) {
                ranges.push(start..start + secret.len());
            }
        }
        for captures in self.rules.iter().flat_map(|rule| rule.captures_iter(text)) {
            if let Some(secret) = captures.get(1).or(captures.get(0)) {
                ranges.push(secret.range());
            }
        }
        ranges.sort_by_key(|range| range.start);

        // Overlapping ranges share one marker.
        let mut redacted = String::new();
        let mut end = 0;
        for range in ranges {
            if range.start >= end {
                redacted.extend([&text[end..range.start], "(redacted)"]);
            }
            end = end.max(range.end);
        }
        redacted + &text[end..]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_credentials_and_keeps_other_text() {
        let redactor = Redactor::new(KnownSecrets::default()).unwrap();
        let key = format!("--certificate-key {}", "0f".repeat(32));
        for (text, expected) in [
            (
                r"abcdef.0123456789abcdef,\n07401b.f395accd246ae52d",
                r"abcdef.(redacted),\n07401b.(redacted)",
            ),
            ("Bearer eyJhbGci.eyJzdWIi.c2ln-_ ok", "Bearer (redacted) ok"),
            (&key, "--certificate-key (redacted)"),
            (
                r#"{\"db_password\": \"a b\"}"#,
                r#"{\"db_password\": \"(redacted)\"}"#,
            ),
            (
                "?X-Amz-Signature=ab12&x=1",
                "?X-Amz-Signature=(redacted)&x=1",
            ),
            (
                "--client-secret abc --v 2",
                "--client-secret (redacted) --v 2",
            ),
            (
                "Authorization: Basic YTpi",
                "Authorization: Basic (redacted)",
            ),
            (
                "a\nb3Blbg==\n-----END OPENSSH PRIVATE KEY-----.",
                "(redacted).",
            ),
            ("-----BEGIN PRIVATE KEY-----\nMIIE\nvQ", "(redacted)"),
            ("http://ops:p@ss@proxy:3128", "http://(redacted)@proxy:3128"),
        ] {
            assert_eq!(redactor.redact(text), expected);
        }
        let harmless = "kubelet.go:42] https://registry.k8s.io/pause@sha256:0123456789abcdef01 \
                        failed to fetch token: dial tcp \"sudo_password\": true, \"password_file\": \"/etc/a\" \
                        bypass=true PWD=/root sig=15 if token == nil";
        assert_eq!(redactor.redact(harmless), harmless);
    }

    #[test]
    fn known_secret_does_not_hide_a_pattern() {
        let mut secrets = KnownSecrets::default();
        secrets.add_text("password");
        let redactor = Redactor::new(secrets).unwrap();
        assert_eq!(
            redactor.redact("db_password=hunter2"),
            "db_(redacted)=(redacted)"
        );
    }
}
