//! The state that all requests share, and what one authenticated request can do with it.

use std::{
    collections::BTreeMap,
    str::FromStr,
    sync::{Arc, Mutex},
    time::Duration,
};

use axum::http::{HeaderMap, StatusCode, header, request::Parts};
use jiff::Timestamp;
use pooldeck_client::LogReader;
use pooldeck_commands::{Authorizer, Visibility};
use pooldeck_model::{
    Diagnostic, ErrorKind, Pool, PoolName, RunId, auth::token::Token, name::TokenName,
};
use pooldeck_planner::plan::Confirmation;
use pooldeck_state::{
    run::Run,
    store::{
        Store,
        command::{CommandKind, CommandResult, StaleFacts, Submission},
        record::key,
        snapshot::{Snapshot, decode},
    },
};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};

use super::{
    connections::Connection,
    error::{ApiError, ApiResult},
    metrics::RequestCounter,
    plans::PlanCache,
    route::blocking,
    view::{Freshness, View, ViewCache, lock},
};

/// Maximum number of requests of one token in progress. Each has a thread, and may have an ssh process.
const MAX_REQUESTS_PER_TOKEN: usize = 16;

/// How long a further request waits for one of those to end.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);

/// The state that all requests share.
pub struct Service {
    pub store: Arc<dyn Store>,
    pub logs: Option<Arc<dyn LogReader>>,
    pub views: ViewCache,
    pub plans: PlanCache,
    pub requests: RequestCounter,
    permits: Mutex<BTreeMap<TokenName, Arc<Semaphore>>>,
}

impl Service {
    pub fn new(store: Arc<dyn Store>, logs: Option<Arc<dyn LogReader>>) -> Self {
        Self {
            store,
            logs,
            views: ViewCache::default(),
            plans: PlanCache::default(),
            requests: RequestCounter::default(),
            permits: Mutex::default(),
        }
    }

    /// Authenticates a request, and waits until its token has a free slot. Hold the permit until
    /// the work has ended.
    pub async fn admit(
        self: &Arc<Self>,
        request: &Parts,
    ) -> ApiResult<(Token, OwnedSemaphorePermit)> {
        let service = Arc::clone(self);
        let headers = request.headers.clone();
        let token = blocking(move || service.authenticate(&headers)).await?;
        if let Some(connection) = request.extensions.get::<Arc<Connection>>() {
            connection.mark_authenticated();
        }

        let permits = self.permits_of(&token.name);
        let Ok(Ok(permit)) = timeout(QUEUE_TIMEOUT, permits.acquire_owned()).await else {
            let message = format!(
                "token \"{}\" has {MAX_REQUESTS_PER_TOKEN} requests in progress",
                token.name
            );
            let error = Diagnostic::new(ErrorKind::Unavailable, message).with_hint("retry later");
            return Err(ApiError::new(StatusCode::TOO_MANY_REQUESTS, error));
        };
        Ok((token, permit))
    }

    /// Returns the semaphore that limits a token's concurrent requests.
    fn permits_of(&self, token: &TokenName) -> Arc<Semaphore> {
        let mut permits = lock(&self.permits);
        let semaphore = permits
            .entry(token.clone())
            .or_insert_with(|| Arc::new(Semaphore::new(MAX_REQUESTS_PER_TOKEN)));
        Arc::clone(semaphore)
    }

    /// Verifies the bearer token. It is read from the store each time, so that revocation is
    /// immediate.
    pub fn authenticate(&self, headers: &HeaderMap) -> ApiResult<Token> {
        let Some(secret) = bearer_secret(headers) else {
            let hint = "send the header `Authorization: Bearer TOKEN`";
            return Err(unauthorized("no bearer token", hint));
        };

        let hint = "ask an administrator for a new token";
        let token = match self.token_named_in(secret)? {
            // The time of this comparison reveals only a prefix of the hash, not of the secret.
            Some(token) if token.sha256 == Token::digest(secret) => token,
            _ => return Err(unauthorized("the token is invalid or revoked", hint)),
        };

        // This error confirms that the token exists, so it comes after the check of the secret.
        if token.expires <= Timestamp::now() {
            let message = format!("token \"{}\" has expired", token.name);
            return Err(unauthorized(&message, hint));
        }
        Ok(token)
    }

    /// Reads the token whose name is part of `secret`, without verifying the secret.
    fn token_named_in(&self, secret: &str) -> ApiResult<Option<Token>> {
        let Some(name) = Token::name_in(secret) else {
            return Ok(None);
        };

        // If this captain cannot read the store, the client should try another one.
        match self.store.get(&key::token(&name)) {
            Ok(Some(record)) => Ok(Some(decode(key::TOKENS, &record.value)?)),
            Ok(None) => Ok(None),
            Err(error) => Err(ApiError::standby(error)),
        }
    }

    /// Returns the fleet's state, unless this process belongs to a standby.
    pub fn active_view(&self, freshness: Freshness) -> ApiResult<Arc<View>> {
        let read = match freshness {
            Freshness::Current => self.views.current(&*self.store),
            Freshness::Recent => self.views.recent(&*self.store),
        };
        let view = read.map_err(ApiError::standby)?;

        if !view.is_active() {
            let error = Diagnostic::new(ErrorKind::Unavailable, "this captain is not active")
                .with_hint("use the active captain's URL, or retry in a few seconds");
            return Err(ApiError::standby(error));
        }
        Ok(view)
    }
}

