
use std::collections::BTreeMap;

use super::{AffectedPod, PoolLoad, PodImpact};
use crate::{fleet::pods::Resources, plan::words::count};

impl PodImpact {
    /// Describes permanent losses, naming at most `limit` pods of each kind.
        pub fn lost(&self, limit: usize) -> Vec<String> {
        let [volumes_lost, data_lost, unmanaged] = self.by_loss();
        let (idle, volumes_lost): (Vec<_>, Vec<_>) =
            volumes_lost.into_iter().partition(|it| it.pod.is_unused_volume());
        let pods = |all: &[&AffectedPod]| count(all.len(), "pod");
        let mut lines = Vec::new();
        if !volumes_lost.is_empty() {
            let (pods, names) = (pods(&volumes_lost), names(&volumes_lost, limit));
            lines.push(if self.temporary {
                format!(
                    "service of {pods} until the server returns with its PersistentVolumes: {names}"
                )
            } else {
                format!("PersistentVolumes of {pods}, which cannot start without them: {names}")
            });
        }
        if !idle.is_empty() && !self.temporary {
            let volumes = count(idle.len(), "PersistentVolume");
            let names = names(&idle, limit);
            lines.push(format!("{volumes} that no pod uses now: {names}"));
        }
        if !data_lost.is_empty() {
            let names = names(&data_lost, limit);
            lines.push(format!("local data of {}: {names}", pods(&data_lost)));
        }
        if !unmanaged.is_empty() {
            let names = names(&unmanaged, limit);
            lines.push(format!("{} that nothing brings back: {names}", pods(&unmanaged)));
        }
        lines
    }

    /// Groups pods into those that lose a local PersistentVolume, lose other local data, or have no
    /// controller.
    ///
    /// A pod whose volume is lost permanently appears only in the first group.
    fn by_loss(&self) -> [Vec<&AffectedPod>; 3] {
        let owned = |it: &&AffectedPod| it.pod.owner.is_some();
        let volumes_lost = |it: &&AffectedPod| {
            let waits = self.temporary && it.pod.is_unused_volume();
            it.pod.local_volume && (owned(it) || !self.temporary) && !waits
        };
        let other = |it: &&AffectedPod| !it.pod.local_volume || self.temporary;
        let others = || self.losing().filter(other);
        [
            self.losing().filter(volumes_lost).collect(),
            others().filter(|it| owned(it) && it.pod.local_data).collect(),
            others().filter(|it| !owned(it)).collect(),
        ]
    }

    /// Describes blocked evictions, naming at most `limit` pods per budget.
        pub fn blocked(&self, limit: usize) -> Vec<String> {
        let mut by_budget: BTreeMap<&[String], Vec<&AffectedPod>> = BTreeMap::new();
        for it in self.protected() {
            by_budget.entry(&it.pod.blocked_by).or_default().push(it);
        }
        let line = |(budgets, pods): (&[String], Vec<&AffectedPod>)| {
            let names = names(&pods, limit);
            match budgets {
                [budget] => format!("{names}: the disruption budget {budget} allows none now"),
                more => format!(
                    "{names}: Kubernetes evicts no pod of two disruption budgets ({})",
                    more.join(", ")
                ),
            }
        };
        let mut lines: Vec<String> = by_budget.into_iter().map(line).collect();
        if !lines.is_empty() && !self.if_blocked.is_empty() {
            lines.push(self.if_blocked.clone());
        }
        lines
    }

    /// Describes whether the evicted pods fit elsewhere. `None` if unknown or if no pod moves.
        pub fn moves(&self) -> Option<String> {
        let rescheduling = self.rescheduling.as_ref().filter(|rescheduling| rescheduling.pods > 0)?;
        let pods = count(rescheduling.pods as usize, "pod");
        let free = size(rescheduling.free);
        Some(match rescheduling.pending {
            0 if rescheduling.pods == 1 => {
                format!("1 pod finds room by CPU and memory; largest free block after: {free}")
            }
            0 => {
                format!("{pods}, all find room by CPU and memory; largest free block after: {free}")
            }
            pending => format!(
                "{pending} of {pods} will wait for room, the largest asks for {}; largest free block after: {free}",
                size(rescheduling.largest_pending)
            ),
        })
    }

