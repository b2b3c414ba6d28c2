//! `pooldeck pool`: lists, shows and changes pools.

use serde_json::{Value, json};

use super::{
    CliContext, CliError, CliExit, CliResult,
    args::{CreateArgs, PoolCommand, ResizeArgs},
    backup, confirm, detail,
    format::or_empty,
    kubeconfig, open, server, submit,
    submit::json as written,
    table::{Align, table},
};
use crate::{
    model::{Capacity, Fleet, Pool, PoolName, plural::count},
    plan::{Create, Destroy, Request, Resize},
    status::format::amount,
    status::{PoolRow, ResourceTotals, Total},
    store::{Commit, record::key, snapshot},
};

pub fn dispatch(ctx: &mut CliContext<'_>, command: &PoolCommand) -> CliResult {
    match command {
        PoolCommand::List => list(ctx),
        PoolCommand::Show { name } => show(ctx, name),
        PoolCommand::Kubeconfig { name } => kubeconfig::kubeconfig(ctx, name),
        PoolCommand::Backup { name, to } => backup::backup(ctx, name, to),
        PoolCommand::Set {
            name,
            env,
            protected,
            unprotected,
        } => set(ctx, name, env.as_deref(), *protected, *unprotected),
        PoolCommand::Create(args) => confirm::request(ctx, &create(args)),
        PoolCommand::Resize(args) => {
            let request = resize(ctx, args)?;
            confirm::request(ctx, &request)
        }
        PoolCommand::Destroy {
            name,
            without_drain,
        } => {
            let request = Destroy {
                pool: name.clone(),
                without_drain: *without_drain,
            };
            confirm::request(ctx, &Request::Destroy(request))
        }
    }
}

fn create(args: &CreateArgs) -> Request {
    Request::Create(Create {
        pool: args.name.clone(),
        desired: Capacity::new(args.cores, args.memory.unwrap_or_default()),
        control_planes: args.control_planes,
        version: args.version.clone(),
        servers: args.server.iter().cloned().collect(),
        pod_cidr: args.pod_cidr,
        service_cidr: args.service_cidr,
        sources: None,
        accept_less: args.accept_less,
    })
}

fn resize(ctx: &mut CliContext<'_>, args: &ResizeArgs) -> Result<Request, CliError> {
    let nothing = args.cores.is_none() && args.memory.is_none();
    if nothing && args.add.is_empty() && args.remove.is_empty() && !owes_routes(ctx, args)? {
        return Err(CliError::Usage(
            "nothing is asked\nhint: give `--cores`, `--memory`, `--add` or `--remove`".to_owned(),
        ));
    }
    Ok(Request::Resize(Resize {
        pool: args.name.clone(),
        cores: args.cores,
        memory: args.memory,
        add: args.add.iter().cloned().collect(),
        remove: args.remove.iter().cloned().collect(),
        shrink: args.shrink,
        accept_less: args.accept_less,
        if_blocked: args.if_blocked.into(),
    }))
}

fn owes_routes(ctx: &mut CliContext<'_>, args: &ResizeArgs) -> Result<bool, CliError> {
    let status = open::world(ctx)?;
    let pool = status.snapshot.fleet.pools.get(&args.name);
    Ok(pool.is_some_and(|pool| pool.members.values().any(|it| it.stale_routes.is_some())))
}

