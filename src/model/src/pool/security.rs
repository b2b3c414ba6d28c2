//! A pool's security settings: the hardened profile and single sign-on.

use std::{collections::BTreeSet, fmt, str::FromStr};

use serde::{Deserialize, Serialize};

use crate::{
    Diagnostic,
    auth::access::{AccessRole, check_namespace},
    cluster::scheduling::is_default,
};

/// The placeholder in a client ID for the name of the pool.
pub const POOL_PLACEHOLDER: &str = "{pool}";

const MAX_GROUPS: usize = 64;
const MAX_GROUP_BYTES: usize = 256;

/// The security settings that a pool's cluster has been given.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PoolSecurity {
    /// Whether the control planes have the CIS flags and reload their encryption keys. `false` for an
    /// adopted pool, and for a pool from an earlier version until `pool reconfigure` has run.
    #[serde(skip_serializing_if = "is_default")]
    pub has_default_flags: bool,
    /// Pod Security `baseline`, the default seccomp profile and NetworkPolicy are enforced.
    #[serde(skip_serializing_if = "is_default")]
    pub hardened: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub oidc: Option<SingleSignOn>,
    /// The cluster may have other settings, because a change is incomplete or the record was rebuilt.
    /// The next reconfiguration applies all of them.
    #[serde(skip_serializing_if = "is_default")]
    pub is_unverified: bool,
}

/// The provider that a pool trusts, and the rights of its groups.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SingleSignOn {
    /// Its client ID has no placeholder.
    pub provider: OidcProvider,
    /// Never empty.
    pub groups: BTreeSet<GroupBinding>,
}

/// The site's OIDC provider, from `pooldeck_kubernetes.oidc`. It contains no secret.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct OidcProvider {
    /// An HTTPS URL, exactly as in the `iss` claim.
    pub issuer: String,
    /// The audience of the tokens. May contain [`POOL_PLACEHOLDER`].
    pub client_id: String,
    pub username_claim: String,
    pub groups_claim: String,
    /// The scopes that kubelogin requests, besides `openid`.
    pub scopes: Vec<String>,
    /// PEM blocks that replace the system's roots for this provider.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ca_certificates: Vec<String>,
}

impl OidcProvider {
    /// Returns the CA certificates as one PEM text, if there are any.
    pub fn authority(&self) -> Option<String> {
        (!self.ca_certificates.is_empty()).then(|| self.ca_certificates.join("\n"))
    }
}

/// The role of one of the provider's groups, written as `GROUP=ROLE` or `GROUP=ROLE@NAMESPACE`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
#[non_exhaustive]
pub struct GroupBinding {
    pub group: String,
    pub role: AccessRole,
    /// `None` means the whole cluster.
    pub namespace: Option<String>,
}

impl FromStr for GroupBinding {
    type Err = Diagnostic;

    fn from_str(text: &str) -> Result<Self, Diagnostic> {
        // Split at the last `=`, because an LDAP group's name can contain `=` and `@`.
        let parts = text.rsplit_once('=').filter(|(group, _)| {
            (1..=MAX_GROUP_BYTES).contains(&group.len()) && !group.contains(char::is_control)
        });
        let (group, rights) = parts.ok_or_else(|| {
            Diagnostic::invalid_input(
                format!("invalid group `{}`", text.escape_debug()),
                "write it as GROUP=ROLE or GROUP=ROLE@NAMESPACE, such as developers=edit@shop",
            )
        })?;

        // Several bindings that are joined by commas would otherwise pass as one long group name.
        let is_list = group.split(',').rev().skip(1).any(looks_like_binding);
        if is_list || group.starts_with("oidc:") {
            return Err(Diagnostic::invalid_input(
                format!("invalid group `{group}`"),
                "give one group at a time, named as at the provider and without `oidc:`",
            ));
        }

        let (role, namespace) = match rights.split_once('@') {
            Some((role, namespace)) => (role, Some(namespace)),
            None => (rights, None),
        };
        let role = role.parse()?;
        match (role, namespace) {
            (_, Some(namespace)) => check_namespace(namespace, role)?,
            (AccessRole::Edit | AccessRole::Admin, None) => {
                return Err(Diagnostic::invalid_input(
                    format!(
                        "`{role}` in every namespace could act as more privileged ServiceAccounts"
                    ),
                    format!("write `{group}={role}@NAMESPACE`, or use `view` or `cluster-admin`"),
                ));
            }
            (AccessRole::View | AccessRole::ClusterAdmin, None) => (),
        }

        Ok(Self {
            group: group.to_owned(),
            role,
            namespace: namespace.map(str::to_owned),
        })
    }
}

