//! `Verifier`: finds the identity that a password or a token proves.

use std::fmt::Debug;
use std::time::Duration;

use client::{Backoff, Change, Follow, Objects, chain};
use k8s_openapi::api::authentication::v1::{TokenReview, TokenReviewSpec};
use k8s_openapi::api::core::v1::{Namespace, Secret, ServiceAccount};
use kube::api::{GetParams, ListParams, PostParams};
use kube::{Api, Client, Resource};
use manifests::kinds::Revocation;
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio::time::Instant;

use super::credentials::Credentials;
use super::principals::{self, Login, Principals};
use super::revocations::Revocations;
use super::{Identity, Kept};

/// How long credentials hold without another check.
const FRESH: Duration = Duration::from_secs(1);

/// How long a request waits for the Secrets and Revocations after a start.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);

/// Longest backoff between attempts to follow them.
const BACKOFF_MAX_MS: u64 = 1_000;

/// The API cannot say now whether credentials are right.
#[derive(Debug)]
pub(super) struct Unavailable(pub(super) String);

impl From<kube::Error> for Unavailable {
    fn from(error: kube::Error) -> Self {
        Self(chain(&error))
    }
}

/// Checks credentials.
pub(super) struct Verifier {
    client: Client,
    principals: watch::Receiver<Principals>,
    revocations: watch::Receiver<Revocations>,
    known: Kept<Credentials, (Instant, Identity)>,
}

impl Verifier {
    /// Follows logins and Revocations as long as it lives.
    pub(super) fn new(client: &Client) -> Self {
        let logins = format!("type={}", principals::TYPE);
        let logins = Objects::chosen(Api::<Secret>::all(client.clone()), logins);
        let revocations = Objects::all(Api::<Revocation>::all(client.clone()));
        Self {
            client: client.clone(),
            principals: follow(logins, Principals::take),
            revocations: follow(revocations, Revocations::take),
            known: Kept::default(),
        }
    }

    /// Whether wrong credentials are a token, belong to a principal, or may be meant for a tenant's namespace. Once its
    /// login has ended, a framework would otherwise come back as a local program: in another namespace, where its tasks
    /// are unknown, so that it would launch them again.
    pub(super) async fn means_somebody(&self, shown: Option<&Credentials>) -> bool {
        let Some(shown) = shown else {
            return false;
        };
        let is_principal = match shown {
            Credentials::Basic { name, secret } => {
                let principals = self.principals.borrow();
                principals.has(name) || principals.had(name, secret)
            }
            Credentials::Bearer(_) => false,
        };
        is_principal || shown.token().is_some() || self.has_tenants().await
    }

    /// Whether there is a namespace besides `default` and the system's. False if that is unknown.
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

    /// The identity that credentials prove; none if they are wrong.
    pub(super) async fn identify(
        &self,
        shown: &Credentials,
    ) -> Result<Option<Identity>, Unavailable> {
        let before = self.known.get(shown);
        if let Some((since, identity)) = &before
            && since.elapsed() < FRESH
        {
            return Ok(Some(identity.clone()));
        }
        let now = Instant::now();
        match (self.verify(shown).await, before) {
            (Ok(Some(identity)), _) => {
                self.known.put(shown.clone(), (now, identity.clone()));
                Ok(Some(identity))
            }
            (Ok(None), _) => {
                self.known.forget(shown);
                Ok(None)
            }
            // A framework must not be thrown out because the cluster elects a leader.
            (Err(_), Some((_, identity))) => Ok(Some(identity)),
            (Err(unavailable), None) => Err(unavailable),
        }
    }

    async fn verify(&self, shown: &Credentials) -> Result<Option<Identity>, Unavailable> {
        let (name, secret) = match shown {
            Credentials::Bearer(token) => return review(&self.client, token).await,
            Credentials::Basic { name, secret } => (name, secret),
        };
        listed(&self.principals, Principals::is_listed).await?;
        listed(&self.revocations, Revocations::is_listed).await?;
        let logins = self.principals.borrow().find(name, secret);
        for login in logins {
            let identity = Identity::account(name, login.account.clone(), login.issued_at);
            let is_revoked = self
                .revocations
                .borrow()
                .covers(&identity.user, login.issued_at);
            if !is_revoked && account_exists(&self.client, &login).await? {
                return Ok(Some(identity));
            }
        }
        let Some(token) = shown.token() else {
            return Ok(None);
        };
        let reviewed = review(&self.client, token).await?;
        Ok(reviewed.and_then(|identity| identity.named(name)))
    }
}

/// Whether the account of a login exists, and is not a later one of the same name.
async fn account_exists(client: &Client, login: &Login) -> Result<bool, Unavailable> {
    let accounts: Api<ServiceAccount> = Api::namespaced(client.clone(), &login.account.namespace);
    // What this server knows is new enough, and there is a response also while nobody leads.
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

/// The user of a token; none if the token is wrong.
async fn review(client: &Client, token: &str) -> Result<Option<Identity>, Unavailable> {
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
        Some(Identity::user(name, user.groups.unwrap_or_default()))
    }))
}

/// Waits until a cache has its first list.
async fn listed<T>(
    cache: &watch::Receiver<T>,
    is_listed: fn(&T) -> bool,
) -> Result<(), Unavailable> {
    let mut cache = cache.clone();
    match tokio::time::timeout(LIST_TIMEOUT, cache.wait_for(is_listed)).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(_)) | Err(_) => Err(Unavailable("the logins are not known yet".to_owned())),
    }
}

/// Returns a cache of these objects, which is updated until it is dropped.
fn follow<K, T>(objects: Objects<K>, take: fn(&mut T, Change<K>)) -> watch::Receiver<T>
where
    K: Resource + Clone + Debug + DeserializeOwned + Send + Sync + 'static,
    T: Default + Send + Sync + 'static,
{
    let (cache, receiver) = watch::channel(T::default());
    let mut changes = Follow::new(objects, Backoff::doubling(20, BACKOFF_MAX_MS));
    tokio::spawn(async move {
        loop {
            tokio::select! {
                () = cache.closed() => return,
                change = changes.next() => match change {
                    Ok(change) => cache.send_modify(|known| take(known, change)),
                    Err(error) => tracing::debug!(error = %chain(&error), "cannot follow logins or revocations"),
                }
            }
        }
    });
    receiver
}
