//! Removes credentials from collected logs.

use regex::Regex;

use super::KnownSecrets;

/// Stands for `@KEY` in [`RULES`]: the end of a name that suggests a secret value.
const SECRET_KEY: &str = "(?i-u:passw(?:or)?d|passphrase|secret|token|authorization|auth|signature|credential\
                          |(?:api|access|secret|private)[_-]?key|key-data)";

/// Patterns and their replacements. Quotes may be escaped, because logs and JSON documents quote JSON.
const RULES: [(&str, &str); 15] = [
    // A private key in PEM format: whole, without its end, and without its start.
    (
        r"-----BEGIN [A-Z ]*PRIVATE KEY-----(?:(?s:.*?)-----END [A-Z ]*PRIVATE KEY-----|(?:[A-Za-z0-9+/=\n]|\\n)*)",
        "(redacted)",
    ),
    (
        r"(?:[A-Za-z0-9+/=\n]|\\n)*-----END [A-Z ]*PRIVATE KEY-----",
        "(redacted)",
    ),
    // Any PEM block in base64, as in a kubeconfig or a Secret.
    (r"LS0tLS1CRUdJTi[A-Za-z0-9+/=]*", "(redacted)"),
    (r"AGE-SECRET-KEY-[A-Z0-9-]+", "(redacted)"),
    // A token of pooldeck's API.
    (r"pooldeck_[a-z0-9-]+_[0-9a-f]{64}", "(redacted)"),
    (r#"(hooks\.slack\.com/)[^ \n"\\]+"#, "${1}(redacted)"),
    // A bootstrap token. Its ID is public. No word boundary precedes it, as after an escaped `\n`.
    (
        r"([a-z0-9]{6})\.[a-z0-9]{16}([^a-z0-9]|$)",
        "${1}.(redacted)${2}",
    ),
    // A JSON Web Token, such as that of a ServiceAccount.
    (
        r"eyJ[A-Za-z0-9_-]+\.[A-Za-z0-9_-]+\.[A-Za-z0-9_-]*",
        "(redacted)",
    ),
    // The key with which kubeadm encrypts the certificates that it uploads.
    (
        r#"([cC]ertificate-?[kK]ey[ =:"\\]+)[0-9a-f]{64}"#,
        "${1}(redacted)",
    ),
    // The user and password in the URL of a proxy or registry.
    (r#"://[^/ \n"]*@"#, "://(redacted)@"),
    (
        r"((?:Bearer|Basic) )[A-Za-z0-9._~+/-]{16,}=*",
        "${1}(redacted)",
    ),
    // A quoted value, a value after `=`, and the value of a flag.
    (
        r#"(@KEY\\*["']? ?[=:] ?\\*["'])[^"'\\\n]+"#,
        "${1}(redacted)",
    ),
    (
        r#"(@KEY=|--[a-z-]*(?:password|secret|token) )[^-( \n"'\\&][^ \n"'\\&]*"#,
        "${1}(redacted)",
    ),
    // An unquoted value in YAML or a header. After the other keys, a short word is more likely prose.
    (
        r#"((?i-u:passw(?:or)?d|passphrase): |(?i-u:authorization): [A-Za-z]+ )[^( \n"'\\][^ \n"'\\]*|(@KEY: )[A-Za-z0-9._~+/=-]{16,}"#,
        "${1}${2}(redacted)",
    ),
    // An entry of `env` or `extraArgs`.
    (
        r#"("name\\*": ?\\*"[^"]*@KEY[^"]*",[ \n]*\\*"value\\*": ?\\*")[^"\\]+"#,
        "${1}(redacted)",
    ),
];

/// Replaces known secrets, and whatever looks like a credential, with `(redacted)`.
pub struct Redactor {
    secrets: Vec<String>,
    rules: Vec<(Regex, &'static str)>,
}

impl Redactor {
    pub fn new(secrets: KnownSecrets) -> Result<Self, regex::Error> {
        let compile = |(pattern, replacement): (&str, _)| {
            Ok((
                Regex::new(&pattern.replace("@KEY", SECRET_KEY))?,
                replacement,
            ))
        };
        Ok(Self {
            secrets: secrets.into_texts(),
            rules: RULES.into_iter().map(compile).collect::<Result<_, _>>()?,
        })
    }

    pub fn redact(&self, text: &str) -> String {
        let text = (self.secrets.iter()).fold(text.to_owned(), |text, secret| {
            text.replace(secret, "(redacted)")
        });
        self.rules
            .iter()
            .fold(text, |text, (pattern, replacement)| {
                pattern.replace_all(&text, *replacement).into_owned()
            })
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
                        failed to fetch token: dial tcp \"sudo_password\": true, \"password_file\": \"/etc/a\"";
        assert_eq!(redactor.redact(harmless), harmless);
    }
}
