//! Validates a requested API endpoint, and builds the steps that make a pool use it.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::Ipv4Net;
use pooldeck_model::{
    Cni, Diagnostic, Endpoint, Facts, HostPort, Pool, PoolName, Role, ServerName,
    pool::endpoint::API_PORT, shell,
};
use serde::{Deserialize, Serialize};

use crate::plan::{
    Action, OnFailure, PlanContext, PlanError, StepId, StepScope, UndoRule, WarningKind,
    addons::addresses,
    builder::StepBuilder,
    command::CommandLine,
    draft::Draft,
    format,
    script::env::{self, Env},
};

/// The endpoint that an operator asks for. The default keeps the current one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize, clap::Args)]
pub struct EndpointRequest {
    /// Serve the API on this unused address in the control planes' subnet, with keepalived and HAProxy
    #[arg(long, value_name = "ADDRESS")]
    pub vip: Option<Ipv4Addr>,
    /// VRRP router ID, if the default is taken in that subnet [default: the last number of the address]
    #[arg(long, value_name = "ID", requires = "vip", value_parser = clap::value_parser!(u8).range(1..))]
    pub vrrp_id: Option<u8>,
    /// Reach the API through your own TCP load balancer
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "vip")]
    pub endpoint: Option<HostPort>,
}

impl EndpointRequest {
    /// Parses a form field: an IPv4 address is a virtual IP, `HOST:PORT` is a load balancer, and an
    /// empty field is the default.
    pub fn from_field(text: &str) -> Result<Self, Diagnostic> {
        if text.is_empty() {
            return Ok(Self::default());
        }
        if let Ok(vip) = text.parse() {
            return Ok(Self {
                vip: Some(vip),
                ..Self::default()
            });
        }

        let endpoint = text.parse().map_err(|_| {
            Diagnostic::invalid_input(
                format!("invalid endpoint `{text}`"),
                "type an unused IPv4 address for a virtual IP, or HOST:PORT of your load balancer",
            )
        })?;
        Ok(Self {
            endpoint: Some(endpoint),
            ..Self::default()
        })
    }

    pub(crate) fn add_options(&self, command: CommandLine) -> CommandLine {
        command
            .option("vip", self.vip)
            .option("vrrp-id", self.vrrp_id)
            .option("endpoint", &self.endpoint)
    }

    /// Returns the endpoint of the pool `name`, which now has `current`.
    ///
    /// # Errors
    /// If another pool or a known host uses the address or router ID. The first step checks for
    /// unknown hosts.
    pub(crate) fn resolve(
        &self,
        context: &PlanContext<'_>,
        name: &PoolName,
        current: &Endpoint,
    ) -> Result<Endpoint, PlanError> {
        let others: Vec<&Pool> = context
            .fleet
            .pools
            .values()
            .filter(|pool| pool.name != *name)
            .collect();

        if let Some(endpoint) = &self.endpoint {
            check_external(endpoint, &others, current)?;
            return Ok(Endpoint::External(endpoint.clone()));
        }
        let Some(address) = self.vip else {
            return Ok(current.clone());
        };

        if let Some(user) = address_user(context, address, &others, current) {
            return Err(PlanError::invalid(
                format!("{address} is in use by {user}"),
                "choose an unused address for `--vip`",
            ));
        }

        // The last octet also keeps the pools of different fleets apart, in a /24.
        let preferred = match current {
            Endpoint::Vip { router_id, .. } => *router_id,
            _ => address.octets()[3].max(1),
        };
        let router_id = self.vrrp_id.unwrap_or_else(|| {
            (preferred..=u8::MAX)
                .chain(1..preferred)
                .find(|id| router_id_user(context, *id, address, &others).is_none())
                .unwrap_or(preferred)
        });

        if let Some(other) = router_id_user(context, router_id, address, &others) {
            return Err(PlanError::invalid(
                format!(
                    "VRRP router ID {router_id} is in use by pool \"{}\"",
                    other.name
                ),
                "choose another `--vrrp-id`, or omit it",
            ));
        }
        Ok(Endpoint::Vip { address, router_id })
    }
}

