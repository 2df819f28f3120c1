//! Finds the user of a bearer token, with the clock, the store and the file of static tokens. Also
//! answers the reviews of authentication.k8s.io, which ask the same.

use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use objects::status::Failure;
use objects::user::User;
use objects::{metadata, object};
use serde_json::{Value, json};
use store::View;
use tokio::time::Instant;

use super::context::Context;
use super::tokenfile::TokenFile;
use crate::ambient;
use crate::authn::cache::{Cache, Hash};
use crate::authn::issuer::Issuer;
use crate::authn::{self, Verified, bootstrap};
use crate::pki::Authorities;
use crate::vault::Vault;

/// Everything that verifies tokens.
#[derive(Debug)]
pub(crate) struct Identities {
    /// Signs certificates and verifies join tokens.
    pub(crate) authority: Authorities,
    /// Issues and verifies tokens of service accounts.
    pub(crate) issuer: Arc<Issuer>,
    /// Static tokens, if there is a file.
    pub(crate) file: Option<TokenFile>,
    cache: Mutex<Cache>,
}

impl Identities {
    pub(crate) fn new(authority: Authorities, issuer: Issuer, file: Option<TokenFile>) -> Self {
        Self {
            authority,
            issuer: Arc::new(issuer),
            file,
            cache: Mutex::default(),
        }
    }

    fn cached(&self, hash: Hash, now_s: u64, view: &View) -> Option<Verified> {
        let revision = |key: &Bytes| view.revision_of(key);
        let mut cache = self.cache.lock().unwrap_or_else(PoisonError::into_inner);
        cache.get(hash, now_s, revision)
    }

    /// Forgets all tokens that it has verified. Their signer may count no more.
    pub(crate) fn forget(&self) {
        *self.cache.lock().unwrap_or_else(PoisonError::into_inner) = Cache::default();
    }

    fn keep(&self, hash: Hash, verified: Verified) {
        let mut cache = self.cache.lock().unwrap_or_else(PoisonError::into_inner);
        cache.put(hash, verified);
    }
}

/// Why a token is refused.
enum Mute {
    /// It is malformed, forged, expired or revoked.
    Bad(Failure),
    /// It is genuine, but an object that it depends on is missing. This replica may just not have
    /// it yet.
    Unfounded,
}

impl From<Mute> for Failure {
    fn from(mute: Mute) -> Self {
        match mute {
            Mute::Bad(failure) => failure,
            Mute::Unfounded => Self::unauthorized(),
        }
    }
}

/// Verifies a token for one of these audiences, or for this API if there are none. The answer
/// contains the audiences that match.
///
/// # Errors
/// 401 for a token that is malformed, forged, expired, revoked or meant for others; 503 without a
/// leader.
pub(crate) async fn verify(
    context: &Context,
    token: &str,
    audiences: &[String],
) -> Result<Verified, Failure> {
    let verified = match speaks(context, token) {
        // This replica may lag behind the one where the account was just created. An attacker
        // cannot cause this extra read, because the token's signature is ours.
        Err(Mute::Unfounded) => {
            context.store().barrier().await?;
            speaks(context, token)?
        }
        other => other?,
    };
    addressed(context, verified, audiences)
}

/// Verifies a token again that was valid on this replica before, so the replica cannot lag.
///
/// # Errors
/// 401.
pub(crate) fn still(context: &Context, token: &str) -> Result<Verified, Failure> {
    addressed(context, speaks(context, token)?, &[])
}

fn addressed(
    context: &Context,
    mut verified: Verified,
    audiences: &[String],
) -> Result<Verified, Failure> {
    let own = context.identities.issuer.audience();
    if verified.audiences.is_empty() {
        verified.audiences.push(own.to_owned());
    }
    let asked = |one: &String| {
        if audiences.is_empty() {
            one == own
        } else {
            audiences.contains(one)
        }
    };
    verified.audiences.retain(asked);
    if verified.audiences.is_empty() {
        return Err(Failure::unauthorized());
    }
    Ok(verified)
}

