//! An endpoint with its handler. The `OpenAPI` document is generated from the handler's types.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use axum::{
    body::{Body, Bytes, to_bytes},
    extract::{FromRequestParts, Query, RawPathParams, Request},
    http::{HeaderMap, Method, StatusCode, Uri, header, request::Parts},
    response::{IntoResponse, Response},
};
use pooldeck_client::VERSION_HEADER;
use pooldeck_model::{
    Diagnostic, ErrorKind,
    auth::token::{Token, TokenRole},
    text::json_bytes,
};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Serialize, de::DeserializeOwned};
use tokio::{task::spawn_blocking, time::timeout};

use super::{
    error::{ApiError, ApiResult},
    events,
    service::{Call, Service},
    view::Freshness,
};

/// Default size limit of a request body. Public requests only name a few servers or settings.
pub const MAX_BODY_BYTES: usize = 64 << 10;

/// Size limit of a body that an admin sends to an internal endpoint that writes. A request to
/// `/internal/changes` can define an add-on.
const MAX_CHANGE_BYTES: usize = 16 << 20;

const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the schema of a body's type, and adds its definitions to the generator.
pub type SchemaFn = fn(&mut SchemaGenerator) -> Schema;

/// A handler with its types erased: it takes the request body and returns the encoded response.
type Handler = Box<dyn Fn(&Call, &[u8]) -> ApiResult<Bytes> + Send + Sync>;

/// An endpoint: its method and path, the minimum role, and its handler.
pub struct Route {
    pub method: Method,
    pub path: &'static str,
    pub role: TokenRole,
    /// `None` for an internal endpoint.
    pub doc: Option<RouteDoc>,
    pub query: &'static [QueryParameter],
    freshness: Freshness,
    handler: Handler,
}

/// A query parameter of an endpoint. All are optional strings.
pub struct QueryParameter {
    pub name: &'static str,
    pub description: &'static str,
}

/// What the `OpenAPI` document says about an endpoint.
pub struct RouteDoc {
    /// The `operationId`.
    pub id: &'static str,
    pub summary: &'static str,
    pub body: Option<SchemaFn>,
    /// Whether clients must send a request body. The API document publishes it as `requestBody.required`.
    /// The body may be omitted if all its fields are optional: the server reads an empty body as `{}`.
    pub requires_body: bool,
    pub response: SchemaFn,
    /// The endpoint also serves a run's events as `text/event-stream`.
    pub streams_events: bool,
}

