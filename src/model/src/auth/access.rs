//! Personal, expiring and revocable access to a pool's cluster. `assets/steps/standalone/access.sh` implements it.

use std::{collections::BTreeMap, fmt, str::FromStr};

use jiff::{SignedDuration, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Actor, Diagnostic, ErrorKind, PoolName, name::is_label};

/// How many grants one call of the script deletes. It makes a request for each, within seconds.
pub const MAX_DELETIONS: usize = 20;

const MAX_REASON_CHARS: usize = 400;
/// The TokenRequest API rejects shorter lifetimes.
const MIN_TTL: SignedDuration = SignedDuration::from_mins(10);
const MAX_TTL: SignedDuration = SignedDuration::from_hours(30 * 24);
/// Leaves room for a grant's suffix in a label value, which has at most 63 characters.
const MAX_USER_LENGTH: usize = 50;
const MAX_ID_LENGTH: usize = 63;
/// Namespaces whose ServiceAccounts have rights elsewhere, or belong to other grants.
const SYSTEM_PREFIXES: [&str; 2] = ["kube-", "pooldeck-"];

/// One of the user-facing ClusterRoles that are built into Kubernetes.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    JsonSchema,
    clap::ValueEnum,
    strum::Display,
)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum AccessRole {
    View,
    Edit,
    Admin,
    ClusterAdmin,
}

impl FromStr for AccessRole {
    type Err = Diagnostic;

    fn from_str(text: &str) -> Result<Self, Diagnostic> {
        clap::ValueEnum::from_str(text, false).map_err(|_| {
            Diagnostic::invalid_input(
                format!("invalid role `{text}`"),
                "use view, edit, admin or cluster-admin",
            )
        })
    }
}

/// A request for access. Call [`Self::validate`] on one that was deserialized.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AccessRequest {
    pub user: String,
    pub role: AccessRole,
    /// `None` selects all namespaces, except the system namespaces for a role that can write.
    pub namespace: Option<String>,
    pub ttl: SignedDuration,
}

impl AccessRequest {
    pub const DEFAULT_TTL: SignedDuration = SignedDuration::from_hours(8);

    /// Validates a request.
    ///
    /// # Errors
    /// If a name is malformed, `ttl` is out of range, or `role` could write to a system namespace.
    pub fn new(
        user: &str,
        role: AccessRole,
        namespace: Option<&str>,
        ttl: SignedDuration,
    ) -> Result<Self, Diagnostic> {
        if user.len() > MAX_USER_LENGTH || !user.split('.').all(is_label) {
            return Err(Diagnostic::invalid_input(
                format!("invalid user name `{user}`"),
                format!("use up to {MAX_USER_LENGTH} lowercase letters, digits, `-` and `.`"),
            ));
        }

        if let Some(namespace) = namespace {
            check_namespace(namespace, role)?;
        }

        if !(MIN_TTL..=MAX_TTL).contains(&ttl) {
            return Err(Diagnostic::invalid_input(
                format!("the lifetime {ttl:#} is out of range"),
                format!("use {MIN_TTL:#} to {MAX_TTL:#}"),
            ));
        }

        Ok(Self {
            user: user.to_owned(),
            role,
            namespace: namespace.map(str::to_owned),
            ttl,
        })
    }

    /// Repeats the checks of [`Self::new`].
    pub fn validate(&self) -> Result<(), Diagnostic> {
        Self::new(&self.user, self.role, self.namespace.as_deref(), self.ttl).map(drop)
    }

    /// Converts a login or token name to a valid user name, such as `Ann_Lee` to `ann-lee`.
    pub fn user_for(name: &str) -> String {
        let words = name
            .split(|c: char| !c.is_ascii_alphanumeric())
            .filter(|word| !word.is_empty());
        let mut user = words.collect::<Vec<_>>().join("-").to_ascii_lowercase();
        user.truncate(MAX_USER_LENGTH);

        // Truncation can leave a final dash, which a user name must not have.
        match user.trim_end_matches('-') {
            "" => "unknown".to_owned(),
            user => user.to_owned(),
        }
    }

