//! The lists that checks share if they start together, in place of a request for each object.
//!
//! A list only saves requests. If it fails or is too large, each check reads its own objects.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use axum::http::Request;
use k8s_openapi::api::admissionregistration::v1::RuleWithOperations;
use kube::Client;
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::value::RawValue;
use tokio::{
    sync::{OnceCell, OwnedSemaphorePermit, Semaphore},
    time::timeout,
};

use super::api::{collection_path, encode};
use crate::k8s::limits;

/// A list has many objects that no check needs, so it must replace at least this many reads.
const MIN_READS_PER_LIST: usize = 4;

/// How many controllers of a namespace are listed. Any others are read by name.
const MAX_LISTED_CONTROLLERS: usize = 250;

/// Limit on the objects that all batches of a pool keep, as JSON.
const MAX_KEPT_BYTES: usize = 16 << 20;

/// Leaves a check most of its time if a list hangs.
const LIST_TIMEOUT: Duration = Duration::from_secs(3);

/// The resources whose rules can refuse an eviction or the release of a pod.
const ADMISSION_RESOURCES: [&str; 3] = [
    "validatingwebhookconfigurations",
    "mutatingwebhookconfigurations",
    "validatingadmissionpolicies",
];

/// The names by which a rule matches evictions. `*` matches no subresource.
const EVICTION_PATTERNS: [&str; 4] = ["pods/eviction", "pods/*", "*/eviction", "*/*"];

/// The names by which a rule matches pods.
const POD_PATTERNS: [&str; 3] = ["pods", "*", "*/*"];

/// A list that can replace reads.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Source {
    PodsOn(String),
    Controllers {
        api_version: &'static str,
        plural: &'static str,
        namespace: String,
    },
}

impl Source {
    fn uri(&self) -> String {
        match self {
            Self::PodsOn(node) => {
                format!(
                    "/api/v1/pods?fieldSelector=spec.nodeName%3D{}",
                    encode(node)
                )
            }
            Self::Controllers {
                api_version,
                plural,
                namespace,
            } => {
                let path = collection_path(api_version, plural, namespace);
                format!("{path}?limit={MAX_LISTED_CONTROLLERS}")
            }
        }
    }
}

/// Makes the lists of one pool.
#[derive(Clone)]
pub(super) struct Lister {
    client: Client,
    /// One permit for each byte that may be kept.
    memory: Arc<Semaphore>,
}

/// The lists of the checks that start together. Each is made when a check first needs it.
pub(super) struct Batch {
    lister: Lister,
    lists: BTreeMap<Source, SharedList>,
    /// The rules of all webhooks and policies. `None` if they could not be listed.
    admission_rules: OnceCell<Option<Vec<RuleWithOperations>>>,
}

#[derive(Default)]
struct SharedList {
    /// The `NAMESPACE/NAME` of the objects that checks will read, and how many reads those are.
    wanted: BTreeSet<String>,
    reads: usize,
    /// Those of them that the list had, as JSON.
    objects: OnceCell<BTreeMap<String, (Box<RawValue>, OwnedSemaphorePermit)>>,
}

#[derive(Deserialize)]
struct List<T> {
    items: Option<Vec<T>>,
}

#[derive(Deserialize)]
struct Named {
    metadata: Name,
}

#[derive(Deserialize)]
struct Name {
    namespace: String,
    name: String,
}

/// The rules of a webhook configuration or of an admission policy.
#[derive(Deserialize)]
struct AdmissionObject {
    webhooks: Option<Vec<Rules>>,
    spec: Option<PolicySpec>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct PolicySpec {
    match_constraints: Option<Rules>,
}

#[derive(Deserialize)]
struct Rules {
    #[serde(alias = "resourceRules")]
    rules: Option<Vec<RuleWithOperations>>,
}

impl Lister {
    pub fn new(client: Client) -> Self {
        Self {
            client: limits::for_optional_lists(client),
            memory: Semaphore::new(MAX_KEPT_BYTES).into(),
        }
    }

    /// Returns the items of a list, or `None` if it fails.
    async fn list<T: DeserializeOwned>(&self, uri: &str) -> Option<Vec<T>> {
        let request = Request::get(uri).body(Vec::new()).ok()?;
        let response = timeout(LIST_TIMEOUT, self.client.request_text(request)).await;
        let list: List<T> = serde_json::from_str(&response.ok()?.ok()?).ok()?;
        Some(list.items.unwrap_or_default())
    }
}

impl Batch {
    pub fn new(lister: Lister) -> Self {
        Self {
            lister,
            lists: BTreeMap::new(),
            admission_rules: OnceCell::new(),
        }
    }

    /// Announces that a check will read the object `path` (`NAMESPACE/NAME`), which `source` lists.
    pub fn want(&mut self, source: Source, path: String) {
        let list = self.lists.entry(source).or_default();
        list.wanted.insert(path);
        list.reads += 1;
    }

    /// Returns the JSON of a wanted object, or `None` if it must be read by name.
    pub async fn find(&self, source: &Source, path: &str) -> Option<&str> {
        let list = self.lists.get(source)?;
        if list.reads < MIN_READS_PER_LIST {
            return None;
        }

        let objects = list.objects.get_or_init(|| async {
            let items = self.lister.list::<Box<RawValue>>(&source.uri()).await;
            let wanted = items.into_iter().flatten().filter_map(|json| {
                let Named { metadata } = serde_json::from_str(json.get()).ok()?;
                let path = format!("{}/{}", metadata.namespace, metadata.name);
                if !list.wanted.contains(&path) {
                    return None;
                }

                let bytes = u32::try_from(json.get().len()).ok()?;
                let memory = Arc::clone(&self.lister.memory).try_acquire_many_owned(bytes);
                Some((path, (json, memory.ok()?)))
            });
            wanted.collect()
        });
        let (json, _) = objects.await.get(path)?;
        Some(json.get())
    }

    /// Returns whether a webhook or a policy may judge evictions. If none does, only budgets refuse one.
    pub async fn admission_covers_evictions(&self) -> bool {
        self.admission_covers(&EVICTION_PATTERNS, "CREATE").await
    }

    /// Returns whether a webhook or a policy may judge a change to a pod.
    pub async fn admission_covers_pod_updates(&self) -> bool {
        self.admission_covers(&POD_PATTERNS, "UPDATE").await
    }

    async fn admission_covers(&self, resources: &[&str], operation: &str) -> bool {
        let rules = self.admission_rules.get_or_init(|| async {
            let lists = ADMISSION_RESOURCES.map(|resource| async move {
                let uri = format!("/apis/admissionregistration.k8s.io/v1/{resource}");
                self.lister.list::<AdmissionObject>(&uri).await
            });

            let mut rules = Vec::new();
            for objects in futures::future::join_all(lists).await {
                rules.extend(objects?.into_iter().flat_map(AdmissionObject::into_rules));
            }
            Some(rules)
        });
        let Some(rules) = rules.await else {
            return true;
        };

        let lists_any = |values: &Option<Vec<String>>, wanted: &[&str]| {
            let mut values = values.iter().flatten();
            values.any(|value| wanted.contains(&value.as_str()))
        };
        rules.iter().any(|rule| {
            lists_any(&rule.resources, resources) && lists_any(&rule.operations, &[operation, "*"])
        })
    }
}

impl AdmissionObject {
    fn into_rules(self) -> impl Iterator<Item = RuleWithOperations> {
        let of_policy = self.spec.and_then(|spec| spec.match_constraints);
        let all = self.webhooks.into_iter().flatten().chain(of_policy);
        all.flat_map(|matched| matched.rules.unwrap_or_default())
    }
}
