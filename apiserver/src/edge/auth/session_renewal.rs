//! Replaces the ID token of a console session before it expires, and revokes the refresh token when the
//! user signs out.
//!
//! A provider may take a second use of a refresh token for theft. So a request first postpones the next
//! renewal in the store, and only the request whose write succeeds asks the provider.

use std::sync::Arc;
use std::time::Duration;

use stoa_objects::status::StatusError;
use stoa_store::{ReplicatedStore, Txn, TxnGuard, TxnOp, TxnOutcome};

use super::access_grant::ended_session;
use super::authenticator::Authenticator;
use super::oidc::OidcVerifier;
use crate::ambient;
use crate::authn::session::{
    ConsoleSession, ParentCredential, RenewableToken, SessionParent, SessionRecord, SessionStage,
};
use crate::edge::store_txn::txn;
use crate::engine::ApiEngine;

/// How long a renewal may take, and the time between two attempts while the provider is down.
const ATTEMPT_S: u64 = 15;

/// How often a request whose token has expired looks for the result of another request's renewal.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A session with the secret that opens its record.
#[derive(Clone)]
struct OpenSession {
    store: ReplicatedStore,
    session: ConsoleSession,
    secret: String,
}

/// Returns a session's parent, with a new token if one is due.
///
/// # Errors
/// 401 if the session has ended, or if its token has expired and the provider does not respond.
pub(crate) async fn renewed(
    authenticator: &Authenticator,
    (session, secret): (&ConsoleSession, &str),
    parent: SessionParent,
) -> Result<SessionParent, StatusError> {
    let (ParentCredential::Renewable(token), Some(oidc)) =
        (&parent.credential, &authenticator.oidc)
    else {
        return Ok(parent);
    };
    if ambient::now_s() < token.renew_s.min(token.expires_s) {
        return Ok(parent);
    }
    let open = OpenSession {
        store: authenticator.store().clone(),
        session: session.clone(),
        secret: secret.to_owned(),
    };
    // The refresh token is used up even if the browser abandons its request.
    let renewal = tokio::spawn(open.renew(Arc::clone(oidc), authenticator.engine.clone()));
    let credential = renewal.await.map_err(StatusError::internal)??;
    Ok(SessionParent {
        credential,
        ..parent
    })
}

/// Revokes the refresh token of a session that has ended, if it had one. Nobody waits for the provider:
/// the token has no other copy, so the session has ended whatever the provider responds.
pub(crate) fn revoke(authenticator: &Authenticator, credential: ParentCredential) {
    let ParentCredential::Renewable(token) = credential else {
        return;
    };
    let Some(oidc) = authenticator.oidc.clone() else {
        return;
    };
    let engine = authenticator.engine.clone();
    tokio::spawn(async move {
        if let Err(failure) = Box::pin(oidc.revoke(&engine, &token.refresh_token)).await {
            tracing::warn!(%failure, "cannot revoke the refresh token of a console session");
        }
    });
}

impl OpenSession {
    async fn renew(
        self,
        oidc: Arc<OidcVerifier>,
        engine: ApiEngine,
    ) -> Result<ParentCredential, StatusError> {
        self.store.barrier().await?;
        let key = SessionStage::Session.key(&self.session.name);
        let token = loop {
            let now_s = ambient::now_s();
            let item = self.store.view().get(&key).ok_or_else(ended_session)?;
            let record = SessionRecord::decode(&item.value, now_s);
            let parent = record.and_then(|record| record.open(&self.secret));
            let credential = parent.ok_or_else(ended_session)?.credential;
            let ParentCredential::Renewable(token) = &credential else {
                return Ok(credential);
            };
            if now_s >= token.renew_s {
                let postponed = ParentCredential::Renewable(RenewableToken {
                    renew_s: now_s + ATTEMPT_S,
                    ..token.clone()
                });
                let unchanged = TxnGuard::Revision {
                    key: key.clone(),
                    revision: item.mod_revision,
                };
                if self.write(postponed, unchanged).await? {
                    break token.clone();
                }
            } else if now_s < token.expires_s {
                return Ok(credential);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        };

        let credential = match self.next_credential(&oidc, &engine, &token).await {
            Ok(credential) => credential,
            // The session now ends with the token that it has.
            Err(failure) if failure.code() == 401 => {
                tracing::info!(user = self.session.user, %failure, "a console session is not renewed");
                ParentCredential::Token(token.id_token)
            }
            Err(_) if ambient::now_s() < token.expires_s => {
                return Ok(ParentCredential::Renewable(token));
            }
            // The console then shows its sign-in page, where a token still works.
            Err(failure) => {
                tracing::warn!(user = self.session.user, %failure, "cannot renew a console session");
                return Err(ended_session());
            }
        };
        self.write(credential.clone(), TxnGuard::Exists(key))
            .await?;
        Ok(credential)
    }

    async fn next_credential(
        &self,
        oidc: &OidcVerifier,
        engine: &ApiEngine,
        old: &RenewableToken,
    ) -> Result<ParentCredential, StatusError> {
        let tokens = Box::pin(oidc.refresh(engine, &old.refresh_token)).await?;
        Box::pin(oidc.ensure_keys(engine, &tokens.id_token)).await?;
        let verified = oidc.verify(&tokens.id_token).ok_or_else(ended_session)??;
        if verified.user.name != self.session.user {
            return Err(ended_session());
        }
        let refresh_token = tokens
            .refresh_token
            .unwrap_or_else(|| old.refresh_token.clone());
        Ok(ParentCredential::of_provider(
            (tokens.id_token, Some(refresh_token)),
            verified.expires_s,
            ambient::now_s(),
        ))
    }

    /// Returns false if the guard does not hold.
    async fn write(
        &self,
        credential: ParentCredential,
        guard: TxnGuard,
    ) -> Result<bool, StatusError> {
        let parent = SessionParent {
            credential,
            impersonation: None,
        };
        let record = SessionRecord::seal(self.session.clone(), &parent, &self.secret)?;
        let put = TxnOp::Put {
            key: SessionStage::Session.key(&self.session.name),
            value: serde_json::to_vec(&record)
                .map_err(StatusError::internal)?
                .into(),
        };
        let guarded = Txn {
            guards: vec![guard],
            ..txn(vec![put])
        };
        let outcome = self.store.txn(guarded).await?;
        Ok(!matches!(outcome, TxnOutcome::Refused { .. }))
    }
}
