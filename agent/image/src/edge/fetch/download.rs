//! HTTP downloads, with redirects, retries and resumption by range request.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use client::edge::proxy;
use client::error_chain;
use client::proxy::ProxyProtocol;
use http::header::{ACCEPT, AUTHORIZATION, IF_RANGE, RANGE, USER_AGENT, VIA};
use http::{Request, Response, Uri, request};
use http_body_util::{BodyExt, Limited};
use kube::client::Body;
use kube::{Client, Config};
use rustls::RootCertStore;
use tokio::time::{sleep, timeout};
use tracing::debug;

use super::sink::DownloadSink;
use super::transfer_slots::TransferSlots;
use crate::fetch::address::FetchUrl;
use crate::fetch::error::FetchError;
use crate::fetch::response::{DownloadAction, HttpValidators, classify};

/// Timeout and retry delays of downloads.
#[derive(Clone, Debug)]
pub struct DownloadTimeouts {
    /// Maximum time without receiving a byte. The default is the same as in Mesos.
    pub(crate) stall: Duration,
    /// Delay before each retry.
    pub(crate) retry_delays: Vec<Duration>,
}

impl Default for DownloadTimeouts {
    fn default() -> Self {
        Self {
            stall: Duration::from_secs(60),
            retry_delays: [1, 5].map(Duration::from_secs).to_vec(),
        }
    }
}

/// Maximum number of redirects, as in Go's HTTP client.
pub(crate) const REDIRECTS_MAX: usize = 10;

/// The retry count is reset when a download attempt receives at least this many bytes, since large
/// downloads are interrupted more often.
const RETRY_RESET_BYTES: u64 = 16 << 20;

/// A request to download one file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DownloadRequest<'a> {
    /// The file's URL.
    pub(crate) address: &'a FetchUrl,
    /// The version of the cached copy, for a conditional request.
    pub(crate) cached: Option<&'a HttpValidators>,
    /// True if the file will be verified against a digest. It then does not matter where the
    /// content comes from.
    pub(crate) has_digest: bool,
}

/// The result of a download.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum DownloadOutcome {
    /// The cached copy is current.
    NotModified,
    /// The file was downloaded. Holds its ETag and Last-Modified validators.
    File(HttpValidators),
}

/// HTTP clients, one per server, shared by the downloads of one run.
pub(crate) struct Downloader {
    timeouts: DownloadTimeouts,
    /// Download concurrency limits, shared by all runs.
    slots: Arc<TransferSlots>,
    clients: Mutex<BTreeMap<String, Client>>,
    /// CA certificates in DER to trust in addition to the host's.
    private_cas: Vec<Vec<u8>>,
}

impl Downloader {
    pub(crate) fn new(timeouts: DownloadTimeouts, slots: Arc<TransferSlots>) -> Self {
        Self {
            timeouts,
            slots,
            clients: Mutex::default(),
            private_cas: Vec::new(),
        }
    }

    /// Also trusts these CA certificates, which are in DER.
    pub(crate) fn with_private_cas(self, private_cas: Vec<Vec<u8>>) -> Self {
        Self {
            private_cas,
            ..self
        }
    }

    /// Downloads a file into `sink`, retrying transient errors.
    pub(crate) async fn download(
        &self,
        request: DownloadRequest<'_>,
        sink: &mut DownloadSink,
    ) -> Result<DownloadOutcome, FetchError> {
        let (mut validators, mut failures) = (HttpValidators::default(), 0);
        loop {
            let before = sink.received();
            let error = match self.attempt(request, &mut validators, sink).await {
                Ok(got) => return Ok(got),
                Err(error) => error,
            };
            if sink.received().saturating_sub(before) >= RETRY_RESET_BYTES {
                failures = 0;
            }
            // Do not retry an unresponsive server if a cached copy can be used instead.
            let has_copy = request.cached.is_some() && sink.received() == 0;
            let delay = self.timeouts.retry_delays.get(failures);
            let delay = delay.and_then(|planned| error.retry_delay(*planned));
            let Some(delay) = delay.filter(|_| !has_copy) else {
                return Err(error);
            };
            debug!(address = %request.address, %error, "retrying download");
            failures += 1;
            sleep(delay).await;
        }
    }

