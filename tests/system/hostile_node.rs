//! Sends hostile data to the real SSH reader, archive reader and Kubernetes client.
//!
//! The captain and its SQLite store are real. The servers are simulated, except that the hostile
//! pool's steps and backups go to a local sshd, and its watch to a stand-in API server over HTTP. That
//! pool's token attacks the real HTTP API at the same time.

#![expect(clippy::print_stdout, reason = "`--nocapture` shows the measurements")]

use std::{
    collections::BTreeSet,
    fs,
    io::{self, BufRead, BufReader, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    process::Command,
    sync::Arc,
    thread,
    time::Duration,
};

use async_trait::async_trait;
use jiff::{SignedDuration, Timestamp};
use pooldeck::api::{ApiServer, ServerOptions};
use pooldeck_captain::{CaptainOptions, InventoryProvider, captain};
use pooldeck_cluster::api::ClusterWrite;
use pooldeck_external::{
    k8s::{
        ClusterApi, SessionError, WatchError, replacements::CheckRequests, watch::stream_snapshots,
    },
    ssh::{
        ProbeOutput, ScriptOutput, Stream, Transport, TransportError, UnitName, UnitState,
        openssh::OpenSsh,
    },
};
use pooldeck_model::{
    BackupLocation, BackupSettings, BackupTarget, Capacity, ClusterStatus, Pool, Script,
    ScriptVerb, Server, ServerName,
    auth::token::{Token, TokenRole},
};
use pooldeck_planner::{
    ops::{Reboot, Request, Resize, plan},
    plan::{Confirmation, IfBlocked, Site},
};
use pooldeck_sim::{Clock, Simulator, fleet, populate::populate};
use pooldeck_state::{
    run::{Outcome, Run},
    store::{
        Commit, Store, command,
        command::{CommandKind, CommandResult},
        memory::MemoryStore,
        record::key,
        snapshot::Snapshot,
        sqlite::SqliteStore,
    },
};
use pooldeck_status::FleetStatus;
use secrecy::SecretString;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::ssh::sshd::{TestSshd, wait_until};

const HOSTILE_POOL: &str = "web";
/// Set in the process that runs only the test whose memory is measured.
const IS_MEASURED: &str = "POOLDECK_TEST_MEASURED";

fn scripts(name: &str) -> Option<&'static str> {
    Some(match name {
        "lib" => "main() { \"$1\"; }",
        // The pause keeps the unit's output file from filling the disk.
        "flood" => {
            r#"apply() { while [ -d "$HOME" ]; do printf '::error:: %016000d\n' 0 0 0; sleep 0.02; done; }"#
        }
        "bomb" => r#"fetch() { stat -c %s "$HOME/bomb"; cat "$HOME/bomb"; }"#,
        "huge" => "fetch() { echo 1000000000000; echo data; }",
        _ => return None,
    })
}

/// Simulated servers, of which those in the hostile pool answer through `ssh`.
struct Rack {
    sim: Simulator,
    hostile: BTreeSet<ServerName>,
    ssh: OpenSsh,
    sshd: Server,
    api: SocketAddr,
    /// Hands the hostile pool's watch to `api`. A run can only be planned before that.
    api_takeover: CancellationToken,
}

type Response<T> = Result<T, TransportError>;

