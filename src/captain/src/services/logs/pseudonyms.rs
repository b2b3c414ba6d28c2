//! Replaces names and addresses with numbered placeholders that are the same in every text.

use std::{
    collections::BTreeMap,
    iter,
    net::{Ipv4Addr, Ipv6Addr},
};

use regex::{Captures, Regex};

/// Domains that say nothing about a site.
const PUBLIC_DOMAINS: [&str; 14] = [
    "cilium.io",
    "cluster.local",
    "debian.org",
    "docker.com",
    "docker.io",
    "ghcr.io",
    "github.com",
    "githubusercontent.com",
    "k8s.io",
    "kubernetes.io",
    "nvcr.io",
    "pooldeck.internal",
    "quay.io",
    "ubuntu.com",
];

/// Names that many sites use, and that logs also contain in other meanings.
const COMMON_NAMES: [&str; 7] = [
    "admin",
    "debian",
    "kubernetes",
    "localhost",
    "pooldeck",
    "root",
    "ubuntu",
];

/// An escape sequence in JSON or a URL, whose letters and digits are not part of the next word.
const ESCAPE: &str = r"\\[nrt]|\\u[0-9a-f]{4}|%[0-9A-Fa-f]{2}";

/// A DNS name has at most 253 bytes (RFC 1035, section 2.3.4).
const MAX_NAME_BYTES: usize = 253;

/// Maximum number of parts, separated by `.`, `_` or `-`, in a name that is masked. Without a limit,
/// the search would be quadratic in the length of a word.
const MAX_NAME_PARTS: usize = 12;

const MAC_ADDRESS_BYTES: usize = "00:00:00:00:00:00".len();

/// What a placeholder stands for. `Display` gives its prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, strum::Display)]
#[strum(serialize_all = "lowercase")]
pub enum NameKind {
    Server,
    Pool,
    Zone,
    User,
    Host,
    Domain,
    Ip,
    Mac,
}

/// The names to replace, and the placeholders such as `server-2` that are assigned to them.
pub struct Pseudonyms {
    /// By name in lower case.
    placeholders: BTreeMap<String, String>,
    counts: BTreeMap<NameKind, usize>,
    url_host: Regex,
    certificate: Regex,
    colon_address: Regex,
    word: Regex,
}

impl Pseudonyms {
    pub fn new() -> Result<Self, regex::Error> {
        Ok(Self {
            placeholders: BTreeMap::new(),
            counts: BTreeMap::new(),
            url_host: Regex::new(r"://(?:\(redacted\)@)?([A-Za-z0-9.-]+)")?,
            certificate: Regex::new("-----BEGIN CERTIFICATE-----[^-]*-----END CERTIFICATE-----")?,
            colon_address: Regex::new(&format!("{ESCAPE}|[A-Za-z0-9]*:[A-Za-z0-9:]*"))?,
            word: Regex::new(&format!("{ESCAPE}|[A-Za-z0-9][A-Za-z0-9._-]*"))?,
        })
    }

    /// Adds a name to replace wherever it is a whole word, or parts of one such as `etcd-NAME`.
    pub fn add(&mut self, kind: NameKind, name: &str) {
        let name = name.to_ascii_lowercase();
        let is_address = name.parse::<Ipv4Addr>().is_ok();
        if !name.is_empty() && !is_address && !COMMON_NAMES.contains(&name.as_str()) {
            self.assign(kind, name);
        }
    }

    /// Adds a host name and its parent domains, unless that is a public one. A port is ignored.
    pub fn add_host(&mut self, host: &str) {
        let host = host.split(':').next().unwrap_or(host).trim_end_matches('.');
        let host = host.to_ascii_lowercase();
        let is_within = |domain: &&str| host == *domain || host.ends_with(&format!(".{domain}"));
        if PUBLIC_DOMAINS.iter().any(is_within) || host.parse::<Ipv4Addr>().is_ok() {
            return;
        }

        self.add(NameKind::Host, &host);
        // Skip the last dot, so that the top-level domain is not masked.
        for (dot, _) in host.rmatch_indices('.').skip(1) {
            self.add(NameKind::Domain, &host[dot + 1..]);
        }
    }

    /// Adds the hosts of all URLs in `text`, except those without a domain, which may be any word.
    pub fn add_url_hosts(&mut self, text: &str) {
        let urls = self.url_host.captures_iter(text);
        let hosts: Vec<_> = urls.filter_map(|url| url.get(1)).collect();
        for host in hosts.iter().map(regex::Match::as_str) {
            if host.trim_matches('.').contains('.') {
                self.add_host(host);
            }
        }
    }

    /// Replaces the added names, certificates, and all IP and MAC addresses except the loopback and unspecified ones.
    pub fn mask(&mut self, text: &str) -> String {
        // The replacements borrow `self` mutably to assign new placeholders.
        let colon_address = self.colon_address.clone();
        let word = self.word.clone();

        let text = self.certificate.replace_all(text, "(certificate)");
        let text = colon_address.replace_all(&text, |found: &Captures<'_>| {
            self.mask_colon_address(&found[0])
        });
        let text = word.replace_all(&text, |found: &Captures<'_>| self.mask_word(&found[0]));
        text.into_owned()
    }

    /// Returns one line of `PLACEHOLDER NAME` for each name.
    pub fn legend(&self) -> String {
        let mut lines: Vec<_> = self
            .placeholders
            .iter()
            .map(|(name, placeholder)| format!("{placeholder} {name}\n"))
            .collect();
        lines.sort();
        lines.concat()
    }