/// Returns the secret in the header `Authorization: Bearer SECRET`.
fn bearer_secret(headers: &HeaderMap) -> Option<&str> {
    let value = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    let (scheme, secret) = value.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("bearer") {
        return None;
    }
    Some(secret.trim())
}

fn unauthorized(message: &str, hint: &str) -> ApiError {
    let error = Diagnostic::new(ErrorKind::PermissionDenied, message).with_hint(hint);
    ApiError::new(StatusCode::UNAUTHORIZED, error)
}

/// An authenticated request.
pub struct Call {
    pub service: Arc<Service>,
    pub token: Token,
    pub view: Arc<View>,
    /// The values of the path's placeholders, in order.
    pub parameters: Vec<String>,
    /// The query parameters, by name. Empty unless the route declares some.
    pub query: BTreeMap<String, String>,
}

impl Call {
    pub fn store(&self) -> &dyn Store {
        &*self.service.store
    }

    /// Returns the whole fleet's state, including what the token may not see.
    pub fn snapshot(&self) -> &Snapshot {
        self.view.snapshot()
    }

    /// Returns the filter for what the token may see.
    pub fn visible(&self) -> Visibility<'_> {
        Visibility::new(&self.token, self.snapshot())
    }

    /// Returns the checks of what the token may do.
    pub fn authorize(&self) -> Authorizer<'_> {
        Authorizer {
            token: &self.token,
            snapshot: self.snapshot(),
        }
    }

    /// Parses a path parameter. A malformed name cannot exist, so the error is a 404.
    pub fn parameter<T: FromStr>(&self, index: usize, noun: &str) -> ApiResult<T> {
        let text = self.parameters.get(index).map_or("", String::as_str);
        text.parse()
            .map_err(|_| ApiError::not_found(noun, text.escape_debug()))
    }

    /// Returns the pool that the first path parameter names.
    pub fn pool(&self) -> ApiResult<&Pool> {
        let name: PoolName = self.parameter(0, "pool")?;
        // The scope is checked first, so that the error does not reveal whether the pool exists.
        self.token.require_pool(&name)?;

        let pool = self.snapshot().fleet.pools.get(&name);
        pool.ok_or_else(|| ApiError::not_found("pool", name))
    }

    /// Returns the run that the first path parameter names.
    pub fn run(&self) -> ApiResult<&Run> {
        let id = RunId(self.parameter(0, "run")?);
        match self.snapshot().runs.get(&id) {
            Some(run) if self.visible().run(run) => Ok(run),
            _ => Err(ApiError::not_found("run", id)),
        }
    }

    /// Submits a command and waits for its result. A rejection is an error.
    pub fn submit(&self, submission: impl Into<Submission>) -> ApiResult<CommandResult> {
        let submission = submission.into();
        let now = Timestamp::now();
        self.authorize().submission(&submission.kind, now)?;
        self.require_confirmation(&submission, now)?;

        let by = self.token.actor();
        let result =
            pooldeck_client::submit(self.store(), &by, submission, || Ok::<_, ApiError>(()))?;

        // The client's next request must see the result.
        self.service.views.current(self.store())?;
        match result {
            CommandResult::Rejected(error) => Err(ApiError::refused(error)),
            result => Ok(result),
        }
    }

    /// Has the captain observe again those of the `stale` facts that the token may see. Returns
    /// whether it has. A viewer may not ask for that, and gets the stored facts.
    pub fn refresh(&self, mut stale: StaleFacts) -> bool {
        stale.retain(|server| self.visible().server(server.as_str()));
        !stale.is_empty() && self.submit(CommandKind::Refresh(stale)).is_ok()
    }

    /// Fails if the command must be confirmed with a name, and the request did not send that name.
    ///
    /// The captain checks this too, but its hint does not name the field of the request.
    fn require_confirmation(&self, submission: &Submission, now: Timestamp) -> ApiResult<()> {
        let required = match &submission.kind {
            CommandKind::Confirm(plan) => Some(plan.summary.confirm.clone()),
            // If the preview fails, admission decides whether to reject the command.
            kind => pooldeck_commands::preview(self.snapshot(), kind, now)
                .ok()
                .and_then(|preview| preview.confirm),
        };

        if let Some(Confirmation::TypeName { name, reason }) = required
            && submission.typed.as_ref() != Some(&name)
        {
            let message = "confirmation required; nothing was changed";
            let error = Diagnostic::new(ErrorKind::FailedPrecondition, message)
                .with_cause(reason)
                .with_hint(format!(r#"send {{"confirm": "{name}"}}"#));
            return Err(error.into());
        }
        Ok(())
    }

    /// Submits a command that starts or controls a run, and returns that run.
    pub fn submit_for_run(&self, submission: impl Into<Submission>) -> ApiResult<Run> {
        let CommandResult::Run(id) = self.submit(submission)? else {
            let message = "unexpected response from the captain";
            return Err(Diagnostic::new(ErrorKind::Internal, message).into());
        };

        // This request's own view predates the command.
        let view = self.service.views.current(self.store())?;
        let run = view.snapshot().runs.get(&id).cloned();
        run.ok_or_else(|| ApiError::not_found("run", id))
    }
}
