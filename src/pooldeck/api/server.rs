//! Listens for connections and routes their requests.
//!
//! The server has its own runtime, so that clients cannot delay the captain's event loop.

use std::{
    future::ready,
    io,
    net::{SocketAddr, TcpListener},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use axum::{
    Json, Router,
    extract::{MatchedPath, Request, State},
    http::{StatusCode, header, request::Parts},
    middleware::{self, Next},
    response::{IntoResponse, Response},
    routing::{MethodFilter, get, on},
};
use axum_server::tls_rustls::{RustlsAcceptor, RustlsConfig};
use pooldeck_client::LogReader;
use pooldeck_model::{Diagnostic, ErrorKind};
use pooldeck_state::store::Store;
use tokio::runtime::{Builder, Runtime};

use super::{
    connections::ConnectionLimit,
    error::{ApiError, ApiResult},
    internal, metrics,
    route::blocking,
    service::Service,
    v1,
    view::Freshness,
};

/// Time limit for receiving a request's headers. It also closes idle connections.
const HEADER_TIMEOUT: Duration = Duration::from_secs(20);

/// How often the certificate and key are read again, so that a renewal needs no restart.
const TLS_RELOAD_INTERVAL: Duration = Duration::from_mins(1);

/// Number of threads for network I/O. The handlers run on blocking threads.
const WORKER_THREADS: usize = 2;

/// The PEM files with an [`ApiServer`]'s certificate chain and its private key.
#[derive(Clone)]
pub struct ServerTls {
    pub certificate: PathBuf,
    pub key: PathBuf,
}

/// The listen address and TLS files of an [`ApiServer`].
#[derive(Clone)]
pub struct ServerOptions {
    /// Port 0 selects a free port.
    pub address: SocketAddr,
    /// Required unless the address is a loopback address.
    pub tls: Option<ServerTls>,
    /// Reads the logs of servers. Without it, that endpoint is unavailable.
    pub logs: Option<Arc<dyn LogReader>>,
}

/// Serves the API until it is dropped.
pub struct ApiServer {
    url: String,
    /// An `Option` only so that `drop` can take it.
    runtime: Option<Runtime>,
}

impl ApiServer {
    /// Binds the address and starts serving. Must not be called from async code.
    ///
    /// # Errors
    /// If the address is in use, or is not a loopback address and `tls` is missing or unusable.
    pub fn start(store: Arc<dyn Store>, options: ServerOptions) -> Result<Self, Diagnostic> {
        let ServerOptions { address, tls, logs } = options;

        // Bearer tokens and kubeconfigs must not cross the network unencrypted.
        if tls.is_none() && !address.ip().is_loopback() {
            return Err(Diagnostic::invalid_input(
                format!("listening on {address} requires TLS"),
                "pass `--tls-cert` and `--tls-key`, or listen on 127.0.0.1",
            ));
        }

        let failed = |error| listen_error(address, error);
        let runtime = Builder::new_multi_thread()
            .worker_threads(WORKER_THREADS)
            .thread_name("api")
            .enable_all()
            .build()
            .map_err(failed)?;
        let tls = match tls {
            Some(ServerTls { certificate, key }) => {
                Some(runtime.block_on(load_tls(certificate, key))?)
            }
            None => None,
        };

        // The URL comes from the socket, because the requested port may be 0.
        let listener = TcpListener::bind(address).map_err(failed)?;
        let scheme = if tls.is_some() { "https" } else { "http" };
        let url = format!("{scheme}://{}", listener.local_addr().map_err(failed)?);

        let mut server = {
            let _context = runtime.enter();
            axum_server::from_tcp(listener).map_err(failed)?
        };
        server
            .http_builder()
            .http1()
            .header_read_timeout(HEADER_TIMEOUT);
        // HTTP/2 would let one connection hold many requests.
        let server = server.http1_only().first_request_timeout(HEADER_TIMEOUT);

        // The limit applies before the TLS handshake, so unfinished handshakes count too.
        let limit = ConnectionLimit::default();
        let app = router(Arc::new(Service::new(store, logs))).into_make_service();
        runtime.spawn(async move {
            let result = match tls {
                Some(config) => {
                    let acceptor = RustlsAcceptor::new(config).acceptor(limit);
                    server.acceptor(acceptor).serve(app).await
                }
                None => server.acceptor(limit).serve(app).await,
            };
            if let Err(error) = result {
                tracing::error!("the API has stopped: {error}");
            }
        });

        Ok(Self {
            url,
            runtime: Some(runtime),
        })
    }

    /// Returns the base URL, such as `http://127.0.0.1:7443`.
    pub fn url(&self) -> &str {
        &self.url
    }
}

impl Drop for ApiServer {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            // A request may be waiting for a captain that has exited.
            runtime.shutdown_background();
        }
    }
}

fn listen_error(address: SocketAddr, cause: io::Error) -> Diagnostic {
    Diagnostic::new(ErrorKind::Io, format!("failed to listen on {address}"))
        .with_cause(cause)
        .with_hint("choose a free port on an address of this host")
}