    /// Shortens the lifetime to `remaining`, that of the API token which makes the request.
    ///
    /// # Errors
    /// If Kubernetes cannot issue a token that expires so soon.
    pub fn limited_to(self, remaining: SignedDuration) -> Result<Self, Diagnostic> {
        if remaining < MIN_TTL {
            let message =
                format!("the token expires within {MIN_TTL:#}, the shortest lifetime of a grant");
            return Err(Diagnostic::new(ErrorKind::FailedPrecondition, message)
                .with_hint("use a token that expires later"));
        }

        Ok(Self {
            ttl: SignedDuration::from_secs(self.ttl.min(remaining).as_secs()),
            ..self
        })
    }

    /// Describes the access for a preview, as labels and values.
    pub fn preview(&self) -> [(&'static str, String); 4] {
        let rights = match self.role {
            AccessRole::View => "reads most objects, but not Secrets",
            AccessRole::Edit => "changes workloads and reads Secrets",
            AccessRole::Admin => "changes workloads and RoleBindings, and reads Secrets",
            AccessRole::ClusterAdmin => "everything, including root on the nodes",
        };
        let scope = match (&self.namespace, self.role) {
            (Some(namespace), _) => namespace,
            (None, AccessRole::View | AccessRole::ClusterAdmin) => "all",
            (None, _) => "all that exist now, except kube-*, pooldeck-* and add-ons'",
        };

        [
            ("User", self.user.clone()),
            ("Role", format!("{} ({rights})", self.role)),
            ("Namespaces", scope.to_owned()),
            ("TTL", format!("up to {:#}", self.ttl)),
        ]
    }

    /// Returns the flags of `pool kubeconfig` that make this request.
    pub fn arguments(&self) -> Vec<String> {
        let mut arguments = vec![
            format!("--user={}", self.user),
            format!("--role={}", self.role),
            format!("--ttl={}s", self.ttl.as_secs()),
        ];
        if let Some(namespace) = &self.namespace {
            arguments.push(format!("--namespace={namespace}"));
        }
        arguments
    }
}

/// Fails unless `role` may be bound in `namespace`.
pub(crate) fn check_namespace(namespace: &str, role: AccessRole) -> Result<(), Diagnostic> {
    if role == AccessRole::ClusterAdmin {
        return Err(Diagnostic::invalid_input(
            "`cluster-admin` cannot be limited to a namespace",
            "use the role `view`, `edit` or `admin`",
        ));
    }

    if !is_label(namespace) {
        return Err(Diagnostic::invalid_input(
            format!("invalid namespace `{namespace}`"),
            "use a name from `kubectl get namespaces`",
        ));
    }

    let is_system = SYSTEM_PREFIXES
        .iter()
        .any(|prefix| namespace.starts_with(prefix));
    if is_system && role != AccessRole::View {
        return Err(Diagnostic::invalid_input(
            format!("`{role}` in {namespace} could act as more privileged ServiceAccounts"),
            "use the role `view` or `cluster-admin`, or another namespace",
        ));
    }

    Ok(())
}

/// Validates a user name or grant ID.
///
/// # Errors
/// If `text` can be neither.
pub fn parse_subject(text: &str) -> Result<String, Diagnostic> {
    if text.len() > MAX_ID_LENGTH || !text.split('.').all(is_label) {
        return Err(Diagnostic::invalid_input(
            format!("invalid user or grant `{text}`"),
            "list the grants with `pooldeck pool list-grants NAME`",
        ));
    }
    Ok(text.to_owned())
}

/// The store's record of a grant. It is written before the grant exists, so that a revocation cannot miss one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrantRecord {
    pub pool: PoolName,
    pub user: String,
    /// Who issued it.
    pub by: Actor,
    pub expires: Timestamp,
    /// When it was revoked. The record stays until the grant has been deleted from the cluster.
    pub revoked: Option<Timestamp>,
    /// Why the captain could not delete it, if it has tried.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<DeletionFailure>,
}

/// A failed attempt to delete a grant from its cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletionFailure {
    pub at: Timestamp,
    /// Whether the API server responded, and kept the grant.
    pub is_rejected: bool,
    pub cause: String,
}

/// The result of deleting each grant, by its ID. An error is the reason why the grant still exists.
pub type Deletions = BTreeMap<String, Result<(), String>>;

