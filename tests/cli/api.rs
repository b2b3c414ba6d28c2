//! The HTTP API, and the CLI as its client.

use std::{process::Command, sync::Arc};

use pooldeck::api::{ApiServer, ServerOptions};
use pooldeck_model::{
    AutomationMode, Diagnostic, PoolUpdate, ServerName,
    auth::token::Token,
    cluster::logs::{LogLine, LogQuery, LogTail},
};
use pooldeck_planner::ops::Resize;
use pooldeck_state::store::{Store, command::CommandKind, snapshot::Snapshot, sqlite::SqliteStore};
use reqwest::Method;
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use super::support::{CliFleet, CliOutput, capture, eventually};

/// Two control planes, four workers and a disabled server.
const SIZES: [(u32, u64); 7] = [(2, 4), (2, 4), (8, 32), (8, 32), (8, 32), (8, 32), (4, 8)];

struct Api {
    server: ApiServer,
    store: Arc<dyn Store>,
    fleet: CliFleet,
    runtime: Runtime,
    http: reqwest::Client,
}

impl Api {
    fn new() -> Self {
        let fleet = CliFleet::new(&SIZES).probed();
        let store = SqliteStore::open(&fleet.dir.path().join("store.db")).unwrap();
        let store: Arc<dyn Store> = Arc::new(store);
        drop(rustls::crypto::ring::default_provider().install_default());
        let http = reqwest::Client::builder().no_proxy().tls_certs_only([]);
        let api = Self {
            server: serve(Arc::clone(&store)),
            store,
            fleet,
            runtime: Runtime::new().unwrap(),
            http: http.build().unwrap(),
        };
        eventually("the API is ready", || {
            (api.get("", "/readyz").0 == 200).then_some(())
        });
        api
    }

    fn token(&self, arguments: &str) -> String {
        let created = self.fleet.run(&format!("token create {arguments}"));
        assert_eq!(created.code, 0, "{created:?}");
        created.stdout.trim().to_owned()
    }

    /// Creates the pool `other` from s01 and s03, without the API.
    fn create_other_pool(&self) {
        let create = "pool create other --control-plane-server s01 --server s03 --yes --wait";
        assert_eq!(self.fleet.run(create).code, 0);
    }

    fn request(&self, method: Method, token: &str, path: &str) -> reqwest::RequestBuilder {
        let url = format!("{}{path}", self.server.url());
        let request = self.http.request(method, url).bearer_auth(token);
        request.header("pooldeck-version", env!("CARGO_PKG_VERSION"))
    }

    fn send(&self, request: reqwest::RequestBuilder) -> (u16, String) {
        self.runtime.block_on(async {
            let response = request.send().await.unwrap();
            (response.status().as_u16(), response.text().await.unwrap())
        })
    }

    fn get(&self, token: &str, path: &str) -> (u16, String) {
        self.send(self.request(Method::GET, token, path))
    }

    fn post(&self, token: &str, path: &str, body: &Value) -> (u16, Value) {
        let (status, text) = self.send(self.request(Method::POST, token, path).json(body));
        (status, serde_json::from_str(&text).unwrap())
    }

    fn plan_and_apply(&self, token: &str, request: &Value) -> (u16, Value) {
        let (status, plan) = self.post(token, "/v1/plans", request);
        assert_eq!(status, 200, "{plan}");
        let path = format!("/v1/plans/{}/apply", plan["id"].as_str().unwrap());
        self.post(token, &path, &json!({}))
    }

    fn follow(&self, token: &str, run: &Value, after: Option<&str>) -> String {
        let mut request = self.request(Method::GET, token, &format!("/v1/runs/{run}/events"));
        if let Some(id) = after {
            request = request.header("last-event-id", id);
        }
        self.send(request.header("accept", "text/event-stream")).1
    }

    fn cli(&self, token: &str, line: &str) -> CliOutput {
        self.cli_at(self.server.url(), token, line)
    }