    async fn attempt(
        &self,
        request: DownloadRequest<'_>,
        validators: &mut HttpValidators,
        sink: &mut DownloadSink,
    ) -> Result<DownloadOutcome, FetchError> {
        let permit = self.slots.acquire(request.address.origin()).await;
        let _permit = permit.ok_or(FetchError::Cancelled)?;
        let mut address = request.address.clone();
        for _ in 0..=REDIRECTS_MAX {
            let response = self
                .get(&address, request, validators, sink.received())
                .await?;
            let (status, headers) = (response.status(), response.headers());
            match classify(status, headers, sink.received())? {
                DownloadAction::Start(total) => {
                    *validators = HttpValidators::from_headers(headers);
                    sink.restart(total).await?;
                }
                DownloadAction::Resume(total) => sink.resume(total)?,
                DownloadAction::Restart => {
                    sink.restart(None).await?;
                    return Err(interrupted(
                        sink,
                        "the server cannot resume from that offset",
                    ));
                }
                DownloadAction::NotModified if request.cached.is_some() => {
                    return Ok(DownloadOutcome::NotModified);
                }
                DownloadAction::NotModified => return Err(FetchError::HttpStatus(status)),
                DownloadAction::Redirect(permit) => {
                    address = follow_redirect(&address, &permit, request.has_digest)?;
                    continue;
                }
            }
            self.write_body(response.into_body(), sink).await?;
            return Ok(DownloadOutcome::File(validators.clone()));
        }
        let reason = "too many redirects";
        Err(FetchError::Invalid(reason.to_owned()))
    }

    /// Requests the file, or its remaining range if `received` bytes were already received.
    async fn get(
        &self,
        address: &FetchUrl,
        download: DownloadRequest<'_>,
        validators: &HttpValidators,
        received: u64,
    ) -> Result<Response<Body>, FetchError> {
        let mut request = Request::get(address.path()).header(ACCEPT, "*/*");
        for (name, value) in download
            .cached
            .map(HttpValidators::conditional_headers)
            .unwrap_or_default()
        {
            request = request.header(name, value);
        }
        let version = validators.if_range();
        if received > 0 && (version.is_some() || download.has_digest) {
            request = request.header(RANGE, format!("bytes={received}-"));
            if let Some(version) = version {
                request = request.header(IF_RANGE, version);
            }
        }
        self.send(address, request).await
    }

    /// Sends a request with the URL's credentials and waits for the response headers.
    pub(crate) async fn send(
        &self,
        address: &FetchUrl,
        request: request::Builder,
    ) -> Result<Response<Body>, FetchError> {
        let agent = concat!("stoa/", env!("CARGO_PKG_VERSION"));
        // Mark the request as coming from the agent. The task chooses the URL, and the URL may
        // point or redirect to a port that trusts local clients.
        let request = request.header(VIA, mesos_listener::owner::AGENT_VIA);
        let mut request = request.header(USER_AGENT, agent);
        if let Some(value) = address.authorization() {
            request = request.header(AUTHORIZATION, value);
        }
        let request = request.body(Body::empty());
        let request = request.map_err(|error| FetchError::Invalid(error.to_string()))?;
        let client = self.client(address)?;
        match timeout(self.timeouts.stall, client.send(request)).await {
            Ok(response) => response.map_err(|error| connect_error(&error)),
            Err(_elapsed) => Err(self.stall_error()),
        }
    }

    /// Reads a response body of at most `limit` bytes.
    pub(crate) async fn read(&self, body: Body, limit: usize) -> Result<Bytes, FetchError> {
        match timeout(self.timeouts.stall, Limited::new(body, limit).collect()).await {
            Ok(Ok(full)) => Ok(full.to_bytes()),
            Ok(Err(error)) => Err(FetchError::Interrupted {
                got: 0,
                why: error_chain(&*error),
            }),
            Err(_elapsed) => Err(self.stall_error()),
        }
    }

