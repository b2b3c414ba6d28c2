//! etcd's JSON gateway, which `etcd` in `lib.sh` calls with `kubectl create --raw`.
//!
//! As in etcd, 64-bit numbers are strings and fields with default values are omitted. See
//! <https://etcd.io/docs/v3.6/dev-guide/api_grpc_gateway/>.

use serde_json::{Value, json};

use super::{ADDRESS, tcp};
use crate::harness::{Call, Reply};

/// A stacked etcd cluster. It has no members unless a test adds them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Etcd {
    pub members: Vec<Member>,
    /// The active alarms, such as `NOSPACE`.
    pub alarms: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    pub id: String,
    pub address: String,
    pub is_learner: bool,
    pub is_running: bool,
}

impl Etcd {
    /// Adds a running voter, whose ID is the digits of its address.
    pub fn add(&mut self, address: &str) -> &mut Member {
        self.members.push(Member {
            id: address.replace('.', ""),
            address: address.to_owned(),
            is_learner: false,
            is_running: true,
        });
        self.members.last_mut().unwrap()
    }

    pub fn member(&self, address: &str) -> Option<&Member> {
        (self.members.iter()).find(|member| member.address == address)
    }

    /// Starts or stops the member at `address`, if there is one.
    pub fn set_running(&mut self, address: &str, is_running: bool) {
        for member in &mut self.members {
            if member.address == address {
                member.is_running = is_running;
            }
        }
    }

    pub fn is_running(&self, address: &str) -> bool {
        self.member(address).is_some_and(|member| member.is_running)
    }

    /// Whether a majority of the voters is running.
    pub fn has_quorum(&self) -> bool {
        let voters = self.members.iter().filter(|member| !member.is_learner);
        voters.clone().filter(|voter| voter.is_running).count() * 2 > voters.count()
    }

    /// Whether `call` is a request to an etcd member.
    pub(super) fn is_request(call: &Call) -> bool {
        (call.option("--server")).is_some_and(|server| server.ends_with(":2379"))
    }

    pub(super) fn reply(&mut self, call: &Call) -> Option<Reply> {
        let server = call.option("--server")?.strip_prefix("https://")?;
        let address = tcp::resolve(server.strip_suffix(":2379")?);
        let Some(member) = self.member(address).filter(|member| member.is_running) else {
            return Some(Reply::error(format!(
                "The connection to the server {server} was refused - did you specify the right host or port?"
            )));
        };
        let path = call.option("--raw")?.strip_prefix("/v3/")?;
        let request: Value = serde_json::from_str(&call.stdin).ok()?;
        let is_local = path == "maintenance/status"
            || (path == "cluster/member/list" && request["linearizable"] != true);
        if member.is_learner && path != "maintenance/status" {
            return Some(rejected("rpc not supported for learner"));
        }
        if !is_local && !self.has_quorum() {
            return Some(rejected("request timed out"));
        }
        let header = format!(r#""header":{{"member_id":"{}","revision":"9"}}"#, member.id);
        let fields = match path {
            "kv/range" | "kv/deleterange" => String::new(),
            "maintenance/status" => {
                let alarms = self.alarms.iter();
                let errors = alarms.map(|alarm| json!(format!("alarm:{alarm}")).to_string());
                r#","dbSize":"4096","dbSizeInUse":"2048""#.to_owned() + &list("errors", errors)
            }
            "maintenance/alarm" if request["action"] == "GET" => {
                let alarms = self.alarms.iter();
                list(
                    "alarms",
                    alarms.map(|alarm| json!({"alarm": alarm}).to_string()),
                )
            }
            // The host is always the leader.
            "maintenance/transfer-leadership" if address != ADDRESS => {
                return Some(rejected("not leader"));
            }
            "cluster/member/list" => list("members", self.members.iter().map(Member::to_json)),
            "cluster/member/add" => {
                let url = request["peerURLs"][0].as_str()?;
                let added = self.add(url.strip_prefix("https://")?.strip_suffix(":2380")?);
                (added.is_learner, added.is_running) = (request["isLearner"] == true, false);
                String::new()
            }
            "cluster/member/promote" => {
                let mut members = self.members.iter_mut();
                let learner = members.find(|member| request["ID"] == *member.id)?;
                if !learner.is_running {
                    return Some(rejected(
                        "can only promote a learner member which is in sync",
                    ));
                }
                learner.is_learner = false;
                String::new()
            }
            "cluster/member/remove" => {
                // etcd's own quorum check is left out, so that tests see what a script asks for.
                let mut members = self.members.iter();
                let Some(index) = members.position(|member| request["ID"] == *member.id) else {
                    return Some(rejected("member not found"));
                };
                self.members.remove(index);
                String::new()
            }
            _ => return None,
        };
        Some(Reply::out(format!("{{{header}{fields}}}")))
    }
}

impl Member {
    /// Returns the fields in etcd's order, which `etcd_members` relies on.
    fn to_json(&self) -> String {
        let Self { id, address, .. } = self;
        let learner = if self.is_learner {
            r#","isLearner":true"#
        } else {
            ""
        };
        format!(
            r#"{{"ID":"{id}", "name":"m{id}", "peerURLs":["https://{address}:2380"]{learner}}}"#
        )
    }
}

/// Returns `,"NAME":[ITEMS]`, or nothing if there are no items.
fn list(name: &str, items: impl Iterator<Item = String>) -> String {
    let items: Vec<_> = items.collect();
    if items.is_empty() {
        return String::new();
    }
    format!(r#","{name}":[{}]"#, items.join(","))
}

fn rejected(reason: &str) -> Reply {
    Reply::error(format!("Error from server: etcdserver: {reason}"))
}