/// Fails if `endpoint` cannot be the load balancer of a pool that now has `current`.
fn check_external(
    endpoint: &HostPort,
    others: &[&Pool],
    current: &Endpoint,
) -> Result<(), PlanError> {
    if let Some(other) = others
        .iter()
        .find(|pool| pool.api() == *endpoint || is_api_server(pool, endpoint))
    {
        return Err(PlanError::invalid(
            format!("{endpoint} serves the API of pool \"{}\"", other.name),
            "use another host or port",
        ));
    }

    if endpoint
        .host
        .parse()
        .is_ok_and(|address: IpAddr| address.is_unspecified() || address.is_multicast())
    {
        return Err(PlanError::invalid(
            format!("{} is not the address of a host", endpoint.host),
            "use the name or address of your load balancer",
        ));
    }

    if current
        .vip()
        .is_some_and(|vip| vip.to_string() == endpoint.host)
    {
        return Err(PlanError::invalid(
            format!(
                "{} is the pool's virtual IP, which would be removed",
                endpoint.host
            ),
            "use an address that your load balancer already serves",
        ));
    }
    Ok(())
}

/// Names the pool or host whose use of `address` keeps it from being a virtual IP.
fn address_user(
    context: &PlanContext<'_>,
    address: Ipv4Addr,
    others: &[&Pool],
    current: &Endpoint,
) -> Option<String> {
    let owner = others
        .iter()
        .copied()
        .find(|pool| pool.api().host == address.to_string())
        .or_else(|| addresses::owner(context.fleet, address));
    if let Some(pool) = owner {
        return Some(format!("pool \"{}\"", pool.name));
    }

    // One of the pool's own control planes holds its current virtual IP, which is no conflict.
    if current.vip() == Some(address) {
        return None;
    }
    host_with(context, address)
}

/// Returns the pool that uses this VRRP router ID in the subnet of `vip`. An unknown subnet counts as
/// the same one.
fn router_id_user<'a>(
    context: &PlanContext<'_>,
    id: u8,
    vip: Ipv4Addr,
    others: &[&'a Pool],
) -> Option<&'a Pool> {
    others.iter().copied().find(|pool| {
        matches!(pool.endpoint, Endpoint::Vip { router_id, .. } if router_id == id)
            && control_plane_subnets(context, pool)
                .any(|(_, subnet)| subnet.is_none_or(|subnet| subnet.contains(&vip)))
    })
}

/// Returns whether `endpoint` is the kube-apiserver of one of the pool's control planes.
fn is_api_server(pool: &Pool, endpoint: &HostPort) -> bool {
    let mut control_planes = pool.with_role(Role::ControlPlane);
    endpoint.port == API_PORT
        && control_planes.any(|(_, member)| member.address.to_string() == endpoint.host)
}

/// Says why an endpoint is unlikely to be a redundant load balancer.
fn redundancy_warning(pool: &Pool, endpoint: &HostPort) -> Option<String> {
    let host = &endpoint.host;
    if host == "localhost"
        || host
            .parse()
            .is_ok_and(|address: IpAddr| address.is_loopback())
    {
        return Some(format!(
            "{endpoint} works only with a proxy on every node and every client"
        ));
    }

    let (member, _) = pool
        .members
        .iter()
        .find(|(_, member)| member.address.to_string() == *host)?;
    Some(format!(
        "{host} is the address of {member}, so the API fails with that server"
    ))
}

/// Names the server, or the captain's host, that has `address`.
fn host_with(context: &PlanContext<'_>, address: Ipv4Addr) -> Option<String> {
    for server in context.fleet.servers.values() {
        let facts = context.facts(&server.name);
        if server.node_address == Some(address.into())
            || facts.is_some_and(|facts| find_interface(&facts.addresses, address.into()).is_some())
        {
            return Some(server.name.to_string());
        }
    }

    if find_interface(&context.site.networks, address.into()).is_some() {
        return Some("the captain's host".to_owned());
    }
    None
}

/// Returns the entry of `interfaces`, such as `10.0.0.5/24`, that has exactly this address.
fn find_interface(interfaces: &[String], address: IpAddr) -> Option<Ipv4Net> {
    interfaces
        .iter()
        .filter_map(|text| text.parse::<Ipv4Net>().ok())
        .find(|interface| IpAddr::from(interface.addr()) == address)
}

/// Returns the subnet of the interface that has `address`.
pub fn subnet(facts: &Facts, address: IpAddr) -> Option<Ipv4Net> {
    find_interface(&facts.addresses, address).map(|interface| interface.trunc())
}

/// Returns whether a host in `subnet` can hold `vip`.
pub(crate) fn can_hold(subnet: Option<Ipv4Net>, vip: Ipv4Addr) -> bool {
    subnet.is_some_and(|subnet| subnet.network() < vip && vip < subnet.broadcast())
}