fn list(ctx: &mut CliContext<'_>) -> CliResult {
    let status = open::world(ctx)?;
    if ctx.json() {
        let pools: Vec<Value> = status.pools.iter().map(row_document).collect();
        let spare: Vec<Value> = status.spares().map(server::row_document).collect();
        ctx.print_json(&json!({ "pools": pools, "spare": spare }))?;
        return Ok(CliExit::Success);
    }
    let mut rows: Vec<[String; 13]> = status.pools.iter().map(cells).collect();
    let spare: Vec<_> = status.spares().map(|row| row.name.clone()).collect();
    let hw = status.capacity(&spare);
    let unseen = status.unknown_count();
    let servers = count(spare.len(), "server");
    let (servers, at_least) = match unseen {
        0 => (servers, ""),
        _ => (format!("{servers}, {unseen} unknown"), "≥"),
    };
    let sum = |number: String| match spare.len() {
        0 if unseen > 0 => "-".to_owned(),
        _ => format!("{at_least}{number}"),
    };
    rows.push(std::array::from_fn(|column| match column {
        0 => "spare".to_owned(),
        2 => servers.clone(),
        8 => sum(hw.cores.to_string()),
        12 => sum(gib(hw.memory.0)),
        _ => String::new(),
    }));
    let right = |name| (name, Align::Right);
    let left = |name| (name, Align::Left);
    let heading = [
        left("POOL"),
        left("ENV"),
        left("STATE"),
        right("CTRL"),
        right("WORK"),
        right("CPU used"),
        right("req"),
        right("max"),
        right("hw"),
        right("GiB used"),
        right("req"),
        right("max"),
        right("hw"),
    ];
    ctx.print_all(table(heading, &rows))
}

fn cells(row: &PoolRow) -> [String; 13] {
    let up = |up: Option<usize>, all: usize| match up {
        Some(up) => format!("{up}/{all}"),
        None => format!("-/{all}"),
    };
    let four = |four: &ResourceTotals, text: fn(u64) -> String| {
        [four.used, four.requested, four.allocatable, four.capacity]
            .map(|figure| or_empty(figure.map(|figure| shown(figure, text))))
    };
    let [cpu_used, cpu_req, cpu_max, cpu_hw] = four(&row.cpus, cpus);
    let [used, req, max, hw] = four(&row.memory, gib);
    [
        row.name.to_string(),
        or_empty(row.env.as_ref()),
        row.state.to_string(),
        up(row.control_planes_ready, row.control_planes),
        up(row.workers_ready, row.workers),
        cpu_used,
        cpu_req,
        cpu_max,
        cpu_hw,
        used,
        req,
        max,
        hw,
    ]
}

fn shown(figure: Total, text: fn(u64) -> String) -> String {
    let least = if figure.partial { "≥" } else { "" };
    format!("{least}{}", text(figure.value))
}

fn cpus(millicores: u64) -> String {
    amount(millicores, 1000)
}

fn gib(bytes: u64) -> String {
    amount(bytes, 1 << 30)
}

fn row_document(row: &PoolRow) -> Value {
    let value = |figure: Option<Total>| figure.map(|figure| figure.value);
    let four = |four: &ResourceTotals, unit: &str| {
        json!({
            format!("used_{unit}"): value(four.used),
            format!("req_{unit}"): value(four.requested),
            format!("max_{unit}"): value(four.allocatable),
            format!("hw_{unit}"): value(four.capacity),
        })
    };
    json!({
        "name": row.name,
        "env": row.env,
        "state": row.state.label(),
        "control_planes": { "ready": row.control_planes_ready, "all": row.control_planes },
        "workers": { "ready": row.workers_ready, "all": row.workers },
        "cpu": four(&row.cpus, "millicores"),
        "memory": four(&row.memory, "bytes"),
        "backup": detail::backup_document(&row.backup),
    })
}

