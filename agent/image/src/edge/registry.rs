//! Registry client: the pull side of the OCI distribution protocol.
//!
//! See <https://github.com/opencontainers/distribution-spec/blob/main/spec.md> and, for token
//! authentication, <https://distribution.github.io/distribution/spec/auth/token/>.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use http::header::{ACCEPT, HeaderMap, WWW_AUTHENTICATE};
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use stoa_client::edge::outgoing::REDIRECTS_MAX;
use tokio::time::sleep;
use tracing::debug;

use super::origin::{LayerOrigin, ResolvedImage, verify_digest};
use crate::digest::Digest;
use crate::edge::fetch::download::{
    DownloadRequest, Downloader, classify_response, follow_redirect,
};
use crate::edge::fetch::sink::DownloadSink;
use crate::error::ImageErrorKind;
use crate::fetch::address::FetchUrl;
use crate::fetch::error::FetchError;
use crate::fetch::response::DownloadAction;
use crate::image_store::access_keys;
use crate::login::{Challenge, parse_token, token_url};
use crate::manifest::{
    ACCEPT_HEADER, DOCUMENT_MAX, ImageDocument, Platform, digest_of, select_for_platform,
};
use crate::name::RegistryReference;

/// Maximum nesting depth of image indexes.
const INDEXES_MAX: usize = 3;

/// Maximum size of a token response, in bytes.
const TOKEN_BYTES_MAX: usize = 1 << 20;

/// A registry client for one image.
pub(super) struct RegistryClient {
    downloader: Downloader,
    image: RegistryReference,
    /// The registry credentials, as `user:password`.
    credentials: Option<String>,
    /// True if plain HTTP is allowed for this registry.
    allows_http: bool,
    retry_delays: Vec<Duration>,
    session: Mutex<RegistrySession>,
}

/// The URL scheme and credentials negotiated with the registry.
#[derive(Clone, Default)]
struct RegistrySession {
    is_secure: bool,
    user: Option<String>,
    token: Option<String>,
}

impl fmt::Debug for RegistryClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Registry({})", self.image)
    }
}

impl RegistryClient {
    pub(super) fn new(
        downloader: Downloader,
        image: RegistryReference,
        credentials: Option<String>,
        allows_http: bool,
        retry_delays: Vec<Duration>,
    ) -> Self {
        let session = RegistrySession {
            is_secure: !allows_http,
            ..RegistrySession::default()
        };
        Self {
            downloader,
            image,
            credentials,
            allows_http,
            retry_delays,
            session: Mutex::new(session),
        }
    }

    /// Detects whether the registry uses HTTP or HTTPS. Does nothing unless plain HTTP is allowed
    /// for this registry.
    pub(super) async fn detect_scheme(&self) {
        if !self.allows_http {
            return;
        }
        let Ok(address) = FetchUrl::parse(&format!("http://{}/v2/", self.image.server())) else {
            return;
        };
        let response = self
            .downloader
            .send(&address, Request::get(address.uri()))
            .await;
        // HTTPS servers respond to a plain HTTP request with 400.
        let is_secure = response.is_ok_and(|response| response.status() == StatusCode::BAD_REQUEST);
        self.session().is_secure = is_secure;
    }

    /// Returns the digest that the image reference currently resolves to, if the registry reports
    /// it. Sends a HEAD request, which uses less of the registry's rate limit than a pull.
    pub(super) async fn current_digest(&self) -> Option<Digest> {
        let path = format!("manifests/{}", self.image.digest_or_tag());
        let (response, _) = self.request_object(&path, true).await.ok()?;
        let digest = response
            .headers()
            .get("docker-content-digest")?
            .to_str()
            .ok()?;
        Digest::parse(digest).ok()
    }

