//! Removes credentials from collected logs.

use regex::Regex;

/// Patterns and their replacements.
const RULES: [(&str, &str); 4] = [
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
];

pub struct Redactor(Vec<(Regex, &'static str)>);

impl Redactor {
    pub fn new() -> Result<Self, regex::Error> {
        let compile = |(pattern, replacement)| Ok((Regex::new(pattern)?, replacement));
        let rules: Result<_, _> = RULES.into_iter().map(compile).collect();
        rules.map(Self)
    }

    pub fn redact(&self, text: &str) -> String {
        let rules = self.0.iter();
        rules.fold(text.to_owned(), |text, (pattern, replacement)| {
            pattern.replace_all(&text, *replacement).into_owned()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_credentials_and_keeps_other_text() {
        let redactor = Redactor::new().unwrap();
        let key = format!("--certificate-key {}", "0f".repeat(32));
        for (text, expected) in [
            (
                r"abcdef.0123456789abcdef,\n07401b.f395accd246ae52d",
                r"abcdef.(redacted),\n07401b.(redacted)",
            ),
            ("Bearer eyJhbGci.eyJzdWIi.c2ln-_ ok", "Bearer (redacted) ok"),
            (&key, "--certificate-key (redacted)"),
            ("http://ops:p@ss@proxy:3128", "http://(redacted)@proxy:3128"),
        ] {
            assert_eq!(redactor.redact(text), expected);
        }
        let harmless = "kubelet.go:42] https://registry.k8s.io/pause@sha256:0123456789abcdef01";
        assert_eq!(redactor.redact(harmless), harmless);
    }
}
