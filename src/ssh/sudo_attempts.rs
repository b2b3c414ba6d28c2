//! Decides when a sudo password may be tried, so that a wrong one does not lock the account.
//!
//! Servers with the same user and password may share an LDAP account, so they share one history.
//! It covers the whole process and is never stored. The rules are in `docs/protocol.md`.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use secrecy::{ExposeSecret, SecretString};
use sha2::{Digest, Sha256};
use tokio::{
    sync::{Mutex as AsyncMutex, OwnedMutexGuard},
    time::{Instant, sleep},
};
use tokio_util::task::AbortOnDropHandle;

use crate::model::ServerName;

/// For this long after a server accepts the password, servers use it concurrently.
const VERIFIED_FOR: Duration = Duration::from_secs(10);
/// How long one server can keep the others waiting. Longer than PAM's delay after a failure (2 to
/// 6 s), and shorter than the timeout of a probe.
const MAX_TURN: Duration = Duration::from_secs(8);
/// If this many servers in a row reject a password that they used to accept, it has been changed.
/// `pam_faillock` locks an account at three failures by default.
const MAX_REVOCATIONS: u32 = 2;

/// A login user and the SHA-256 digest of a password.
type Login = (Option<String>, Vec<u8>);

static BY_LOGIN: Mutex<BTreeMap<Login, Arc<Attempts>>> = Mutex::new(BTreeMap::new());

/// The attempts with one user and password.
#[derive(Default)]
pub(super) struct Attempts {
    history: Mutex<History>,
    /// Held during each attempt on a server.
    server_locks: Mutex<BTreeMap<ServerName, Arc<AsyncMutex<()>>>>,
    /// Held during an attempt unless the password was accepted recently.
    turn: Arc<AsyncMutex<()>>,
}

/// Why the password must not be tried on a server.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Blocked {
    /// The server rejected it; contains sudo's message, which may be empty.
    Rejected(String),
    /// This other server rejected it, and none has accepted it since.
    RejectedBy(ServerName),
}

#[derive(Default)]
struct History {
    results: BTreeMap<ServerName, Outcome>,
    /// When the password was last accepted, unless it was rejected later.
    accepted_at: Option<Instant>,
    /// The server on which sudo most recently rejected the password. Cleared when any server accepts
    /// it, or when the operator requests a retry.
    rejected_by: Option<ServerName>,
    /// Consecutive rejections by servers that used to accept the password.
    revocations: u32,
}

#[derive(PartialEq, Eq)]
enum Outcome {
    Accepted,
    /// sudo did not prompt, as with `NOPASSWD`.
    NotNeeded,
    Rejected(String),
}

/// Permission to call sudo once. Dropping it records the outcome.
pub(super) struct Attempt<'a> {
    attempts: &'a Attempts,
    server: &'a ServerName,
    has_sent_password: bool,
    outcome: Option<Outcome>,
    _server_lock: OwnedMutexGuard<()>,
    /// Holds [`Attempts::turn`] for at most [`MAX_TURN`].
    _turn: Option<AbortOnDropHandle<()>>,
}

impl Attempts {
    pub(super) fn of(user: Option<&str>, password: &SecretString) -> Arc<Self> {
        let digest = Sha256::digest(password.expose_secret()).to_vec();
        let login = (user.map(str::to_owned), digest);
        Arc::clone(locked(&BY_LOGIN).entry(login).or_default())
    }

    /// Waits for the attempts whose outcome could forbid this one.
    pub(super) async fn begin<'a>(
        &'a self,
        server: &'a ServerName,
    ) -> Result<Attempt<'a>, Blocked> {
        let lock = Arc::clone(
            locked(&self.server_locks)
                .entry(server.clone())
                .or_default(),
        );
        let server_lock = lock.lock_owned().await;
        let needs_turn = || locked(&self.history).needs_turn(server);
        let mut turn = None;
        if needs_turn()? {
            let guard = Arc::clone(&self.turn).lock_owned().await;
            turn = needs_turn()?.then(|| {
                AbortOnDropHandle::new(tokio::spawn(async move {
                    sleep(MAX_TURN).await;
                    drop(guard);
                }))
            });
        }
        Ok(Attempt {
            attempts: self,
            server,
            has_sent_password: false,
            outcome: None,
            _server_lock: server_lock,
            _turn: turn,
        })
    }

    /// Unblocks `server`, and the servers that have not tried the password, until the next rejection.
    pub(super) fn allow_retry(&self, server: &ServerName) {
        let mut history = locked(&self.history);
        if history.needs_turn(server).is_err() {
            history.results.remove(server);
            history.rejected_by = None;
        }
    }
}

impl History {
    /// Returns whether `server` must try the password alone, or why it must not try at all.
    fn needs_turn(&self, server: &ServerName) -> Result<bool, Blocked> {
        match (self.results.get(server), &self.rejected_by) {
            (Some(Outcome::Rejected(cause)), _) => Err(Blocked::Rejected(cause.clone())),
            (None, Some(other)) => Err(Blocked::RejectedBy(other.clone())),
            (Some(Outcome::NotNeeded), _) => Ok(false),
            _ => Ok(self
                .accepted_at
                .is_none_or(|at| at.elapsed() > VERIFIED_FOR)),
        }
    }

