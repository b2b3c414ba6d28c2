//! A plan under construction, and the fingerprint that completes it.

use std::collections::BTreeMap;

use pooldeck_model::{Cni, Fleet, PlanId, Pool, ReadyTimeout, Role, ServerName, addon::Capability};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::{
    Action, Confirmation, ExcludedServer, Generations, MemberChange, Plan, PlanContext,
    PlanRequest, PlanSummary, Quorum, RunPolicy, Step, Warning, WarningKind, builder,
    config::{
        repos::{ResolvedRepos, untested},
        reservation::Reservation,
    },
    format,
    procedures::{gates, passing},
    script::env,
    sizing::candidates::Survey,
};

/// A plan without its ID.
pub struct Draft<R> {
    pub request: R,
    pub pool: Option<Pool>,
    pub steps: Vec<Step>,
    pub policy: RunPolicy,
    pub summary: PlanSummary,
    pub next: Option<Box<Plan<R>>>,
    /// Servers on which kubectl may run.
    pub control_planes: Vec<ServerName>,
}

impl<R> Draft<R> {
    pub fn for_pool(request: R, pool: Pool, steps: Vec<Step>) -> Self {
        Self {
            request,
            control_planes: builder::control_planes(&pool),
            pool: Some(pool),
            steps,
            policy: RunPolicy::default(),
            summary: PlanSummary::default(),
            next: None,
        }
    }

    /// Sets capacity and quorum to the current values of `pool`. An operation then overwrites the
    /// figures that it changes.
    pub fn baseline(&mut self, context: &PlanContext<'_>, pool: &Pool) {
        let summary = &mut self.summary;
        summary.before = pool.capacity();
        summary.after = pool.capacity();
        summary.desired = pool.desired.minimum();

        let healthy = context.healthy(pool).into();
        summary.quorum = Quorum {
            before: healthy,
            lowest: healthy,
            after: healthy,
        };
    }

    fn member_changes(
        &self,
        names: &[ServerName],
        reason: impl Fn(&ServerName, Role) -> String,
    ) -> Vec<MemberChange> {
        let Some(pool) = &self.pool else {
            return Vec::new();
        };

        names
            .iter()
            .filter_map(|name| {
                let member = pool.members.get(name)?;
                Some(MemberChange {
                    server: name.clone(),
                    role: member.role,
                    capacity: member.capacity,
                    reason: reason(name, member.role),
                    previous_pool: None,
                })
            })
            .collect()
    }

    /// Records the joining servers and why each was selected.
    pub fn incoming(&mut self, names: &[ServerName], reason: impl Fn(&ServerName, Role) -> String) {
        self.policy.joining = names.iter().cloned().collect();
        self.summary.incoming = self.member_changes(names, reason);
        if !names.is_empty() {
            self.note_rollback("new servers are rolled back on failure or cancellation");
        }
    }

    /// Records the leaving servers and why each was selected.
    pub fn outgoing(&mut self, names: &[ServerName], reason: impl Fn(&ServerName, Role) -> String) {
        self.policy.leaving = names.iter().cloned().collect();
        self.summary.outgoing = self.member_changes(names, reason);
    }

    pub fn note_rollback(&mut self, note: impl Into<String>) {
        self.summary.rollback.push(note.into());
    }

    /// Requires the operator to type `name` to confirm. Repeated calls accumulate their reasons.
    pub fn require_name(&mut self, name: &impl ToString, reason: String) {
        let reason = match &self.summary.confirm {
            Confirmation::Yes => reason,
            Confirmation::TypeName { reason: first, .. } => format!("{first}; {reason}"),
        };
        self.summary.confirm = Confirmation::TypeName {
            name: name.to_string(),
            reason,
        };
    }

    /// Adds notes on the version, repositories, CIDRs and reservations.
    pub fn note_pool(&mut self, context: &PlanContext<'_>, repos: &ResolvedRepos) {
        self.note_repos(context, repos);

        let Some(pool) = &self.pool else { return };
        self.summary.notes.push(format!(
            "pod CIDR {}, service CIDR {}, API endpoint {}",
            pool.pod_cidr,
            pool.service_cidr,
            pool.api()
        ));

        if pool.cni == Cni::Flannel {
            let mut capabilities = pool.addons.values().flat_map(|addon| &addon.provides);
            let mut note = format!("CNI: Flannel (VXLAN, UDP port {})", pool.repos.vxlan_port());
            if pool.repos.flannel_direct_routing {
                note.push_str(
                    " with direct routing within each subnet, which firewalld must trust",
                );
            }
            if !capabilities.any(|capability| *capability == Capability::NetworkPolicy) {
                note.push_str("; NetworkPolicies need the add-on network-policy");
            }
            self.summary.notes.push(note);
        }

        self.allow_node_networks(context);
        self.note_smoke_test();
        self.note_reservations();
    }