/// Returns whether `part` reads as `GROUP=ROLE[@NAMESPACE]` and not as a part of an LDAP name.
fn looks_like_binding(part: &str) -> bool {
    let Some((_, rights)) = part.rsplit_once('=') else {
        return false;
    };
    let role = rights.split_once('@').map_or(rights, |(role, _)| role);

    // `admin` is also a common value in an LDAP name.
    role.parse::<AccessRole>().is_ok() && role != "admin"
}

impl fmt::Display for GroupBinding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.group, self.role)?;
        if let Some(namespace) = &self.namespace {
            write!(f, "@{namespace}")?;
        }
        Ok(())
    }
}

impl TryFrom<String> for GroupBinding {
    type Error = Diagnostic;

    fn try_from(text: String) -> Result<Self, Diagnostic> {
        text.parse()
    }
}

impl From<GroupBinding> for String {
    fn from(binding: GroupBinding) -> Self {
        binding.to_string()
    }
}

/// The security settings that `pool create` or `pool reconfigure` is asked for. Others are kept.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize, clap::Args)]
#[serde(default)]
pub struct SecurityRequest {
    /// Enforce Pod Security `baseline`, the default seccomp profile and NetworkPolicy
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    #[serde(skip_serializing_if = "is_default")]
    pub hardened: Option<bool>,
    /// Give a group of the site's OIDC provider a role (repeatable), such as developers=edit@shop; replaces the current groups, and an empty value ends single sign-on
    #[arg(long = "oidc-group", value_name = "GROUP=ROLE[@NAMESPACE]")]
    #[serde(skip_serializing_if = "is_default")]
    pub oidc_groups: Option<Vec<String>>,
}

impl SecurityRequest {
    /// Returns the requested groups, or `None` to keep the current ones.
    ///
    /// # Errors
    /// If one is malformed, or there are too many.
    pub fn groups(&self) -> Result<Option<BTreeSet<GroupBinding>>, Diagnostic> {
        let Some(texts) = &self.oidc_groups else {
            return Ok(None);
        };
        if texts.len() > MAX_GROUPS {
            let hint = "bind further groups with kubectl, as `oidc:GROUP`";
            return Err(Diagnostic::invalid_input(
                format!("a pool can have at most {MAX_GROUPS} groups"),
                hint,
            ));
        }

        texts
            .iter()
            .filter(|text| !text.is_empty())
            .map(|text| text.parse())
            .collect::<Result<_, _>>()
            .map(Some)
    }
}

impl PoolSecurity {
    /// The settings of a pool whose record was rebuilt from its cluster or from a backup.
    pub const UNKNOWN: Self = Self {
        has_default_flags: false,
        hardened: false,
        oidc: None,
        is_unverified: true,
    };

    /// Returns whether the hardened profile is known to be in effect.
    pub fn is_enforced(&self) -> bool {
        self.hardened && !self.is_unverified
    }

    /// Returns `yes`, `no` or `unknown`.
    pub fn describe_hardened(&self) -> &'static str {
        match (self.is_unverified, self.hardened) {
            (true, _) => "unknown",
            (false, true) => "yes",
            (false, false) => "no",
        }
    }

    /// Returns the groups of single sign-on, which are none if it is off.
    pub fn groups(&self) -> impl Iterator<Item = &GroupBinding> {
        self.oidc.iter().flat_map(|oidc| &oidc.groups)
    }

    /// Formats the provider and the groups: `https://sso.example.org: admins=cluster-admin`, `off` or `unknown`.
    pub fn describe_oidc(&self) -> String {
        if self.is_unverified {
            return "unknown".to_owned();
        }
        let Some(oidc) = &self.oidc else {
            return "off".to_owned();
        };

        let groups: Vec<_> = self.groups().map(GroupBinding::to_string).collect();
        format!("{}: {}", oidc.provider.issuer, groups.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_bindings_round_trip_and_reject_escalation() {
        for text in [
            "ops=cluster-admin",
            "cn=Dev Team,ou=a@b=edit@shop",
            "all=view",
            "all=view@kube-system",
        ] {
            assert_eq!(text.parse::<GroupBinding>().unwrap().to_string(), text);
        }
        for text in [
            "ops",
            "=view",
            "a=edit",
            "a=admin@kube-system",
            "a=cluster-admin@shop",
            "a\nb=view",
            "a=root",
            "a=edit@shop,b=view",
            "oidc:a=view",
            "a=view@",
        ] {
            assert!(text.parse::<GroupBinding>().is_err(), "{text}");
        }
    }
}
