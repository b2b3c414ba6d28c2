//! Downloads, issues, lists and revokes the credentials of a pool's cluster.
//!
//! Everything runs over the calling process's own SSH login, so a credential never passes through
//! the store. The caller is the CLI or, for a remote client, the HTTP API.

mod capture;
mod kubeconfig;
pub mod merge;

use jiff::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use self::capture::run_as_root;
use crate::{
    external::ssh,
    model::{
        Diagnostic, ErrorKind, Member, Pool, RunId, Script, ScriptVerb, Server,
        access::{AccessRequest, Grant},
        script_output,
    },
    plan::{RunsOn, script::RunEnv},
    store::{Commit, Store, audit::AuditEntry, json, record::key, snapshot::Snapshot},
};

/// Output of `pool kubeconfig`. It contains a secret.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct KubeconfigJson {
    /// The file's content, as YAML.
    pub kubeconfig: String,
    /// `null` for the admin kubeconfig.
    pub grant: Option<Grant>,
    pub warnings: Vec<Diagnostic>,
}

/// Output of `pool list-grants` and `pool revoke-grant`.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct GrantListJson {
    pub grants: Vec<Grant>,
    pub warnings: Vec<Diagnostic>,
}

/// Manages the access to one pool.
pub struct PoolAccess<'a> {
    pub store: &'a dyn Store,
    pub snapshot: &'a Snapshot,
    pub pool: &'a Pool,
    /// The actor for the audit log.
    pub by: &'a crate::model::Actor,
}

impl PoolAccess<'_> {
    /// Returns a kubeconfig with limited access or, without a `request`, the admin kubeconfig.
    pub fn kubeconfig(
        &self,
        request: Option<&AccessRequest>,
    ) -> Result<KubeconfigJson, Diagnostic> {
        match request {
            Some(request) => self.issue(request),
            None => self.admin_kubeconfig(),
        }
    }

    /// Downloads the admin kubeconfig. Failing to audit that is only a warning, because the
    /// credentials may be needed in an emergency.
    fn admin_kubeconfig(&self) -> Result<KubeconfigJson, Diagnostic> {
        let kubeconfig = kubeconfig::admin(&self.snapshot.fleet, self.pool)?;
        let audited = self.audit(format!("download the kubeconfig of {}", self.pool.name));
        let recorded = audited.and_then(|()| self.record_expiry(&kubeconfig));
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

    /// Issues limited, expiring access.
    fn issue(&self, request: &AccessRequest) -> Result<KubeconfigJson, Diagnostic> {
        let namespace = request.namespace.as_deref();
        let variables = [
            ("POOLDECK_ACCESS", "issue"),
            ("POOLDECK_USER", &request.user),
            ("POOLDECK_CLUSTER_ROLE", &request.role.to_string()),
            ("POOLDECK_NAMESPACE", namespace.unwrap_or_default()),
            ("POOLDECK_TTL", &request.ttl.as_secs().to_string()),
        ];
        let parse = |output: &str, pool: &Pool, member: &Member| {
            let grant = grants(output).pop()?;
            let (authority, token) = results(output, "credentials").next()?.split_once(' ')?;
            let text =
                kubeconfig::with_token(pool, member, authority, (&grant.id, token), namespace)?;
            let unconfined = results(output, "unconfined").next().map(str::to_owned);
            Some((grant, text, unconfined))
        };
        let action = "issue a kubeconfig for";
        let (grant, kubeconfig, unconfined) =
            run(self.snapshot, self.pool, action, &variables, parse)?;
        // If this fails, nobody ever sees the token.
        self.audit(format!("grant access to {} as {grant}", self.pool.name))?;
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
        Ok(GrantListJson {
            grants: self.select("list", "list the grants of", subject)?,
            warnings: Vec::new(),
        })
    }

    /// Revokes the grants of `subject`, a user or a grant ID, and returns them.
    pub fn revoke(&self, subject: &str) -> Result<GrantListJson, Diagnostic> {
        let (name, grants) = (
            &self.pool.name,
            self.select("revoke", "revoke access to", subject)?,
        );
        if grants.is_empty() {
            let message = format!("pool \"{name}\" has no grant for `{subject}`");
            return Err(Diagnostic::new(ErrorKind::NotFound, message)
                .with_hint(format!("see `pooldeck pool list-grants {name}`")));
        }
        let ids: Vec<&str> = grants.iter().map(|it| it.id.as_str()).collect();
        let audited = self.audit(format!("revoke access to {name}: {}", ids.join(", ")));
        Ok(GrantListJson {
            grants,
            warnings: audited.err().into_iter().collect(),
        })
    }

    /// Runs the access script in `mode` (`list` or `revoke`) and returns the grants that it prints.
    /// `action` describes the operation in errors.
    fn select(&self, mode: &str, action: &str, subject: &str) -> Result<Vec<Grant>, Diagnostic> {
        let variables = [("POOLDECK_ACCESS", mode), ("POOLDECK_SUBJECT", subject)];
        let parse = |output: &str, _: &Pool, _: &Member| Some(grants(output));
        run(self.snapshot, self.pool, action, &variables, parse)
    }

    fn audit(&self, action: String) -> Result<(), Diagnostic> {
        // Unlike the audit log, the captain's log has no entry limit.
        tracing::info!("{}: {action}", self.by);
        let written = AuditEntry::new(self.by, Timestamp::now(), action, None)
            .about(Some(&self.pool.name), None)
            .write(self.store);
        written.map_err(|error| Diagnostic::from(error).context("failed to write the audit log"))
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
        _ => Err(script_output::diagnose(&String::from_utf8_lossy(
            &output.stderr,
        ))),
    }
}