#[async_trait]
impl Transport for Rack {
    async fn check(&self, server: &Server, script: &Script) -> Response<ScriptOutput> {
        self.sim.check(server, script).await
    }
    async fn fetch(&self, server: &Server, script: &Script) -> Response<SecretString> {
        self.sim.fetch(server, script).await
    }
    async fn transfer(&self, _: &Server, _: &Script, stream: Stream<'_>) -> Response<ScriptOutput> {
        let bomb = Script::new("bomb", ScriptVerb::Fetch);
        self.ssh.transfer(&self.sshd, &bomb, stream).await
    }
    async fn start(&self, server: &Server, unit: &UnitName, script: &Script) -> Response<()> {
        if self.hostile.contains(&server.name) && script.name == "reboot" {
            let flood = Script::new("flood", ScriptVerb::Apply);
            return self.ssh.start(&self.sshd, unit, &flood).await;
        }
        self.sim.start(server, unit, script).await
    }
    async fn follow(
        &self,
        server: &Server,
        unit: &UnitName,
        from: u64,
        on_line: &mut (dyn FnMut(String) + Send),
    ) -> Response<UnitState> {
        match self.sim.follow(server, unit, from, on_line).await? {
            UnitState::Absent => self.ssh.follow(&self.sshd, unit, from, on_line).await,
            finished @ UnitState::Finished { .. } => Ok(finished),
        }
    }
    async fn remove_units(&self, server: &Server, units: &[UnitName]) -> Response<()> {
        if self.hostile.contains(&server.name) {
            self.ssh.remove_units(&self.sshd, units).await?;
        }
        self.sim.remove_units(server, units).await
    }
    async fn preflight(&self, server: &Server, script: &Script) -> Response<ScriptOutput> {
        self.sim.preflight(server, script).await
    }
    async fn sample(&self, server: &Server, refresh: bool) -> Response<String> {
        self.sim.sample(server, refresh).await
    }
    async fn probe(&self, server: &Server) -> Response<ProbeOutput> {
        self.sim.probe(server).await
    }
}

#[async_trait]
impl ClusterApi for Rack {
    async fn watch(
        &self,
        pool: &Pool,
        control_plane: &Server,
        kubeconfig: SecretString,
        requests: &mut CheckRequests,
        on_update: &mut (dyn FnMut(ClusterStatus) + Send),
    ) -> WatchError {
        let simulated = self
            .sim
            .watch(pool, control_plane, kubeconfig, requests, on_update);
        if pool.name.as_str() != HOSTILE_POOL {
            return simulated.await;
        }
        match self.api_takeover.run_until_cancelled(simulated).await {
            Some(error) => error,
            None => stream_snapshots(client(self.api), pool, || true, requests, on_update).await,
        }
    }

    async fn open_session(
        &self,
        control_plane: &Server,
        call: &Script,
    ) -> Result<Box<dyn ClusterWrite>, SessionError> {
        self.sim.open_session(control_plane, call).await
    }
}

fn client(api: SocketAddr) -> kube::Client {
    let config = kube::Config::new(format!("http://{api}").parse().unwrap());
    config.try_into().unwrap()
}

