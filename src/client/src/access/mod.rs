//! Downloads, issues, lists and revokes the credentials of a pool's cluster.
//!
//! Everything runs over the calling process's own SSH login, so a credential never passes through
//! the store. The caller is the CLI or, for a remote client, the HTTP API.

mod capture;
mod kubeconfig;
pub mod merge;

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use pooldeck_commands::Authorizer;
use pooldeck_external::ssh;
use pooldeck_model::{
    Diagnostic, ErrorKind, Member, Pool, RunId, Script, ScriptVerb, Server,
    auth::access::{
        AccessChange, AccessRequest, Deletions, Grant, GrantRecord, MAX_DELETIONS, parse_deletions,
    },
    hint,
    script::script_output,
    shell, suggest,
    text::checksum,
};
use pooldeck_planner::{
    ops::Request,
    plan::{RunsOn, script::RunEnv},
};
use pooldeck_state::store::{
    Commit, Store,
    audit::{AUDIT_PREFIX, AuditEntry},
    command::{Command, CommandKind},
    host, json,
    record::key,
    snapshot::{Snapshot, decode},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use self::capture::run_as_root;

/// Output of `pool kubeconfig`. It contains a secret, unless it is for single sign-on.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct KubeconfigJson {
    /// The file's content, as YAML.
    pub kubeconfig: String,
    /// `null` for the admin certificate and for single sign-on.
    pub grant: Option<Grant>,
    pub warnings: Vec<Diagnostic>,
}

/// Output of `pool list-grants` and `pool revoke-grant`.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct GrantListJson {
    pub grants: Vec<Grant>,
    /// Who issued each grant, by its ID. Omits those that the store has no record of.
    pub issuers: BTreeMap<String, String>,
    /// The IDs of revoked grants that have not been deleted from the cluster yet. Their kubeconfigs
    /// still work until they expire.
    pub pending_revocations: BTreeSet<String>,
}

/// What the access script returns for a new grant.
struct IssuedGrant {
    grant: Grant,
    kubeconfig: String,
    /// The namespaces in which the user can run a privileged pod, if there are any.
    unconfined: Option<String>,
}

impl IssuedGrant {
    /// Parses the script's output from `control_plane`. Returns `None` if it is malformed, or is
    /// not about the grant `id`.
    fn parse(
        output: &str,
        pool: &Pool,
        control_plane: &Member,
        id: &str,
        namespace: Option<&str>,
    ) -> Option<Self> {
        let grant = grants(output).pop().filter(|grant| grant.id == id)?;
        let (authority, token) = results(output, "credentials").next()?.split_once(' ')?;
        let kubeconfig =
            kubeconfig::with_token(pool, control_plane, authority, &grant.id, token, namespace)?;
        Some(Self {
            grant,
            kubeconfig,
            unconfined: results(output, "unconfined").next().map(str::to_owned),
        })
    }
}

/// Manages the access to one pool.
pub struct PoolAccess<'a> {
    pub store: &'a dyn Store,
    pub snapshot: &'a Snapshot,
    pub pool: &'a Pool,
    /// The actor whose commands are admitted and audited.
    pub by: &'a pooldeck_model::Actor,
}