    async fn write_body(&self, mut body: Body, sink: &mut DownloadSink) -> Result<(), FetchError> {
        loop {
            match timeout(self.timeouts.stall, body.frame()).await {
                Ok(Some(Ok(frame))) => {
                    if let Ok(bytes) = frame.into_data() {
                        sink.append(&bytes).await?;
                    }
                }
                Ok(Some(Err(error))) => return Err(interrupted(sink, &error_chain(&error))),
                Ok(None) if sink.missing_bytes() > 0 => {
                    return Err(interrupted(
                        sink,
                        "the body is shorter than the server announced",
                    ));
                }
                Ok(None) => return Ok(()),
                Err(_elapsed) => return Err(self.stall_error()),
            }
        }
    }

    fn stall_error(&self) -> FetchError {
        FetchError::Stalled(self.timeouts.stall.as_secs())
    }

    fn client(&self, address: &FetchUrl) -> Result<Client, FetchError> {
        let server = address.origin();
        let mut clients = self.clients.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(client) = clients.get(&server) {
            return Ok(client.clone());
        }
        let client = connect(address, &self.private_cas)?;
        clients.insert(server, client.clone());
        Ok(client)
    }
}

/// Creates a client for one server. Uses the proxy configured in the agent's environment, if any.
fn connect(address: &FetchUrl, private_cas: &[Vec<u8>]) -> Result<Client, FetchError> {
    let server: Result<Uri, _> = address.origin().parse();
    let server = server.map_err(|error| FetchError::Invalid(error.to_string()))?;
    let proxy = proxy::from_env(&server);
    let mut config = Config::new(server);
    config.default_retry = false;
    let is_proxy_secure = proxy
        .as_ref()
        .is_some_and(|proxy| proxy.protocol == ProxyProtocol::Https);
    let is_secure = address.is_secure() || is_proxy_secure;
    if !is_secure {
        // A host without CA certificates can still fetch over plain HTTP.
        config.root_cert = Some(Vec::new());
    } else if !private_cas.is_empty() {
        // A private registry may redirect to storage with a public certificate.
        config.root_cert = Some(host_cas().chain(private_cas.iter().cloned()).collect());
    }
    let client = match proxy {
        None => Client::try_from(config),
        Some(proxy) => proxy::client(config, proxy),
    };
    client.map_err(|error| {
        let reason = error_chain(&error);
        FetchError::Invalid(if is_secure {
            format!(
                "this host has no CA certificates to verify the server's certificate ({reason}); \
                 install the ca-certificates package"
            )
        } else {
            reason
        })
    })
}

/// Returns those of the host's CA certificates that rustls can use, in DER.
fn host_cas() -> impl Iterator<Item = Vec<u8>> {
    let all = rustls_native_certs::load_native_certs().certs.into_iter();
    all.filter(|one| RootCertStore::empty().add(one.clone()).is_ok())
        .map(|one| one.to_vec())
}

/// Resolves a redirect. Rejects a downgrade from HTTPS to HTTP unless a digest will verify the
/// content.
pub(crate) fn follow_redirect(
    from: &FetchUrl,
    location: &str,
    has_digest: bool,
) -> Result<FetchUrl, FetchError> {
    let next = from.resolve_redirect(location);
    let next = next.map_err(|reason| FetchError::Invalid(format!("invalid redirect: {reason}")))?;
    if from.is_secure() && !next.is_secure() && !has_digest {
        return Err(FetchError::Invalid(format!(
            "it redirects from https to plain http ({next}); specify its digest, or use that URL \
             directly"
        )));
    }
    Ok(next)
}

fn connect_error(error: &kube::Error) -> FetchError {
    let reason = error_chain(error);
    if reason.contains("certificate") {
        // This error is not transient: a retry would see the same certificate.
        return FetchError::Invalid(format!(
            "the server's certificate is not trusted on this host: {reason}"
        ));
    }
    FetchError::Unreachable(reason)
}

fn interrupted(sink: &DownloadSink, reason: &str) -> FetchError {
    FetchError::Interrupted {
        got: sink.received(),
        why: reason.to_owned(),
    }
}