/// Starts an API server. `respond` gets the last segment of the path and the query.
fn serve(respond: fn(&str, &str, &mut TcpStream) -> io::Result<()>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let handle = move |mut stream: TcpStream| {
        let lines = BufReader::new(&stream).lines().map_while(Result::ok);
        let request: String = lines.take_while(|it| !it.is_empty()).collect();
        let target = request.split(' ').nth(1).unwrap_or_default();
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        stream.write_all(b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n")?;
        respond(path.rsplit('/').next().unwrap(), query, &mut stream)
    };
    thread::spawn(move || {
        for stream in listener.incoming() {
            thread::spawn(move || handle(stream?));
        }
    });
    address
}

/// Writes the requested page of `count` objects, or keeps a watch open without events.
fn list(
    query: &str,
    stream: &mut TcpStream,
    count: usize,
    object: fn(usize) -> Value,
) -> io::Result<()> {
    if query.contains("watch=true") {
        return io::copy(stream, &mut io::sink()).map(drop);
    }
    let number = |name| {
        let mut values = query.split('&').filter_map(|it| it.strip_prefix(name));
        values.next().map(|it: &str| it.parse::<usize>().unwrap())
    };
    let start = number("continue=").unwrap_or(0);
    let end = count.min(start + number("limit=").unwrap_or(0));
    let next = (start < end && end < count).then(|| end.to_string());
    let items: Vec<_> = (start..end).map(object).collect();
    let page = json!({"metadata": {"resourceVersion": "1", "continue": next}, "items": items});
    stream.write_all(page.to_string().as_bytes())
}

fn node(number: usize) -> Value {
    json!({"metadata": {"name": format!("n{number}")}})
}

/// A pod of one of 3,000 Deployments. Its `emptyDir` makes the snapshot list it by name.
fn pod(number: usize) -> Value {
    let app = format!("checkout-service-{}", number / 10);
    let selector = json!({"matchLabels": {"app": app}});
    json!({
        "metadata": {
            "namespace": "shop-production", "name": format!("{app}-7d9f8b6c5d-{number:05}"),
            "labels": {"app": app, "pod-template-hash": "7d9f8b6c5d", "app.kubernetes.io/part-of": "shop"},
            "ownerReferences": [{"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": format!("{app}-7d9f8b6c5d"), "controller": true}],
        },
        "spec": {
            "nodeName": format!("n{}", number % 300),
            "containers": [{"name": "app", "image": "registry.example.org/shop/checkout:1.42.0", "volumeMounts": [{"name": "data", "mountPath": "/data"}]}],
            "volumes": [{"name": "data", "emptyDir": {}}],
            "tolerations": [
                {"key": "node.kubernetes.io/not-ready", "operator": "Exists", "effect": "NoExecute"},
                {"key": "node.kubernetes.io/unreachable", "operator": "Exists", "effect": "NoExecute"},
            ],
            "affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [
                {"topologyKey": "kubernetes.io/hostname", "labelSelector": selector},
            ]}},
        },
        "status": {"phase": "Running"},
    })
}

/// Returns the number of pods in the first snapshot, or why there is none.
async fn first_snapshot(api: SocketAddr) -> Result<u32, WatchError> {
    let mut fleet = fleet::generate(12, 3, Clock::starting(Timestamp::now(), 1)).unwrap();
    let pools = populate(&mut fleet, &MemoryStore::new().unwrap()).unwrap();
    let (sender, mut counts) = tokio::sync::mpsc::unbounded_channel();
    let (_, mut requests) = tokio::sync::mpsc::channel(1);
    let mut on_update = |status: ClusterStatus| {
        let pods = status.nodes.values().map(|it| it.pods).sum();
        sender.send(pods).unwrap();
    };
    tokio::select! {
        error = stream_snapshots(client(api), &pools[0], || true, &mut requests, &mut on_update) => Err(error),
        count = counts.recv() => Ok(count.unwrap()),
    }
}

#[tokio::test]
async fn largest_supported_pool_is_within_the_limits() {
    let api = serve(|resource, query, stream| match resource {
        "nodes" => list(query, stream, 300, node),
        "pods" => list(query, stream, 30_000, pod),
        _ => list(query, stream, 0, node),
    });
    assert_eq!(first_snapshot(api).await, Ok(30_000));
}

