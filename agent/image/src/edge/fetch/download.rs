//! HTTP downloads, with redirects, retries and resumption by range request.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT, AUTHORIZATION, IF_RANGE, RANGE, USER_AGENT, VIA};
use http::{Request, Response, request};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use rustls_pki_types::CertificateDer;
use stoa_client::edge::outgoing::{
    FailedResponse, OutgoingClient, OutgoingError, REDIRECTS_MAX, ServerTrust,
};
use stoa_client::edge::task_mark::AGENT_VIA;
use stoa_client::error_chain;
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

/// A download that has got this much further is resumed without a delay.
const IMMEDIATE_RETRY_BYTES: u64 = 256 << 10;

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

/// The HTTP client of the downloads of one run.
pub(crate) struct Downloader {
    timeouts: DownloadTimeouts,
    /// Download concurrency limits, shared by all runs.
    slots: Arc<TransferSlots>,
    client: OutgoingClient,
}

impl Downloader {
    pub(crate) fn new(timeouts: DownloadTimeouts, slots: Arc<TransferSlots>) -> Self {
        Self {
            timeouts,
            slots,
            client: OutgoingClient::new(ServerTrust::host_and(Vec::new())),
        }
    }

    /// Also trusts these certificates. A private registry may redirect to storage with a public one.
    pub(crate) fn with_private_cas(self, private_cas: Vec<CertificateDer<'static>>) -> Self {
        Self {
            client: OutgoingClient::new(ServerTrust::host_and(private_cas)),
            ..self
        }
    }

    /// Downloads a file into `sink`, retrying transient errors.
    pub(crate) async fn download(
        &self,
        request: DownloadRequest<'_>,
        sink: &mut DownloadSink,
    ) -> Result<DownloadOutcome, FetchError> {
        let mut validators = HttpValidators::default();
        let mut failures = 0;
        let mut furthest = sink.received();
        loop {
            let error = match self.attempt(request, &mut validators, sink).await {
                Ok(got) => return Ok(got),
                Err(error) => error,
            };
            let progress = sink.received().saturating_sub(furthest);
            furthest += progress;
            if progress > 0 {
                failures = 0;
            }
            // Do not retry an unresponsive server if a cached copy can be used instead.
            let has_copy = request.cached.is_some() && sink.received() == 0;
            if has_copy {
                return Err(error);
            }

            let planned = self.timeouts.retry_delays.get(failures);
            let Some(delay) = planned.and_then(|planned| error.retry_delay(*planned)) else {
                return Err(error);
            };
            debug!(address = %request.address, %error, "retrying download");
            failures += 1;
            if progress < IMMEDIATE_RETRY_BYTES {
                sleep(delay).await;
            }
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
            let (action, response) = classify_response(response, sink.received()).await?;
            match action {
                DownloadAction::Start(total) => {
                    *validators = HttpValidators::from_headers(response.headers());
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
                DownloadAction::NotModified => {
                    return Err(FetchError::HttpStatus(response.status().into()));
                }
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
    ) -> Result<Response<Incoming>, FetchError> {
        let mut request = Request::get(address.uri()).header(ACCEPT, "*/*");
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
    ) -> Result<Response<Incoming>, FetchError> {
        let agent = concat!("stoa/", env!("CARGO_PKG_VERSION"));
        // Mark the request as coming from the agent. The task chooses the URL, and the URL may
        // point or redirect to a port that trusts local clients.
        let request = request.header(VIA, AGENT_VIA);
        let mut request = request.header(USER_AGENT, agent);
        if let Some(value) = address.authorization() {
            request = request.header(AUTHORIZATION, value);
        }
        let request = request.body(Full::default());
        let request = request.map_err(|error| FetchError::Invalid(error.to_string()))?;
        match timeout(self.timeouts.stall, self.client.send(request)).await {
            Ok(response) => response.map_err(|error| connect_error(&error)),
            Err(_elapsed) => Err(self.stall_error()),
        }
    }

    /// Reads a response body of at most `limit` bytes.
    pub(crate) async fn read(&self, body: Incoming, limit: usize) -> Result<Bytes, FetchError> {
        match timeout(self.timeouts.stall, Limited::new(body, limit).collect()).await {
            Ok(Ok(full)) => Ok(full.to_bytes()),
            Ok(Err(error)) => Err(FetchError::Interrupted {
                got: 0,
                why: error_chain(&*error),
            }),
            Err(_elapsed) => Err(self.stall_error()),
        }
    }

    async fn write_body(
        &self,
        mut body: Incoming,
        sink: &mut DownloadSink,
    ) -> Result<(), FetchError> {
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
}

/// Decides what to do after a response. An error has the server's text.
pub(crate) async fn classify_response(
    response: Response<Incoming>,
    received: u64,
) -> Result<(DownloadAction, Response<Incoming>), FetchError> {
    match classify(response.status(), response.headers(), received) {
        Ok(action) => Ok((action, response)),
        Err(FetchError::HttpStatus(_)) => {
            Err(FetchError::HttpStatus(FailedResponse::read(response).await))
        }
        Err(error) => Err(error),
    }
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

fn connect_error(error: &OutgoingError) -> FetchError {
    let reason = error.to_string();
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
