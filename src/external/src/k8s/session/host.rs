//! The questions of a session that only its control plane can answer, through `query-control-plane.sh`.

use std::sync::Arc;

use pooldeck_cluster::{
    api::{ApiError, ApiResult, EtcdMember, GateObjects},
    text::one_line,
};
use pooldeck_model::{Script, ScriptVerb, Server, pool::gate::ObjectGate};
use secrecy::ExposeSecret;
use serde_json::Value;

use crate::ssh::{Transport, openssh::OpenSsh, relay::Relay};

const SCRIPT: &str = "query-control-plane";

/// Starts the last line of the output if the query has failed.
const ERROR_PREFIX: &str = "error: ";

/// The reasons of a `Status` that say nothing about a gate. kubectl prints them in parentheses.
const TRANSIENT_REASONS: [&str; 4] = [
    "(TooManyRequests)",
    "(ServiceUnavailable)",
    "(InternalError)",
    "(Timeout)",
];

/// The control plane of a session.
pub(super) struct Host {
    ssh: Arc<OpenSsh>,
    server: Server,
    /// Has the variables that identify the captain and the machine.
    call: Script,
    _relay: Relay,
}

impl Host {
    pub const fn new(ssh: Arc<OpenSsh>, server: Server, call: Script, relay: Relay) -> Self {
        Self {
            ssh,
            server,
            call,
            _relay: relay,
        }
    }

    pub async fn gate_objects(&self, gate: &ObjectGate) -> ApiResult<GateObjects> {
        let [namespace, name, selector] = [&gate.namespace, &gate.name, &gate.selector]
            .map(|field| field.as_deref().unwrap_or_default());
        let variables = [
            ("TYPE", gate.resource.as_str()),
            ("PATH", &gate.path),
            ("NAMESPACE", namespace),
            ("NAME", name),
            ("SELECTOR", selector),
        ];
        parse_gate_objects(&self.query("gate", &variables).await?)
    }

    pub async fn etcd_members(&self, address: &str) -> ApiResult<Vec<EtcdMember>> {
        let output = self.query("etcd", &[("ADDRESS", address)]).await?;
        if error_of(&output).is_some() {
            return Err(ApiError::Unavailable(one_line(&format!(
                "etcd on {address}: {output}"
            ))));
        }

        // Each line is `ADDRESS voter|learner ID`.
        let members = output.lines().filter_map(|line| {
            let mut words = line.split(' ');
            Some(EtcdMember {
                address: one_line(words.next()?),
                is_learner: words.next()? != "voter",
            })
        });
        Ok(members.collect())
    }

    pub async fn resolve(&self, hosts: &[&str]) -> ApiResult<Vec<String>> {
        let output = self.query("names", &[("HOSTS", &hosts.join(" "))]).await?;
        Ok(output.lines().take(hosts.len()).map(one_line).collect())
    }

    async fn query(&self, question: &str, variables: &[(&str, &str)]) -> ApiResult<String> {
        let mut script = Script {
            name: SCRIPT,
            verb: ScriptVerb::Fetch,
            ..self.call.clone()
        };
        for (name, value) in [("QUERY", question)].iter().chain(variables) {
            script = script.with(&format!("POOLDECK_{name}"), value);
        }

        match self.ssh.fetch(&self.server, &script).await {
            Ok(output) => Ok(output.expose_secret().to_owned()),
            Err(error) => Err(ApiError::Unavailable(one_line(&error.summary()))),
        }
    }
}

fn error_of(output: &str) -> Option<&str> {
    output.lines().last()?.strip_prefix(ERROR_PREFIX)
}

/// Parses two JSON arrays for each object: its name, and the values at the gate's path.
fn parse_gate_objects(output: &str) -> ApiResult<GateObjects> {
    if let Some(error) = error_of(output).map(one_line) {
        if error.is_empty()
            || TRANSIENT_REASONS
                .iter()
                .any(|reason| error.contains(reason))
        {
            return Err(ApiError::Unavailable(error));
        }
        return Ok(GateObjects::Invalid(error));
    }

    // An output that exceeds the size limit has lost its beginning.
    let malformed =
        || ApiError::Unavailable("kubectl's output is malformed, or exceeds 1 MiB".to_owned());
    if output.len() >= crate::ssh::openssh::MAX_FETCH_BYTES {
        return Err(malformed());
    }

    let arrays = serde_json::Deserializer::from_str(output).into_iter::<Vec<Value>>();
    let mut arrays = arrays
        .collect::<Result<Vec<_>, _>>()
        .map_err(|_| malformed())?
        .into_iter();

    let mut objects = Vec::new();
    while let Some(name) = arrays.next() {
        match (&name[..], arrays.next()) {
            ([Value::String(name)], Some(values)) => objects.push((name.clone(), values)),
            _ => return Err(malformed()),
        }
    }
    Ok(GateObjects::Found(objects))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn value_cannot_add_an_object_or_an_error() {
        let output = "[\n    \"a\"\n]\n[\n    \"x\\nerror: no\"\n]\n[\n    \"b\"\n]\n[]\n";
        let objects = vec![
            ("a".to_owned(), vec![json!("x\nerror: no")]),
            ("b".to_owned(), Vec::new()),
        ];
        assert_eq!(parse_gate_objects(output), Ok(GateObjects::Found(objects)));
    }

    #[test]
    fn overloaded_api_server_does_not_make_a_gate_invalid() {
        let busy = parse_gate_objects("error: Error from server (TooManyRequests): later\n");
        assert!(matches!(busy, Err(ApiError::Unavailable(_))));

        let unknown =
            parse_gate_objects("error: error: the server doesn't have a resource type \"x\"\n");
        assert!(matches!(unknown, Ok(GateObjects::Invalid(_))));
    }
}