    /// Resolves the image for this host's platform.
    pub(super) async fn resolve(
        self,
        platform: &Platform,
    ) -> Result<ResolvedImage, ImageErrorKind> {
        let mut wanted = self.image.digest.clone();
        let mut path = self.image.digest_or_tag();
        let mut version = None;
        let mut unchecked = Some(platform);
        for _ in 0..=INDEXES_MAX {
            let bytes = self.read(&format!("manifests/{path}")).await?;
            if let Some(wanted) = &wanted {
                verify_digest("its manifest", &bytes, wanted)?;
            }
            version.get_or_insert_with(|| Digest::compute(&bytes));
            match ImageDocument::parse(&bytes)? {
                ImageDocument::Manifest { config, layers } => {
                    let bytes = self.read(&format!("blobs/{config}")).await?;
                    verify_digest("its configuration", &bytes, &config)?;
                    let origin = LayerOrigin::Registry(Box::new(self), layers);
                    return ResolvedImage::new(bytes, unchecked, version, origin);
                }
                ImageDocument::Index(images) => {
                    let entry = select_for_platform(&images, platform)?;
                    // As in containerd, the index overrules the configuration.
                    if entry.platform().is_some() {
                        unchecked = None;
                    }
                    let digest = digest_of(entry)?;
                    path = digest.to_string();
                    wanted = Some(digest);
                }
            }
        }
        Err(ImageErrorKind::Malformed(
            "its image indexes are nested too deeply".to_owned(),
        ))
    }

    /// Downloads a layer blob into `sink`.
    pub(super) async fn download(
        &self,
        digest: &Digest,
        sink: &mut DownloadSink,
    ) -> Result<(), FetchError> {
        let path = format!("blobs/{digest}");
        let mut address = self.object_url(&path)?;
        let mut renewed_at = None;
        loop {
            match self.attempt(&address, sink).await {
                Err(FetchError::HttpStatus(failure))
                    if failure.status == StatusCode::UNAUTHORIZED
                        && renewed_at < Some(sink.received()) => {}
                ended => return ended,
            }
            // The bearer token may have expired, as tokens last only minutes, or the target of a
            // redirect needs its own. A HEAD request returns the challenge needed to get one.
            renewed_at = Some(sink.received());
            address = self.request_object(&path, true).await?.1;
        }
    }

    /// Returns the keys of the pulls that can download what this client can.
    pub(super) fn access_keys(&self) -> Vec<String> {
        access_keys(&self.image, self.credentials.as_deref())
    }

    /// Converts a download error into an image pull error.
    pub(super) fn image_error(&self, error: &FetchError) -> ImageErrorKind {
        ImageErrorKind::from_fetch_error(error, &self.image.host)
    }

    async fn attempt(&self, address: &FetchUrl, sink: &mut DownloadSink) -> Result<(), FetchError> {
        let request = DownloadRequest {
            address,
            cached: None,
            has_digest: true,
        };
        self.downloader.download(request, sink).await.map(|_got| ())
    }

    /// Reads a manifest or config, retrying transient errors.
    async fn read(&self, path: &str) -> Result<Vec<u8>, ImageErrorKind> {
        let mut delays = self.retry_delays.iter();
        loop {
            let error = match self.read_once(path).await {
                Ok(bytes) => return Ok(bytes),
                Err(error) => error,
            };
            let delay = delays.next().and_then(|delay| error.retry_delay(*delay));
            let Some(delay) = delay else {
                return Err(self.image_error(&error));
            };
            debug!(image = %self.image, %error, "retrying image pull");
            sleep(delay).await;
        }
    }

    async fn read_once(&self, path: &str) -> Result<Vec<u8>, FetchError> {
        let (response, _) = self.request_object(path, false).await?;
        let max = usize::try_from(DOCUMENT_MAX).unwrap_or(usize::MAX);
        let bytes = self.downloader.read(response.into_body(), max).await?;
        Ok(bytes.to_vec())
    }

    /// Requests a manifest or blob. Follows redirects, and responds to one challenge at each URL.
    /// Also returns the last URL that sent a challenge, or else the first, with its authorization.
    async fn request_object(
        &self,
        path: &str,
        only_head: bool,
    ) -> Result<(Response<Incoming>, FetchUrl), FetchError> {
        let mut address = self.object_url(path)?;
        let mut authenticated = address.clone();
        for redirects in 0..=REDIRECTS_MAX {
            let mut response = self.send(&address, only_head).await?;
            if response.status() == StatusCode::UNAUTHORIZED
                && let Some(challenge) = parse_challenge(response.headers())
            {
                address = self.authenticate(address, challenge, redirects > 0).await?;
                authenticated.clone_from(&address);
                response = self.send(&address, only_head).await?;
            }
            let (action, response) = classify_response(response, 0).await?;
            match action {
                DownloadAction::Start(_) => return Ok((response, authenticated)),
                DownloadAction::Redirect(place) => {
                    // A tag has no colon.
                    address = follow_redirect(&address, &place, path.contains(':'))?;
                }
                DownloadAction::Resume(_)
                | DownloadAction::Restart
                | DownloadAction::NotModified => {
                    return Err(FetchError::HttpStatus(response.status().into()));
                }
            }
        }
        let reason = "too many redirects";
        Err(FetchError::Invalid(reason.to_owned()))
    }

