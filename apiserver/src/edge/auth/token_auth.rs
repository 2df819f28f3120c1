//! Bearer token authentication, using the clock, the store and the static token file. Also serves
//! TokenReview and SelfSubjectReview.

use std::sync::Arc;

use bytes::Bytes;
use serde_json::{Value, json};
use stoa_client::clock::format_time;
use stoa_objects::status::StatusError;
use stoa_objects::user::User;
use stoa_objects::{metadata, object, partial, partial_structs};
use stoa_registry::vault::Vault;
use stoa_store::StoreView;
use tokio::time::Instant;

use super::authenticator::Authenticator;
use super::restored;
use crate::ambient;
use crate::authn::cache::TokenHash;
use crate::authn::issuer::Issuer;
use crate::authn::{self, VerifiedToken, bootstrap};

/// Why a token is refused.
enum TokenRejection {
    /// It is malformed, forged, expired or revoked.
    Invalid(StatusError),
    /// The signature is valid, but an object that the token depends on is missing. This replica may
    /// be lagging.
    MissingDependency,
}

impl From<TokenRejection> for StatusError {
    fn from(rejection: TokenRejection) -> Self {
        match rejection {
            TokenRejection::Invalid(failure) => failure,
            TokenRejection::MissingDependency => Self::unauthorized(),
        }
    }
}

/// Verifies a token for one of these audiences, or for this API if there are none. The result lists
/// the matching audiences.
///
/// # Errors
/// 401 if the token is malformed, forged, expired, revoked or for another audience; 503 without a
/// leader.
pub(crate) async fn verify(
    authenticator: &Authenticator,
    token: &str,
    audiences: &[String],
) -> Result<VerifiedToken, StatusError> {
    if let Some(oidc) = &authenticator.oidc {
        Box::pin(oidc.ensure_keys(&authenticator.engine, token)).await?;
    }
    let verified = match verify_unrevoked(authenticator, token) {
        // This replica may lag behind the one where the account was just created. An attacker
        // cannot trigger this extra read, because the token has a valid signature.
        Err(TokenRejection::MissingDependency) => {
            authenticator.store().barrier().await?;
            verify_unrevoked(authenticator, token)?
        }
        other => other?,
    };
    check_audiences(authenticator, verified, audiences)
}

/// Notes whether the end of a CA rotation would lock the token's user out. A token without an end is
/// in a Secret, and stays valid.
pub(crate) fn record_for_rotation(
    authenticator: &Authenticator,
    token: &str,
    verified: &VerifiedToken,
) {
    if let Some(ends_s) = verified.expires_s
        && authenticator.cas.has_outgoing()
    {
        let is_old = authenticator.issuer.is_of_outgoing_key(token);
        authenticator
            .cas
            .record_user(&verified.user.name, is_old, ends_s);
    }
}

/// Re-verifies a token that this replica has already accepted, so replication lag cannot be the
/// cause of a failure.
///
/// # Errors
/// 401.
pub(crate) fn reverify(
    authenticator: &Authenticator,
    token: &str,
) -> Result<VerifiedToken, StatusError> {
    check_audiences(authenticator, verify_unrevoked(authenticator, token)?, &[])
}

fn check_audiences(
    authenticator: &Authenticator,
    mut verified: VerifiedToken,
    audiences: &[String],
) -> Result<VerifiedToken, StatusError> {
    let issuer = &authenticator.issuer;
    if verified.audiences.is_empty() {
        verified.audiences.push(issuer.audience().to_owned());
    }
    let is_requested = |one: &String| {
        if audiences.is_empty() {
            issuer.has_url(one)
        } else {
            audiences.contains(one)
        }
    };
    verified.audiences.retain(is_requested);
    if verified.audiences.is_empty() {
        return Err(StatusError::unauthorized());
    }
    Ok(verified)
}

fn verify_unrevoked(
    authenticator: &Authenticator,
    token: &str,
) -> Result<VerifiedToken, TokenRejection> {
    let verified = verify_cached(authenticator, token)?;
    let id = verified.id.as_deref();
    let user = verified.user.name.as_str();
    if authenticator
        .engine
        .revoked()
        .revokes_token(id, user, verified.issued_s, ambient::now_s())
    {
        return Err(TokenRejection::Invalid(revoked_error()));
    }
    restored::check_token(authenticator, &verified).map_err(TokenRejection::Invalid)?;
    Ok(verified)
}

/// The failure for a revoked credential.
pub(crate) fn revoked_error() -> StatusError {
    StatusError::unauthorized_text("this credential has been revoked: get a new one")
}

