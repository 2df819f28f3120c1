//! `Verifier`: verifies a password or token and returns its identity.

use std::time::Duration;

use k8s_openapi::api::authentication::v1::{TokenReview, TokenReviewSpec};
use k8s_openapi::api::core::v1::{Namespace, Secret, ServiceAccount};
use kube::Client;
use kube::api::{GetParams, ListParams, PostParams};
use serde::de::DeserializeOwned;
use stoa_client::Api;
use stoa_client::{Backoff, ListWatchUpdate, ObjectWatcher, error_chain};
use stoa_manifests::kinds::Revocation;
use stoa_manifests::kinds::recovery::{RECOVERY_STATE_NAME, RecoveryState, RecoveryStateSpec};
use tokio::sync::watch;
use tokio::time::Instant;

use super::credentials::Credentials;
use super::principals::{self, PrincipalLogin, Principals};
use super::revocations::Revocations;
use super::{CallerIdentity, ClearOnFullCache};

/// How long a successful verification is cached.
const CACHE_TTL: Duration = Duration::from_secs(1);

/// How long a request waits for the initial lists of Secrets and Revocations.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum backoff between attempts to watch Secrets and Revocations.
const BACKOFF_MAX_MS: u64 = 1_000;

/// Credentials cannot be verified because the API is unavailable.
#[derive(Debug)]
pub(super) struct Unavailable(pub(super) String);

impl From<kube::Error> for Unavailable {
    fn from(error: kube::Error) -> Self {
        Self(error_chain(&error))
    }
}

/// Verifies credentials.
pub(super) struct Verifier {
    client: Client,
    principals: watch::Receiver<Principals>,
    revocations: watch::Receiver<Revocations>,
    cache: ClearOnFullCache<Credentials, (Instant, CallerIdentity)>,
}

impl Verifier {
    /// Creates a verifier that watches logins and Revocations until it is dropped.
    pub(super) fn new(client: &Client) -> Self {
        let logins = format!("type={}", principals::SECRET_TYPE);
        let backoff = Backoff::exponential(20, BACKOFF_MAX_MS);
        let logins = ObjectWatcher::<Secret>::selected(client, None, &logins, backoff);
        let revocations = ObjectWatcher::<Revocation>::all(client, backoff);
        Self {
            client: client.clone(),
            principals: spawn_cache(logins, Principals::apply),
            revocations: spawn_cache(revocations, Revocations::apply),
            cache: ClearOnFullCache::default(),
        }
    }

    /// Returns true if credentials that failed verification may still be meant seriously: they are
    /// a token, name a principal, or may be meant for a tenant namespace.
    ///
    /// Such a request must not fall back to the local identity. Otherwise a framework whose login
    /// was revoked would end up in another namespace, find none of its tasks there and launch them
    /// again.
    pub(super) async fn may_be_real_credentials(&self, credentials: Option<&Credentials>) -> bool {
        let Some(credentials) = credentials else {
            return false;
        };
        let is_principal = match credentials {
            Credentials::Basic { name, secret } => {
                let principals = self.principals.borrow();
                principals.has_name(name) || principals.is_former_login(name, secret)
            }
            Credentials::Bearer(_) => false,
        };
        is_principal || credentials.token().is_some() || self.has_tenants().await
    }

    /// Returns true if a namespace other than `default` and `kube-*` exists. Returns false if the
    /// namespaces cannot be listed.
    async fn has_tenants(&self) -> bool {
        let namespaces: Api<Namespace> = Api::all(self.client.clone());
        let listed = namespaces
            .list_metadata(&ListParams::default().match_any())
            .await;
        let mut names = listed
            .into_iter()
            .flatten()
            .filter_map(|one| one.metadata.name);
        names.any(|name| name != "default" && !name.starts_with("kube-"))
    }

    /// Returns the identity for the credentials, or `None` if they are invalid.
    pub(super) async fn identify(
        &self,
        credentials: &Credentials,
    ) -> Result<Option<CallerIdentity>, Unavailable> {
        let before = self.cache.get(credentials);
        if let Some((since, identity)) = &before
            && since.elapsed() < CACHE_TTL
        {
            return Ok(Some(identity.clone()));
        }
        let now = Instant::now();
        match (self.verify(credentials).await, before) {
            (Ok(Some(identity)), _) => {
                self.cache.put(credentials.clone(), (now, identity.clone()));
                Ok(Some(identity))
            }
            (Ok(None), _) => {
                self.cache.remove(credentials);
                Ok(None)
            }
            // Use the cached identity, so that a leader election does not disconnect frameworks.
            (Err(_), Some((_, identity))) => Ok(Some(identity)),
            (Err(unavailable), None) => Err(unavailable),
        }
    }

