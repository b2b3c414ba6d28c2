//! Listens for connections and routes their requests.
//!
//! The server has its own runtime, so that clients cannot delay the captain's event loop.

use std::{
    future::{Ready, ready},
    io,
    net::{IpAddr, SocketAddr, TcpListener},
    path::PathBuf,
    sync::{Arc, Mutex, Weak},
    time::Duration,
};

use axum::{
    Extension, Json, Router,
    extract::{MatchedPath, Request, State},
    http::{HeaderMap, StatusCode, header},
    middleware::{self, AddExtension, Next},
    response::{IntoResponse, Response},
    routing::{MethodFilter, get, on},
};
use axum_server::{
    accept::Accept,
    tls_rustls::{RustlsAcceptor, RustlsConfig},
};
use tokio::{
    net::TcpStream,
    runtime::{Builder, Runtime},
};
use tower_layer::Layer;

use super::{
    error::{ApiError, ApiResult},
    internal, metrics,
    route::blocking,
    service::Service,
    v1,
    view::lock,
};
use crate::{
    client,
    model::{Diagnostic, ErrorKind},
    store::Store,
};

/// Maximum number of open connections. It leaves most of the usual limit of 1,024 file descriptors
/// to SSH and the store.
const MAX_CONNECTIONS: usize = 256;
/// Maximum number of open connections from one IP address, so that it cannot lock out the others.
const MAX_CONNECTIONS_PER_ADDRESS: usize = 96;
/// Time limit for receiving a request's headers. It also closes idle connections.
const HEADER_TIMEOUT: Duration = Duration::from_secs(20);
/// How often the certificate and key are read again, so that a renewal needs no restart.
const TLS_RELOAD_INTERVAL: Duration = Duration::from_mins(1);

/// The listen address and TLS files of an [`ApiServer`].
#[derive(Debug, Clone)]
pub struct ServerOptions {
    /// Port 0 selects a free port.
    pub address: SocketAddr,
    /// PEM files with the certificate chain and its private key.
    pub tls: Option<(PathBuf, PathBuf)>,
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
        let ServerOptions { address, tls } = options;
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
        let app = router(Arc::new(Service::new(store))).into_make_service();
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

/// Closes new connections at once while too many are open.
#[derive(Clone, Default)]
struct ConnectionLimit {
    /// The peer of each connection, for as long as that connection's service exists.
    peers: Arc<Mutex<Vec<Weak<IpAddr>>>>,
}

impl ConnectionLimit {
    /// Returns a permit that counts as a connection until it is dropped, or `None` if a connection
    /// limit has been reached.
    fn admit(&self, address: IpAddr) -> Option<Arc<IpAddr>> {
        let mut peers = lock(&self.peers);
        peers.retain(|it| it.strong_count() > 0);
        let same = peers.iter().filter_map(Weak::upgrade);
        let same = same.filter(|it| **it == address).count();
        (peers.len() < MAX_CONNECTIONS && same < MAX_CONNECTIONS_PER_ADDRESS).then(|| {
            let permit = Arc::new(address);
            peers.push(Arc::downgrade(&permit));
            permit
        })
    }
}

impl<S> Accept<TcpStream, S> for ConnectionLimit {
    type Stream = TcpStream;
    type Service = AddExtension<S, Arc<IpAddr>>;
    type Future = Ready<io::Result<(TcpStream, Self::Service)>>;

    fn accept(&self, stream: TcpStream, service: S) -> Self::Future {
        ready(stream.peer_addr().and_then(|peer| {
            let permit = self.admit(peer.ip());
            let permit = permit.ok_or_else(|| io::Error::other("too many connections"))?;
            stream.set_nodelay(true)?;
            Ok((stream, Extension(permit).layer(service)))
        }))
    }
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
        let message = match client::has_captain(&*service.store) {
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

async fn scrape(State(service): Shared, headers: HeaderMap) -> ApiResult<Response> {
    let text = blocking(move || metrics::encode(&service, &service.authenticate(&headers)?));
    Ok(([(header::CONTENT_TYPE, metrics::CONTENT_TYPE)], text.await?).into_response())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_address_cannot_take_all_connections() {
        let limit = ConnectionLimit::default();
        let connect = |host| -> Vec<_> {
            std::iter::from_fn(|| limit.admit([10, 0, 0, host].into())).collect()
        };
        let open = [1, 2, 3, 4].map(connect);
        assert_eq!(open.each_ref().map(Vec::len), [96, 96, 64, 0]);
        drop(open);
        assert_eq!(connect(4).len(), 96);
    }
}