/// Returns each control plane with its subnet, if that is known.
pub(crate) fn control_plane_subnets<'a>(
    context: &PlanContext<'a>,
    pool: &'a Pool,
) -> impl Iterator<Item = (&'a ServerName, Option<Ipv4Net>)> + use<'a> {
    let context = *context;
    pool.with_role(Role::ControlPlane)
        .map(move |(name, member)| {
            let facts = context.facts(name);
            (name, facts.and_then(|facts| subnet(facts, member.address)))
        })
}

/// Reports that the control plane `name`, in `subnet`, cannot hold `vip`.
pub(crate) fn outside_subnet(
    vip: Ipv4Addr,
    name: &ServerName,
    subnet: Option<Ipv4Net>,
) -> PlanError {
    let subnet = subnet.map_or_else(|| "unknown".to_owned(), |subnet| subnet.to_string());
    PlanError::invalid(
        format!("{vip} is not a host address in the subnet of {name} ({subnet})"),
        "a virtual IP must be in the subnet of every control plane; across subnets, use `--endpoint`",
    )
}

/// Returns the variables of [`Action::LoadBalancer`]. Without a virtual IP, the step removes it.
pub(crate) fn load_balancer_env(pool: &Pool, name: &ServerName) -> Env {
    let (vip, router_id) = match pool.endpoint {
        Endpoint::Vip { address, router_id } => (address.to_string(), router_id.to_string()),
        _ => Default::default(),
    };
    let mut variables = node_env(pool, name);
    variables.extend(env::env([("VIP", vip), ("ROUTER_ID", router_id)]));
    variables
}

/// Returns the variables that tell a member where the API is.
pub(crate) fn node_env(pool: &Pool, name: &ServerName) -> Env {
    let member = &pool.members[name];
    let mut variables = env::prepare(pool, member);
    variables.extend(env::env([
        ("API", pool.api().to_string()),
        ("NODE_IP", member.address.to_string()),
    ]));
    variables
}

/// Adds a reversible step that sets up the virtual IP on a new control plane, if the pool has one.
/// Returns the dependencies for whatever follows.
pub(crate) fn load_balancer(
    builder: &mut StepBuilder,
    pool: &Pool,
    name: &ServerName,
    needs: &[StepId],
) -> Vec<StepId> {
    if pool.endpoint.vip().is_none() {
        return needs.to_vec();
    }
    let variables = load_balancer_env(pool, name);
    vec![builder.add(Action::LoadBalancer, name, needs, variables)]
}

/// Makes a load-balancer step fail if a host already answers on `vip`.
pub(crate) fn require_unused(builder: &mut StepBuilder, step: StepId, vip: Ipv4Addr) {
    let variables = &mut builder.steps[step.index()].env;
    variables.extend(env::env([("NEW_VIP", vip.to_string())]));
}

/// Updates keepalived and HAProxy on one control plane after another. Never undone.
pub(crate) fn update_load_balancers(
    builder: &mut StepBuilder,
    pool: &Pool,
    needs: &[StepId],
) -> Vec<StepId> {
    let mut needs = needs.to_vec();
    for (name, _) in pool.with_role(Role::ControlPlane) {
        let step = builder.add(
            Action::LoadBalancer,
            name,
            &needs,
            load_balancer_env(pool, name),
        );
        builder.policy(step).undo = UndoRule::Never;
        needs = vec![step];
    }
    needs
}

/// Returns the workers that steps may not or cannot change now.
pub(crate) fn skipped_workers<'a>(
    context: &PlanContext<'_>,
    pool: &'a Pool,
) -> Vec<&'a ServerName> {
    let workers = pool.with_role(Role::Worker).map(|(name, _)| name);
    workers.filter(|name| !context.can_change(name)).collect()
}

/// Points the control planes one by one, then the workers, then the cluster's own objects at the
/// endpoint. Leaves out [`skipped_workers`].
pub(crate) fn update_clients(
    builder: &mut StepBuilder,
    context: &PlanContext<'_>,
    pool: &Pool,
    needs: &[StepId],
) -> Vec<StepId> {
    let mut needs = needs.to_vec();
    for (name, _) in pool.with_role(Role::ControlPlane) {
        let variables = node_env(pool, name);
        needs = vec![builder.add(Action::ConfigureEndpoint, name, &needs, variables)];
    }

    let mut workers = Vec::new();
    for (name, _) in pool.with_role(Role::Worker) {
        if context.can_change(name) {
            let variables = node_env(pool, name);
            workers.push(builder.add(Action::ConfigureEndpoint, name, &needs, variables));
        }
    }

    needs.extend(workers);
    publish(builder, pool, &needs)
}

