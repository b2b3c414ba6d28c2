//! A kubelet's request for a serving certificate, and the rule for approving it.
//!
//! Kubernetes never approves these itself, because it cannot know which addresses a node owns. See
//! "Certificate rotation" under "TLS bootstrapping" in its documentation.

use std::net::IpAddr;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::Pool;

/// A pending `CertificateSigningRequest` for the signer `kubernetes.io/kubelet-serving`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServingRequest {
    pub name: String,
    pub uid: String,
    pub created: Timestamp,
    /// The user that the API server authenticated.
    pub requester: String,
    pub dns_names: Vec<String>,
    pub addresses: Vec<IpAddr>,
    /// Why the request is not one that a kubelet would make, whatever names it has.
    pub defect: Option<String>,
}

impl ServingRequest {
    /// Returns the node that made the request, if a node did.
    pub fn node(&self) -> Option<&str> {
        self.requester.strip_prefix("system:node:")
    }

    /// Returns why the request must not be approved, or `None` if a member of `pool` asks for a
    /// certificate with only its own name and address.
    pub fn rejection(&self, pool: &Pool) -> Option<String> {
        let member = self
            .node()
            .and_then(|node| pool.members.get_key_value(node));
        let Some((name, member)) = member else {
            return Some(format!("{} is not a member of the pool", self.requester));
        };

        if self.dns_names.is_empty() && self.addresses.is_empty() {
            return Some("it has no subject alternative name".to_owned());
        }
        if let Some(defect) = &self.defect {
            return Some(defect.clone());
        }

        // With any other name or address, the node could impersonate another server.
        let foreign_name = self
            .dns_names
            .iter()
            .find(|dns_name| *dns_name != name.as_str());
        let foreign_address = self
            .addresses
            .iter()
            .find(|address| **address != member.address);
        let foreign = match (foreign_name, foreign_address) {
            (Some(dns_name), _) => dns_name.clone(),
            (None, Some(address)) => address.to_string(),
            (None, None) => return None,
        };
        Some(format!(
            "{} does not belong to {name}",
            foreign.escape_debug()
        ))
    }
}