    /// Returns the placeholder of `name`, which gets the next number of its `kind` if it is new.
    fn assign(&mut self, kind: NameKind, name: String) -> String {
        let placeholder = self.placeholders.entry(name).or_insert_with(|| {
            let count = self.counts.entry(kind).or_default();
            *count += 1;
            format!("{kind}-{count}")
        });
        placeholder.clone()
    }

    /// Masks an IPv6 or MAC address. It may follow a label such as `addr:`, or precede a colon.
    fn mask_colon_address(&mut self, text: &str) -> String {
        let after_label = text.find(':').map(|colon| colon + 1);
        let before_colon = text.strip_suffix(':').map(str::len);

        for start in iter::once(0).chain(after_label) {
            for end in iter::once(text.len()).chain(before_colon) {
                let address = text.get(start..end).unwrap_or_default();
                if let Some(kind) = colon_address_kind(address) {
                    let placeholder = self.assign(kind, address.to_ascii_lowercase());
                    return format!("{}{placeholder}{}", &text[..start], &text[end..]);
                }
            }
        }
        text.to_owned()
    }

    /// Replaces the longest known name or IPv4 address at each part of a word, from left to right.
    fn mask_word(&mut self, word: &str) -> String {
        let lower = word.to_ascii_lowercase();
        let separators = word.match_indices(['.', '_', '-']).map(|(index, _)| index);
        let part_ends: Vec<_> = separators.chain([word.len()]).collect();

        let mut masked = String::new();
        let mut start = 0;
        let mut part = 0;
        while part < part_ends.len() {
            if let Some((parts, placeholder)) = self.longest_name(&lower, start, &part_ends[part..])
            {
                masked.push_str(&placeholder);
                part += parts;
            } else {
                masked.push_str(&word[start..part_ends[part]]);
                part += 1;
            }

            let end = part_ends[part - 1];
            if let Some(separator) = word[end..].chars().next() {
                masked.push(separator);
            }
            start = end + 1;
        }
        masked
    }

    /// Finds the longest name to mask in `word` from byte `start` to one of `part_ends`. Returns its
    /// number of parts and its placeholder.
    fn longest_name(
        &mut self,
        word: &str,
        start: usize,
        part_ends: &[usize],
    ) -> Option<(usize, String)> {
        for (index, &end) in part_ends.iter().enumerate().take(MAX_NAME_PARTS).rev() {
            if end - start <= MAX_NAME_BYTES
                && let Some(placeholder) = self.placeholder_for(&word[start..end])
            {
                return Some((index + 1, placeholder));
            }
        }
        None
    }

    /// Returns the placeholder of an added name or an IPv4 address. A new address is assigned one.
    fn placeholder_for(&mut self, name: &str) -> Option<String> {
        match name.parse::<Ipv4Addr>() {
            Ok(address) if address.is_loopback() || address.is_unspecified() => None,
            Ok(_) => Some(self.assign(NameKind::Ip, name.to_owned())),
            Err(_) => self.placeholders.get(name).cloned(),
        }
    }
}

/// Classifies `text` as a MAC or IPv6 address. Returns `None` if it should not be masked.
fn colon_address_kind(text: &str) -> Option<NameKind> {
    let is_byte = |group: &str| group.len() == 2 && u8::from_str_radix(group, 16).is_ok();
    // It may be longer than one address, because the kernel's firewall log joins two.
    if text.len() >= MAC_ADDRESS_BYTES && text.split(':').all(is_byte) {
        return Some(NameKind::Mac);
    }

    let address: Ipv6Addr = text.parse().ok()?;
    // Without a digit, it is more likely a path in source code, such as `dead::beef`.
    let has_digit = text.contains(|character: char| character.is_ascii_digit());
    if !has_digit || address.is_loopback() {
        return None;
    }
    Some(NameKind::Ip)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_addresses_get_consistent_placeholders() {
        let mut names = Pseudonyms::new().unwrap();
        names.add(NameKind::Server, "gpu-1");
        names.add(NameKind::Server, "gpu-10");
        names.add(NameKind::Pool, "web");
        names.add_url_hosts("https://harbor.acme.example/v2 https://pkgs.k8s.io/core:");
        for (text, expected) in [
            (
                r"etcd-gpu-1 GPU-10.\ngpu-1",
                r"etcd-server-1 server-2.\nserver-1",
            ),
            (
                "web.pooldeck.internal webhook",
                "pool-1.pooldeck.internal webhook",
            ),
            (
                "harbor.acme.example:443 ns.acme.example",
                "host-1:443 ns.domain-1",
            ),
            (
                "10.0.0.1:6443 10.0.0.12/24, 10.0.0.1.",
                "ip-1:6443 ip-2/24, ip-1.",
            ),
            (
                "[fd00::2]:22 addr:fd00::2: mac 52:54:00:ab:cd:ef",
                "[ip-3]:22 addr:ip-3: mac mac-1",
            ),
        ] {
            assert_eq!(names.mask(text), expected);
        }
        names.add_host("a.acme.co.uk");
        let escaped = r"name%3Dgpu-1 -\u003e10.0.0.1 b.acme.co.uk MAC=52:54:00:00:00:01:52:54:00:00:00:02:08:00";
        assert_eq!(
            names.mask(escaped),
            r"name%3Dserver-1 -\u003eip-1 b.domain-3 MAC=mac-2"
        );
        let harmless = "12:30:45 pkgs.k8s.io v1.37.3-1.1 127.0.0.1 ::1 ::error:: pooldeck_captain";
        assert_eq!(names.mask(harmless), harmless);
        assert!(names.legend().contains("server-2 gpu-10\n"));
    }
}