fn speaks(context: &Context, token: &str) -> Result<Verified, Mute> {
    let verified = stands(context, token)?;
    let (id, user) = (verified.id.as_deref(), verified.user.name.as_str());
    match context.engine.revoked().token(id, user, verified.issued_s) {
        true => Err(Mute::Bad(revoked())),
        false => Ok(verified),
    }
}

/// The failure for a revoked credential.
pub(crate) fn revoked() -> Failure {
    Failure::unauthorized_text("this credential has been revoked: get a new one")
}

/// Verifies the token and the objects that it depends on.
fn stands(context: &Context, token: &str) -> Result<Verified, Mute> {
    let now_s = ambient::now_s();
    let identities = &context.identities;
    let trust = context.authority.now();
    let mut trusted = trust.trusted.iter();
    if let Some(verified) = trusted.find_map(|one| authn::joiner(token, one, now_s)) {
        return Ok(verified);
    }
    let file = identities.file.as_ref();
    if let Some(user) = file.and_then(|file| file.user(token, Instant::now())) {
        return Ok(Verified::of(user));
    }
    let hash = Hash::of(token);
    let view = context.store().view();
    if let Some(kept) = identities.cached(hash, now_s, &view) {
        return Ok(kept);
    }
    let verified = fresh(context, token, now_s, &view)?;
    identities.keep(hash, verified.clone());
    // The signer may have been retired, and the cache emptied, during the verification.
    if !Arc::ptr_eq(&trust, &context.authority.now()) {
        identities.forget();
    }
    Ok(verified)
}

/// Verifies a token that is not cached.
fn fresh(context: &Context, token: &str, now_s: u64, view: &View) -> Result<Verified, Mute> {
    let bad = || Mute::Bad(Failure::unauthorized());
    let vault = context.engine.vault();
    if let Some((id, secret)) = bootstrap::parts(token) {
        let key = bootstrap::key(id);
        let item = view.get(&key).ok_or_else(bad)?;
        let stored = object::decode(&vault.open(item.clone()));
        let mut found = bootstrap::verify(id, secret, &stored, now_s).ok_or_else(bad)?;
        found.witnesses.push((key, item.mod_revision));
        return Ok(found);
    }
    let claims = context.identities.issuer.claims(token, now_s);
    let claims = claims.ok_or_else(bad)?;
    Issuer::verified(token, &claims, |key| present((view, vault), key)).ok_or(Mute::Unfounded)
}

/// An object and its revision; none if it is missing or being deleted.
fn present((view, vault): (&View, &Vault), key: &Bytes) -> Option<(Value, u64)> {
    let item = vault.open(view.get(key)?);
    let object = object::decode(&item);
    let stays = !metadata::is_deleting(&object);
    stays.then_some((object, item.mod_revision))
}

/// Status of a SelfSubjectReview.
pub(crate) fn own(user: &User) -> Value {
    json!({ "userInfo": authn::user_info(user) })
}

/// Status of a TokenReview. An invalid token is an answer; only a missing leader is a failure.
pub(crate) async fn review(context: &Context, object: &Value) -> Result<Value, Failure> {
    let spec = &object["spec"];
    let token = spec["token"].as_str().unwrap_or_default();
    if token.is_empty() {
        const TEXT: &str = "token is required for TokenReview in authentication";
        return Err(Failure::bad_request(TEXT));
    }
    let asked = spec["audiences"].as_array().into_iter().flatten();
    let asked: Vec<String> = asked.filter_map(Value::as_str).map(str::to_owned).collect();
    match verify(context, token, &asked).await {
        Ok(verified) => Ok(json!({
            "authenticated": true, "user": authn::user_info(&verified.user.authenticated()),
            "audiences": verified.audiences,
        })),
        Err(failure) if failure.code() == 401 => {
            Ok(json!({"user": {}, "error": "invalid bearer token"}))
        }
        Err(failure) => Err(failure),
    }
}