    fn cli_at(&self, urls: &str, token: &str, line: &str) -> CliOutput {
        capture(
            Command::new(env!("CARGO_BIN_EXE_pooldeck"))
                .args(["--api", urls])
                .args(line.split_whitespace())
                .env("POOLDECK_TOKEN", token)
                // As on a standby's host. `--api` takes precedence.
                .env("POOLDECK_STORE", "etcd://unused/pooldeck")
                .current_dir(self.fleet.dir.path()),
        )
    }

    fn snapshot(&self) -> Snapshot {
        Snapshot::read(&*self.store).unwrap()
    }
}

fn serve(store: Arc<dyn Store>) -> ApiServer {
    let address = ([127, 0, 0, 1], 0).into();
    ApiServer::start(
        store,
        ServerOptions {
            address,
            tls: None,
            logs: Some(Arc::new(EchoLogReader)),
        },
    )
    .unwrap()
}

/// Answers with the name of the log, in place of a server.
struct EchoLogReader;

impl pooldeck_client::LogReader for EchoLogReader {
    fn read(
        &self,
        _: &Snapshot,
        server: &ServerName,
        query: &LogQuery,
    ) -> Result<LogTail, Diagnostic> {
        let line = LogLine {
            at: None,
            text: format!("{} on {server}", query.source),
        };
        Ok(LogTail {
            lines: vec![line],
            ..LogTail::default()
        })
    }
}

#[test]
fn logs_follow_the_role_and_scope_and_no_token_gets_a_shell() {
    let api = Api::new();
    api.create_other_pool();
    let tokens = [
        "admin --role admin",
        "owner --role operator --pool other --quota-cores 99",
        "viewer --role viewer",
        "shop --role operator --pool shop --quota-cores 8",
    ]
    .map(|arguments| api.token(arguments));
    let allowed = |server| {
        tokens.each_ref().map(|token| {
            api.post(token, &format!("/v1/servers/{server}/logs"), &json!({}))
                .0
                == 200
        })
    };
    assert_eq!(allowed("s03"), [true, true, false, false]);
    assert_eq!(allowed("s04"), [true, false, false, false]);
    assert_eq!(
        api.cli(&tokens[1], "server logs s01 etcd").stdout,
        "etcd on s01\n"
    );
    let shell = api.cli(&tokens[0], "server ssh s01");
    assert!(
        shell.code == 255 && shell.stderr.contains("does not work through the API"),
        "{shell:?}"
    );
}

#[test]
fn each_log_that_a_token_reads_is_audited_once() {
    let api = Api::new();
    api.create_other_pool();
    let [first, second] = ["first", "second"]
        .map(|name| api.token(&format!("{name} --role operator --pool other --no-quota")));
    let read = |token: &str, server: &str, query: Value| {
        api.post(token, &format!("/v1/servers/{server}/logs"), &query)
            .0
    };

    for _ in 0..2 {
        read(&first, "s01", json!({}));
        read(&first, "s01", json!({"source": "etcd"}));
        read(&first, "s03", json!({}));
        read(&first, "s03", json!({"pod": "db/pg-0"}));
        read(&second, "s03", json!({}));
    }

    let timeline = api.fleet.run("timeline --pool other").stdout;
    assert_eq!(timeline.matches("read the log of").count(), 5, "{timeline}");
    assert!(timeline.contains("pod db/pg-0 on s03"), "{timeline}");

    // The entries are bounded, and do not use up the allowance for changes.
    let read_pod = |number| read(&second, "s03", json!({"pod": format!("db/pg-{number}")}));
    let accepted = (0..250).take_while(|number| read_pod(*number) == 200);
    assert_eq!(accepted.count(), 199);
    assert_eq!(read_pod(0), 200);
    assert_eq!(api.cli(&second, "pool set other --env DEV").code, 0);
}

