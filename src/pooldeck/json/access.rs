//! JSON output of `pooldeck pool kubeconfig`.

use pooldeck_model::auth::access::{AccessRequest, AccessRole};
use schemars::JsonSchema;
use serde::Serialize;

/// Output of `pool kubeconfig --plan-only`.
#[derive(Serialize, JsonSchema)]
pub struct AccessPreviewJson {
    user: String,
    role: AccessRole,
    /// `null` means all namespaces, except the system namespaces for `edit` and `admin`.
    namespace: Option<String>,
    ttl_seconds: i64,
}

impl From<&AccessRequest> for AccessPreviewJson {
    fn from(request: &AccessRequest) -> Self {
        Self {
            user: request.user.clone(),
            role: request.role,
            namespace: request.namespace.clone(),
            ttl_seconds: request.ttl.as_secs(),
        }
    }
}