/// Verifies the token and the objects that it depends on.
fn verify_cached(
    authenticator: &Authenticator,
    token: &str,
) -> Result<VerifiedToken, TokenRejection> {
    let now_s = ambient::now_s();
    let trust = authenticator.cas.current();
    let mut trusted = trust.trusted.iter();
    if let Some(verified) = trusted.find_map(|one| authn::verify_join_token(token, one, now_s)) {
        return Ok(verified);
    }
    let file = authenticator.file.as_ref();
    if let Some(user) = file.and_then(|file| file.user(token, Instant::now())) {
        return Ok(VerifiedToken::for_user(user));
    }
    let hash = TokenHash::from_token(token);
    let view = authenticator.store().view();
    if let Some(cached) = authenticator.cached(hash, now_s, &view) {
        return Ok(cached);
    }
    // Such a token is not cached, so that it ends when the provider withdraws its key.
    if let Some(verified) = authenticator
        .oidc
        .as_ref()
        .and_then(|oidc| oidc.verify(token))
    {
        let verified = restored::check_provider(authenticator).and(verified);
        return verified.map_err(TokenRejection::Invalid);
    }
    let verified = verify_uncached(authenticator, token, now_s, &view)?;
    authenticator.insert_cached(hash, verified.clone());
    // The signer may have been retired, and the cache emptied, during the verification.
    if !Arc::ptr_eq(&trust, &authenticator.cas.current()) {
        authenticator.clear_cache();
    }
    Ok(verified)
}

/// Verifies a token that is not cached.
fn verify_uncached(
    authenticator: &Authenticator,
    token: &str,
    now_s: u64,
    view: &StoreView,
) -> Result<VerifiedToken, TokenRejection> {
    let bad = || TokenRejection::Invalid(StatusError::unauthorized());
    let vault = authenticator.engine.vault();
    if let Some((id, secret)) = bootstrap::split_token(token) {
        let key = bootstrap::secret_key(id);
        let item = view.get(&key).ok_or_else(bad)?;
        let stored = object::decode(&vault.open(item.clone()));
        let mut found = bootstrap::verify(id, secret, &stored, now_s).ok_or_else(bad)?;
        found.dependencies.push((key, item.mod_revision));
        return Ok(found);
    }
    let claims = authenticator.issuer.verify_claims(token, now_s);
    let claims = claims
        .ok_or_else(|| TokenRejection::Invalid(explain_refusal(authenticator, token, now_s)))?;
    Issuer::verify_dependencies(token, &claims, |key| live_object((view, vault), key))
        .ok_or(TokenRejection::MissingDependency)
}

/// Returns the failure for a token that is not valid. The holder of a genuine one is told its dates.
fn explain_refusal(authenticator: &Authenticator, token: &str, now_s: u64) -> StatusError {
    let trust = authenticator.cas.current();
    let join_token = trust.trusted.iter().find_map(|ca| ca.verify_token(token));
    if let Some(problem) = join_token.and_then(|token| authn::join_token_problem(&token, now_s)) {
        return StatusError::unauthorized_text(problem);
    }

    let Some(claims) = authenticator.issuer.verify_signature(token) else {
        return StatusError::unauthorized();
    };
    let Some(ends_s) = claims.exp.filter(|&ends_s| ends_s <= now_s) else {
        return StatusError::unauthorized();
    };
    authenticator.expiries.observe_token(&VerifiedToken {
        expires_s: claims.exp,
        id: Some(claims.jti.clone()),
        issued_s: Some(claims.iat),
        ..VerifiedToken::for_user(claims.user())
    });
    let end = format_time(ends_s.cast_signed());
    StatusError::unauthorized_text(format!("the token expired at {end}: get a new one"))
}

/// An object and its revision; none if it is missing or being deleted. A Pod counts while it stops: its
/// grace period becomes 0 when its containers have ended.
fn live_object((view, vault): (&StoreView, &Vault), key: &Bytes) -> Option<(Value, u64)> {
    let item = vault.open(view.get(key)?);
    let object = object::decode(&item);
    let is_stopping = object["metadata"]["deletionGracePeriodSeconds"].as_u64() > Some(0);
    let stays = is_stopping || !metadata::is_deleting(&object);
    stays.then_some((object, item.mod_revision))
}

/// Returns the status of a SelfSubjectReview.
pub(crate) fn self_review(user: &User) -> Value {
    json!({ "userInfo": authn::user_info(user) })
}

partial_structs! {
    struct TokenReviewSpecFields<'a> {
        token: &'a str,
        audiences: Vec<String>,
    }
}

/// Returns the status of a TokenReview. An invalid token is a normal result, not an error; a
/// missing leader is an error.
pub(crate) async fn review(
    authenticator: &Authenticator,
    object: &Value,
) -> Result<Value, StatusError> {
    let TokenReviewSpecFields { token, audiences } = partial::read(&object["spec"]);
    if token.is_empty() {
        const TEXT: &str = "token is required for TokenReview in authentication";
        return Err(StatusError::bad_request(TEXT));
    }

    match verify(authenticator, token, &audiences).await {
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
