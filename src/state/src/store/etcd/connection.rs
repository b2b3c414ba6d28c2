//! Blocking requests to etcd, retried on the next member until one answers.

use std::{
    collections::BTreeMap,
    fs,
    path::Path,
    sync::{Mutex, mpsc},
    thread,
    time::{Duration, Instant},
};

use etcd_client::{
    Certificate, Client, Compare, ConnectOptions, Error, Identity, KeyValue, TlsOptions, Txn,
    TxnOp, TxnOpResponse, TxnResponse,
};
use pooldeck_model::{Diagnostic, ErrorKind};
use tokio::runtime::{Builder, Handle, Runtime};

use super::lock;
use crate::store::{
    StoreError,
    etcd_url::{EtcdUrl, TlsFiles},
};

/// How long one member gets to answer. With etcd's defaults, an election takes one to two seconds.
pub const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a request is retried, or longer until each member has been tried. It allows for an
/// election and for one unresponsive member.
const RETRY_PERIOD: Duration = Duration::from_secs(7);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// gRPC status codes (<https://grpc.io/docs/guides/status-codes/>).
mod code {
    pub const INVALID_ARGUMENT: i32 = 3;
    pub const PERMISSION_DENIED: i32 = 7;
    pub const UNAUTHENTICATED: i32 = 16;
}

/// A connection to one member at a time.
///
/// It has its own runtime, so that it can be called from inside and outside another one.
pub struct Connection {
    pub endpoints: Vec<String>,
    options: ConnectOptions,
    current: Mutex<CurrentMember>,
    handle: Handle,
    /// `None` only while the connection is being dropped.
    runtime: Option<Runtime>,
}

/// The member to which requests are sent.
#[derive(Default)]
struct CurrentMember {
    /// Index into [`Connection::endpoints`].
    index: usize,
    /// Created for the first request to this member.
    client: Option<Client>,
}

impl Connection {
    /// Creates a connection and reads its TLS files. It does not connect until the first request.
    pub fn new(url: &EtcdUrl) -> Result<Self, StoreError> {
        let mut options = ConnectOptions::new()
            .with_connect_timeout(ATTEMPT_TIMEOUT)
            // A member that is cut off from the others then fails at once.
            .with_require_leader(true);
        if let Some(files) = &url.tls {
            options = options.with_tls(read_tls(files)?);
        }

        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("etcd")
            .enable_all()
            .build()
            .map_err(|error| StoreError::Backend(error.to_string()))?;

        Ok(Self {
            endpoints: url.endpoints.clone(),
            options,
            current: Mutex::default(),
            handle: runtime.handle().clone(),
            runtime: Some(runtime),
        })
    }

