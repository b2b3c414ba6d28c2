//! Downloads, issues, lists and revokes the credentials of a pool's cluster.
//!
//! Everything runs over the calling process's own SSH login, so a credential never passes through
//! the store. The caller is the CLI or, for a remote client, the HTTP API.

mod capture;
mod kubeconfig;
pub mod merge;

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use pooldeck_external::ssh;
use pooldeck_model::{
    Diagnostic, ErrorKind, Member, Pool, RunId, Script, ScriptVerb, Server,
    auth::access::{AccessChange, AccessRequest, Grant, GrantRecord},
    hint,
    script::script_output,
    suggest,
    text::checksum,
};
use pooldeck_planner::{
    ops::Request,
    plan::{RunsOn, script::RunEnv},
};
use pooldeck_state::{
    commands::{self, Authorizer},
    store::{
        Commit, Store,
        command::{Command, CommandKind},
        host, json,
        record::key,
        snapshot::{Snapshot, decode},
    },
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
        let parse = |output: &str, pool: &Pool, member: &Member| {
            kubeconfig::with_kubelogin(
                pool,
                member,
                results(output, "authority").next()?,
                &sign_on.provider,
            )
        };
        let variables = [("POOLDECK_ACCESS", "authority")];
        Ok(KubeconfigJson {
            kubeconfig: run(
                self.snapshot,
                self.pool,
                "read the CA of",
                &variables,
                parse,
            )?,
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
        self.admit(
            AccessChange::Issue {
                id: id.clone(),
                request: request.clone(),
            },
            None,
        )?;
        let issued = self.create_grant(&id, request).and_then(|issued| {
            // The captain may have processed a revocation before the grant existed.
            self.store.sync()?;
            let record = self.store.get(&key::grant(&id))?;
            match record
                .map(|record| decode::<GrantRecord>(&id, &record.value))
                .transpose()?
            {
                Some(GrantRecord { revoked: None, .. }) => Ok(issued),
                _ => Err(Diagnostic::new(
                    ErrorKind::PermissionDenied,
                    "the grant was revoked while it was issued",
                )),
            }
        });
        // Nobody has seen the token. This keeps the audit log true, and has the captain clean up.
        issued.inspect_err(|_| drop(self.admit(AccessChange::Revoke(id.clone()), None)))
    }

    fn create_grant(
        &self,
        id: &str,
        request: &AccessRequest,
    ) -> Result<KubeconfigJson, Diagnostic> {
        let namespace = request.namespace.as_deref();
        let variables = [
            ("POOLDECK_ACCESS", "issue"),
            ("POOLDECK_GRANT", id),
            ("POOLDECK_USER", &request.user),
            ("POOLDECK_CLUSTER_ROLE", &request.role.to_string()),
            ("POOLDECK_NAMESPACE", namespace.unwrap_or_default()),
            ("POOLDECK_TTL", &request.ttl.as_secs().to_string()),
            (
                "POOLDECK_POD_SECURITY",
                if self.pool.security.is_enforced() {
                    "baseline"
                } else {
                    "privileged"
                },
            ),
        ];
        let parse = |output: &str, pool: &Pool, member: &Member| {
            let grant = grants(output).pop().filter(|grant| grant.id == id)?;
            let (authority, token) = results(output, "credentials").next()?.split_once(' ')?;
            let text =
                kubeconfig::with_token(pool, member, authority, (&grant.id, token), namespace)?;
            let unconfined = results(output, "unconfined").next().map(str::to_owned);
            Some((grant, text, unconfined))
        };
        let action = "issue a kubeconfig for";
        let (grant, kubeconfig, unconfined) =
            run(self.snapshot, self.pool, action, &variables, parse)?;
        let warning = unconfined.map(|namespaces| {
            let message = format!(
                "{} can become root on a node with a privileged pod, because Pod Security is not enforced in {namespaces}",
                grant.user
            );
            Diagnostic::new(ErrorKind::FailedPrecondition, message).with_hint(
                "run `kubectl label namespace NAME pod-security.kubernetes.io/enforce=baseline`",
            )
        });
        Ok(KubeconfigJson {
            kubeconfig,
            grant: Some(grant),
            warnings: warning.into_iter().collect(),
        })
    }

    /// Lists the grants of `subject`, a user or a grant ID. Lists all if it is empty.
    pub fn list(&self, subject: &str) -> Result<GrantListJson, Diagnostic> {
        Ok(self.with_records(self.select("list", "list the grants of", subject)?))
    }

    /// Revokes the grants of `subject`, a user or a grant ID, and returns them. If the cluster is
    /// unreachable, this fails, and the captain deletes them later.
    pub fn revoke(&self, subject: &str) -> Result<GrantListJson, Diagnostic> {
        let name = &self.pool.name;
        let mut recorded = self.snapshot.grants.iter();
        let is_recorded = recorded
            .any(|(id, grant)| grant.pool == *name && (id == subject || grant.user == subject));
        // Listing first keeps the result complete, although the captain starts to delete them too.
        let listed = self.select("list", "list the grants of", subject);
        if !is_recorded && listed.as_ref().map_err(Clone::clone)?.is_empty() {
            let message = format!("pool \"{name}\" has no grant for `{subject}`");
            return Err(Diagnostic::new(ErrorKind::NotFound, message)
                .with_hint(format!("see `pooldeck pool list-grants {name}`")));
        }
        self.admit(AccessChange::Revoke(subject.to_owned()), None)?;
        let revoked = listed.and_then(|grants| {
            self.select("revoke", "revoke access to", subject)
                .map(|_| grants)
        });
        let describe = |grants| GrantListJson {
            pending_revocations: BTreeSet::new(),
            ..self.with_records(grants)
        };
        revoked.map(describe).map_err(|error| {
            if !is_recorded {
                return error;
            }
            error.with_hint("the revocation is recorded; a running captain completes it once the cluster responds")
        })
    }

    /// Adds what the store has recorded about `grants`.
    fn with_records(&self, grants: Vec<Grant>) -> GrantListJson {
        let records = grants.iter().filter_map(|grant| {
            let record = self.snapshot.grants.get(&grant.id)?;
            (record.pool == self.pool.name).then_some((&grant.id, record))
        });
        let revoked = records
            .clone()
            .filter(|(_, record)| record.revoked.is_some());
        GrantListJson {
            pending_revocations: revoked.map(|(id, _)| id.clone()).collect(),
            issuers: records
                .map(|(id, record)| (id.clone(), record.by.to_string()))
                .collect(),
            grants,
        }
    }

    /// Runs the access script in `mode` (`list` or `revoke`) and returns the grants that it prints.
    /// `action` describes the operation in errors.
    fn select(&self, mode: &str, action: &str, subject: &str) -> Result<Vec<Grant>, Diagnostic> {
        let variables = [("POOLDECK_ACCESS", mode), ("POOLDECK_SUBJECT", subject)];
        let parse = |output: &str, _: &Pool, _: &Member| Some(grants(output));
        run(self.snapshot, self.pool, action, &variables, parse)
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
        creation.map_or(Ok(()), |run| {
            let id = run.id();
            let message = format!("run {id} is still creating pool \"{name}\"");
            Err(
                Diagnostic::new(ErrorKind::InProgress, message).with_hint(format!(
                    "try again when it has ended; see `pooldeck run show {id}`"
                )),
            )
        })
    }

    /// Has the change authorized, recorded and audited, before any of it is made.
    fn admit(&self, change: AccessChange, typed: Option<String>) -> Result<(), Diagnostic> {
        let (kind, now) = (
            CommandKind::Access(self.pool.name.clone(), change),
            Timestamp::now(),
        );
        if let Some(token) = self
            .by
            .token()
            .and_then(|name| self.snapshot.tokens.get(name))
        {
            Authorizer {
                token,
                snapshot: self.snapshot,
            }
            .submission(&kind, now)?;
        }
        self.require_cluster()?;
        commands::execute(
            self.store,
            &Command::new(self.by.clone(), now, kind.typed(typed)),
        )
        .map(drop)
    }
}

/// Returns the rest of each output line that starts with the word `kind`.
fn results<'a>(output: &'a str, kind: &'a str) -> impl Iterator<Item = &'a str> {
    let lines = output.lines();
    lines.filter_map(move |line| line.strip_prefix(kind)?.strip_prefix(' '))
}

fn grants(output: &str) -> Vec<Grant> {
    results(output, "grant").filter_map(Grant::parse).collect()
}

/// Runs the script on the first control plane where it succeeds, and parses its output.
fn run<T>(
    snapshot: &Snapshot,
    pool: &Pool,
    action: &str,
    variables: &[(&str, &str)],
    parse: impl Fn(&str, &Pool, &Member) -> Option<T>,
) -> Result<T, Diagnostic> {
    let env = RunEnv {
        epoch: snapshot
            .lease
            .as_ref()
            .map(|it| it.epoch)
            .unwrap_or_default(),
        ..RunEnv::new(snapshot.fleet.id.clone(), RunId(0), Some(pool.name.clone()))
    };
    kubeconfig::from_control_plane(&snapshot.fleet, pool, action, |server, member| {
        let script = env
            .script(
                "access",
                ScriptVerb::Fetch,
                &server.name,
                RunsOn::ControlPlane,
            )
            .with("POOLDECK_HOST_MACHINE", &member.machine);
        let script = variables
            .iter()
            .fold(script, |it, (key, value)| it.with(key, value));
        parse(&fetch(server, &script)?, pool, member).ok_or_else(|| {
            Diagnostic::new(ErrorKind::Unavailable, "the server's response is malformed")
                .with_hint("check that kubectl on the server matches the cluster's version")
        })
    })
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