    /// Returns `[before, after, resource]`: requests as a share of allocatable, for the scarcer of
    /// CPU and memory.
        pub fn requested(&self) -> Option<[String; 3]> {
        let rescheduling = self.rescheduling.as_ref()?;
        let (before, after) = (rescheduling.before.percent(), rescheduling.after.percent());
        let (before, after, what) = if after.0 >= after.1 {
            (before.0, after.0, "of CPUs")
        } else {
            (before.1, after.1, "of memory")
        };
        let format_load = |load: &PoolLoad, percent: u64| {
            if load.allocatable == Resources::default() {
                return "no room".to_owned();
            }
            format!("{percent} %")
        };
        let (before, after) = (format_load(&rescheduling.before, before), format_load(&rescheduling.after, after));
        Some([before, after, what.to_owned()])
    }

    /// Returns `[before, after, shortfall]`: whether all pods would still fit if the largest worker
    /// failed.
        pub fn failover_headroom(&self) -> Option<[String; 3]> {
        let rescheduling = self.rescheduling.as_ref()?;
        let [before, after] = [rescheduling.before, rescheduling.after].map(|load| {
            let survives = load.survives_largest();
            if survives { "survived" } else { "short" }.to_owned()
        });
        let missing = match rescheduling.after.short_without_largest() {
            _ if rescheduling.after.survives_largest() => String::new(),
            _ if rescheduling.after.largest == rescheduling.after.allocatable => "no worker left".to_owned(),
            short => format!("{} short", size(short)),
        };
        Some([before, after, missing])
    }

    /// Returns the reasons for typed confirmation.
    pub(in crate::plan) fn confirmation_reasons(&self) -> Vec<String> {
        let [volumes_lost, data, unmanaged] = self.by_loss().map(|pods| !pods.is_empty());
        let pending = self.rescheduling.as_ref().is_some_and(|rescheduling| rescheduling.pending > 0);
        let all = [
            (volumes_lost && self.temporary).then_some("pods are down until the server returns"),
            (volumes_lost && !self.temporary).then_some("PersistentVolumes are lost"),
            unmanaged.then_some("pods are gone for good"),
            data.then_some("pods lose their local data"),
            pending.then_some("pods find no room"),
        ];
        all.into_iter().flatten().map(str::to_owned).collect()
    }
}

/// `cache/redis-0 (s08), build/runner-2 (s11) +4 more`.
fn names(pods: &[&AffectedPod], limit: usize) -> String {
    let named = pods.iter().take(limit);
    let named: Vec<String> = named
        .map(|it| format!("{} ({})", it.pod.name, it.server))
        .collect();
    let more = match pods.len().saturating_sub(limit) {
        0 => String::new(),
        n => format!(" +{n} more"),
    };
    format!("{}{more}", named.join(", "))
}

/// Formats as `6.5 CPUs, 22 GiB`, omitting a zero part. CPUs above one are rounded down to tenths.
fn size(requests: Resources) -> String {
    let (whole, part) = (requests.millicores / 1000, requests.millicores % 1000);
    let cpus = match (whole, part / 100) {
        (0, _) => format!("0.{part:03}").trim_end_matches('0').to_owned(),
        (_, 0) => whole.to_string(),
        (_, tenths) => format!("{whole}.{tenths}"),
    };
    let cpus = format!(
        "{cpus} CPU{}",
        if requests.millicores == 1000 { "" } else { "s" }
    );
    let mib = requests.memory.0.div_ceil(1 << 20);
    let memory = if mib < 1024 {
        format!("{mib} MiB")
    } else {
        requests.memory.to_string()
    };
    match (requests.millicores, mib) {
        (0, 0) => "nothing".to_owned(),
        (0, _) => memory,
        (_, 0) => cpus,
        _ => format!("{cpus}, {memory}"),
    }
}