/// Parses the script's lines `deleted ID` and `kept ID REASON`. The result has an entry for each of
/// `ids` and no other, so a control plane cannot answer for the grants of another pool.
pub fn parse_deletions(output: &str, ids: &[String]) -> Deletions {
    let result_of = |id: &str| {
        if output
            .lines()
            .any(|line| line.strip_prefix("deleted ") == Some(id))
        {
            return Ok(());
        }

        let prefix = format!("kept {id} ");
        let reason = output
            .lines()
            .find_map(|line| line.strip_prefix(&prefix))
            .unwrap_or("the control plane reported no result");
        let printable = reason.chars().filter(|c| !c.is_control());
        Err(printable.take(MAX_REASON_CHARS).collect::<String>())
    };
    ids.iter().map(|id| (id.clone(), result_of(id))).collect()
}

/// A change to the credentials of a pool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AccessChange {
    /// Issue the grant with this ID, which starts with the user's name.
    Issue { id: String, request: AccessRequest },
    /// Revoke the grant with this ID, or all grants of this user.
    Revoke(String),
    /// Download the permanent admin certificate.
    DownloadAdmin,
}

/// Access that was issued.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Grant {
    /// Also the name of its ServiceAccount in the namespace `pooldeck-access`.
    pub id: String,
    pub user: String,
    pub role: AccessRole,
    /// `null` means the whole cluster.
    pub namespaces: Option<Vec<String>>,
    /// As set by the API server.
    pub expires: Timestamp,
}

impl Grant {
    /// Parses `ID USER ROLE NAMESPACES EXPIRES`, where `NAMESPACES` is comma-separated or `*`.
    pub fn parse(line: &str) -> Option<Self> {
        let [id, user, role, namespaces, expires] = line.split(' ').collect::<Vec<_>>()[..] else {
            return None;
        };

        Some(Self {
            id: parse_subject(id).ok()?,
            user: parse_subject(user).ok()?,
            role: role.parse().ok()?,
            namespaces: match namespaces {
                "*" => None,
                list => Some(list.split(',').map(str::to_owned).collect()),
            },
            expires: expires.parse().ok()?,
        })
    }

    /// Lists the namespaces for display.
    pub fn scope(&self) -> String {
        match &self.namespaces {
            Some(namespaces) => namespaces.join(", "),
            None => "all namespaces".to_owned(),
        }
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            id, role, expires, ..
        } = self;
        write!(f, "{id} until {expires}: {role} in {}", self.scope())
    }
}

#[cfg(test)]
mod tests {
    use super::{AccessRole::*, *};

    #[test]
    fn grant_never_outlives_its_token() {
        let ttl_within = |minutes| {
            let request = AccessRequest::new("ann", View, None, AccessRequest::DEFAULT_TTL);
            let limited = request
                .unwrap()
                .limited_to(SignedDuration::from_mins(minutes));
            limited.ok().map(|request| request.ttl.as_mins())
        };
        assert_eq!([9, 10, 9000].map(ttl_within), [None, Some(10), Some(480)]);
    }

    #[test]
    fn only_requested_grants_have_a_result_and_silence_is_a_failure() {
        let ids = ["a-1", "a-2", "a-3"].map(str::to_owned);
        let output = "deleted a-1\nkept a-2 denied\u{1b}\ndeleted a-30\ndeleted b-1\n";
        let results: Vec<_> = parse_deletions(output, &ids).into_values().collect();
        let silent = "the control plane reported no result".to_owned();
        assert_eq!(results, [Ok(()), Err("denied".to_owned()), Err(silent)]);
    }

    #[test]
    fn rejects_escalation_injection_and_extreme_lifetimes() {
        let is_valid = |user, role, namespace, minutes| {
            AccessRequest::new(user, role, namespace, SignedDuration::from_mins(minutes)).is_ok()
        };
        assert!(is_valid("ann.lee", Admin, Some("shop"), 10));
        assert!(is_valid("ann", View, Some("kube-system"), 60));
        assert!(!is_valid("ann", Edit, Some("kube-system"), 60));
        assert!(!is_valid("ann", Admin, Some("pooldeck-access"), 60));
        assert!(!is_valid("ann\nkind: x", View, None, 60));
        assert!(!is_valid("ann", View, Some("a,b"), 60));
        assert!(!is_valid("ann", ClusterAdmin, Some("shop"), 60));
        let user = AccessRequest::user_for("_Ann Lee@CORP$");
        assert!(AccessRequest::new(&user, ClusterAdmin, None, AccessRequest::DEFAULT_TTL).is_ok());
        assert!(!is_valid("", View, None, 60));
        assert!(!is_valid("ann", View, None, 9));
        assert!(!is_valid("ann", View, None, 31 * 24 * 60));
    }
}
