//! Faults that come and go: an unstable control plane, and other components that keep restarting.

use jiff::SignedDuration;

use super::{
    Diagnosis, FaultKind, PoolHealth,
    cluster::and_more,
    history::{Symptom, SymptomKind},
};
use crate::text::plural::count;

/// How many symptoms of etcd, and how many restarting components, a cause names.
const MAX_NAMED: usize = 2;

impl<'a> PoolHealth<'a> {
    /// Returns the symptoms that are not over, causes first.
    fn current_symptoms(&self) -> impl Iterator<Item = &'a Symptom> + use<'a> {
        let cluster = self.observed.pools.get(&self.pool.name);
        let symptoms = cluster
            .into_iter()
            .flat_map(|cluster| &cluster.history.symptoms);
        symptoms.filter(|symptom| !symptom.episodes.is_over())
    }

    /// Returns the restarts that a fault reports, and whose last errors it therefore needs.
    pub fn reported_restarts(&self) -> Vec<&'a Symptom> {
        let mut symptoms = self.control_plane_symptoms();
        symptoms.extend(self.restarting_components().take(MAX_NAMED));
        symptoms.retain(|symptom| symptom.restart.is_some());
        symptoms
    }

    /// Returns the symptoms of the control plane if any of them recurs. The others help to explain it.
    fn control_plane_symptoms(&self) -> Vec<&'a Symptom> {
        let mut symptoms: Vec<_> = self.current_symptoms().collect();
        symptoms.retain(|symptom| symptom.kind.is_of_control_plane());

        if symptoms.iter().any(|symptom| symptom.is_recurring()) {
            symptoms
        } else {
            Vec::new()
        }
    }

    fn restarting_components(&self) -> impl Iterator<Item = &'a Symptom> + use<'a> {
        self.current_symptoms()
            .filter(|symptom| !symptom.kind.is_of_control_plane() && symptom.is_recurring())
    }

    /// Reports a control plane that keeps stalling or restarting, with etcd's symptoms as the cause.
    pub(super) fn unstable_control_plane(&self) -> Option<Diagnosis> {
        let symptoms = self.control_plane_symptoms();
        let first = *symptoms.first()?;

        let (restarts, of_etcd): (Vec<&Symptom>, Vec<&Symptom>) = symptoms
            .iter()
            .partition(|symptom| symptom.restart.is_some());
        let named = of_etcd
            .iter()
            .take(MAX_NAMED)
            .chain(restarts.iter().take(MAX_NAMED));
        let descriptions: Vec<_> = named.map(|symptom| self.describe(symptom)).collect();
        let cause = format!("the control plane is unstable: {}", descriptions.join("; "));

        let recurring = symptoms.iter().filter(|symptom| symptom.is_recurring());
        let calm = recurring
            .map(|symptom| symptom.episodes.required_calm())
            .max()?;
        let hint = format!("{}; {}", self.advise(first), clears_after(calm));
        Some(Diagnosis::manual(
            FaultKind::UnstableControlPlane,
            cause,
            hint,
        ))
    }

    /// Reports the system containers and services outside the control plane that keep restarting.
    pub(super) fn restarts(&self) -> Option<Diagnosis> {
        let symptoms: Vec<_> = self.restarting_components().collect();
        let first = *symptoms.first()?;

        let named = symptoms.iter().take(MAX_NAMED);
        let descriptions: Vec<_> = named.map(|symptom| self.describe(symptom)).collect();
        let cause = descriptions.join("; ") + &and_more(symptoms.len() - descriptions.len());
        let calm = first.episodes.required_calm();
        let hint = format!("{}; {}", self.advise(first), clears_after(calm));
        Some(Diagnosis::manual(FaultKind::Restarts, cause, hint))
    }

    fn describe(&self, symptom: &Symptom) -> String {
        let server = &symptom.server;
        let often = match symptom.episodes.count {
            1 => "once".to_owned(),
            times => format!("{times} times in {}", minutes(symptom.episodes.span())),
        };

        match &symptom.kind {
            SymptomKind::SlowDisk => {
                format!("etcd's disk on {server} has been slow {often}, with syncs of over 250 ms")
            }
            SymptomKind::Stall => {
                format!("etcd has stalled {often} for the API server on {server}")
            }
            SymptomKind::SlowRequests => {
                format!("etcd on {server} has had slow or failed requests {often}")
            }
            SymptomKind::LeaderChange => format!("etcd has changed its leader {often}"),
            SymptomKind::Restart(component) => {
                let error = self.last_error(symptom, component).unwrap_or_default();
                format!("{component} has restarted {often}, last on {server}{error}")
            }
        }
    }

    /// Returns what may explain a component's last exit, as the end of a sentence.
    fn last_error(&self, symptom: &Symptom, component: &str) -> Option<String> {
        if symptom.restart.as_ref()?.is_out_of_memory {
            return Some(", for lack of memory".to_owned());
        }

        let errors = &self.evidence(&symptom.server)?.errors;
        let (_, error) = errors.iter().find(|(name, _)| name == component)?;
        Some(format!(", where its last error was `{error}`"))
    }

    fn advise(&self, symptom: &Symptom) -> String {
        let server = &symptom.server;
        let Some(restart) = &symptom.restart else {
            if self.pool.external_etcd {
                return format!("check the external etcd, and its connection to {server}");
            }

            let log = shell!("pooldeck server logs {} etcd", server);
            return match symptom.kind {
                SymptomKind::SlowDisk => format!(
                    "stop what else writes to that disk (see `iostat -x 2`), or move /var/lib/etcd to solid-state storage; see {log}"
                ),
                SymptomKind::LeaderChange => format!(
                    "check the disks and the load of the control planes, and the network between them; see {log}"
                ),
                _ => format!(
                    "check the disk (`iostat -x 2`), the load and the free memory of {server}; see {log}"
                ),
            };
        };

        let log = match restart.pod.as_deref().and_then(|pod| pod.split_once('/')) {
            Some((namespace, pod)) => shell!(
                "kubectl -n {} logs {} -c {} --previous",
                namespace,
                pod,
                restart.component
            ),
            None => shell!("pooldeck server logs {} {}", server, restart.component),
        };
        format!("see {log}")
    }
}

fn clears_after(calm: SignedDuration) -> String {
    format!("this clears {} after the last episode", minutes(calm))
}

/// Formats a duration in whole minutes, rounded up.
fn minutes(duration: SignedDuration) -> String {
    let minutes = duration.unsigned_abs().as_secs().div_ceil(60).max(1);
    count(minutes.try_into().unwrap_or(usize::MAX), "minute")
}