impl PoolAccess<'_> {
    /// Downloads the permanent admin certificate. `typed` must be the pool's name.
    pub fn admin(&self, typed: Option<String>) -> Result<KubeconfigJson, Diagnostic> {
        self.admit(AccessChange::DownloadAdmin, typed)?;
        let kubeconfig = kubeconfig::admin(&self.snapshot.fleet, self.pool)?;

        // The kubeconfig works without the record, so a failure is only a warning.
        let recorded = self.record_expiry(&kubeconfig);
        Ok(KubeconfigJson {
            kubeconfig,
            grant: None,
            warnings: recorded.err().into_iter().collect(),
        })
    }

    /// Records when the admin kubeconfig expires, so that an alert announces it.
    fn record_expiry(&self, kubeconfig: &str) -> Result<(), Diagnostic> {
        let Some(expires) = kubeconfig::expiry(kubeconfig) else {
            return Ok(());
        };
        let mut commit = Commit::default();
        commit
            .writes
            .insert(key::kubeconfig(&self.pool.name), Some(json(&expires)?));
        Ok(self.store.commit(&commit)?)
    }

    /// Returns a kubeconfig that signs in through kubelogin. It contains no secret.
    pub fn single_sign_on(&self) -> Result<KubeconfigJson, Diagnostic> {
        let name = &self.pool.name;
        let sign_on = self.pool.security.oidc.as_ref().ok_or_else(|| {
            Diagnostic::new(
                ErrorKind::FailedPrecondition,
                format!("pool \"{name}\" has no single sign-on"),
            )
            .with_hint(hint!(
                "run {}",
                suggest!("pool reconfigure", "{name} --oidc-group GROUP=ROLE")
            ))
        })?;

        let variables = [("POOLDECK_ACCESS", "authority")];
        let kubeconfig = self.run_script("read the CA of", &variables, |output, member| {
            let authority = results(output, "authority").next()?;
            kubeconfig::with_kubelogin(self.pool, member, authority, &sign_on.provider)
        })?;
        Ok(KubeconfigJson {
            kubeconfig,
            grant: None,
            warnings: Vec::new(),
        })
    }

    /// Issues personal, expiring access.
    pub fn issue(&self, request: &AccessRequest) -> Result<KubeconfigJson, Diagnostic> {
        let id = format!(
            "{}-{}",
            request.user,
            &checksum::sha256(host::random::<32>()?)[..8]
        );
        let admitted_at = self.admit(
            AccessChange::Issue {
                id: id.clone(),
                request: request.clone(),
            },
            None,
        )?;

        let issued = self.create_grant(&id, request).and_then(|issued| {
            // The captain may have processed a revocation before the grant existed.
            self.require_unrevoked(&id)?;
            Ok(issued)
        });
        if let Err(error) = &issued {
            // Nobody has seen the token, but a part of the grant may exist. The captain deletes it.
            drop(self.admit(AccessChange::Revoke(id), None));
            drop(self.record_failure(admitted_at, request, error));
        }
        issued
    }

    /// Adds `error` to the audit entry of the grant that was admitted at `at`. That entry is
    /// written first, so that no grant can exist without one.
    fn record_failure(
        &self,
        at: Timestamp,
        request: &AccessRequest,
        error: &Diagnostic,
    ) -> Result<(), Diagnostic> {
        for (key, stored) in self.store.list(AUDIT_PREFIX)? {
            let entry: AuditEntry = decode(&key, &stored.value)?;
            if entry.at == at
                && entry.by == *self.by
                && entry.subject.as_ref() == Some(&request.user)
            {
                let mut commit = Commit::default();
                let failed = entry.rejected(&error.summary());
                commit.writes.insert(key, Some(json(&failed)?));
                return Ok(self.store.commit(&commit)?);
            }
        }
        Ok(())
    }

    /// Fails unless the latest state of the store has the grant `id`, without a revocation.
    fn require_unrevoked(&self, id: &str) -> Result<(), Diagnostic> {
        self.store.sync()?;
        if let Some(stored) = self.store.get(&key::grant(id))?
            && decode::<GrantRecord>(id, &stored.value)?.revoked.is_none()
        {
            return Ok(());
        }
        Err(Diagnostic::new(
            ErrorKind::PermissionDenied,
            "the grant was revoked while it was issued",
        ))
    }

    /// Creates an admitted grant in the cluster, and returns its kubeconfig.
    fn create_grant(
        &self,
        id: &str,
        request: &AccessRequest,
    ) -> Result<KubeconfigJson, Diagnostic> {
        let namespace = request.namespace.as_deref();
        let pod_security = if self.pool.security.is_enforced() {
            "baseline"
        } else {
            "privileged"
        };
        let variables = [
            ("POOLDECK_ACCESS", "issue"),
            ("POOLDECK_GRANT", id),
            ("POOLDECK_USER", &request.user),
            ("POOLDECK_CLUSTER_ROLE", &request.role.to_string()),
            ("POOLDECK_NAMESPACE", namespace.unwrap_or_default()),
            ("POOLDECK_TTL", &request.ttl.as_secs().to_string()),
            ("POOLDECK_POD_SECURITY", pod_security),
        ];
        let issued = self.run_script("issue a kubeconfig for", &variables, |output, member| {
            IssuedGrant::parse(output, self.pool, member, id, namespace)
        })?;

        let mut warnings = Vec::new();
        if let Some(namespaces) = issued.unconfined {
            let message = format!(
                "{} can become root on a node with a privileged pod, because Pod Security is not enforced in {namespaces}",
                issued.grant.user
            );
            let warning = Diagnostic::new(ErrorKind::FailedPrecondition, message).with_hint(
                "run `kubectl label namespace NAME pod-security.kubernetes.io/enforce=baseline`",
            );
            warnings.push(warning);
        }

        Ok(KubeconfigJson {
            kubeconfig: issued.kubeconfig,
            grant: Some(issued.grant),
            warnings,
        })
    }

    /// Lists the grants of `subject`, a user or a grant ID. Lists all if it is empty.
    pub fn list(&self, subject: &str) -> Result<GrantListJson, Diagnostic> {
        Ok(self.with_records(self.read_grants(subject)?))
    }

    /// Revokes the grants of `subject`, a user or a grant ID, and returns them. If the cluster is
    /// unreachable or keeps a grant, this fails, and the captain keeps trying.
    pub fn revoke(&self, subject: &str) -> Result<GrantListJson, Diagnostic> {
        let name = &self.pool.name;
        let mut ids = BTreeSet::new();
        for (id, grant) in &self.snapshot.grants {
            if grant.pool == *name && (id == subject || grant.user == subject) {
                ids.insert(id.clone());
            }
        }
        let is_recorded = !ids.is_empty();

        // Listing first keeps the result complete, although the captain starts to delete them too.
        let listed = self.read_grants(subject);

        // Without a record in the store, only the cluster can tell whether the grant exists.
        if !is_recorded && listed.as_ref().map_err(Clone::clone)?.is_empty() {
            let message = format!("pool \"{name}\" has no grant for `{subject}`");
            return Err(
                Diagnostic::new(ErrorKind::NotFound, message).with_hint(format!(
                    "see {}",
                    shell!("pooldeck pool list-grants {}", name)
                )),
            );
        }

        // Record the revocation even if the listing failed, so that the captain completes it.
        self.admit(AccessChange::Revoke(subject.to_owned()), None)?;
        let attempt = listed.and_then(|grants| {
            // The listing alone is not enough, because a cluster administrator can hide from it.
            ids.extend(grants.iter().map(|grant| grant.id.clone()));
            Ok((grants, self.delete(&Vec::from_iter(ids))?))
        });
        let (grants, deletions) = match attempt {
            Ok(result) => result,
            Err(error) if is_recorded => {
                let hint = "the revocation is recorded; a running captain completes it once the cluster responds";
                return Err(error.with_hint(hint));
            }
            Err(error) => return Err(error),
        };

        require_deleted(&deletions)?;
        Ok(GrantListJson {
            pending_revocations: BTreeSet::new(),
            ..self.with_records(grants)
        })
    }

    /// Deletes grants from the cluster.
    fn delete(&self, ids: &[String]) -> Result<Deletions, Diagnostic> {
        let mut deletions = Deletions::new();
        for batch in ids.chunks(MAX_DELETIONS) {
            let words = batch.join(" ");
            let variables = [("POOLDECK_ACCESS", "delete"), ("POOLDECK_GRANT", &words)];
            deletions.extend(
                self.run_script("revoke access to", &variables, |output, _| {
                    Some(parse_deletions(output, batch))
                })?,
            );
        }
        Ok(deletions)
    }

    /// Adds what the store has recorded about `grants`.
    fn with_records(&self, grants: Vec<Grant>) -> GrantListJson {
        let mut issuers = BTreeMap::new();
        let mut pending_revocations = BTreeSet::new();
        for grant in &grants {
            // The IDs come from the cluster, and must not reveal the records of another pool.
            if let Some(record) = self.snapshot.grants.get(&grant.id)
                && record.pool == self.pool.name
            {
                issuers.insert(grant.id.clone(), record.by.to_string());
                if record.revoked.is_some() {
                    pending_revocations.insert(grant.id.clone());
                }
            }
        }

        GrantListJson {
            grants,
            issuers,
            pending_revocations,
        }
    }

    /// Reads the grants of `subject` from the cluster, or all if it is empty.
    fn read_grants(&self, subject: &str) -> Result<Vec<Grant>, Diagnostic> {
        let variables = [("POOLDECK_ACCESS", "list"), ("POOLDECK_SUBJECT", subject)];
        self.run_script("list the grants of", &variables, |output, _| {
            Some(grants(output))
        })
    }

    /// Fails while the run that creates the pool has not started its first control plane.
    fn require_cluster(&self) -> Result<(), Diagnostic> {
        let name = &self.pool.name;
        let creation = self.snapshot.runs.values().find(|run| {
            let plan = run.plan();
            run.is_open()
                && matches!(&plan.request, Request::Create(create) if create.pool == *name)
                && !plan
                    .control_planes
                    .iter()
                    .any(|server| run.serves_api(server))
        });
        let Some(run) = creation else {
            return Ok(());
        };

        let id = run.id();
        let message = format!("run {id} is still creating pool \"{name}\"");
        let hint = format!(
            "try again when it has ended; see {}",
            shell!("pooldeck run show {}", id)
        );
        Err(Diagnostic::new(ErrorKind::InProgress, message).with_hint(hint))
    }

    /// Has the change authorized, recorded and audited, before any of it is made. Returns the time
    /// of its audit entry.
    fn admit(&self, change: AccessChange, typed: Option<String>) -> Result<Timestamp, Diagnostic> {
        let kind = CommandKind::Access(self.pool.name.clone(), change);
        let now = Timestamp::now();

        // Authorize first, so that a token without access learns nothing from the next error.
        if let Some(name) = self.by.token()
            && let Some(token) = self.snapshot.tokens.get(name)
        {
            Authorizer {
                token,
                snapshot: self.snapshot,
            }
            .submission(&kind, now)?;
        }

        self.require_cluster()?;
        let command = Command::new(self.by.clone(), now, kind.typed(typed));
        pooldeck_commands::execute(self.store, &command)?;
        Ok(command.at)
    }

    /// Runs the access script on the first control plane where it succeeds, and parses its output.
    /// `action` describes the operation in errors.
    fn run_script<T>(
        &self,
        action: &str,
        variables: &[(&str, &str)],
        parse: impl Fn(&str, &Member) -> Option<T>,
    ) -> Result<T, Diagnostic> {
        let Self { snapshot, pool, .. } = *self;
        let env = RunEnv {
            epoch: snapshot
                .lease
                .as_ref()
                .map(|lease| lease.epoch)
                .unwrap_or_default(),
            ..RunEnv::new(snapshot.fleet.id.clone(), RunId(0), Some(pool.name.clone()))
        };

        kubeconfig::from_control_plane(&snapshot.fleet, pool, action, |server, member| {
            let mut script = env
                .script(
                    "access",
                    ScriptVerb::Fetch,
                    &server.name,
                    RunsOn::ControlPlane,
                )
                .with("POOLDECK_HOST_MACHINE", &member.machine);
            for (key, value) in variables {
                script = script.with(key, value);
            }

            parse(&fetch(server, &script)?, member).ok_or_else(|| {
                Diagnostic::new(ErrorKind::Unavailable, "the server's response is malformed")
                    .with_hint("check that kubectl on the server matches the cluster's version")
            })
        })
    }
}