    /// Notes how new nodes are tested, and the images that they pull besides those of kubeadm.
    pub fn note_smoke_test(&mut self) {
        let Some(pool) = &self.pool else { return };
        self.summary.notes.push(if self.policy.awaits_cni {
            "nodes stay NotReady and untested until you install a CNI".to_owned()
        } else {
            let images = env::extra_images(pool, false).join(", ");
            format!("new nodes must pass a network smoke test; they also pull {images}")
        });
    }

    /// Opens the firewalls to the nodes' networks, and describes how the joining servers were selected
    /// and how they are set up.
    pub fn describe_joining(
        &mut self,
        context: &PlanContext<'_>,
        survey: &Survey<'_>,
        repos: &ResolvedRepos,
    ) {
        // Load-balancer steps need these networks even if no server joins.
        self.allow_node_networks(context);
        if !self.policy.joining.is_empty() {
            self.note_survey(survey);
            self.note_repos(context, repos);
            self.note_smoke_test();
            self.note_reservations();
        }
    }

    /// Describes what joining servers install. The version and repositories are the first note.
    pub fn note_repos(&mut self, context: &PlanContext<'_>, repos: &ResolvedRepos) {
        const END_OF_LIFE_NOTICE_DAYS: i32 = 90;

        let summary = &mut self.summary;
        let version = &repos.version;
        summary
            .notes
            .insert(0, format!("Kubernetes v{version}; {}", repos.describe()));
        let settings = self.pool.iter().flat_map(|pool| pool.repos.settings());
        summary
            .notes
            .extend(settings.map(|(name, value)| format!("`{name}`: {value}")));

        summary.unknown.extend(untested(version));
        summary.cautions.extend(repos.releases().end_of_life(
            version,
            context.now,
            END_OF_LIFE_NOTICE_DAYS,
        ));
        self.replace_outdated_containerd(context, repos);
    }

    /// Warns about each containerd that is too old, and lets `prepare` replace only those.
    fn replace_outdated_containerd(&mut self, context: &PlanContext<'_>, repos: &ResolvedRepos) {
        let mut outdated: BTreeMap<&str, Vec<&ServerName>> = BTreeMap::new();
        for step in &mut self.steps {
            if matches!(step.action, Action::Prepare | Action::Prewarm)
                && let Some(facts) = context.facts(&step.target)
                && let Some(installed) = repos.outdated_containerd(facts)
            {
                step.env
                    .insert("POOLDECK_REPLACE_CONTAINERD".to_owned(), "1".to_owned());
                outdated.entry(installed).or_default().push(&step.target);
            }
        }

        for (installed, servers) in outdated {
            let subject = format!(
                "containerd {installed} on {}",
                format::list(servers, usize::MAX)
            );
            let minimum = repos.min_containerd();
            let message = format!(
                "replaces {subject} with {minimum} or newer; a rollback does not restore it"
            );
            self.summary
                .warn(WarningKind::Disruption, &subject, message);
        }
    }

    /// Sets and notes the sources that `assets/steps/lib/firewall-lib.sh` admits.
    pub fn allow_node_networks(&mut self, context: &PlanContext<'_>) {
        let Some(pool) = &self.pool else { return };
        self.policy.node_networks = context.node_networks(pool);
        self.summary.notes.push(format!(
            "ufw or firewalld, if active, will allow the API, pod traffic, and other Kubernetes ports from {}",
            format::list(&self.policy.node_networks, usize::MAX)
        ));
    }

    /// Notes the kubelet reservations of joining servers, grouped by size. With many sizes, only
    /// the smallest and largest are listed.
    pub fn note_reservations(&mut self) {
        const MAX_LINES: usize = 4;
        let Some(pool) = &self.pool else { return };

        let mut kinds: BTreeMap<Reservation, Vec<&ServerName>> = BTreeMap::new();
        for change in &self.summary.incoming {
            let reservation = Reservation::of(change.capacity).with_overrides(&pool.repos);
            let names = kinds.entry(reservation).or_default();
            names.push(&change.server);
        }

        let mut lines = Vec::new();
        for (reservation, names) in &kinds {
            let names = format::list(names, 3);
            lines.push(format!("reserved on {names}: {}", reservation.describe()));
        }
        if lines.len() > MAX_LINES {
            let count = lines.len() - 2;
            lines.drain(1..=count);
            lines.push(format!(
                "{count} other server sizes reserve proportional amounts"
            ));
        }
        self.summary.notes.extend(lines);
    }

    /// Records the excluded servers and the number of disabled ones.
    pub fn note_survey(&mut self, survey: &Survey<'_>) {
        let excluded = survey.excluded.iter().map(|exclusion| ExcludedServer {
            server: exclusion.server.clone(),
            reason: exclusion.describe(),
        });
        self.summary.excluded = excluded.collect();
        self.summary
            .excluded
            .sort_by(|a, b| a.server.cmp(&b.server));

        let count = survey.disabled;
        if count > 0 {
            let servers = format::count(count, "server");
            let verb = if count == 1 { "is" } else { "are" };
            self.summary.notes.push(format!(
                "{servers} {verb} disabled (enable with `pooldeck_use: true`)"
            ));
        }
    }