impl Route {
    /// Creates a documented `/v1` GET endpoint. It requires a bearer token.
    pub fn get<R: Serialize + JsonSchema + 'static>(
        path: &'static str,
        id: &'static str,
        summary: &'static str,
        handler: fn(&Call) -> ApiResult<R>,
    ) -> Self {
        Self {
            method: Method::GET,
            path,
            freshness: Freshness::Recent,
            role: TokenRole::Viewer,
            query: &[],
            doc: Some(RouteDoc {
                id,
                summary,
                body: None,
                requires_body: false,
                response: SchemaGenerator::subschema_for::<R>,
                streams_events: false,
            }),
            handler: Box::new(move |call, _| encode(&handler(call)?)),
        }
    }

    /// Creates a documented `/v1` DELETE endpoint without a body. It requires a bearer token.
    pub fn delete<R: Serialize + JsonSchema + 'static>(
        path: &'static str,
        id: &'static str,
        summary: &'static str,
        handler: fn(&Call) -> ApiResult<R>,
    ) -> Self {
        Self {
            method: Method::DELETE,
            freshness: Freshness::Current,
            ..Self::get(path, id, summary, handler)
        }
    }

    /// Creates a documented `/v1` POST endpoint that takes a JSON body. It requires a bearer token.
    pub fn post<B: DeserializeOwned + JsonSchema + 'static, R: Serialize + JsonSchema + 'static>(
        path: &'static str,
        id: &'static str,
        summary: &'static str,
        handler: fn(&Call, B) -> ApiResult<R>,
    ) -> Self {
        Self {
            doc: Some(RouteDoc {
                id,
                summary,
                body: Some(SchemaGenerator::subschema_for::<B>),
                requires_body: decode::<B>(b"").is_err(),
                response: SchemaGenerator::subschema_for::<R>,
                streams_events: false,
            }),
            freshness: Freshness::Current,
            ..Self::internal(path, handler)
        }
    }

    /// Creates an undocumented POST endpoint that exchanges stored records with a client of the
    /// same version.
    pub fn internal<B: DeserializeOwned + 'static, R: Serialize + 'static>(
        path: &'static str,
        handler: fn(&Call, B) -> ApiResult<R>,
    ) -> Self {
        Self {
            method: Method::POST,
            path,
            role: TokenRole::Viewer,
            query: &[],
            doc: None,
            freshness: Freshness::Recent,
            handler: Box::new(move |call, body| encode(&handler(call, decode(body)?)?)),
        }
    }

    /// Makes the endpoint require the operator role and see the latest commit.
    pub fn for_operators(self) -> Self {
        Self {
            role: TokenRole::Operator,
            freshness: Freshness::Current,
            ..self
        }
    }

    /// Declares the endpoint's query parameters. A request with any other is rejected.
    pub fn with_query(self, query: &'static [QueryParameter]) -> Self {
        Self { query, ..self }
    }

    /// Caches the response per view and pool scope. The response must depend on nothing else.
    pub fn cached(self) -> Self {
        let path = self.path;
        let uncached = self.handler;
        let handler = move |call: &Call, body: &[u8]| {
            let key = format!("{path} {:?}", call.token.pools);
            call.view.response(key, || uncached(call, body))
        };
        Self {
            handler: Box::new(handler),
            ..self
        }
    }

    /// Makes the endpoint stream a run's events if the client accepts `text/event-stream`.
    pub fn streaming_events(mut self) -> Self {
        if let Some(doc) = &mut self.doc {
            doc.streams_events = true;
        }
        self
    }

    /// Authenticates and answers a request.
    pub async fn serve(
        self: Arc<Self>,
        service: Arc<Service>,
        request: Request,
    ) -> ApiResult<Response> {
        let (mut parts, body) = request.into_parts();
        let parameters = RawPathParams::from_request_parts(&mut parts, &())
            .await
            .map_err(|_| ApiError::not_found("path", parts.uri.path()))?
            .iter()
            .map(|(_, value)| value.to_owned())
            .collect();

        // Admission comes first, so that nothing is buffered for a client without a token or permit.
        let (token, permit) = service.admit(&parts).await.inspect_err(|refused| {
            // Anyone can cause this, so a higher level would let them flood the log.
            tracing::debug!("refused {}: {}", self.path, refused.error.summary());
        })?;
        tracing::debug!(
            "{} {} by token {}",
            self.method,
            parts.uri.path(),
            token.name
        );

        let Parts { headers, uri, .. } = parts;
        let body = if self.method == Method::POST {
            self.read_body(body, token.role).await?
        } else {
            Bytes::new()
        };

        blocking(move || {
            // The work continues if the client disconnects, so the permit must too.
            let _permit = permit;

            // The token may have been revoked while the request waited.
            let token = service.authenticate(&headers)?;
            self.check_version(&headers)?;

            let name = token.name.clone();
            let response = self
                .prepare_call(service, token, parameters, &uri)
                .and_then(|call| self.respond(&call, headers, &body));

            // A refusal for the role or scope never reaches the store, so it is logged here.
            if let Err(refused) = &response
                && refused.status == StatusCode::FORBIDDEN
            {
                let reason = refused.error.summary();
                tracing::warn!("refused {} for token {name}: {reason}", uri.path());
            }
            response
        })
        .await
    }

    /// Checks the token's role, and gathers what the handler needs. Fails on a standby captain.
    fn prepare_call(
        &self,
        service: Arc<Service>,
        token: Token,
        parameters: Vec<String>,
        uri: &Uri,
    ) -> ApiResult<Call> {
        token.require_role(self.role, "make changes or read credentials")?;

        let mut view = service.active_view(self.freshness)?;
        // An `--api` client reads its own role and scope from the view, which may predate the token.
        if !view.snapshot().tokens.contains_key(&token.name) {
            view = service.active_view(Freshness::Current)?;
        }

        Ok(Call {
            service,
            token,
            view,
            parameters,
            query: self.parse_query(uri)?,
        })
    }

    /// Parses the query string and rejects undeclared parameters. A route that declares none
    /// ignores the query string.
    fn parse_query(&self, uri: &Uri) -> ApiResult<BTreeMap<String, String>> {
        if self.query.is_empty() {
            return Ok(BTreeMap::new());
        }

        if let Ok(Query(query)) = Query::<BTreeMap<String, String>>::try_from_uri(uri)
            && query.keys().all(|name| self.has_query_parameter(name))
        {
            return Ok(query);
        }
        Err(Diagnostic::invalid_input("invalid query parameter", "see /openapi.json").into())
    }

    fn has_query_parameter(&self, name: &str) -> bool {
        self.query.iter().any(|parameter| parameter.name == name)
    }

    const fn is_internal(&self) -> bool {
        self.doc.is_none()
    }

    /// Calls the handler, or starts an event stream if the route has one and the client asks for it.
    fn respond(&self, call: &Call, headers: HeaderMap, body: &[u8]) -> ApiResult<Response> {
        let streams = self.doc.as_ref().is_some_and(|doc| doc.streams_events);
        if streams && events::is_requested(&headers) {
            return events::stream(call, headers);
        }

        let headers = [
            (header::CONTENT_TYPE, "application/json"),
            (header::CACHE_CONTROL, "no-store"),
        ];
        Ok((headers, (self.handler)(call, body)?).into_response())
    }

    /// Reads a request body within [`BODY_TIMEOUT`] and the size limit for the caller's role.
    async fn read_body(&self, body: Body, caller_role: TokenRole) -> ApiResult<Bytes> {
        let is_internal_write = self.is_internal() && self.role >= TokenRole::Operator;
        let limit = if is_internal_write && caller_role == TokenRole::Admin {
            MAX_CHANGE_BYTES
        } else {
            MAX_BODY_BYTES
        };

        let (status, message) = match timeout(BODY_TIMEOUT, to_bytes(body, limit)).await {
            Ok(Ok(bytes)) => return Ok(bytes),
            Ok(Err(_)) => (
                StatusCode::PAYLOAD_TOO_LARGE,
                format!("the request body is incomplete or exceeds {limit} bytes"),
            ),
            Err(_) => (
                StatusCode::REQUEST_TIMEOUT,
                "timed out reading the request body".to_owned(),
            ),
        };
        let error = Diagnostic::new(ErrorKind::InvalidInput, message);
        Err(ApiError::new(status, error))
    }

    /// Rejects a request to an internal endpoint unless the client has this version of pooldeck.
    fn check_version(&self, headers: &HeaderMap) -> ApiResult<()> {
        let version = env!("CARGO_PKG_VERSION");
        let is_same_version = headers
            .get(VERSION_HEADER)
            .is_some_and(|sent| sent == version);
        if !self.is_internal() || is_same_version {
            return Ok(());
        }

        let message = format!("the captain runs pooldeck {version}, and this client does not");
        let error = Diagnostic::new(ErrorKind::FailedPrecondition, message);
        Err(error.with_hint("install that version").into())
    }
}

/// Runs `task` on a blocking thread, as code that reads the store or plans must. A panic fails only
/// this request, with a 500.
pub async fn blocking<T: Send + 'static>(
    task: impl FnOnce() -> ApiResult<T> + Send + 'static,
) -> ApiResult<T> {
    spawn_blocking(task).await.unwrap_or_else(|_| {
        let error = Diagnostic::new(ErrorKind::Internal, "internal error");
        Err(error.with_hint("see the captain's log").into())
    })
}

fn encode(document: &impl Serialize) -> ApiResult<Bytes> {
    let mut bytes = serde_json::to_vec(document)?;
    bytes.push(b'\n');
    Ok(bytes.into())
}

/// Parses a JSON request body. An empty body counts as `{}`, and the content type is ignored, so
/// that a plain `curl -d` works.
fn decode<B: DeserializeOwned>(body: &[u8]) -> ApiResult<B> {
    let body = if body.is_empty() { b"{}" } else { body };
    json_bytes::parse(body).map_err(|error| {
        let invalid = Diagnostic::invalid_input("invalid request body", "see /openapi.json");
        invalid.with_cause(error).into()
    })
}