    async fn send(
        &self,
        address: &FetchUrl,
        only_head: bool,
    ) -> Result<Response<Incoming>, FetchError> {
        let request = if only_head {
            Request::head(address.uri())
        } else {
            Request::get(address.uri())
        };
        let request = request.header(ACCEPT, ACCEPT_HEADER);
        self.downloader.send(address, request).await
    }

    /// Returns `address` with the credentials or token that its `WWW-Authenticate` challenge
    /// requires. Another server than the registry only gets an anonymous token.
    async fn authenticate(
        &self,
        address: FetchUrl,
        challenge: Challenge,
        is_redirected: bool,
    ) -> Result<FetchUrl, FetchError> {
        let is_registry = address.origin() == self.object_url("")?.origin();
        let credentials = if is_registry {
            self.credentials.clone()
        } else {
            None
        };
        let (user, token) = match challenge {
            Challenge::Basic if credentials.is_none() => {
                return Err(FetchError::HttpStatus(StatusCode::UNAUTHORIZED.into()));
            }
            Challenge::Basic => (credentials, None),
            Challenge::Bearer {
                realm,
                service,
                scope,
            } => {
                // The challenge may name another repository. After a redirect, only that one exists.
                let own = format!("repository:{}:pull", self.image.repository);
                let mut scopes =
                    BTreeSet::from_iter(scope.iter().flat_map(|it| it.split_whitespace()));
                if !is_redirected || scopes.is_empty() {
                    scopes.insert(&own);
                }
                let url = token_url(&realm, service.as_deref(), scopes);
                (None, Some(self.fetch_token(&url, credentials).await?))
            }
        };
        if !is_redirected {
            let mut session = self.session();
            (session.user, session.token) = (user.clone(), token.clone());
        }
        Ok(address.with_credentials(user).with_token(token))
    }

    async fn fetch_token(
        &self,
        address: &str,
        credentials: Option<String>,
    ) -> Result<String, FetchError> {
        let address = FetchUrl::parse(address).map_err(FetchError::Invalid)?;
        if !address.is_secure() && !self.allows_http {
            return Err(FetchError::Invalid(format!(
                "refusing to send credentials to {address} over plain HTTP"
            )));
        }
        let mut address = address.with_credentials(credentials);
        for _ in 0..=REDIRECTS_MAX {
            let response = self.downloader.send(&address, Request::get(address.uri()));
            let (action, response) = classify_response(response.await?, 0).await?;
            if let DownloadAction::Redirect(location) = action {
                address = follow_redirect(&address, &location, false)?;
                continue;
            }
            let bytes = self.downloader.read(response.into_body(), TOKEN_BYTES_MAX);
            let none = || FetchError::Invalid(format!("{address} returned no token"));
            return parse_token(&bytes.await?).ok_or_else(none);
        }
        Err(FetchError::Invalid("too many redirects".to_owned()))
    }

    /// Returns the URL of a manifest or blob.
    fn object_url(&self, path: &str) -> Result<FetchUrl, FetchError> {
        let session = self.session().clone();
        let scheme = if session.is_secure { "https" } else { "http" };
        let server = self.image.server();
        let repository = &self.image.repository;
        let address = FetchUrl::parse(&format!("{scheme}://{server}/v2/{repository}/{path}"));
        let address = address.map_err(FetchError::Invalid)?;
        Ok(address
            .with_credentials(session.user)
            .with_token(session.token))
    }

    fn session(&self) -> MutexGuard<'_, RegistrySession> {
        self.session.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn parse_challenge(headers: &HeaderMap) -> Option<Challenge> {
    let values = headers.get_all(WWW_AUTHENTICATE).iter();
    Challenge::preferred(values.filter_map(|value| value.to_str().ok()))
}
