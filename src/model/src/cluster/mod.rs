//! What Kubernetes and etcd report about a pool's cluster.

pub mod blocked_pod;
pub mod cluster_health;
pub mod control_plane;
pub mod counters;
pub mod discovery;
pub mod episodes;
pub mod etcd;
pub mod logs;
pub mod node_problem;
pub mod node_role;
pub mod omission;
pub mod pods;
pub mod pool_usage;
pub mod replace_first;
pub mod replacement;
pub mod restart;
pub mod scheduling;
pub mod service;
pub mod serving_request;
pub mod termination;
pub mod unavailable_workload;
pub mod upstream_dns;
