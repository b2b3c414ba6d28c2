//! Finds the secrets and names that a support bundle must not reveal.

use std::io;

use pooldeck_captain::services::logs::{KnownSecrets, NameKind, Pseudonyms};
use pooldeck_model::{
    Actor, Repos, Server,
    auth::{credentials::PasswordSource, token::PoolPattern},
};
use pooldeck_state::{
    run::Run,
    store::{
        NOTIFICATIONS_FILE, RECOVERY_KEY_FILE, actor::actor, location::StoreLocation,
        snapshot::Snapshot,
    },
};
use pooldeck_status::FleetStatus;

use super::{Bundle, Settings};
use crate::cli::CliResult;

/// Returns the secrets of the inventory, the pools, the store's local files and the environment.
pub fn secrets(
    settings: &Settings,
    status: Option<&FleetStatus>,
    store: Option<&StoreLocation>,
) -> KnownSecrets {
    let mut secrets = KnownSecrets::default();
    secrets.add_environment();

    for server in &settings.servers {
        secrets.add_server(server);
    }
    for proxmox in &settings.proxmox {
        secrets.add_source(&proxmox.login.token);
    }
    if let Some(status) = status {
        for pool in status.snapshot.fleet.pools.values() {
            secrets.add_sources(&pool.repos);
        }
    }

    if let Some(file) = store.and_then(|store| store.local_file(RECOVERY_KEY_FILE)) {
        secrets.add_source(&PasswordSource::File(file));
    }
    if let Some(file) = store.and_then(|store| store.local_file(NOTIFICATIONS_FILE)) {
        secrets.add_notifications(&file);
    }
    secrets
}

/// Masks the bundle's paths and contents, and returns the legend of the placeholders.
pub fn mask_names(
    bundle: &mut Bundle,
    settings: &Settings,
    status: Option<&FleetStatus>,
) -> CliResult<String> {
    let mut names = Pseudonyms::new().map_err(io::Error::other)?;

    // A name keeps the kind under which it is first added. Servers come first, because a server's
    // name is often its host name too.
    for server in &settings.servers {
        names.add(NameKind::Server, server.name.as_str());
    }
    if let Some(status) = status {
        add_fleet_names(&mut names, status);
        add_credential_names(&mut names, &status.snapshot);
    }
    for server in &settings.servers {
        add_server_names(&mut names, server);
    }
    add_operator(&mut names, &actor());
    for text in bundle.files.values() {
        names.add_url_hosts(text);
    }

    let files = std::mem::take(&mut bundle.files).into_iter();
    bundle.files = files
        .map(|(path, text)| (names.mask(&path), names.mask(&text)))
        .collect();
    Ok(names.legend())
}

/// Adds the pools, servers, hosts and users that the store mentions.
fn add_fleet_names(names: &mut Pseudonyms, status: &FleetStatus) {
    let snapshot = &status.snapshot;

    // Runs also name pools and servers that no longer exist.
    let planned_pools = snapshot
        .runs
        .values()
        .map(Run::plan)
        .filter_map(|plan| plan.pool.as_ref());
    for pool in planned_pools.chain(snapshot.fleet.pools.values()) {
        names.add(NameKind::Pool, pool.name.as_str());
        for member in pool.members.keys() {
            names.add(NameKind::Server, member.as_str());
        }
        names.add_host(&pool.api().host);
        add_source_names(names, &pool.repos);
    }
    for pool in snapshot
        .audit_log
        .values()
        .filter_map(|entry| entry.pool.as_ref())
    {
        names.add(NameKind::Pool, pool.as_str());
    }

    let statuses = snapshot.observed.servers.values();
    for facts in statuses.filter_map(|status| status.facts.as_ref()) {
        names.add_host(&facts.hostname);
    }

    let starters = snapshot.runs.values().map(|run| &run.record.by);
    for actor in starters.chain(snapshot.audit_log.values().map(|entry| &entry.by)) {
        add_operator(names, actor);
    }
    if let Some(lease) = &snapshot.lease {
        add_login(names, lease.holder.split(' ').next().unwrap_or_default());
    }
}