#[tokio::test]
async fn endless_list_ends_the_watch() {
    let pages = serve(|resource, query, stream| {
        let count = if resource == "nodes" { usize::MAX } else { 0 };
        list(query, stream, count, node)
    });
    let objects = serve(|resource, query, stream| {
        if resource != "nodes" {
            return list(query, stream, 0, node);
        }
        stream.write_all(br#"{"items": ["#)?;
        loop {
            stream.write_all("{},".repeat(1000).as_bytes())?;
        }
    });
    for (api, reason) in [
        (pages, "the number of nodes exceeds the limit of 2000"),
        (
            objects,
            "a decoded response from /api/v1/nodes exceeds the limit of 128 MiB",
        ),
    ] {
        let expected = WatchError::OverLimit(reason.to_owned());
        assert_eq!(first_snapshot(api).await, Err(expected));
    }
}

#[tokio::test]
async fn oversized_download_is_refused_before_its_first_byte() {
    let (sshd, mut received) = (TestSshd::start(), Vec::new());
    let stream = Stream::Download {
        sink: &mut received,
        max_bytes: 1 << 30,
    };
    let (ssh, script) = (
        sshd.transport(scripts),
        Script::new("huge", ScriptVerb::Fetch),
    );
    let result = ssh.transfer(&sshd.server(), &script, stream).await;
    let error = result.unwrap_err().summary();
    assert!(error.contains("exceeds the limit"), "{error}");
    assert!(received.is_empty());
}

/// Writes an archive of 2 MB whose first entry has a name of 512 MiB.
fn write_bomb(sshd: &TestSshd) {
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(tar::EntryType::GNULongName);
    header.set_size(512 << 20);
    header.set_cksum();
    fs::write(sshd.path("header"), header.as_bytes()).unwrap();
    let script = "{ cat header; head -c 512M /dev/zero; } | gzip -1 >bomb";
    let mut shell = Command::new("sh");
    shell.args(["-c", script]).current_dir(&sshd.dir);
    assert!(shell.status().unwrap().success());
}

async fn submit(store: &dyn Store, submission: impl Into<command::Submission>) -> CommandResult {
    let at = Timestamp::now();
    let name = key::command(&at.as_nanosecond().to_string());
    let command = command::Command::new("ops1@jump1".into(), at, submission);
    let mut commit = Commit::default();
    let value = serde_json::to_string(&command).unwrap();
    commit.writes.insert(name.clone(), Some(value));
    store.commit(&commit).unwrap();
    observe(store, "the command has a result", |it| {
        it.commands[&name].result.clone()
    })
    .await
}

/// Polls the store until `find` returns a value.
async fn observe<T>(store: &dyn Store, what: &str, find: impl Fn(&Snapshot) -> Option<T>) -> T {
    let mut found = None;
    wait_until(what, || {
        found = find(&Snapshot::read(store).unwrap());
        found.is_some()
    })
    .await;
    found.unwrap()
}

/// Starts a run once the request can be planned.
async fn start(store: &dyn Store, request: Request) -> Run {
    let plan = observe(store, "the request can be planned", |it| {
        let (fleet, observed) = (&it.fleet, &it.observed);
        let is_observed = observed.servers.len() == fleet.servers.len()
            && observed.pools.values().any(|it| it.inspection.is_some());
        let plan = plan(
            fleet,
            observed,
            &request,
            Timestamp::now(),
            &Site::default(),
        );
        plan.ok().filter(|_| is_observed)
    });
    let plan = Box::new(plan.await);
    let typed = match &plan.summary.confirm {
        Confirmation::Yes => None,
        Confirmation::TypeName { name, .. } => Some(name.clone()),
    };
    match submit(store, CommandKind::Confirm(plan).typed(typed)).await {
        CommandResult::Run(id) => Snapshot::read(store).unwrap().runs[&id].clone(),
        other => panic!("{other:?}"),
    }
}

#[expect(deprecated, reason = "X25519 is much faster in a debug build")]
fn backup_schedule(sshd: &TestSshd) -> CommandKind {
    let recipient = age::x25519::Identity::generate().to_public().to_string();
    let target = BackupTarget {
        destination: BackupLocation::Path(sshd.dir.path().to_owned()),
        recipients: vec![recipient.parse().unwrap()],
    };
    let mut update = pooldeck_model::PoolUpdate::new(HOSTILE_POOL.parse().unwrap());
    update.backups = pooldeck_model::pool::pool_update::BackupUpdate::to(Some(BackupSettings {
        target,
        every: SignedDuration::from_mins(1),
        keep: 2,
    }));
    CommandKind::SetPool(Box::new(update))
}

/// Starts a captain whose hostile pool is served by `sshd`.
fn start_captain(sshd: &TestSshd, store: &Arc<dyn Store>) -> Arc<Rack> {
    let mut fleet = fleet::generate(18, 3, Clock::starting(Timestamp::now(), 20)).unwrap();
    let pools = populate(&mut fleet, &**store).unwrap();
    let hostile = pools.iter().find(|it| it.name.as_str() == HOSTILE_POOL);
    let api = serve(|_, query, stream| {
        while query.contains("watch=true") {
            stream.write_all(&[b' '; 8192])?;
        }
        list(query, stream, 0, node)
    });
    let rack = Arc::new(Rack {
        sim: fleet.sim.clone(),
        hostile: hostile.unwrap().members.keys().cloned().collect(),
        ssh: sshd.transport(scripts),
        sshd: sshd.server(),
        api,
        api_takeover: CancellationToken::new(),
    });
    let options = CaptainOptions {
        machine: None,
        networks: Vec::new(),
        forwarded_agent: false,
        handle_signals: false,
        bmcs: Arc::new(fleet.sim.clone()),
        ..CaptainOptions::for_this_host(InventoryProvider::Fixed(fleet.inventory), false)
    };
    let (transport, cluster) = (Arc::clone(&rack), Arc::clone(&rack));
    tokio::spawn(captain(Arc::clone(store), transport, cluster, options));
    rack
}

/// Starts the HTTP API, and 24 clients with an operator token for the hostile pool. They send large bodies,
/// large commands and previews until `stop`. Each returns the status codes that it received.
fn start_hostile_token(
    store: &Arc<dyn Store>,
    member: &ServerName,
    stop: &CancellationToken,
) -> (ApiServer, JoinSet<BTreeSet<u16>>) {
    let (name, now) = ("tenant".parse().unwrap(), Timestamp::now());
    let secret = Token::secret(&name, [1; 32]);
    let token = Token {
        name,
        role: TokenRole::Operator,
        pools: vec![HOSTILE_POOL.parse().unwrap()],
        quota: Capacity::default(),
        networks: Vec::new(),
        created: now,
        expires: now + SignedDuration::from_hours(1),
        sha256: Token::digest(&secret),
    };
    pooldeck_client::send(
        &**store,
        &"ops1".into(),
        CommandKind::CreateToken(token),
        now,
    )
    .unwrap();
    let address = ([127, 0, 0, 1], 0).into();
    let server = ApiServer::start(
        Arc::clone(store),
        ServerOptions {
            address,
            tls: None,
            logs: None,
        },
    )
    .unwrap();

    drop(rustls::crypto::ring::default_provider().install_default());
    let http = reqwest::Client::builder().no_proxy().tls_certs_only([]);
    let (http, mut clients) = (http.build().unwrap(), JoinSet::new());
    let names = format!(
        r#"{{"kind":{{"check":[{}"a"]}}}}"#,
        r#""a","#.repeat(4_000_000)
    );
    let large = json!({"kind": {"check": [member]}, "typed": "x".repeat(60_000)});
    let destroy = json!({"destroy": {"pool": HOSTILE_POOL, "without_drain": true}});
    // The clients share the bodies, because they run in the process whose memory is measured.
    let attacks = [
        ("changes", names),
        ("changes", large.to_string()),
        ("plans", destroy.to_string()),
    ];
    let attacks = attacks.map(|(path, body)| (path, &*body.leak()));
    for (path, body) in attacks.into_iter().cycle().take(24) {
        let request = http.post(format!("{}/internal/{path}", server.url()));
        let request = request.bearer_auth(&secret).body(body);
        let (request, stop) = (
            request.header("pooldeck-version", env!("CARGO_PKG_VERSION")),
            stop.clone(),
        );
        clients.spawn(async move {
            let mut statuses = BTreeSet::new();
            while !stop.is_cancelled() {
                // The server may close the connection before an oversized body has been sent.
                let response = request.try_clone().unwrap().send().await;
                statuses.extend(response.map(|response| response.status().as_u16()));
                tokio::time::sleep(Duration::from_millis(500)).await;
            }
            statuses
        });
    }
    (server, clients)
}

async fn attack() {
    let (sshd, dir) = (TestSshd::start(), tempfile::tempdir().unwrap());
    write_bomb(&sshd);
    let store: Arc<dyn Store> = Arc::new(SqliteStore::open(&dir.path().join("store.db")).unwrap());
    let rack = start_captain(&sshd, &store);
    let (shared, store) = (&store, &*store);
    let reboot = Request::Reboot(Reboot {
        pool: HOSTILE_POOL.parse().unwrap(),
        max_unavailable: 1.try_into().unwrap(),
        update_os: false,
        if_needed: false,
        in_window: false,
        servers: Vec::new(),
    });
    start(store, reboot).await;
    wait_until("the flood has started", || {
        sshd.path("bin/units/started").exists()
    })
    .await;
    rack.api_takeover.cancel();
    submit(store, backup_schedule(&sshd)).await;
    let stop = CancellationToken::new();
    let (server, clients) = start_hostile_token(shared, rack.hostile.first().unwrap(), &stop);

    let resize = Request::Resize(Resize {
        only: pooldeck_model::pool::labels::LabelSelector::default(),
        fit: None,
        keep_until: None,
        cause: pooldeck_model::pool::target::ResizeCause::Operator,
        pool: "batch".parse().unwrap(),
        cores: Some("+4".parse().unwrap()),
        memory: None,
        gpus: None,
        add: BTreeSet::new(),
        remove: BTreeSet::new(),
        shrink: false,
        accept_less: false,
        if_blocked: IfBlocked::default(),
    });
    let resize = start(store, resize).await.id();
    let outcome = observe(store, "the resize has ended", |it| {
        it.runs[&resize].outcome.clone()
    });
    assert_eq!(outcome.await, Outcome::Succeeded);
    for limit in [
        "the step's output exceeds the limit of 8 MiB",
        "an entry's header exceeds the limit of 8192 bytes",
        "exceeds the limit of 12 MiB",
    ] {
        let alert = observe(store, limit, |it| {
            let alerts = FleetStatus::new(it.clone(), Timestamp::now()).alerts;
            alerts.into_iter().find(|it| it.message.contains(limit))
        });
        println!("{}", alert.await.message);
    }
    let commands = || {
        Snapshot::read(store)
            .unwrap()
            .command_bytes
            .values()
            .sum::<usize>()
    };
    wait_until("the token has used its budget", || commands() > 900_000).await;
    stop.cancel();
    let statuses: BTreeSet<_> = clients.join_all().await.into_iter().flatten().collect();
    println!("status codes: {statuses:?}");
    assert!(commands() < 2 << 20);
    tokio::task::spawn_blocking(|| drop(server)).await.unwrap();
    let records = store.list(key::RUNS).unwrap();
    let stored: usize = records.values().map(|it| it.value.len()).sum();
    assert!(stored < 100_000, "{stored} bytes of runs");
}

#[test]
fn hostile_pool_neither_exhausts_memory_nor_stops_other_pools() {
    if std::env::var_os(IS_MEASURED).is_none() {
        let name = "hostile_node::hostile_pool_neither_exhausts_memory_nor_stops_other_pools";
        let mut test = Command::new(std::env::current_exe().unwrap());
        test.args(["--exact", name, "--nocapture"]);
        let output = test.env(IS_MEASURED, "1").output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        println!("{text}{}", String::from_utf8_lossy(&output.stderr));
        assert!(output.status.success() && text.contains("peak RSS"));
        return;
    }
    tokio::runtime::Runtime::new().unwrap().block_on(attack());
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let peak = status.lines().find_map(|it| it.strip_prefix("VmHWM:"));
    let kib: u64 = peak.unwrap().trim_end_matches("kB").trim().parse().unwrap();
    println!("peak RSS: {kib} KiB");
    assert!(kib * 1024 < 300_000_000);
}
