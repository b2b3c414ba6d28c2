//! What a drain must remember between attempts, and what the run's gates learn from it.
//!
//! It is stored in the `ConfigMap` `kube-system/pooldeck-drain-NODE`, so that another captain can
//! continue. The run's final check or its rollback deletes it. Each fact is one line, such as
//! `workload shop/Deployment/page 2 0`. Release 0.2.0 wrote the same lines.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use pooldeck_model::cluster::{scheduling::Workload, unavailable_workload::Replicas};

use crate::{
    StepError,
    api::{ApiResult, ClusterRead},
    context::Context,
    objects::{ConfigMap, Job, Phase, Pod},
    state_size::join_lines,
    variables::Variables,
};

/// The label that has the ID of the record's run.
const RUN_LABEL: &str = "pooldeck/drain";

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Record {
    /// The drain may have evicted pods since this time.
    pub started: Option<Timestamp>,
    /// What each workload had before its first eviction.
    pub evicted: BTreeMap<Workload, Baseline>,
    /// The counters of each Job when a pod of it was last evicted.
    pub evicted_jobs: BTreeMap<Workload, JobCounters>,
    /// The Jobs that have counted an evicted pod as a success.
    pub interrupted: BTreeSet<Workload>,
    /// The pods that a workload wanted when the drain last asked. It may have been scaled down.
    pub wanted: BTreeMap<Workload, u32>,
    /// The waits in which the last attempt ended, by subject and class, and when each began.
    pub waits: BTreeMap<(String, String), Timestamp>,
    /// See [`Replicas::is_abandoned`](super::replicas::Replicas::is_abandoned). Its lines start with `released`.
    pub abandoned: BTreeSet<Workload>,
    /// See [`Replicas::is_unordered`](super::replicas::Replicas::is_unordered).
    pub unordered: BTreeSet<Workload>,
    /// A pod with local data was evicted.
    pub has_evicted_data: bool,
    pub is_done: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Baseline {
    pub healthy: u32,
    /// The successes of a Job.
    pub succeeded: u32,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct JobCounters {
    /// The successes that belong to no pod on another node.
    succeeded_here: u32,
    failed: u32,
}

impl JobCounters {
    /// `pods` must include those of the Job.
    pub fn of(job: &Job, pods: &[Pod], node: &str) -> Self {
        let mut succeeded_here = job.succeeded;
        for pod in pods {
            if pod.phase == Phase::Succeeded
                && !pod.is_on(node)
                && pod.replaced_by() == job.workload
            {
                succeeded_here = succeeded_here.saturating_sub(1);
            }
        }
        Self {
            succeeded_here,
            failed: job.failed,
        }
    }
}

impl Record {
    /// Reads the records of all drains of a run, by node.
    pub async fn of_run(api: &dyn ClusterRead, run: &str) -> ApiResult<BTreeMap<String, Self>> {
        let maps = config_maps(api, run).await?;
        let records = maps
            .iter()
            .map(|map| (map.get("node").to_owned(), Self::parse(map.get("record"))));
        Ok(records.collect())
    }

    /// Reads the record of the step's run and node.
    pub async fn of_node(
        api: &dyn ClusterRead,
        variables: Variables<'_>,
    ) -> ApiResult<Option<Self>> {
        let map = api.config_map(&name(variables.node())).await?;
        Ok(map.and_then(|map| Self::of_config_map(&map, variables.run())))
    }

    /// Returns `None` if another run has written the `ConfigMap`.
    fn of_config_map(map: &ConfigMap, run: &str) -> Option<Self> {
        (map.labels.get(RUN_LABEL)? == run).then(|| Self::parse(map.get("record")))
    }

    /// Combines what a gate needs from the records of a run.
    pub fn merge(records: impl IntoIterator<Item = Self>) -> Self {
        let mut all = Self::default();
        for record in records {
            all.started = all.started.into_iter().chain(record.started).min();
            for (workload, mut baseline) in record.evicted {
                // A later drain may have found the workload already damaged. A Job's baseline also
                // has its successes, which belong to the same moment.
                if let Some(other) = all.evicted.get(&workload)
                    && !workload.is_job()
                {
                    baseline.healthy = baseline.healthy.max(other.healthy);
                }
                all.evicted.insert(workload, baseline);
            }
            all.interrupted.extend(record.interrupted);
        }
        all
    }

    /// Notes the Jobs whose evicted pod has exited with status 0. It may not have finished its work,
    /// but the Job counts it as a success, and does not repeat it.
    pub fn note_interrupted_jobs(
        &mut self,
        jobs: &BTreeMap<Workload, Job>,
        pods: &[Pod],
        node: &str,
    ) {
        for (workload, before) in &self.evicted_jobs {
            let Some(job) = jobs.get(workload) else {
                continue;
            };

            let counters = JobCounters::of(job, pods, node);
            if counters.succeeded_here > before.succeeded_here && counters.failed == before.failed {
                self.interrupted.insert(workload.clone());
            }
        }
    }

    /// Returns the pods that an evicted Job needs, and those that it has, of which `running` run now.
    /// Returns `None` if the Job was not evicted.
    pub fn job_progress(&self, job: &Job, running: u32) -> Option<Replicas> {
        let before = self.evicted.get(&job.workload)?;
        if job.has_failed() || self.interrupted.contains(&job.workload) {
            return Some(Replicas {
                wanted: 1,
                available: 0,
            });
        }

        // Pods that have succeeded since count too, because short ones may never be Ready at the same time.
        Some(Replicas {
            wanted: job.wanted.min(before.healthy),
            available: running.saturating_add(job.succeeded.saturating_sub(before.succeeded)),
        })
    }

    /// Parses the lines of a record, and ignores malformed ones.
    fn parse(text: &str) -> Self {
        let mut record = Self::default();
        for line in text.lines() {
            record.add_line(&line.split_whitespace().collect::<Vec<_>>());
        }
        record
    }

    fn add_line(&mut self, words: &[&str]) -> Option<()> {
        let workload = Workload::from_key;
        let number = |word: &str| word.parse::<u32>().ok();

        match *words {
            ["started", time] => self.started = Some(time.parse().ok()?),
            ["workload", key, healthy, succeeded] => {
                let baseline = Baseline {
                    healthy: number(healthy)?,
                    succeeded: number(succeeded)?,
                };
                self.evicted.insert(workload(key)?, baseline);
            }
            ["job", key, succeeded_here, failed] => {
                let counters = JobCounters {
                    succeeded_here: number(succeeded_here)?,
                    failed: number(failed)?,
                };
                self.evicted_jobs.insert(workload(key)?, counters);
            }
            ["wanted", key, pods] => self.wanted.extend([(workload(key)?, number(pods)?)]),
            ["waiting", subject, class, since] => {
                let since = Timestamp::from_second(since.parse().ok()?).ok()?;
                self.waits
                    .insert((subject.to_owned(), class.to_owned()), since);
            }
            ["interrupted", key] => self.interrupted.extend(workload(key)),
            ["released", key] => self.abandoned.extend(workload(key)),
            ["unordered", key] => self.unordered.extend(workload(key)),
            ["data"] => self.has_evicted_data = true,
            ["done"] => self.is_done = true,
            _ => (),
        }
        Some(())
    }

    fn to_text(&self) -> String {
        fn about<'a>(fact: &str, workload: &'a Workload, numbers: &[u32]) -> (&'a str, String) {
            let mut words = vec![fact.to_owned(), workload.key()];
            words.extend(numbers.iter().map(u32::to_string));
            (&workload.namespace, words.join(" "))
        }

        let mut lines = Vec::new();
        if let Some(time) = self.started {
            lines.push(("", format!("started {}", time.strftime("%FT%TZ"))));
        }
        for (workload, before) in &self.evicted {
            lines.push(about(
                "workload",
                workload,
                &[before.healthy, before.succeeded],
            ));
        }
        for (job, counters) in &self.evicted_jobs {
            lines.push(about(
                "job",
                job,
                &[counters.succeeded_here, counters.failed],
            ));
        }
        for (workload, pods) in &self.wanted {
            lines.push(about("wanted", workload, &[*pods]));
        }

        for (fact, workloads) in [
            ("interrupted", &self.interrupted),
            ("released", &self.abandoned),
            ("unordered", &self.unordered),
        ] {
            lines.extend(workloads.iter().map(|workload| about(fact, workload, &[])));
        }
        for ((subject, class), since) in &self.waits {
            lines.push((
                "",
                format!("waiting {subject} {class} {}", since.as_second()),
            ));
        }

        if self.has_evicted_data {
            lines.push(("", "data".to_owned()));
        }
        if self.is_done {
            lines.push(("", "done".to_owned()));
        }
        join_lines(lines)
    }
}

/// The record of a running attempt, and the version of it that the cluster has.
pub struct StoredRecord {
    pub record: Record,
    /// `None` if the drain is not paced, and so keeps no record.
    map: Option<ConfigMap>,
}

impl StoredRecord {
    pub async fn load(context: &Context<'_>, is_paced: bool) -> ApiResult<Self> {
        let variables = context.variables;
        if !is_paced {
            return Ok(Self {
                record: Record::default(),
                map: None,
            });
        }

        let name = name(variables.node());
        let stored = context.api.config_map(&name).await?;
        let mut map = stored.unwrap_or_else(|| ConfigMap::named(&name));
        let mut record = Record::of_config_map(&map, variables.run()).unwrap_or_else(|| {
            map.data.clear();
            Record::default()
        });
        record.is_done = false;
        record.started.get_or_insert(context.api.now());

        map.labels
            .insert(RUN_LABEL.to_owned(), variables.run().to_owned());
        map.set("node", variables.node().to_owned());
        Ok(Self {
            record,
            map: Some(map),
        })
    }

    /// Stores the record if it has changed.
    pub async fn save(&mut self, context: &Context<'_>) -> Result<(), StepError> {
        let Some(map) = &mut self.map else {
            return Ok(());
        };

        let text = self.record.to_text();
        if map.get("record") == text {
            return Ok(());
        }
        map.set("record", text);
        context.save("record the evicted workloads", map).await
    }
}

/// Deletes the records of a run's drains. Returns whether none is left.
pub async fn delete_all(context: &Context<'_>, run: &str) -> bool {
    let Ok(maps) = config_maps(context.api, run).await else {
        return false;
    };

    let mut is_complete = true;
    for map in &maps {
        is_complete &= context.discard(map).await;
    }
    is_complete
}

/// Returns the records of all runs, each with its node.
pub async fn list_all(api: &dyn ClusterRead) -> ApiResult<Vec<(String, ConfigMap)>> {
    let maps = api.config_maps(Some(RUN_LABEL)).await?.into_iter();
    Ok(maps.map(|map| (map.get("node").to_owned(), map)).collect())
}

async fn config_maps(api: &dyn ClusterRead, run: &str) -> ApiResult<Vec<ConfigMap>> {
    api.config_maps(Some(&format!("{RUN_LABEL}={run}"))).await
}

fn name(node: &str) -> String {
    format!("pooldeck-drain-{node}")
}