/// Adds the names and scopes of API tokens, and the users of grants, including former ones.
fn add_credential_names(names: &mut Pseudonyms, snapshot: &Snapshot) {
    for token in snapshot.tokens.values() {
        names.add(NameKind::User, token.name.as_str());
        add_scope(names, &token.pools);
    }
    for grant in snapshot.grants.values() {
        names.add(NameKind::User, &grant.user);
    }
    for entry in snapshot.audit_log.values() {
        names.add(NameKind::User, entry.subject.as_deref().unwrap_or_default());
        add_scope(names, &entry.scope);
    }
    for tenancy in snapshot.fleet.tenancies.values() {
        for scope in &tenancy.scopes {
            add_scope(names, scope.patterns());
        }
    }
}

/// Adds `shop` for the pattern `shop-*`.
fn add_scope<'a>(names: &mut Pseudonyms, patterns: impl IntoIterator<Item = &'a PoolPattern>) {
    for pattern in patterns {
        names.add(
            NameKind::Pool,
            pattern.to_string().trim_end_matches(['*', '-']),
        );
    }
}

/// Adds the hosts, users and zone in a server's inventory settings.
fn add_server_names(names: &mut Pseudonyms, server: &Server) {
    names.add_host(server.inventory_name());
    names.add_host(&server.access.host);
    names.add(
        NameKind::User,
        server.access.user.as_deref().unwrap_or_default(),
    );
    names.add(NameKind::Zone, server.zone.as_deref().unwrap_or_default());

    let jump_hosts = server
        .access
        .proxy()
        .and_then(|option| option.public_value());
    for login in jump_hosts.into_iter().flat_map(|hosts| hosts.split(',')) {
        add_login(names, login);
    }

    if let Some(bmc) = &server.bmc {
        names.add_host(url_authority(&bmc.address).unwrap_or_default());
        names.add(NameKind::User, &bmc.credentials.username);
    }
    add_source_names(names, &server.repos);
}

/// Returns the part of `SCHEME://AUTHORITY/PATH` that names the host.
fn url_authority(url: &str) -> Option<&str> {
    url.split('/').nth(2)
}

/// Adds the hosts and users of registries, package repositories, mirrors and the proxy.
fn add_source_names(names: &mut Pseudonyms, repos: &Repos) {
    let images = [
        &repos.images,
        &repos.flannel_image,
        &repos.flannel_cni_plugin_image,
        &repos.smoke_image,
        &repos.drill_image,
    ];
    let registries = images
        .into_iter()
        .flatten()
        .filter_map(|image| image.split('/').next());
    for registry in registries {
        names.add_host(registry);
    }

    let urls = repos
        .packages
        .iter()
        .chain(&repos.containerd_packages)
        .chain(repos.registry_mirrors.values().flatten())
        .chain(repos.proxy.as_ref().map(|proxy| &proxy.url));
    for host in urls.filter_map(|url| url_authority(url)) {
        names.add_host(host);
    }

    let mirrored = repos.registry_mirrors.keys();
    for registry in mirrored.chain(repos.registry_credentials.keys()) {
        names.add_host(registry);
    }

    let no_proxy = repos.proxy.iter().flat_map(|proxy| &proxy.no_proxy);
    for host in no_proxy.flat_map(|hosts| hosts.split(',')) {
        let is_cidr = host.contains('/');
        if !is_cidr {
            names.add_host(host.trim_start_matches(['*', '.']));
        }
    }

    let proxy = repos.proxy.iter().flat_map(|proxy| &proxy.credentials);
    for credentials in proxy.chain(repos.registry_credentials.values()) {
        names.add(NameKind::User, &credentials.username);
    }
}

fn add_operator(names: &mut Pseudonyms, actor: &Actor) {
    match actor {
        Actor::Operator(login) => add_login(names, login),
        Actor::Token(name) => names.add(NameKind::User, name.as_str()),
        Actor::Automation(_) | Actor::Housekeeping(_) => (),
    }
}

/// Adds the parts of `[USER@]HOST`.
fn add_login(names: &mut Pseudonyms, login: &str) {
    let (user, host) = login.rsplit_once('@').unwrap_or(("", login));
    names.add(NameKind::User, user);
    names.add_host(host);
}
