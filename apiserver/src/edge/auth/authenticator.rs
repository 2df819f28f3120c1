//! The state that authentication needs.

use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use stoa_objects::derived::Derived;
use stoa_store::{ReplicatedStore, StoreView};
use tokio::sync::Notify;

use super::expiries::CredentialExpiries;
use super::oidc::OidcVerifier;
use super::token_file::TokenFile;
use crate::ambient;
use crate::authn::VerifiedToken;
use crate::authn::cache::{TokenCache, TokenHash};
use crate::authn::issuer::Issuer;
use crate::authn::restored::CredentialCutoffs;
use crate::engine::ApiEngine;
use crate::pki::{CaSet, ClientRefusals};

/// What a server verifies credentials with, and what it has learned of them.
#[derive(Debug)]
pub(crate) struct Authenticator {
    pub(crate) engine: ApiEngine,
    /// Signs certificates and verifies join tokens.
    pub(crate) cas: CaSet,
    /// Issues and verifies tokens of service accounts.
    pub(crate) issuer: Arc<Issuer>,
    /// Static tokens, if there is a file.
    pub(crate) file: Option<TokenFile>,
    pub(crate) oidc: Option<Arc<OidcVerifier>>,
    /// Shared with the verifier of client certificates.
    pub(crate) refusals: ClientRefusals,
    /// When this server wrote its first kubeconfig, in Unix seconds.
    pub(crate) started_s: u64,
    pub(crate) expiries: CredentialExpiries,
    /// Notified at each use of a console session or link.
    pub(crate) console_used: Notify,
    pub(super) cutoffs: Derived<CredentialCutoffs>,
    cache: Mutex<TokenCache>,
}

impl Authenticator {
    pub(crate) fn new(
        engine: ApiEngine,
        cas: CaSet,
        issuer: Issuer,
        file: Option<TokenFile>,
        started_s: u64,
    ) -> Self {
        Self {
            engine,
            cas,
            issuer: Arc::new(issuer),
            file,
            oidc: None,
            refusals: ClientRefusals::default(),
            started_s,
            expiries: CredentialExpiries::default(),
            console_used: Notify::new(),
            cutoffs: Derived::default(),
            cache: Mutex::default(),
        }
    }

    pub(crate) fn store(&self) -> &ReplicatedStore {
        self.engine.store()
    }

    /// Whether this server's clock agrees with the other servers', and with its own past.
    pub(crate) fn is_clock_trusted(&self) -> bool {
        !self.store().is_clock_skewed() && self.cas.clock.issue_time(ambient::now_s()).is_ok()
    }

    pub(super) fn cached(
        &self,
        hash: TokenHash,
        now_s: u64,
        view: &StoreView,
    ) -> Option<VerifiedToken> {
        let revision = |key: &Bytes| view.revision_of(key);
        let mut cache = self.cache.lock().unwrap_or_else(PoisonError::into_inner);
        cache.get(hash, now_s, revision)
    }

    /// Clears the token cache, because a signer may no longer be trusted.
    pub(crate) fn clear_cache(&self) {
        *self.cache.lock().unwrap_or_else(PoisonError::into_inner) = TokenCache::default();
    }

    pub(super) fn insert_cached(&self, hash: TokenHash, verified: VerifiedToken) {
        let mut cache = self.cache.lock().unwrap_or_else(PoisonError::into_inner);
        cache.put(hash, verified);
    }
}
