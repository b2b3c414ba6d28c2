//! `pooldeck token`: creates and lists tokens for the HTTP API.

use clap::{Args, Subcommand, value_parser};
use jiff::SignedDuration;
use pooldeck_model::{
    Bytes, Capacity, Fleet, PoolName,
    auth::{
        quota::{Quota, QuotaUsage},
        tenancy::Scope,
        token::{PoolPattern, Token, TokenRole},
    },
    name::TokenName,
    pool::automation::parse_duration,
};
use pooldeck_state::store::{command::CommandKind, host};
use pooldeck_status::format::local_time;

use super::{
    CliContext, CliError, CliResult,
    args::example,
    flags, session,
    table::{field, left_aligned, table},
};
use crate::json::{NewTokenJson, QuotaJson, TokenJson, TokenListJson};

const MAX_TTL: SignedDuration = SignedDuration::from_hours(24 * 3650);

/// How many of the pools in a token's scope are named.
const MAX_LISTED_POOLS: usize = 5;

#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Create a token and print its secret, which cannot be shown again
    ///
    /// A quota belongs to the scope, and applies to changes by tokens, operators and the captain's automation. A new token for the same scope keeps that quota, unless it sets another or passes --no-quota.
    #[command(args = [flags::plan_only(), flags::output()])]
    #[command(after_help = example("token create shop --role operator --pool shop --quota-cores 64"))]
    Create(CreateTokenArgs),
    /// List tokens with their scope, quota and expiry, and the quotas of revoked ones
    #[command(arg = flags::output(), after_help = example("token list"))]
    List,
}

#[derive(Debug, Args)]
pub struct CreateTokenArgs {
    /// Name of the person, team or program, as shown in the audit log
    name: TokenName,
    /// What the token may do
    #[arg(long)]
    role: TokenRole,
    /// Pool name, or a prefix such as 'shop-*' (repeatable) [default: the whole fleet]
    #[arg(long, value_name = "PATTERN")]
    pool: Vec<PoolPattern>,
    /// Most cores that these pools may have in total, including control planes
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..))]
    quota_cores: Option<u32>,
    /// Most memory that these pools may have in total, such as 256GiB
    #[arg(long, value_name = "SIZE")]
    quota_memory: Option<Bytes>,
    /// Most GPUs that these pools may have in total [default: none, if there is another quota]
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..))]
    quota_gpus: Option<u32>,
    /// Let these pools take, and so restrict, any number of spares; ends the quota that their scope has
    #[arg(long, conflicts_with_all = ["quota_cores", "quota_memory", "quota_gpus"])]
    no_quota: bool,
    /// IPv4 range for the virtual IPs, load-balancer addresses and large CIDRs of these pools (repeatable)
    #[arg(long = "network", value_name = "CIDR")]
    networks: Vec<ipnet::Ipv4Net>,
    /// Time until the token expires
    #[arg(long, value_name = "DURATION", default_value = "90d", value_parser = parse_duration)]
    ttl: SignedDuration,
}

pub fn dispatch(ctx: &mut CliContext<'_>, command: &TokenCommand) -> CliResult {
    match command {
        TokenCommand::Create(args) => create(ctx, args),
        TokenCommand::List => list(ctx),
    }
}

/// Creates a token and prints its secret. The store receives only the secret's digest.
fn create(ctx: &mut CliContext<'_>, args: &CreateTokenArgs) -> CliResult {
    if !args.ttl.is_positive() || args.ttl > MAX_TTL {
        return Err(CliError::usage(
            "`--ttl` is out of range",
            "use 1s to 3650d",
        ));
    }
    // A quota of zero is how a token records that there is none.
    if args.quota_memory == Some(Bytes(0)) {
        let hint = "omit it for unlimited memory";
        return Err(CliError::usage("`--quota-memory` must not be 0", hint));
    }

    let secret = Token::secret(&args.name, host::random()?);
    let mut token = Token {
        name: args.name.clone(),
        role: args.role,
        pools: args.pool.clone(),
        quota: Capacity::new(
            args.quota_cores.unwrap_or_default(),
            args.quota_memory.unwrap_or_default(),
        )
        .with_gpus(args.quota_gpus.unwrap_or_default()),
        networks: args.networks.clone(),
        created: ctx.now(),
        expires: ctx.now() + args.ttl,
        sha256: Token::digest(&secret),
    };

    token.validate().map_err(CliError::Usage)?;

    let opened = session::open(ctx)?;
    let mut fleet = opened.snapshot()?.fleet;
    let previous = fleet.quota_of_token(&token).cloned();
    if Scope::of(&token).is_some() && Quota::set_by(&token).is_none() && !args.no_quota {
        let Some(previous) = &previous else {
            return Err(CliError::usage(
                "a scoped operator token needs a quota, because every server that it takes is restricted to its pools",
                "pass `--quota-cores` or `--quota-memory`, or `--no-quota` to let it take every spare",
            ));
        };
        token.quota = previous.limit;
    }

    let secret = if ctx.flags.plan_only {
        None
    } else {
        ctx.require_writable()?;
        session::submit(ctx, &opened, CommandKind::CreateToken(token.clone()))?;
        Some(secret)
    };

    // The output describes the fleet with the new token, also for `--plan-only`.
    if let Some(scope) = Scope::of(&token) {
        match Quota::set_by(&token) {
            Some(quota) => fleet.quotas.insert(scope.id(), quota),
            None => fleet.quotas.remove(&scope.id()),
        };
    }

    if ctx.flags.json {
        let token = TokenJson::new(&token, &fleet);
        return ctx.print_json(&NewTokenJson { token, secret });
    }
    let lines = describe(&token, &fleet, previous.as_ref());
    let Some(secret) = secret else {
        return ctx.print_all(lines);
    };

    // Only the secret goes to stdout, so that a script can capture it.
    ctx.note_all(lines)?;
    ctx.note("store the secret now; it cannot be shown again")?;
    ctx.print_all([secret])
}

