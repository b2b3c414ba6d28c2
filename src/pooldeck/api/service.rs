//! The state that all requests share, and what one authenticated request can do with it.

use std::{
    collections::BTreeMap,
    str::FromStr,
    sync::{Arc, Mutex},
    time::Duration,
};

use axum::http::{HeaderMap, StatusCode, header, request::Parts};
use jiff::Timestamp;
use pooldeck_model::{
    Diagnostic, ErrorKind, Pool, PoolName, RunId, auth::token::Token, name::TokenName,
};
use pooldeck_planner::plan::Confirmation;
use pooldeck_state::{
    commands::{self, Authorizer, Visibility},
    run::Run,
    store::{
        Store,
        command::{CommandKind, CommandResult, Submission},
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
    view::{View, ViewCache, lock},
};

/// Maximum number of requests of one token in progress. Each has a thread, and may have an ssh process.
const MAX_REQUESTS_PER_TOKEN: usize = 16;
/// How long a further request waits for one of those to end.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);

/// The state that all requests share.
pub struct Service {
    pub store: Arc<dyn Store>,
    pub logs: Option<Arc<dyn pooldeck_client::LogReader>>,
    pub views: ViewCache,
    pub plans: PlanCache,
    pub requests: RequestCounter,
    permits: Mutex<BTreeMap<TokenName, Arc<Semaphore>>>,
}

impl Service {
    pub fn new(store: Arc<dyn Store>, logs: Option<Arc<dyn pooldeck_client::LogReader>>) -> Self {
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
        let (service, headers) = (Arc::clone(self), request.headers.clone());
        let token = blocking(move || service.authenticate(&headers)).await?;
        if let Some(connection) = request.extensions.get::<Arc<Connection>>() {
            connection.mark_authenticated();
        }
        let new = || Arc::new(Semaphore::new(MAX_REQUESTS_PER_TOKEN));
        let permits = Arc::clone(
            lock(&self.permits)
                .entry(token.name.clone())
                .or_insert_with(new),
        );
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

    /// Verifies the bearer token. It is read from the store each time, so that revocation is
    /// immediate.
    pub fn authenticate(&self, headers: &HeaderMap) -> ApiResult<Token> {
        let refuse = |message: String, hint: &str| {
            let error = Diagnostic::new(ErrorKind::PermissionDenied, message).with_hint(hint);
            ApiError::new(StatusCode::UNAUTHORIZED, error)
        };
        let value = headers.get(header::AUTHORIZATION);
        let secret = value
            .and_then(|it| it.to_str().ok()?.split_once(' '))
            .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"))
            .map(|(_, secret)| secret.trim())
            .ok_or_else(|| {
                let hint = "send the header `Authorization: Bearer TOKEN`";
                refuse("no bearer token".to_owned(), hint)
            })?;
        let stored = match Token::name_in(secret) {
            Some(name) => self.store.get(&key::token(&name)),
            None => Ok(None),
        };
        let stored = stored.map_err(ApiError::standby)?;
        let token = stored.map(|it| decode::<Token>(key::TOKENS, &it.value));
        let hint = "ask an administrator for a new token";
        // The time of this comparison reveals only a prefix of the hash, not of the secret.
        match token.transpose()? {
            Some(token) if token.sha256 == Token::digest(secret) => {
                if token.expires <= Timestamp::now() {
                    let message = format!("token \"{}\" has expired", token.name);
                    return Err(refuse(message, hint));
                }
                Ok(token)
            }
            _ => Err(refuse("the token is invalid or revoked".to_owned(), hint)),
        }
    }

    /// Returns the fleet's state, unless this process belongs to a standby. With `is_current`, it
    /// includes the latest commit.
    pub fn active_view(&self, is_current: bool) -> ApiResult<Arc<View>> {
        let view = if is_current {
            self.views.current(&*self.store)
        } else {
            self.views.recent(&*self.store)
        };
        let view = view.map_err(ApiError::standby)?;
        if view.is_active() {
            return Ok(view);
        }
        let error = Diagnostic::new(ErrorKind::Unavailable, "this captain is not active");
        Err(ApiError::standby(error.with_hint(
            "use the active captain's URL, or retry in a few seconds",
        )))
    }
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

    pub fn snapshot(&self) -> &Snapshot {
        self.view.snapshot()
    }

    pub fn visible(&self) -> Visibility<'_> {
        Visibility::new(&self.token, self.snapshot())
    }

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
        self.token.require_pool(&name)?;
        let pool = self.snapshot().fleet.pools.get(&name);
        pool.ok_or_else(|| ApiError::not_found("pool", name))
    }

    /// Returns the run that the first path parameter names.
    pub fn run(&self) -> ApiResult<&Run> {
        let id = RunId(self.parameter(0, "run")?);
        let run = self.snapshot().runs.get(&id);
        run.filter(|it| self.visible().run(it))
            .ok_or_else(|| ApiError::not_found("run", id))
    }

    /// Submits a command and waits for its result. A rejection is an error.
    pub fn submit(&self, submission: impl Into<Submission>) -> ApiResult<CommandResult> {
        let (submission, now) = (submission.into(), Timestamp::now());
        self.authorize().submission(&submission.kind, now)?;
        // The captain checks this too, but its hint does not name the field of the request.
        let confirm = match &submission.kind {
            CommandKind::Confirm(plan) => Some(plan.summary.confirm.clone()),
            kind => commands::preview(self.snapshot(), kind, now)
                .ok()
                .and_then(|it| it.confirm),
        };
        if let Some(Confirmation::TypeName { name, reason }) = confirm
            && submission.typed.as_ref() != Some(&name)
        {
            let message = "confirmation required; nothing was changed";
            let error = Diagnostic::new(ErrorKind::FailedPrecondition, message).with_cause(reason);
            return Err(error
                .with_hint(format!(r#"send {{"confirm": "{name}"}}"#))
                .into());
        }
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

    /// Submits a command that starts or controls a run, and returns that run.
    pub fn submit_for_run(&self, submission: impl Into<Submission>) -> ApiResult<Run> {
        let CommandResult::Run(id) = self.submit(submission)? else {
            let message = "unexpected response from the captain";
            return Err(Diagnostic::new(ErrorKind::Internal, message).into());
        };
        let view = self.service.views.current(self.store())?;
        let run = view.snapshot().runs.get(&id).cloned();
        run.ok_or_else(|| ApiError::not_found("run", id))
    }
}