/// Points the cluster's own objects at the endpoint, once the nodes use it.
pub(crate) fn publish(builder: &mut StepBuilder, pool: &Pool, needs: &[StepId]) -> Vec<StepId> {
    let Some((first, _)) = pool.with_role(Role::ControlPlane).next() else {
        return needs.to_vec();
    };

    let revision = match pool.endpoint {
        // The endpoint's name stays the same when the addresses behind it change.
        Endpoint::Hosts => env::control_plane_addresses(pool),
        _ => pool.api().to_string(),
    };

    let variables = env::env([("API", pool.api().to_string()), ("REVISION", revision)]);
    let publish = builder.add(Action::PublishEndpoint, first, needs, variables);
    builder.policy(publish).scope = StepScope::Pool;
    vec![publish]
}

/// Makes the endpoint lead to exactly the control planes of `pool`, after they have changed.
///
/// A failure undoes nothing, because the new control planes work; `pool set-endpoint` repeats these
/// steps. Returns the dependencies for whatever follows.
pub(crate) fn sync(
    builder: &mut StepBuilder,
    context: &PlanContext<'_>,
    pool: &Pool,
    needs: &[StepId],
) -> Vec<StepId> {
    let first = builder.steps.len();
    let needs = match pool.endpoint {
        Endpoint::Hosts => update_clients(builder, context, pool, needs),
        Endpoint::Vip { .. } => update_load_balancers(builder, pool, needs),
        Endpoint::External(_) | Endpoint::Direct(_) => needs.to_vec(),
    };

    for step in &mut builder.steps[first..] {
        step.policy.on_failure = OnFailure::Stop;
        // Keeps the step from running during a rollback, when its addresses would be wrong.
        step.policy.scope = StepScope::Pool;
    }
    needs
}

/// Adds to the preview what the endpoint of `pool` needs from the operator, and holds the run if a
/// server that the endpoint's steps change is disabled.
pub(crate) fn describe<R>(draft: &mut Draft<R>, context: &PlanContext<'_>, pool: &Pool) {
    let api = pool.api();
    match &pool.endpoint {
        Endpoint::Vip { router_id, .. } => draft.summary.notes.push(format!(
            "keepalived (VRRP router ID {router_id}) and HAProxy serve {api} from the control planes"
        )),
        Endpoint::External(_) => {
            let backends = pool.with_role(Role::ControlPlane);
            let backends = format::list(backends.map(|(_, member)| member.address), usize::MAX);
            draft.summary.cautions.push(format!("your load balancer at {api} must forward TCP to port 6443 of {backends}"));
            if let Some(message) = redundancy_warning(pool, &api) {
                draft.summary.warn(WarningKind::Disruption, &api, message);
            }
        }
        Endpoint::Hosts | Endpoint::Direct(_) => (),
    }

    for step in &draft.steps {
        if matches!(
            step.action,
            Action::LoadBalancer | Action::ConfigureEndpoint
        ) && !draft.policy.joining.contains(&step.target)
        {
            draft.policy.must_be_enabled.insert(step.target.clone());
        }
    }

    if draft
        .steps
        .iter()
        .any(|step| step.action == Action::PublishEndpoint)
    {
        describe_client_update(draft, context, pool);
    }
}

/// Adds to the preview what [`update_clients`] restarts, and the workers that it leaves out.
fn describe_client_update<R>(draft: &mut Draft<R>, context: &PlanContext<'_>, pool: &Pool) {
    let flannel = if pool.cni == Cni::Flannel {
        " and Flannel"
    } else {
        ""
    };
    draft.summary.cautions.push(format!(
        "restarts kube-proxy{flannel} on every node; other pods keep running, but Services may fail briefly"
    ));

    let skipped = skipped_workers(context, pool);
    if !skipped.is_empty() {
        let names = format::list(skipped, usize::MAX);
        let message = format!(
            "skips {names} (disabled, unreachable or in maintenance); run {} later",
            shell!("pooldeck pool set-endpoint {}", pool.name)
        );
        draft.summary.warn(WarningKind::Disruption, &names, message);
    }
}
