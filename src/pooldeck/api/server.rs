//! Listens for connections and routes their requests.
//!
//! The server has its own runtime, so that clients cannot delay the captain's event loop.

use std::{
    future::ready,
    io,
    net::{SocketAddr, TcpListener},
    path::PathBuf,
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
};

/// Time limit for receiving a request's headers. It also closes idle connections.
const HEADER_TIMEOUT: Duration = Duration::from_secs(20);
/// How often the certificate and key are read again, so that a renewal needs no restart.
const TLS_RELOAD_INTERVAL: Duration = Duration::from_mins(1);

/// The listen address and TLS files of an [`ApiServer`].
#[derive(Clone)]
pub struct ServerOptions {
    /// Port 0 selects a free port.
    pub address: SocketAddr,
    /// PEM files with the certificate chain and its private key.
    pub tls: Option<(PathBuf, PathBuf)>,
    /// Reads the logs of servers. Without it, that endpoint is unavailable.
    pub logs: Option<Arc<dyn LogReader>>,
}

/// Serves the API until it is dropped.
pub struct ApiServer {
    url: String,
    runtime: Option<Runtime>,
}

impl ApiServer {
    /// Binds the address and starts serving. Must not be called from async code.
    ///
    /// # Errors
    /// If the address is in use, or is not a loopback address and `tls` is missing or unusable.
    pub fn start(store: Arc<dyn Store>, options: ServerOptions) -> Result<Self, Diagnostic> {
        let ServerOptions { address, tls, logs } = options;
        if tls.is_none() && !address.ip().is_loopback() {
            return Err(Diagnostic::invalid_input(
                format!("listening on {address} requires TLS"),
                "pass `--tls-cert` and `--tls-key`, or listen on 127.0.0.1",
            ));
        }
        let failed = |error: io::Error| {
            Diagnostic::new(ErrorKind::Io, format!("failed to listen on {address}"))
                .with_cause(error)
                .with_hint("choose a free port on an address of this host")
        };
        let runtime = Builder::new_multi_thread()
            .worker_threads(2)
            .thread_name("api")
            .enable_all()
            .build()
            .map_err(failed)?;
        let tls = tls
            .map(|files| runtime.block_on(load_tls(files)))
            .transpose()?;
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

/// Reads the certificate and key, and keeps reloading them.
async fn load_tls((certificate, key): (PathBuf, PathBuf)) -> Result<RustlsConfig, Diagnostic> {
    // Fails only if a provider is already installed.
    drop(rustls::crypto::ring::default_provider().install_default());
    let context = format!(
        "failed to load the certificate {} and its key {}",
        certificate.display(),
        key.display()
    );
    let load = move || {
        let (certificate, key) = (certificate.clone(), key.clone());
        async move {
            let loaded = RustlsConfig::from_pem_file(certificate, key).await?;
            let mut config = (*loaded.get_inner()).clone();
            config.alpn_protocols = vec![b"http/1.1".to_vec()];
            io::Result::Ok(Arc::new(config))
        }
    };
    let config = RustlsConfig::from_config(load().await.map_err(|error| {
        let hint = "pass matching PEM files that the captain's user can read";
        Diagnostic::invalid_input(&context, hint).with_cause(error)
    })?);
    let reloaded = config.clone();
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(TLS_RELOAD_INTERVAL).await;
            match load().await {
                Ok(config) => reloaded.reload_from_config(config),
                Err(error) => tracing::warn!("{context}; keeping the previous ones: {error}"),
            }
        }
    });
    Ok(config)
}

type Shared = State<Arc<Service>>;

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
    let unknown = |status, message| {
        let error = Diagnostic::new(ErrorKind::NotFound, message);
        ready(ApiError::new(status, error.with_hint("see /openapi.json")))
    };
    router
        .fallback(move || unknown(StatusCode::NOT_FOUND, "no such endpoint"))
        .method_not_allowed_fallback(move || {
            unknown(StatusCode::METHOD_NOT_ALLOWED, "method not allowed")
        })
        .layer(middleware::from_fn_with_state(Arc::clone(&service), count))
        .with_state(service)
}

/// Middleware that counts responses by route and status code.
async fn count(State(service): Shared, request: Request, next: Next) -> Response {
    let route = request.extensions().get::<MatchedPath>();
    let route = route.map_or("unknown", MatchedPath::as_str).to_owned();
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
        service.active_view(false).map(|_| "ok\n").map_err(|_| {
            Diagnostic::new(ErrorKind::Unavailable, "this captain is not active").into()
        })
    })
    .await
}

async fn scrape(State(service): Shared, request: Parts) -> ApiResult<Response> {
    let (token, permit) = service.admit(&request).await?;
    let text = blocking(move || {
        let _permit = permit;
        metrics::encode(&service, &token)
    });
    Ok(([(header::CONTENT_TYPE, metrics::CONTENT_TYPE)], text.await?).into_response())
}