/// Fails with the result for each grant, unless all of them were deleted.
fn require_deleted(deletions: &Deletions) -> Result<(), Diagnostic> {
    let kept = deletions.values().filter(|result| result.is_err()).count();
    if kept == 0 {
        return Ok(());
    }

    let lines: Vec<_> = deletions
        .iter()
        .map(|(id, result)| match result {
            Ok(()) => format!("{id}: revoked"),
            Err(reason) => format!("{id}: {reason}"),
        })
        .collect();
    let message = format!("failed to revoke {kept} of {} grants", deletions.len());
    Err(Diagnostic::new(ErrorKind::FailedPrecondition, message)
        .with_cause(lines.join("\n"))
        .with_hint("remove what protects their ServiceAccounts in the namespace pooldeck-access, such as an admission policy, and retry"))
}

/// Returns the rest of each output line that starts with the word `kind`.
fn results<'a>(output: &'a str, kind: &'a str) -> impl Iterator<Item = &'a str> {
    output
        .lines()
        .filter_map(move |line| line.strip_prefix(kind)?.strip_prefix(' '))
}

fn grants(output: &str) -> Vec<Grant> {
    results(output, "grant").filter_map(Grant::parse).collect()
}

/// Runs `script` over SSH and returns its stdout. Errors quote only stderr, because stdout may hold
/// a token.
fn fetch(server: &Server, script: &Script) -> Result<String, Diagnostic> {
    const MARKER: &str = "#pooldeck-access";
    let text = ssh::scripts::render(ssh::scripts::file, script)
        .ok_or_else(|| Diagnostic::new(ErrorKind::Internal, "the script is not embedded"))?;
    let text = format!("set -- {}\n{text}", script.verb.as_str());

    let output = run_as_root(server, &text, MARKER)?;
    let stdout = String::from_utf8_lossy(&output.stdout);
    match stdout.split_once(MARKER) {
        Some((_, text)) if output.status.success() => Ok(text.to_owned()),
        _ => Err(script_output::diagnose_on(
            &server.name,
            &String::from_utf8_lossy(&output.stderr),
        )),
    }
}