    /// Notes the test of changed members, if the plan has one.
    pub(super) fn note_node_test(&mut self) {
        let Some(pool) = &self.pool else { return };
        if self.steps.iter().any(Step::is_node_test) {
            self.summary.notes.push(format!(
                "each node must pass a test of its system pods, GPUs and network, which uses {}",
                env::smoke_image(&pool.repos)
            ));
        }
    }

    /// Sets the time limit of the steps that wait for pods.
    fn apply_ready_timeout(&mut self, timeout: ReadyTimeout) {
        for step in &mut self.steps {
            if step.action.spec().awaits_pods {
                step.timeout_s = timeout.seconds();
            }
        }

        if self
            .steps
            .iter()
            .any(|step| step.policy.pauses_on_timeout && !step.is_gate())
        {
            self.note_rollback(format!(
                "the run pauses if a new node stalls, or is not Ready after {timeout}"
            ));
        }
    }

    /// Names the previous pool of each joining server, and cautions if a scoped token could then read
    /// what a pool outside its scope left on the disks.
    fn note_previous_pools(&mut self, fleet: &Fleet) {
        let Some(pool) = &self.pool else { return };
        let scopes = fleet.scopes_of(&pool.name);
        for change in &mut self.summary.incoming {
            let Some(previous) = fleet.previous_pools.get(&change.server) else {
                continue;
            };
            change.previous_pool = Some(previous.clone());

            if let Some(scope) = scopes.iter().find(|scope| !scope.covers(previous)) {
                self.summary.cautions.push(format!(
                    "a token for {scope} can read any data that pool {previous} left on the disks of {}",
                    change.server
                ));
            }
        }
    }

    /// Applies the fleet's settings, records the current generations and computes the plan ID.
    pub fn finish(mut self, fleet: &Fleet) -> Plan<R>
    where
        R: PlanRequest,
    {
        // The final check is added first, because it is the step that `keep_passed_state` changes.
        gates::add_final_check(&mut self);
        gates::keep_passed_state(&mut self, fleet);

        passing::describe(&mut self, fleet);
        self.apply_ready_timeout(fleet.settings.ready_timeout);
        self.note_previous_pools(fleet);
        self.summary.fleet = fleet.label();

        let pool = self.pool.as_ref();
        let generations = Generations {
            pool: pool.map_or(0, |pool| pool.generation),
            servers: self
                .steps
                .iter()
                .map(|step| (step.target.clone(), fleet.generation(&step.target)))
                .collect(),
        };

        let stored = pool.and_then(|pool| fleet.pools.get(&pool.name));
        let mut plan = Plan {
            id: PlanId(String::new()),
            request: self.request,
            summary: self.summary,
            steps: self.steps,
            policy: RunPolicy {
                desired_before: stored.map(|pool| pool.desired).unwrap_or_default(),
                adjustment_before: stored.and_then(|pool| pool.adjustment.clone()),
                ..self.policy
            },
            next: self.next,
            generations,
            pool: self.pool,
            control_planes: self.control_planes,
        };
        plan.id = fingerprint(&plan);
        plan
    }
}

/// Length of a plan ID in hex digits.
const ID_DIGITS: usize = 16;

/// Hashes the request, its consequences and the generations it was planned against.
///
/// Starting a run increments the generations, so an ID can be used only once. Values that change on
/// their own, such as ages, are not hashed, and neither is any message.
fn fingerprint(plan: &Plan<impl PlanRequest>) -> PlanId {
    let summary = &plan.summary;
    // Probing an unrelated server can add a network, which must not change the ID.
    let policy = RunPolicy {
        node_networks: Vec::new(),
        ..plan.policy.clone()
    };

    let mut content = json!({
        "request": plan.request,
        "incoming": hashed_fields(&summary.incoming),
        "outgoing": hashed_fields(&summary.outgoing),
        "before": summary.before,
        "after": summary.after,
        "quorum": summary.quorum,
        "warnings": summary.warnings.iter().map(Warning::key).collect::<Vec<_>>(),
        "pods": summary.pods.fingerprint(),
        "typed": summary.confirm != Confirmation::Yes,
        "steps": plan.steps,
        "policy": policy,
        "pool": plan.pool,
        "generations": plan.generations,
    });
    if let Some(next) = &plan.next {
        content["next"] = json!(next.id);
    }

    // serde_json sorts object keys, so the text is canonical.
    let hash = Sha256::digest(content.to_string());
    let digits = hash
        .iter()
        .take(ID_DIGITS / 2)
        .map(|byte| format!("{byte:02x}"));
    PlanId(digits.collect())
}

/// Returns the fields of each member change that are part of the plan ID.
fn hashed_fields(changes: &[MemberChange]) -> Vec<Value> {
    changes
        .iter()
        .map(|change| json!([change.server, change.role, change.capacity]))
        .collect()
}
