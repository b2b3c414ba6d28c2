
use std::net::IpAddr;

use super::{Action, MembershipChange, StepBuilder, Env, StepId, env};
use crate::fleet::{Member, Role, ServerName};

/// Prepares all new servers in parallel and joins them. Returns the last step of each.
///
/// Control planes join one at a time, because etcd allows only one learner.
pub(super) fn join_servers(builder: &mut StepBuilder, change: &MembershipChange<'_>) -> Vec<StepId> {
    let mut ready = Vec::new();
    let mut etcd: Vec<IpAddr> = Vec::new();
    // Workers wait until etcd membership is stable: a failed election would fail all their joins.
    let mut gate = Vec::new();
    for (name, member) in joining(change, Role::ControlPlane) {
        let mut needs = prepare(builder, change, name, member);
        needs.extend(ready.last());
        etcd.push(member.address);
        let others = if etcd.len() > 1 { &etcd[..] } else { &[] };
        let (action, env) = match others {
            [] => (
                Action::Init,
                env::init(change.pool, name, member, change.repos),
            ),
            _ => (Action::Join, env::join(name, member, others)),
        };
        let joined = builder.add(action, name, &needs, env);
        let node_ready = builder.add(
            Action::AwaitReady,
            name,
            &[joined],
            await_env(change, name, member, others),
        );
        gate = vec![if others.is_empty() { joined } else { node_ready }];
        ready.push(node_ready);
    }
    for (name, member) in joining(change, Role::Worker) {
        let mut needs = prepare(builder, change, name, member);
        needs.extend(&gate);
        let join = builder.add(Action::Join, name, &needs, env::join(name, member, &[]));
        ready.push(builder.add(
            Action::AwaitReady,
            name,
            &[join],
            await_env(change, name, member, &[]),
        ));
    }
    ready
}

fn joining<'a>(
    change: &MembershipChange<'a>,
    role: Role,
) -> impl Iterator<Item = (&'a ServerName, &'a Member)> + use<'a> {
    let members = &change.pool.members;
    let all = change.incoming.iter();
    all.filter_map(|name| Some((name, members.get(name)?)))
        .filter(move |(_, member)| member.role == role)
}

fn prepare(
    builder: &mut StepBuilder,
    change: &MembershipChange<'_>,
    name: &ServerName,
    member: &Member,
) -> Vec<StepId> {
    let pool = change.pool;
    builder.chain(
        name,
        &[],
        [
            (Action::Claim, Env::new()),
            (
                Action::Preflight,
                env::preflight(member, pool, change.repos),
            ),
            (Action::Prepare, env::prepare(pool, member, change.repos)),
            (Action::Network, Env::new()),
        ],
    )
}

fn await_env(change: &MembershipChange<'_>, name: &ServerName, member: &Member, etcd: &[IpAddr]) -> Env {
    let server = change.fleet.servers.get(name);
    let mut env = env::await_ready(change.pool, name, member, server);
    env.extend(env::etcd_members(etcd));
    env
}
