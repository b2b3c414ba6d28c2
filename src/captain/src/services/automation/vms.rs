//! Creates a VM when no spare fits. It becomes a spare, which a later scan adds to the pool.

use jiff::SignedDuration;
use pooldeck_model::{
    Automation, Bytes, Capacity, Pool, ServerName, hint,
    host::vm::{Vm, VmPhase, VmRequest},
    shell, suggest,
};
use pooldeck_planner::plan::format;
use pooldeck_state::store::decision::{AutomaticChange, DecisionState, Verdict};

use super::scan::{FAILURE_BACKOFF, Scan};

/// How long a newly ready VM has to become a spare, which takes a first probe and preflight.
const PROBE_WAIT: SignedDuration = SignedDuration::from_mins(1);

/// Maximum number of times that the retry backoff doubles, once for each further failed VM.
const MAX_DOUBLINGS: usize = 4;

/// A low estimate of the share of a VM's memory that its kernel reports.
const REPORTED_MEMORY_PERCENT: u64 = 95;

/// The VM that automation would create.
pub(super) struct NewVm {
    pub name: ServerName,
    /// Its size in Proxmox.
    pub nominal: Capacity,
    /// A low estimate of what its kernel reports.
    pub capacity: Capacity,
    /// How many automatic VMs the fleet may have.
    limit: usize,
}

impl NewVm {
    /// Returns the VM that automation would create, or `None` if Proxmox is not configured,
    /// `max_automatic_vms` is 0, or the pool has a selector, which a new VM might not match.
    pub fn allowed(scan: &Scan<'_>, pool: &Pool) -> Option<Self> {
        let settings = scan.snapshot.proxmox().ok()?;
        if settings.max_automatic_vms == 0 || !pool.scheduling.selector.is_empty() {
            return None;
        }

        let nominal = settings.size.capacity();
        let reported_memory = Bytes(nominal.memory.0 / 100 * REPORTED_MEMORY_PERCENT);
        Some(Self {
            name: scan.snapshot.next_vm_name(),
            nominal,
            capacity: Capacity::new(nominal.cores, reported_memory),
            limit: settings.max_automatic_vms as usize,
        })
    }

    /// Returns how many VMs provide the `missing` installed capacity, and at least one.
    pub fn count_for(&self, missing: Capacity) -> usize {
        let by_cores = u64::from(missing.cores.div_ceil(self.capacity.cores.max(1)));
        let by_memory = missing.memory.0.div_ceil(self.nominal.memory.0.max(1));
        usize::try_from(by_cores.max(by_memory).max(1)).unwrap_or(usize::MAX)
    }

    /// Decides whether to create the next of the `needed` VMs that would resolve `shortage`.
    /// Without `is_auto`, the creation is only proposed.
    pub fn decide(
        &self,
        scan: &Scan<'_>,
        pool: &Pool,
        automation: Automation,
        is_auto: bool,
        needed: usize,
        shortage: &str,
    ) -> Verdict {
        let snapshot = scan.snapshot;
        if let Some(verdict) = await_last_vm(scan, pool, automation, shortage) {
            return verdict;
        }

        // All the needed VMs must fit the limit, because fewer would not resolve the shortage.
        let automatic = || snapshot.vms.values().filter(|vm| vm.is_automatic());
        if automatic().count().saturating_add(needed) > self.limit {
            return Verdict::blocked(
                format!(
                    "{shortage}; {} would exceed the limit of {}",
                    format::count(needed, "more VM"),
                    self.limit
                ),
                "raise `max_automatic_vms`, or delete unused VMs; see `pooldeck vm list`",
            );
        }

        // Back off exponentially after failed creations. A proposal is not delayed.
        let failed: Vec<&Vm> = automatic()
            .filter(|vm| vm.phase == VmPhase::Failed)
            .collect();
        if let Some(last) = failed.iter().max_by_key(|vm| vm.since) {
            let backoff = FAILURE_BACKOFF * (1 << (failed.len() - 1).min(MAX_DOUBLINGS));
            if is_auto && scan.is_within(last.since, backoff) {
                let name = &last.spec.name;
                let reason = format!("{shortage}; creating {name} failed; trying again");
                return Verdict::waiting(reason, Some(last.since + backoff));
            }
        }

        let request = VmRequest::for_pool(&pool.name);
        if let Err(error) = snapshot.plan_vm(&request) {
            return Verdict::blocked(
                format!("{shortage}; cannot create a VM: {}", error.summary()),
                error
                    .hint
                    .clone()
                    .unwrap_or_else(|| "see `pooldeck vm list`".into()),
            );
        }

        let acting = Verdict::acting(
            format!(
                "{shortage}: create a VM with {}",
                format::size(self.nominal)
            ),
            AutomaticChange::CreateVm(Box::new(request)),
        );
        if is_auto {
            return acting;
        }
        Verdict {
            state: DecisionState::Proposed,
            hint: Some(hint!("review it with {}", suggest!("vm create"))),
            ..acting
        }
    }
}

/// Returns a waiting verdict while a VM for this pool, or one that an operator requested, is about
/// to become a spare. Returns a blocked verdict if an automatic VM has not become one within
/// [`PROBE_WAIT`], and `None` if no VM is in the way.
fn await_last_vm(
    scan: &Scan<'_>,
    pool: &Pool,
    automation: Automation,
    shortage: &str,
) -> Option<Verdict> {
    let snapshot = scan.snapshot;
    let spares = scan.spares(pool, automation);

    for (name, vm) in &snapshot.vms {
        if vm.pool.as_ref().is_some_and(|owner| *owner != pool.name) {
            continue;
        }

        // The VM is ready and no run has used it, but it is not a spare for this pool.
        let is_unusable = vm.phase == VmPhase::Ready
            && snapshot.fleet.generation(name) == 0
            && !scan.held.contains_key(name)
            && spares.iter().all(|spare| spare.name() != name);
        if vm.is_being_created() || (is_unusable && scan.is_within(vm.since, PROBE_WAIT)) {
            return Some(Verdict::waiting(
                format!("{shortage}; waiting for VM {name}"),
                None,
            ));
        }

        // The next clone of the template would be no better.
        if is_unusable && vm.is_automatic() {
            return Some(Verdict::blocked(
                format!("{shortage}; the new VM {name} cannot join the pool"),
                format!(
                    "see {}; fix it, or delete it",
                    shell!("pooldeck server show {}", name)
                ),
            ));
        }
    }
    None
}