/// Formats a token's settings, and what they allow its holder to do. `previous` is the quota that
/// its scope had before.
fn describe(token: &Token, fleet: &Fleet, previous: Option<&Quota>) -> Vec<String> {
    let pools = fleet.pools.keys().map(PoolName::as_str);
    let existing: Vec<&str> = pools.filter(|pool| token.covers(pool)).collect();
    let existing = match &existing[..] {
        [] => "none".to_owned(),
        names => format!(
            "{} ({})",
            pooldeck_planner::plan::format::list(names, MAX_LISTED_POOLS),
            format_used(fleet.usage_of_token(token))
        ),
    };

    let mut limit = Quota::format_limit(fleet.quota_of_token(token));
    if previous.is_some_and(|previous| previous.limit != token.quota) {
        let old = Quota::format_limit(previous);
        limit = format!("{limit}, instead of {old}, for every token with this scope");
    }

    let mut lines = vec![
        field("Token", &token.name),
        field("Role", token.role),
        field("Scope", token.scope()),
        field("Matches", existing),
        field("Quota", limit),
        field("Expires", local_time(token.expires)),
    ];
    if !token.networks.is_empty() {
        lines.push(field(
            "Networks",
            pooldeck_planner::plan::format::list(&token.networks, usize::MAX),
        ));
    }

    if token.role >= TokenRole::Operator {
        let text = "cluster-admin in these pools, and therefore root on their servers";
        lines.push(field("Can become", text));
    }
    if Scope::of(token).is_some() {
        let text = "those servers can then join only pools in this scope, until `server release`";
        lines.push(field("Restricts", text));
    }
    lines
}

/// Formats the cores and memory that count against a quota.
fn format_used(used: Capacity) -> String {
    format!("{}, {}", used.cpus(), used.memory)
}

fn list(ctx: &mut CliContext<'_>) -> CliResult {
    let snapshot = session::open(ctx)?.snapshot()?;
    let tokens = snapshot.tokens.values();
    let fleet = &snapshot.fleet;
    let now = ctx.now();
    if ctx.flags.json {
        let tokens = tokens.map(|token| TokenJson::new(token, fleet)).collect();
        let quotas = fleet.quotas.values();
        let quotas = quotas.map(|quota| QuotaJson::new(quota, fleet)).collect();
        return ctx.print_json(&TokenListJson { tokens, quotas });
    }

    let rows = tokens.map(|token| {
        let expires = if token.expires <= now {
            "expired".to_owned()
        } else {
            local_time(token.expires)
        };
        [
            token.name.to_string(),
            token.role.to_string(),
            token.scope(),
            Quota::format_limit(fleet.quota_of_token(token)),
            format_used(fleet.usage_of_token(token)),
            expires,
        ]
    });
    let mut rows: Vec<_> = rows.collect();
    for quota in fleet.quotas.values() {
        if quota.revoked {
            rows.push([
                "(revoked)".to_owned(),
                "-".to_owned(),
                quota.scope.to_string(),
                Quota::format_limit(Some(quota)),
                format_used(QuotaUsage::new(quota, fleet).used()),
                "with the last `server release`".to_owned(),
            ]);
        }
    }

    let heading = left_aligned(["NAME", "ROLE", "POOLS", "QUOTA", "USED", "EXPIRES"]);
    ctx.print_all(table(heading, &rows))
}