#[test]
fn team_creates_and_grows_a_pool_up_to_its_quota() {
    let api = Api::new();
    let shop = api.token("shop --role operator --pool shop-* --quota-cores 18");

    let create = json!({"operation": "pool-create", "pool": "shop-a", "cores": 8});
    let (status, started) = api.plan_and_apply(&shop, &create);
    assert_eq!(status, 200, "{started}");
    assert_eq!(started["run"]["by"], "token:shop");
    let events = api.follow(&shop, &started["run"]["id"], None);
    assert!(events.contains("id: 0\n"), "{events}");
    assert!(events.contains(r#""outcome":"succeeded""#), "{events}");
    let resumed = api.follow(&shop, &started["run"]["id"], Some("0"));
    assert!(!resumed.contains("id: 0\n") && resumed.contains("id: 1\n"));

    let resize = |cores| json!({"operation": "pool-resize", "pool": "shop-a", "cores": cores});
    api.fleet.await_healthy("shop-a");
    let (status, refused) = api.post(&shop, "/v1/plans", &resize(24));
    assert_eq!(status, 403, "{refused}");
    assert!(refused.to_string().contains("26 cores"), "{refused}");
    assert_eq!(api.snapshot().runs.len(), 1);

    let (status, grown) = api.plan_and_apply(&shop, &resize(16));
    assert_eq!(status, 200, "{grown}");
    api.follow(&shop, &grown["run"]["id"], None);
    let token: Value = serde_json::from_str(&api.get(&shop, "/v1/token").1).unwrap();
    assert_eq!(token["used"]["cores"], 18);
    // The quota covers all pools in scope.
    let second = json!({"operation": "pool-create", "pool": "shop-b", "cores": 8});
    assert_eq!(api.post(&shop, "/v1/plans", &second).0, 403);

    let destroy = json!({"operation": "pool-destroy", "pool": "shop-a"});
    let (status, unconfirmed) = api.plan_and_apply(&shop, &destroy);
    assert_eq!(status, 409, "{unconfirmed}");

    let metrics = api.get(&shop, "/metrics").1;
    for sample in [
        "pooldeck_captain_active 1",
        r#"pooldeck_pool_nodes{pool="shop-a",role="worker"} 2"#,
        r#"pooldeck_token_quota_cores{token="shop",kind="used"} 18"#,
    ] {
        assert!(metrics.contains(sample), "{sample}: {metrics}");
    }
}

#[test]
fn what_if_shows_a_token_only_its_own_pools() {
    let api = Api::new();
    api.create_other_pool();
    let fleet = api.snapshot().fleet;
    let member = fleet.pools["other"].members.keys().next().unwrap();
    let by_name = json!({"servers": [member]});
    let spare = json!({"servers": ["s02"]});
    let all = api.token("eyes --role viewer");
    let (status, result) = api.post(&all, "/v1/what-if", &by_name);
    assert_eq!(
        (status, &result["pools"][0]["name"]),
        (200, &json!("other"))
    );

    let shop = api.token("shop --role viewer --pool shop");
    assert_eq!(api.post(&shop, "/v1/what-if", &by_name).0, 404);
    let (status, result) = api.post(&shop, "/v1/what-if", &spare);
    let text = result.to_string();
    assert!(
        status == 200 && !text.contains("other") && !text.contains(member.as_str()),
        "{text}"
    );
}

#[test]
fn tokens_are_refused_outside_their_role_and_scope() {
    let api = Api::new();
    api.create_other_pool();
    let viewer = api.token("eyes --role viewer");
    let shop = api.token("shop --role operator --pool shop --no-quota");
    let ops = api.token("ops --role operator");
    let before = api.snapshot().fleet;

    let grow = json!({"operation": "pool-resize", "pool": "other", "cores": 16});
    assert_eq!(api.post(&shop, "/v1/plans", &grow).0, 403);
    assert_eq!(api.plan_and_apply(&viewer, &grow).0, 403);
    let (_, plan) = api.post(&ops, "/v1/plans", &grow);
    let apply = format!("/v1/plans/{}/apply", plan["id"].as_str().unwrap());
    assert_eq!(api.post(&shop, &apply, &json!({})).0, 404);
    for token in [&viewer, &shop] {
        assert_eq!(
            api.post(token, "/v1/pools/other/grants", &json!({"role": "view"}))
                .0,
            403
        );
    }
    // A client can send any change, whatever its own checks would allow.
    for change in [
        json!({"kind": {"cancel": 1}}),
        json!({"kind": CommandKind::SetPool(Box::new(PoolUpdate::protect("other".parse().unwrap(), false)))}),
        json!({"kind": {"update_metadata": {"unacknowledge": "s03/unreachable"}}}),
        json!({"kind": {"check": []}}),
        json!({"kind": {"revoke_token": "ops"}}),
    ] {
        let (status, error) = api.post(&shop, "/internal/changes", &change);
        assert!(matches!(status, 403 | 404), "{change}: {error}");
    }
    assert_eq!(
        api.post(&shop, "/internal/withdrawals", &json!("pool/other"))
            .0,
        403
    );
    // Errors must not describe objects outside the scope.
    for (body, status) in [
        (
            json!({"operation": "run-resolve", "run": 1, "server": "s04", "action": "force"}),
            404,
        ),
        (
            json!({"operation": "server-move", "servers": ["s03"], "to": "shop"}),
            404,
        ),
        (json!({"operation": "vm-create", "node": "x"}), 403),
    ] {
        let (actual, error) = api.post(&shop, "/v1/plans", &body);
        assert_eq!(actual, status, "{body}: {error}");
    }
    for line in [
        "server power s04 off --confirm s04",
        "stop",
        "fleet set --warm-spares 1",
        "pool set-sources other --yes",
        "pool reconfigure other --yes",
        "pool set other --priority 9",
        "addon set-defaults metrics-server",
        "server prewarm s04 --yes",
        "token create more --role admin",
    ] {
        let refused = api.cli(&ops, line);
        assert_eq!(refused.code, 1, "{line}: {refused:?}");
        assert!(
            refused.stderr.contains("needs the admin role"),
            "{line}: {refused:?}"
        );
    }
    assert_eq!(api.snapshot().fleet, before);

    assert_eq!(api.get(&shop, "/v1/pools/other").0, 403);
    for path in ["/v1/servers/s03", "/v1/runs/1", "/v1/runs/1/events"] {
        assert_eq!(
            (api.get(&shop, path).0, api.get(&viewer, path).0),
            (404, 200)
        );
    }
    let replica = |token| {
        api.post(token, "/internal/replica", &json!({}))
            .1
            .to_string()
    };
    let lines = |token| {
        api.post(token, "/internal/cache", &json!("line/00000001/"))
            .1
    };
    assert_eq!(lines(&shop), json!({}));
    assert_ne!(lines(&viewer), json!({}));
    assert!(replica(&viewer).contains("pool/other"));
    assert!(!replica(&shop).contains("other") && !replica(&shop).contains("s03"));
    assert!(!replica(&shop).contains(&Token::digest(&shop)));
    for path in [
        "/v1/pools",
        "/v1/servers",
        "/v1/runs",
        "/v1/timeline",
        "/metrics",
    ] {
        assert!(api.get(&viewer, path).1.contains("other"), "{path}");
        assert!(!api.get(&shop, path).1.contains("other"), "{path}");
    }
}

#[test]
fn timeline_hides_the_incidents_of_other_pools() {
    let api = Api::new();
    let viewer = api.token("eyes --role viewer");
    let shop = api.token("shop --role operator --pool shop --no-quota");
    // Both incidents concern a server that is now a spare, which every token can see.
    let mut commit = pooldeck_state::store::Commit::default();
    for (pool, message) in [("other", "hidden outage"), ("shop", "own outage")] {
        let incident = json!({
            "kind": "outage", "target": {"Server": "s09"}, "pool": pool, "severity": "critical",
            "message": message, "started_at": jiff::Timestamp::now(),
            "ended_at": jiff::Timestamp::now(), "cleared": true, "count": 1,
        });
        commit
            .writes
            .insert(format!("incident/{pool}"), Some(incident.to_string()));
    }
    api.store.commit(&commit).unwrap();
    eventually("the API has the incidents", || {
        api.get(&viewer, "/v1/timeline?since=1h&pool=other")
            .1
            .contains("hidden outage")
            .then_some(())
    });
    for text in [
        api.get(&shop, "/v1/timeline").1,
        api.cli(&shop, "timeline").stdout,
    ] {
        assert!(
            text.contains("own outage") && !text.contains("hidden"),
            "{text}"
        );
    }
    assert!(
        !api.get(&viewer, "/v1/timeline?pool=other")
            .1
            .contains("own outage")
    );
    for query in ["since=soon", "pools=other"] {
        assert_eq!(api.get(&viewer, &format!("/v1/timeline?{query}")).0, 400);
    }
}

#[test]
fn bad_requests_change_nothing() {
    let api = Api::new();
    let admin = api.token("root --role admin");
    let revoked = api.token("gone --role admin");
    assert_eq!(api.get(&revoked, "/v1/pools").0, 200);
    assert_eq!(api.cli(&admin, "token revoke gone --yes").code, 0);
    let expired = Token::secret(&"old".parse().unwrap(), [1; 32]);
    let token = Token {
        name: "old".parse().unwrap(),
        created: jiff::Timestamp::UNIX_EPOCH,
        expires: jiff::Timestamp::now(),
        sha256: Token::digest(&expired),
        ..api.snapshot().tokens["root"].clone()
    };
    let now = token.expires;
    pooldeck_client::send(
        &*api.store,
        &"test".into(),
        CommandKind::CreateToken(token),
        now,
    )
    .unwrap();
    let before = api.snapshot();
    let stored = format!("{:?}", api.store.list("").unwrap());
    assert!(!stored.contains(admin.rsplit('_').next().unwrap()));

    for token in ["", "x", &revoked, &expired, &format!("{admin}0")] {
        for path in ["/v1/pools", "/metrics"] {
            assert_eq!(api.get(token, path).0, 401, "{token}");
        }
    }
    let large_command = json!({"kind": "clear_stop", "typed": "x".repeat(70_000)}).to_string();
    let oversized = format!("{}{{}}", " ".repeat(70_000));
    for (path, body, status) in [
        ("/v1/plans", "{", 400),
        (
            "/v1/plans",
            r#"{"operation":"pool-create","pool":"A"}"#,
            400,
        ),
        (
            "/v1/plans",
            r#"{"operation":"pool-create","pool":"a","core":8}"#,
            400,
        ),
        (
            "/v1/plans",
            r#"{"operation":"pool-create","pool":"a","memory":"8"}"#,
            400,
        ),
        ("/v1/plans", &oversized, 413),
        ("/v1/plans/abcd/apply", "", 404),
        ("/v1/pools/-/grants", r#"{"role":"view"}"#, 404),
        ("/v1/pools", "", 405),
        ("/internal/changes", r#"{"stop":1}"#, 400),
        ("/internal/changes", &large_command, 413),
    ] {
        let request = api.request(Method::POST, &admin, path);
        let (actual, text) = api.send(request.body(body.to_owned()));
        assert_eq!(actual, status, "{path}: {text}");
        assert!(text.starts_with(r#"{"errors":["#), "{text}");
    }
    let after = api.snapshot();
    assert_eq!(
        (after.commands, after.audit_log),
        (before.commands, before.audit_log)
    );

    let exposed = ServerOptions {
        address: ([0, 0, 0, 0], 0).into(),
        tls: None,
        logs: None,
    };
    assert!(ApiServer::start(Arc::clone(&api.store), exposed).is_err());
}

#[test]
fn operator_cannot_bypass_the_limits_of_the_cli() {
    let api = Api::new();
    api.create_other_pool();
    let ops = api.token("ops --role operator");

    let maintain = |hours| {
        let until = jiff::Timestamp::now() + jiff::SignedDuration::from_hours(hours);
        let request = json!({"pool": "other", "server": "s03", "until": until, "reason": "disk"});
        let (_, reply) = api.post(&ops, "/internal/plans", &json!({"maintain": request}));
        reply["errors"][0]["kind"] == "invalid-input"
    };
    assert!(maintain(24 * 3650) && !maintain(1));

    let mut resize = json!(Resize::unchanged("other".parse().unwrap()));
    resize["cause"] = json!("schedule");
    let (status, error) = api.post(&ops, "/internal/plans", &json!({"resize": resize}));
    assert_eq!(status, 400, "{error}");

    api.fleet.await_healthy("other");
    let keep_until = |time: &str| {
        let body =
            json!({"operation": "pool-resize", "pool": "other", "cores": "+8", "keep_until": time});
        api.post(&ops, "/v1/plans", &body).0
    };
    assert_eq!([keep_until("1d"), keep_until("9999-01-01")], [200, 400]);

    // A preview can queue a probe, which would count against the limit of its token.
    let new = api.token("new --role operator");
    let cancel = json!({"kind": {"cancel": 1}});
    let accepted = (0..=300).take_while(|_| api.post(&new, "/internal/changes", &cancel).0 == 200);
    assert_eq!(accepted.count(), 300);
}

#[test]
fn apply_changes_nothing_if_the_token_may_not_finish() {
    let api = Api::new();
    let shop = api.token("shop --role operator --pool shop --no-quota");
    let file = "pools:\n  shop:\n    cores: 8\n    automation: {priority: 5}\n";
    std::fs::write(api.fleet.dir.path().join("pools.yaml"), file).unwrap();
    let refused = api.cli(&shop, "apply -f pools.yaml --yes");
    assert!(refused.stderr.contains("pools.yaml:4"), "{refused:?}");
    assert!(api.snapshot().runs.is_empty());
}

#[test]
fn quota_outlives_its_tokens_and_stays_visible() {
    let api = Api::new();
    api.create_other_pool();
    api.token("old --role operator --pool other --quota-cores 10");
    // Without options, a new token keeps the quota of its scope.
    let new = api.token("new --role operator --pool other");
    assert!(api.cli(&new, "token list").stdout.contains("10 cores"));
    let out_of_scope = api.token("shop --role operator --pool shop --no-quota");
    let replica = api.post(&out_of_scope, "/internal/replica", &json!({})).1;
    assert!(!replica.to_string().contains("quota/other"));
    let autoscale = api.fleet.run("pool set other --autoscale auto --yes");
    assert_eq!(autoscale.code, 0);
    eventually("the members are restricted", || {
        (api.snapshot().fleet.tenancies.len() == 2).then_some(())
    });

    for name in ["old", "new"] {
        assert_eq!(api.fleet.run(&format!("token revoke {name} --yes")).code, 0);
    }

    let automation = api.snapshot().fleet.pools["other"].settings.automation;
    assert_eq!(automation.autoscale, AutomationMode::Auto);
    for (line, expected) in [
        ("token list", "(revoked)"),
        ("pool show other", "10 cores for other"),
    ] {
        let shown = api.fleet.run(line).stdout;
        assert!(shown.contains(expected), "{shown}");
    }
    api.fleet.await_healthy("other");
    let grow = "pool resize other --cores +8 --plan-only";
    let refused = api.fleet.run(grow).stderr;
    let (_, remedy) = refused.split_once(" token create").expect(&refused);
    let (arguments, _) = remedy.split_once('`').unwrap();
    api.token(&arguments.replace("NAME", "larger").replace('\'', ""));
    assert_eq!(api.fleet.run(grow).code, 0);
}

#[test]
fn cli_works_through_the_api_and_skips_a_standby() {
    let api = Api::new();
    api.create_other_pool();
    let shop = api.token("shop --role operator --pool shop --no-quota");

    // The client cannot see which CIDRs the other pool uses, so this needs the captain's plan.
    let created = api.cli(&shop, "pool create shop --cores 8 --yes --wait");
    assert_eq!(created.code, 0, "{created:?}");
    let logs = api.cli(&shop, "run logs 2");
    assert!(logs.stdout.contains("claimed for pool shop"), "{logs:?}");
    assert_eq!(api.cli(&shop, "pool set shop --env DEV").code, 0);
    let history = api.fleet.run("timeline").stdout;
    assert!(
        history
            .lines()
            .any(|it| it.contains("token:shop") && it.contains("DEV"))
    );

    // It knows the token, but has neither the lease nor observations.
    let dir = tempfile::tempdir().unwrap();
    let idle = SqliteStore::open(&dir.path().join("standby.db")).unwrap();
    let token = CommandKind::CreateToken(api.snapshot().tokens["shop"].clone());
    pooldeck_client::send(&idle, &"test".into(), token, jiff::Timestamp::now()).unwrap();
    let standby = serve(Arc::new(idle));
    let alone = api.cli_at(standby.url(), &shop, "pool list");
    assert!(
        alone.stderr.contains("this captain is not active"),
        "{alone:?}"
    );
    let both = format!("{},{}", standby.url(), api.server.url());
    let listed = api.cli_at(&both, &shop, "pool list");
    assert!(
        listed.stdout.contains("DEV") && !listed.stdout.contains("other"),
        "{listed:?}"
    );

    let trust = api.cli(&shop, "server trust s04");
    assert!(
        trust.stderr.contains("does not work through the API"),
        "{trust:?}"
    );
}

#[test]
fn commands_are_previewed_confirmed_and_authorized() {
    let api = Api::new();
    api.create_other_pool();
    let token = api.token("team --role operator --pool other --no-quota");
    let send = |body: Value| api.post(&token, "/v1/commands", &body);
    let unprotect = json!({"operation": "pool-set", "pool": "other", "unprotected": true});
    let (status, preview) = send(json!({"command": unprotect, "plan_only": true}));
    assert_eq!(
        (status, &preview["confirm"]),
        (200, &json!("other")),
        "{preview}"
    );
    assert_eq!(send(json!({"command": unprotect})).0, 409);
    assert!(api.snapshot().fleet.pools["other"].settings.protected);
    assert_eq!(
        send(json!({"command": unprotect, "confirm": "other"})).0,
        200
    );
    assert!(!api.snapshot().fleet.pools["other"].settings.protected);
    for (command, expected) in [
        (json!({"operation": "stop"}), 403),
        (
            json!({"operation": "pool-set", "pool": "other", "priority": 9}),
            403,
        ),
        (
            json!({"operation": "pool-set", "pool": "other", "protected": "yes"}),
            400,
        ),
        (json!({"operation": "pool-reboot", "pool": "other"}), 400),
        (
            json!({"operation": "server-check", "servers": ["s01", "s01"]}),
            404,
        ),
        (
            json!({"operation": "server-check", "servers": ["typo"]}),
            404,
        ),
        (json!({"operation": "server-check", "servers": [0.5]}), 400),
    ] {
        assert_eq!(send(json!({"command": command})).0, expected, "{command}");
    }
}

#[test]
fn operator_cannot_fill_the_store_or_the_memory() {
    let api = Api::new();
    api.create_other_pool();
    let token = api.token("other --role operator --pool other --quota-cores 10");
    let selector = vec!["!a"; 21_000].join(",");
    let set = json!({"operation": "pool-set", "pool": "other", "selector": selector});
    let (status, error) = api.post(&token, "/v1/plans", &set);
    assert!(
        status == 400 && error.to_string().contains("1024"),
        "{status}"
    );

    let destroy = json!({"destroy": {"pool": "other", "without_drain": false}});
    let (_, plan) = api.post(&token, "/internal/plans", &destroy);
    let confirm = json!({"kind": {"confirm": plan}});
    assert_eq!(api.post(&token, "/internal/changes", &confirm).0, 400);

    let large = json!({"kind": {"cancel": 1}, "typed": "x".repeat(60_000)});
    let accepted = (0..100).take_while(|_| api.post(&token, "/internal/changes", &large).0 == 200);
    assert!((10..20).contains(&accepted.count()));

    // This is last, because the server then closes the connection.
    let names = json!({"kind": {"check": vec!["a"; 17_000]}});
    assert_eq!(api.post(&token, "/internal/changes", &names).0, 413);
}

#[test]
fn spelling_of_a_hidden_server_reveals_nothing() {
    let api = Api::new();
    api.create_other_pool();
    let shop = api.token("shop --role operator --pool shop --no-quota");
    let missing = json!({"operation": "server-repair", "server": "s99"});
    let missing = api.post(&shop, "/v1/plans", &missing).1.to_string();
    for name in ["s03", "S03"] {
        let repair = json!({"operation": "server-repair", "server": name});
        let (status, error) = api.post(&shop, "/v1/plans", &repair);
        assert_eq!(
            (status, error.to_string()),
            (404, missing.replace("s99", "s03"))
        );
    }
}

#[test]
fn errors_do_not_depend_on_a_hidden_pool_or_server() {
    let api = Api::new();
    api.create_other_pool();
    let shop = api.token("shop --role operator --pool shop --no-quota");
    // Returns the response for a name, without that name.
    let respond = |path: &str, body: &Value, name: &str| {
        let body = body.to_string().replace("NAME", name).parse().unwrap();
        let (status, error) = api.post(&shop, path, &body);
        (status, error.to_string().replace(name, "NAME"))
    };

    // The pool has 8 cores, so only the first of these schedules contradicts itself.
    let schedule = |max_cores| {
        json!({"operation": "pool-schedule", "pool": "NAME", "name": "s", "until": "1d",
            "min_cores": "+1", "max_cores": max_cores})
    };
    let versions = json!({"operation": "pool-upgrade", "pool": "NAME", "list": true});
    for command in [schedule(8), schedule(9), versions] {
        let body = json!({"command": command});
        let hidden = respond("/v1/commands", &body, "other");
        assert_eq!(hidden, respond("/v1/commands", &body, "absent"));
        assert_eq!(hidden.0, 403);
    }

    let create = json!({"operation": "pool-create", "pool": "shop", "servers": ["NAME"]});
    let internal = json!({"repair": {"pool": "shop", "server": "NAME", "reboot": false}});
    for (path, body) in [("/v1/plans", create), ("/internal/plans", internal)] {
        let hidden = respond(path, &body, "s03");
        assert_eq!(hidden, respond(path, &body, "s99"));
        assert!(
            hidden.1.contains(r#"server \"NAME\" not found"#),
            "{hidden:?}"
        );
    }
}

#[test]
fn only_an_admin_who_types_the_name_gets_the_admin_certificate() {
    let api = Api::new();
    api.create_other_pool();
    let [operator, admin] =
        ["ops --role operator", "root --role admin"].map(|line| api.token(line));
    let path = "/v1/pools/other/admin-kubeconfig";
    assert_eq!(
        api.post(&operator, path, &json!({"confirm": "other"})).0,
        403
    );
    assert_eq!(api.post(&admin, path, &json!({})).0, 409);
    let create =
        json!({"operation": "pool-create", "pool": "a", "cores": 8, "oidc_groups": ["a=view"]});
    assert_eq!(api.post(&operator, "/v1/plans", &create).0, 403);
    let unlimited = api
        .fleet
        .run("token create shop --role operator --pool shop");
    assert!(unlimited.stderr.contains("--no-quota"), "{unlimited:?}");
}