    /// Sends a request, and retries it on the next member after a failure. The request must be safe
    /// to repeat.
    ///
    /// # Errors
    /// [`StoreError::Unavailable`] if no member answers, [`StoreError::InvalidLocation`] if the TLS
    /// files are invalid or etcd denies access.
    pub fn request<T, F>(&self, send: impl FnMut(Client) -> F) -> Result<T, StoreError>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        self.request_within(ATTEMPT_TIMEOUT, send)
    }

    /// Like [`Self::request`], but gives each attempt `timeout` to finish.
    fn request_within<T, F>(
        &self,
        timeout: Duration,
        mut send: impl FnMut(Client) -> F,
    ) -> Result<T, StoreError>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        let started = Instant::now();
        let mut failures = BTreeMap::new();
        while started.elapsed() < RETRY_PERIOD || failures.len() < self.endpoints.len() {
            let (index, client) = self.client()?;
            match self.wait(timeout, send(client)) {
                Ok(reply) => return Ok(reply),
                Err(error) if is_rejection(&error) => return Err(rejected(&error)),
                Err(error) => failures.insert(index, describe(&error)),
            };

            self.switch_from(index);
            thread::sleep(RETRY_INTERVAL);
        }

        let reasons: Vec<_> = failures
            .iter()
            .map(|(index, reason)| format!("{}: {reason}", self.endpoints[*index]))
            .collect();
        Err(StoreError::Unavailable(reasons.join("; ")))
    }

    /// Selects the member after the one at index `failed`, unless another thread already has.
    fn switch_from(&self, failed: usize) {
        let mut current = lock(&self.current);
        if current.index == failed {
            *current = CurrentMember {
                index: (failed + 1) % self.endpoints.len(),
                client: None,
            };
        }
    }

    /// Runs range requests atomically and linearizably, and returns all their results in order.
    pub fn read(&self, timeout: Duration, ranges: Vec<TxnOp>) -> Result<Vec<KeyValue>, StoreError> {
        let txn = Txn::new().and_then(ranges);
        let response = self.request_within(timeout, |client| send_txn(&client, txn.clone()))?;
        Ok(key_values(&response))
    }

    /// Puts `value` at `key` and applies `operations`, if all `conditions` hold. Returns etcd's
    /// revision of the write, or `None` if they do not.
    ///
    /// An attempt that times out may still be applied. Repeating it is safe because the
    /// transaction must falsify one of its conditions for good, and `value` must be unique, so
    /// that the repetition recognizes it.
    pub fn write_once(
        &self,
        conditions: Vec<Compare>,
        key: &str,
        value: &[u8],
        mut operations: Vec<TxnOp>,
    ) -> Result<Option<i64>, StoreError> {
        operations.push(TxnOp::put(key, value, None));
        let txn = Txn::new()
            .when(conditions)
            .and_then(operations)
            .or_else([TxnOp::get(key, None)]);

        let mut attempts = 0;
        let response = self.request(|client| {
            attempts += 1;
            send_txn(&client, txn.clone())
        });
        let response = match response {
            Err(StoreError::Unavailable(reason)) => return Err(unknown_outcome(&reason)),
            other => other?,
        };
        if response.succeeded() {
            return Ok(response.header().map(etcd_client::ResponseHeader::revision));
        }

        // A condition failed, because of either another writer or an earlier attempt of this call.
        // Finding our unique value proves the latter.
        match key_values(&response).first() {
            Some(found) if found.value() == value => Ok(Some(found.mod_revision())),
            // The key has only ever had another writer's value, so no attempt was applied.
            Some(found) if found.version() == 1 => Ok(None),
            // The only attempt was answered, and it failed.
            _ if attempts == 1 => Ok(None),
            // An earlier attempt may have been applied, and then overwritten or deleted.
            _ => Err(unknown_outcome("etcd's reply was lost")),
        }
    }

    /// Applies an idempotent transaction. Returns whether its conditions held.
    pub fn write(&self, txn: &Txn) -> Result<bool, StoreError> {
        let response = self.request(|client| send_txn(&client, txn.clone()))?;
        Ok(response.succeeded())
    }

    /// Sends one request to `endpoint`, without retrying. The error describes the root cause.
    pub fn ask<T, F>(&self, endpoint: &str, send: impl FnOnce(Client) -> F) -> Result<T, String>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        self.connect(endpoint)
            .and_then(|client| self.wait(ATTEMPT_TIMEOUT, send(client)))
            .map_err(|error| describe(&error))
    }

    /// Returns the index of the current member and its client, which is created if necessary.
    fn client(&self) -> Result<(usize, Client), StoreError> {
        let mut current = lock(&self.current);
        if let Some(client) = &current.client {
            return Ok((current.index, client.clone()));
        }

        // Building a client does no I/O, so a transport error means that its settings are invalid.
        let client = self
            .connect(&self.endpoints[current.index])
            .map_err(|error| match error {
                Error::TransportError(_) | Error::InvalidUri(_) => invalid_tls(describe(&error)),
                _ => StoreError::Unavailable(describe(&error)),
            })?;
        current.client = Some(client.clone());
        Ok((current.index, client))
    }

    /// Builds a client, which does no I/O until it is used.
    fn connect(&self, endpoint: &str) -> Result<Client, Error> {
        let client = Client::connect([endpoint.to_owned()], Some(self.options.clone()));
        self.wait(RETRY_PERIOD, client)
    }

    /// Runs `request` on the connection's runtime, and blocks for up to `timeout` for its result.
    fn wait<T: Send + 'static>(
        &self,
        timeout: Duration,
        request: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> Result<T, Error> {
        let (sender, receiver) = mpsc::channel();
        let task = self.handle.spawn(async move {
            drop(sender.send(request.await));
        });

        let reply = receiver.recv_timeout(timeout);
        task.abort();
        reply.unwrap_or_else(|_| Err(Error::IoError(std::io::ErrorKind::TimedOut.into())))
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        // Dropping a runtime blocks, which panics inside another runtime.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

fn send_txn(client: &Client, txn: Txn) -> impl Future<Output = Result<TxnResponse, Error>> + use<> {
    // etcd limits only requests. A reply can hold the whole store.
    let mut kv = client.kv_client().max_decoding_message_size(usize::MAX);
    async move { kv.txn(txn).await }
}

/// Returns the results of all range requests in a transaction, in order.
fn key_values(response: &TxnResponse) -> Vec<KeyValue> {
    response
        .op_responses()
        .into_iter()
        .flat_map(|reply| match reply {
            TxnOpResponse::Get(mut range) => range.take_kvs(),
            _ => Vec::new(),
        })
        .collect()
}

fn read_tls(files: &TlsFiles) -> Result<TlsOptions, StoreError> {
    let tls = TlsOptions::new().ca_certificate(Certificate::from_pem(read_pem(&files.ca)?));
    Ok(match &files.identity {
        Some((cert, key)) => tls.identity(Identity::from_pem(read_pem(cert)?, read_pem(key)?)),
        None => tls,
    })
}

fn read_pem(path: &Path) -> Result<Vec<u8>, StoreError> {
    fs::read(path).map_err(|error| invalid_tls(format!("`{}`: {error}", path.display())))
}

/// Returns the error for a write that etcd may have applied.
fn unknown_outcome(reason: &str) -> StoreError {
    StoreError::Unavailable(format!(
        "the change may or may not have been saved: {reason}"
    ))
}

fn invalid_tls(cause: String) -> StoreError {
    StoreError::InvalidLocation(
        Diagnostic::new(ErrorKind::Store, "failed to load the TLS files for etcd")
            .with_cause(cause)
            .with_hint("`cacert`, `cert` and `key` must be readable PEM files"),
    )
}

/// Returns whether etcd rejected the request as invalid or unauthorized, so that no retry can help.
fn is_rejection(error: &Error) -> bool {
    use code::{INVALID_ARGUMENT, PERMISSION_DENIED, UNAUTHENTICATED};
    matches!(error, Error::GRpcStatus(status)
        if matches!(i32::from(status.code()), INVALID_ARGUMENT | PERMISSION_DENIED | UNAUTHENTICATED))
}

fn rejected(error: &Error) -> StoreError {
    StoreError::InvalidLocation(
        Diagnostic::new(ErrorKind::PermissionDenied, "etcd rejected the request")
            .with_cause(describe(error))
            .with_hint(
                "give the user of the client certificate read and write access to the prefix",
            ),
    )
}

/// Returns the root cause, because the outer messages only say "transport error".
fn describe(error: &Error) -> String {
    let outer: &dyn std::error::Error = match error {
        Error::GRpcStatus(status) if std::error::Error::source(status).is_none() => {
            return status.message().to_owned();
        }
        Error::GRpcStatus(status) => status,
        Error::TransportError(error) => error,
        Error::IoError(error) => error,
        other => other,
    };

    let chain = std::iter::successors(Some(outer), |error| (*error).source());
    chain.last().unwrap_or(outer).to_string()
}