    async fn verify(
        &self,
        credentials: &Credentials,
    ) -> Result<Option<CallerIdentity>, Unavailable> {
        let (name, secret) = match credentials {
            Credentials::Bearer(token) => return review_token(&self.client, token).await,
            Credentials::Basic { name, secret } => (name, secret),
        };
        wait_until_synced(&self.principals, Principals::is_synced).await?;
        wait_until_synced(&self.revocations, Revocations::is_synced).await?;
        let logins = self.principals.borrow().find(name, secret);
        for login in logins {
            let identity = CallerIdentity::account(name, login.account.clone(), login.issued_at);
            let is_revoked = self
                .revocations
                .borrow()
                .is_revoked(&identity.user, login.issued_at);
            if !is_revoked
                && !self.is_older_than_restore(&login).await?
                && account_exists(&self.client, &login).await?
            {
                return Ok(Some(identity));
            }
        }
        let Some(token) = credentials.token() else {
            return Ok(None);
        };
        let reviewed = review_token(&self.client, token).await?;
        Ok(reviewed.and_then(|identity| identity.filter_by_name(name)))
    }

    /// Returns true while an administrator has not decided on the credentials from before a restore.
    pub(super) async fn holds_credentials(&self) -> bool {
        let spec = self.recovery_spec().await;
        spec.is_ok_and(|spec| spec.hold_credentials_before.is_some())
    }

    /// Returns true if a restore holds the login, or an administrator has discarded such logins.
    async fn is_older_than_restore(&self, login: &PrincipalLogin) -> Result<bool, Unavailable> {
        let spec = self.recovery_spec().await?;
        let cutoff = (spec.hold_credentials_before).max(spec.revoke_credentials_before);
        Ok(cutoff.is_some_and(|at| login.issued_at < at.0))
    }

    async fn recovery_spec(&self) -> Result<RecoveryStateSpec, Unavailable> {
        let states: Api<RecoveryState> = Api::all(self.client.clone());
        let params = GetParams::any();
        match states.get_with(RECOVERY_STATE_NAME, &params).await {
            Ok(state) => Ok(state.spec),
            Err(kube::Error::Api(status)) if status.code == 404 => Ok(RecoveryStateSpec::default()),
            Err(error) => Err(error.into()),
        }
    }
}

/// Returns true if the login's account exists and has not been recreated under the same name.
async fn account_exists(client: &Client, login: &PrincipalLogin) -> Result<bool, Unavailable> {
    let accounts: Api<ServiceAccount> = Api::namespaced(client.clone(), &login.account.namespace);
    // Read from this server's copy of the store. It is recent enough, and the read works without a
    // leader.
    let params = GetParams::any();
    match accounts
        .get_metadata_with(&login.account.name, &params)
        .await
    {
        Ok(account) => {
            let is_same = login.account_uid.is_none() || login.account_uid == account.metadata.uid;
            Ok(is_same && account.metadata.deletion_timestamp.is_none())
        }
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Runs a TokenReview. Returns `None` if the token is invalid.
async fn review_token(client: &Client, token: &str) -> Result<Option<CallerIdentity>, Unavailable> {
    let review = TokenReview {
        spec: TokenReviewSpec {
            token: token.to_owned(),
            ..TokenReviewSpec::default()
        },
        ..TokenReview::default()
    };
    let reviews: Api<TokenReview> = Api::all(client.clone());
    let reviewed = reviews.create(&PostParams::default(), &review).await?;
    let status = reviewed
        .status
        .filter(|status| status.authenticated == Some(true));
    let user = status.and_then(|status| status.user);
    Ok(user.and_then(|user| {
        let name = user.username.filter(|name| !name.is_empty())?;
        Some(CallerIdentity::user(name, user.groups.unwrap_or_default()))
    }))
}

/// Waits for a cache's initial list.
async fn wait_until_synced<T>(
    cache: &watch::Receiver<T>,
    is_synced: fn(&T) -> bool,
) -> Result<(), Unavailable> {
    let mut cache = cache.clone();
    match tokio::time::timeout(LIST_TIMEOUT, cache.wait_for(is_synced)).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(_)) | Err(_) => Err(Unavailable(
            "the logins have not been loaded yet".to_owned(),
        )),
    }
}

/// Returns a cache of `objects`. A background task updates the cache until it is dropped.
fn spawn_cache<K, T>(
    mut objects: ObjectWatcher<K>,
    apply: fn(&mut T, &ListWatchUpdate<K>),
) -> watch::Receiver<T>
where
    K: DeserializeOwned + Send + 'static,
    T: Default + Send + Sync + 'static,
{
    let (cache, receiver) = watch::channel(T::default());
    tokio::spawn(async move {
        loop {
            tokio::select! {
                () = cache.closed() => return,
                change = objects.next_retrying() => cache.send_modify(|known| apply(known, &change)),
            }
        }
    });
    receiver
}