/// Reads the certificate and key, and spawns a task that keeps reloading them.
async fn load_tls(certificate: PathBuf, key: PathBuf) -> Result<RustlsConfig, Diagnostic> {
    // Fails only if a provider is already installed.
    drop(rustls::crypto::ring::default_provider().install_default());

    let context = format!(
        "failed to load the certificate {} and its key {}",
        certificate.display(),
        key.display()
    );
    let initial = read_tls_config(&certificate, &key).await.map_err(|error| {
        let hint = "pass matching PEM files that the captain's user can read";
        Diagnostic::invalid_input(&context, hint).with_cause(error)
    })?;
    let config = RustlsConfig::from_config(initial);

    let reloaded = config.clone();
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(TLS_RELOAD_INTERVAL).await;
            match read_tls_config(&certificate, &key).await {
                Ok(config) => reloaded.reload_from_config(config),
                Err(error) => tracing::warn!("{context}; keeping the previous ones: {error}"),
            }
        }
    });
    Ok(config)
}

/// Reads the PEM files into a configuration that offers only HTTP/1.1, as the server does.
async fn read_tls_config(certificate: &Path, key: &Path) -> io::Result<Arc<rustls::ServerConfig>> {
    let loaded = RustlsConfig::from_pem_file(certificate, key).await?;
    let mut config = (*loaded.get_inner()).clone();
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}

type Shared = State<Arc<Service>>;

/// Builds the router. Only `/openapi.json`, `/healthz` and `/readyz` need no token.
fn router(service: Arc<Service>) -> Router {
    let mut routes = v1::routes();
    routes.extend(internal::routes());

    let document = Json(Arc::new(super::openapi()));
    let mut router = Router::new()
        .route("/openapi.json", get(move || ready(document.clone())))
        .route("/healthz", get(health))
        .route("/readyz", get(readiness))
        .route("/metrics", get(scrape));

    for route in routes.into_iter().map(Arc::new) {
        let method = MethodFilter::try_from(route.method.clone()).unwrap_or(MethodFilter::POST);
        let path = route.path;
        let handler = move |State(service): Shared, request: Request| {
            Arc::clone(&route).serve(service, request)
        };
        router = router.route(path, on(method, handler));
    }

    router
        .fallback(|| ready(routing_error(StatusCode::NOT_FOUND, "no such endpoint")))
        .method_not_allowed_fallback(|| {
            ready(routing_error(
                StatusCode::METHOD_NOT_ALLOWED,
                "method not allowed",
            ))
        })
        .layer(middleware::from_fn_with_state(
            Arc::clone(&service),
            count_response,
        ))
        .with_state(service)
}

fn routing_error(status: StatusCode, message: &str) -> ApiError {
    let error = Diagnostic::new(ErrorKind::NotFound, message).with_hint("see /openapi.json");
    ApiError::new(status, error)
}

/// Middleware that counts responses by route and status code.
async fn count_response(State(service): Shared, request: Request, next: Next) -> Response {
    // The label is the route's pattern, so that clients cannot create a series per path.
    let route = request
        .extensions()
        .get::<MatchedPath>()
        .map_or("unknown", MatchedPath::as_str)
        .to_owned();
    let response = next.run(request).await;

    let labels = [
        ("route", route),
        ("code", response.status().as_str().to_owned()),
    ];
    service.requests.get_or_create(&labels).inc();
    response
}

/// Handles `/healthz`, which succeeds if the store is readable and some captain holds the lease. It
/// needs no token, so its error has no details.
async fn health(State(service): Shared) -> ApiResult<&'static str> {
    blocking(move || {
        let message = match pooldeck_client::has_captain(&*service.store) {
            Ok(true) => return Ok("ok\n"),
            Ok(false) => "no captain holds the lease",
            Err(_) => "the store is unavailable",
        };
        Err(Diagnostic::new(ErrorKind::Unavailable, message).into())
    })
    .await
}

/// Handles `/readyz` for load balancers. It succeeds only on the active captain.
async fn readiness(State(service): Shared) -> ApiResult<&'static str> {
    blocking(move || {
        if service.active_view(Freshness::Recent).is_ok() {
            return Ok("ok\n");
        }
        Err(Diagnostic::new(ErrorKind::Unavailable, "this captain is not active").into())
    })
    .await
}

/// Handles `/metrics`. Unlike the other endpoints that need a token, it also works on a standby.
async fn scrape(State(service): Shared, request: Parts) -> ApiResult<Response> {
    let (token, permit) = service.admit(&request).await?;
    let text = blocking(move || {
        // The work continues if the client disconnects, so the permit must too.
        let _permit = permit;
        metrics::encode(&service, &token)
    })
    .await?;
    Ok(([(header::CONTENT_TYPE, metrics::CONTENT_TYPE)], text).into_response())
}
