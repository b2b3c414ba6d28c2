
use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

use super::{TransportError, trust};
use crate::fleet::{Server, ServerName};

/// A scan costs a connection, but a reinstall changes the key.
const SCAN_CACHE_TTL: Duration = Duration::from_mins(5);

/// Cache of the keys presented by untrusted servers. For display only.
#[derive(Debug, Default)]
pub(super) struct UntrustedHostKeys(Mutex<BTreeMap<ServerName, (Instant, Option<String>)>>);

impl UntrustedHostKeys {
    /// Adds the server's key (`ED25519 SHA256:…`) to a `HostKeyUnknown` error.
    pub(super) async fn annotate(
        &self,
        server: &Server,
        config: Option<PathBuf>,
        mut error: TransportError,
    ) -> TransportError {
        let cached = |it: &Self| {
            let cache = it.0.lock().unwrap_or_else(PoisonError::into_inner);
            let last = cache.get(&server.name).filter(|(at, _)| at.elapsed() < SCAN_CACHE_TTL);
            last.map(|(_, key)| key.clone())
        };
        let key = if let Some(key) = cached(self) {
            key
        } else {
            let asked = server.clone();
            let asked = tokio::task::spawn_blocking(move || trust::scan(&asked, config.as_deref()));
            let key = asked.await.ok().and_then(Result::ok);
            let key = key.map(|it| format!("{} {}", it.kind, it.fingerprint));
            let mut cache = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            cache.insert(server.name.clone(), (Instant::now(), key.clone()));
            key
        };
        if let Some(key) = key {
            let (what, hint) = error.text.split_once('\n').unwrap_or((&error.text, ""));
            error.text = format!("{what}; it shows {key}\n{hint}");
        }
        error
    }

    pub(super) fn invalidate(&self, server: &ServerName) {
        let mut cache = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        cache.remove(server);
    }
}