fn show(ctx: &mut CliContext<'_>, name: &PoolName) -> CliResult {
    let status = open::world(ctx)?;
    let pool = find(&status.snapshot.fleet, name)?;
    let members: Vec<_> = status
        .servers
        .iter()
        .filter(|row| row.pool.as_ref() == Some(name))
        .collect();
    if ctx.json() {
        let mut value = status.pool(name).map(row_document).unwrap_or_default();
        value["asked"] = super::json::asked(pool.desired);
        value["version"] = json!(pool.version);
        value["pod_cidr"] = json!(pool.pod_cidr);
        value["service_cidr"] = json!(pool.service_cidr);
        value["endpoint"] = json!(pool.endpoint());
        value["protected"] = json!(pool.protected);
        value["servers"] = members
            .iter()
            .map(|row| server::row_document(row))
            .collect();
        detail::pool_document(&mut value, &status, pool);
        ctx.print_json(&value)?;
        return Ok(CliExit::Success);
    }
    let state = status.pool(name).map_or("unknown", |row| row.state.label());
    let env = or_empty(pool.env.as_ref().map(|env| format!("  {env}")));
    ctx.print(format!("{name}{env}  {state}"))?;
    let hw = pool.capacity();
    ctx.print_all([
        format!("  asked       {}", pool.desired.format_desired()),
        format!("  hw          {}, {}", hw.cpus(), hw.memory),
        format!(
            "  CPUs        {}",
            numbers(status.pool(name).map(|row| &row.cpus), cpus)
        ),
        format!(
            "  GiB         {}",
            numbers(status.pool(name).map(|row| &row.memory), gib)
        ),
        format!("  version     {}", pool.version),
        format!("  endpoint    {}:6443", pool.endpoint()),
        format!("  pods        {}", pool.pod_cidr),
        format!("  services    {}", pool.service_cidr),
        format!(
            "  protected   {}",
            if pool.protected { "yes" } else { "no" }
        ),
        String::new(),
    ])?;
    server::rows(ctx, members.into_iter())?;
    let now = ctx.now();
    ctx.print_all(detail::pool_lines(&status, pool, now))
}

fn numbers(four: Option<&ResourceTotals>, text: fn(u64) -> String) -> String {
    let ResourceTotals {
        used,
        requested: req,
        allocatable: max,
        capacity: hw,
    } = four.copied().unwrap_or_default();
    let part = |(word, figure): (&str, Option<Total>)| {
        let number = figure.map_or_else(|| "-".to_owned(), |figure| shown(figure, text));
        format!("{word} {number}")
    };
    [("used", used), ("req", req), ("max", max), ("hw", hw)]
        .map(part)
        .join("   ")
}

pub fn find<'f>(fleet: &'f Fleet, name: &PoolName) -> Result<&'f Pool, CliError> {
    fleet.pools.get(name).ok_or_else(|| not_found(name))
}

pub(super) fn not_found(name: &PoolName) -> CliError {
    CliError::Failed(format!(
        "there is no pool `{name}`\nhint: `pooldeck pool list` shows every pool"
    ))
}

pub(super) fn set(
    ctx: &mut CliContext<'_>,
    name: &PoolName,
    env: Option<&str>,
    protected: bool,
    unprotected: bool,
) -> CliResult {
    ctx.may_act()?;
    if env.is_none() && !protected && !unprotected {
        return Err(CliError::Usage(
            "nothing is asked\nhint: give `--env`, `--protected` or `--unprotected`".to_owned(),
        ));
    }
    let opened = open::store(ctx)?;
    let key = key::pool(name);
    let stored = opened.store.get(&key)?.ok_or_else(|| not_found(name))?;
    let mut pool: Pool = snapshot::decode(&key, &stored.value)?;
    if unprotected && pool.protected {
        confirm::name(
            ctx,
            name.as_str(),
            "a key press is enough from then on to take less than a quarter of it away",
        )?;
    }
    if let Some(env) = env {
        validate_tag(env)?;
        pool.env = (!env.is_empty()).then(|| env.to_owned());
    }
    pool.protected = (pool.protected || protected) && !unprotected;
    let mut commit = Commit::default();
    commit.reads.insert(key.clone(), stored.revision);
    commit.writes.insert(key, Some(written(&pool)?));
    let env = pool.env.as_deref().unwrap_or("no tag");
    let word = if pool.protected {
        "protected"
    } else {
        "not protected"
    };
    let what = format!("set {name}: {env}, {word}");
    submit::audit(&mut commit, ctx.now(), &what)?;
    opened.store.commit(&commit)?;
    ctx.done(format!("{name}: {env}, {word}"))
}

fn validate_tag(env: &str) -> Result<(), CliError> {
    const LONGEST: usize = 16;
    let is_word = |c: char| c.is_alphanumeric() || matches!(c, '-' | '_' | '.');
    if env.chars().count() <= LONGEST && env.chars().all(is_word) {
        return Ok(());
    }
    Err(CliError::Usage(format!(
        "`{}` is no tag\nhint: one word of up to {LONGEST} letters, digits, `-`, `_` and `.`, such as `PROD`",
        env.escape_debug()
    )))
}