    fn has_accepted(&self, server: &ServerName) -> bool {
        self.results.get(server) == Some(&Outcome::Accepted)
    }

    fn record(&mut self, server: &ServerName, outcome: Outcome) {
        match outcome {
            Outcome::Accepted => {
                (self.accepted_at, self.rejected_by) = (Some(Instant::now()), None);
                self.revocations = 0;
            }
            Outcome::Rejected(_) => {
                (self.accepted_at, self.rejected_by) = (None, Some(server.clone()));
                self.revocations += u32::from(self.has_accepted(server));
                if self.revocations >= MAX_REVOCATIONS {
                    self.results.retain(|_, it| *it != Outcome::Accepted);
                }
            }
            Outcome::NotNeeded => {}
        }
        self.results.insert(server.clone(), outcome);
    }
}

impl Attempt<'_> {
    pub(super) const fn has_sent_password(&self) -> bool {
        self.has_sent_password
    }

    pub(super) const fn mark_password_sent(&mut self) {
        self.has_sent_password = true;
    }

    /// Records that the root shell has started.
    pub(super) fn succeed(&mut self) {
        self.outcome = Some(if self.has_sent_password {
            Outcome::Accepted
        } else {
            Outcome::NotNeeded
        });
    }

    pub(super) fn reject(&mut self, cause: &str) {
        self.outcome = Some(Outcome::Rejected(cause.to_owned()));
    }
}

impl Drop for Attempt<'_> {
    /// Counts a password without a response as rejected, unless the server has accepted it before.
    fn drop(&mut self) {
        let mut history = locked(&self.attempts.history);
        let may_have_failed = self.has_sent_password && !history.has_accepted(self.server);
        let unknown = || Outcome::Rejected("the session ended before sudo responded".to_owned());
        if let Some(outcome) = self.outcome.take().or(may_have_failed.then(unknown)) {
            history.record(self.server, outcome);
        }
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;

    use super::*;

    /// Sends the password unless that is blocked. Returns whether it was sent.
    async fn send(attempts: &Attempts, server: &str, is_correct: bool) -> bool {
        let server = server.parse().unwrap();
        let Ok(mut attempt) = attempts.begin(&server).await else {
            return false;
        };
        attempt.mark_password_sent();
        sleep(Duration::from_secs(2)).await;
        if is_correct {
            attempt.succeed();
        } else {
            attempt.reject("");
        }
        true
    }

    /// Starts two sessions on each of five servers. Returns how many sent the password.
    async fn send_to_all(attempts: &Attempts, is_correct: bool) -> usize {
        let servers = ["s01", "s02", "s03", "s04", "s05"].repeat(2);
        let sent = join_all(servers.iter().map(|it| send(attempts, it, is_correct))).await;
        sent.into_iter().filter(|it| *it).count()
    }

    #[tokio::test(start_paused = true)]
    async fn wrong_password_is_sent_once_per_retry() {
        let attempts = Attempts::default();
        assert_eq!(send_to_all(&attempts, false).await, 1);
        assert_eq!(send_to_all(&attempts, false).await, 0);
        for server in ["s01", "s02", "s03"] {
            attempts.allow_retry(&server.parse().unwrap());
        }
        assert_eq!(send_to_all(&attempts, false).await, 1);
    }

    #[tokio::test(start_paused = true)]
    async fn verified_password_is_used_concurrently() {
        let (attempts, start) = (Attempts::default(), Instant::now());
        assert_eq!(send_to_all(&attempts, true).await, 10);
        assert_eq!(start.elapsed(), Duration::from_secs(6));
    }

    #[tokio::test(start_paused = true)]
    async fn changed_password_fails_twice() {
        let attempts = Attempts::default();
        send_to_all(&attempts, true).await;
        sleep(2 * VERIFIED_FOR).await;
        assert_eq!(send_to_all(&attempts, false).await, 2);
        assert_eq!(send_to_all(&attempts, false).await, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn misconfigured_servers_do_not_block_working_ones() {
        let attempts = Attempts::default();
        assert!(send(&attempts, "s01", true).await);
        join_all(["s02", "s03"].map(|it| send(&attempts, it, false))).await;
        assert!(!send(&attempts, "s04", true).await);
        assert!(send(&attempts, "s01", true).await);
        assert!(send(&attempts, "s04", true).await);
        assert!(!send(&attempts, "s02", true).await);
    }

    #[tokio::test(start_paused = true)]
    async fn interrupted_attempt_blocks_only_an_unverified_server() {
        let attempts = Attempts::default();
        assert!(send(&attempts, "s01", true).await);
        for server in ["s01", "s02"] {
            let server = server.parse().unwrap();
            attempts.begin(&server).await.unwrap().mark_password_sent();
        }
        assert!(send(&attempts, "s01", true).await);
        assert!(!send(&attempts, "s02", true).await);
    }

    #[tokio::test(start_paused = true)]
    async fn hanging_server_delays_others_by_one_turn() {
        let (attempts, server) = (Attempts::default(), "s01".parse().unwrap());
        let _hanging = attempts.begin(&server).await.unwrap();
        assert!(send(&attempts, "s02", true).await);
    }
}
