//! Creates, authenticates and removes console sessions and links in the store.
//!
//! A link's code is `NAME.SECRET`. A session's secret has two halves: one in a cookie, which scripts
//! cannot read, and one in the key `NAME.HALF`, which other ports of the host do not receive.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::HeaderName;
use http::request::Parts;
use stoa_objects::status::StatusError;
use stoa_objects::user::User;
use stoa_registry::authorize;
use stoa_store::{ReplicatedStore, Txn, TxnGuard, TxnOp, TxnOutcome};

use super::access_grant::{
    Authentication, Credential, HoldingSession, ReauthorizationState, RenewableCredential,
    ended_session,
};
use super::authenticator::Authenticator;
use super::{browser_checks, session_renewal, token_auth};
use crate::authn::session::{
    ConsoleSession, PER_USER_MAX, ParentCredential, SessionParent, SessionRecord, SessionStage,
    TOTAL_MAX, owner_prefix,
};
use crate::edge::audit::AuditRecord;
use crate::edge::store_txn::txn;
use crate::{ambient, impersonation};

/// The header with the session's key.
pub(crate) const KEY_HEADER: HeaderName = HeaderName::from_static("stoa-session-key");

/// The header in which a sign-in has the key of the browser's previous session. A request with
/// [`KEY_HEADER`] would be refused if that session has ended.
pub(crate) const REPLACED_KEY_HEADER: HeaderName =
    HeaderName::from_static("stoa-replaced-session-key");

/// How often the leader removes expired records. They are refused from the moment they expire.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(60);

/// A session whose record a request's key and cookie have opened.
struct PresentedSession {
    session: ConsoleSession,
    secret: String,
    parent: SessionParent,
}

/// Returns 128 random bits as text.
pub(crate) fn new_secret() -> String {
    format!("{:032x}", ambient::seed())
}

fn used_link() -> StatusError {
    StatusError::unauthorized_text(
        "this link has been used or has expired: run `stoa console` for a new one",
    )
}

/// Authenticates a request by its session. Returns the effective user.
///
/// # Errors
/// 401 without a valid session, 403 for another origin or for impersonation headers.
pub(crate) async fn authenticate(
    authenticator: &Authenticator,
    head: &Parts,
) -> Result<(User, Authentication), StatusError> {
    browser_checks::check_same_origin(head)?;
    if impersonation::parse(&head.headers)?.is_some() {
        return Err(StatusError::forbidden_text(
            "a console session cannot impersonate: run `stoa console --as USER` instead",
        ));
    }
    let presented = presented_session(authenticator.store(), head, &KEY_HEADER).await?;
    let PresentedSession {
        session,
        secret,
        parent,
    } = presented.ok_or_else(ended_session)?;
    let renewal = session_renewal::renewed(authenticator, (&session, &secret), parent);
    let parent = Box::pin(renewal).await?;
    let session = Some(HoldingSession::new(SessionStage::Session, session, secret));
    let (user, authentication) = authenticate_parent(authenticator, parent, session, head).await?;
    let user = authentication.impersonated().cloned().unwrap_or(user);
    authenticator.console_used.notify_one();
    Ok((user, authentication))
}

/// Returns `None` unless the header has the key of a session, and the request has its cookie.
async fn presented_session(
    store: &ReplicatedStore,
    head: &Parts,
    key_header: &HeaderName,
) -> Result<Option<PresentedSession>, StatusError> {
    let key = head.headers.get(key_header);
    let Some((name, half)) = key.and_then(|key| key.to_str().ok()?.split_once('.')) else {
        return Ok(None);
    };
    let Some(record) = find(store, SessionStage::Session, name).await? else {
        return Ok(None);
    };

    let cookies = browser_checks::session_cookies(head, store.cluster_id());
    let mut secrets = cookies.into_iter().map(|cookie| format!("{cookie}.{half}"));
    let opened = secrets.find_map(|secret| Some((record.open(&secret)?, secret)));
    Ok(opened.map(|(parent, secret)| PresentedSession {
        session: record.session,
        secret,
        parent,
    }))
}

/// Ends the session whose key is in this header. Returns the credential that it held, or `None` if the
/// request presents no session.
pub(crate) async fn end(
    store: &ReplicatedStore,
    head: &Parts,
    key_header: &HeaderName,
) -> Result<Option<ParentCredential>, StatusError> {
    let Some(presented) = presented_session(store, head, key_header).await? else {
        return Ok(None);
    };
    let key = SessionStage::Session.key(&presented.session.name);
    remove(store, vec![key]).await?;
    Ok(Some(presented.parent.credential))
}

/// Authenticates a link's code, without using it up. Returns the user who created the link.
///
/// # Errors
/// 401.
pub(crate) async fn authenticate_code(
    authenticator: &Authenticator,
    code: &str,
    head: &Parts,
) -> Result<(User, Authentication), StatusError> {
    let (name, secret) = code.split_once('.').ok_or_else(used_link)?;
    let record = find(authenticator.store(), SessionStage::Link, name).await?;
    let record = record.ok_or_else(used_link)?;
    let parent = record.open(secret).ok_or_else(used_link)?;
    let link = Some(HoldingSession::new(
        SessionStage::Link,
        record.session,
        secret.to_owned(),
    ));
    authenticate_parent(authenticator, parent, link, head).await
}

/// Authenticates the credential behind a session, and returns its user.
///
/// # Errors
/// 401.
pub(crate) async fn authenticate_parent(
    authenticator: &Authenticator,
    parent: SessionParent,
    session: Option<HoldingSession>,
    head: &Parts,
) -> Result<(User, Authentication), StatusError> {
    let credential = match parent.credential {
        ParentCredential::Certificate(identity) => Credential::Certificate(Arc::new(identity)),
        ParentCredential::Token(token) => {
            let verified = token_auth::verify(authenticator, &token, &[]).await?;
            Credential::Token(token.into(), verified.expires_s)
        }
        ParentCredential::Renewable(token) => {
            token_auth::verify(authenticator, &token.id_token, &[]).await?;
            Credential::Renewable(Arc::new(RenewableCredential::new(token)))
        }
    };
    let authentication = Authentication::console(credential, parent.impersonation, session);
    let user = authentication.verify(&ReauthorizationState::current(authenticator));
    // A session whose creator may no longer impersonate has ended too.
    let user = user.map_err(|failure| StatusError::unauthorized_text(failure.message()))?;
    if let Some(record) = head.extensions.get::<AuditRecord>() {
        record.set_user(Some(&user), authentication.impersonated());
    }
    Ok((user, authentication))
}

/// Returns the record with this name, unless it has expired.
pub(crate) async fn find(
    store: &ReplicatedStore,
    stage: SessionStage,
    name: &str,
) -> Result<Option<SessionRecord>, StatusError> {
    let key = stage.key(name);
    if store.view().revision_of(&key).is_none() {
        // This replica may lag behind the one that has just created it.
        store.barrier().await?;
    }
    let item = store.view().get(&key);
    Ok(item.and_then(|item| SessionRecord::decode(&item.value, ambient::now_s())))
}

/// Stores a session or a link for this authentication. If that is a link's, the link is used up in
/// the same transaction.
///
/// # Errors
/// 403 for a session's authentication, 401 if the link is gone, 429 if the cluster has too many.
pub(crate) async fn create(
    authenticator: &Authenticator,
    stage: SessionStage,
    authentication: &Authentication,
    secret: &str,
) -> Result<ConsoleSession, StatusError> {
    let parent = authentication.as_parent().ok_or_else(|| {
        StatusError::forbidden_text(
            "a console session cannot create links: run `stoa console` with a certificate or a token",
        )
    })?;
    let owner = authentication.verify(&ReauthorizationState::current(authenticator))?;
    let store = authenticator.store();
    let count = store.view().keys(stage.prefix().as_bytes()).count();
    if count >= TOTAL_MAX && !authorize::is_superuser(&owner) {
        return Err(StatusError::too_many_requests(format!(
            "the cluster has {TOTAL_MAX} console sessions or links; see `stoa console --list`"
        )));
    }
    let impersonated = authentication.impersonated().map(|user| &*user.name);
    let times = (ambient::now_s(), authentication.credential_expires_s());
    let users = (&*owner.name, impersonated);
    let session = ConsoleSession::new(stage, users, times, ambient::random_u32());
    let record = SessionRecord::seal(session, &parent, secret)?;
    let value = serde_json::to_vec(&record).map_err(StatusError::internal)?;
    let link = authentication.session();
    let link = link.map(|link| SessionStage::Link.key(&link.name));
    let mut ops = vec![TxnOp::Put {
        key: stage.key(&record.session.name),
        value: value.into(),
    }];
    ops.extend(link.clone().map(|key| TxnOp::Delete { key }));
    let guards = link.map(TxnGuard::Exists).into_iter().collect();
    if let TxnOutcome::Refused { .. } = store.txn(Txn { guards, ..txn(ops) }).await? {
        return Err(used_link());
    }
    remove_oldest(store, &stage.key(&owner_prefix(&owner.name))).await?;
    authenticator.console_used.notify_one();
    Ok(record.session)
}

/// Keeps a user's newest records. It runs after each write, so concurrent ones need no guard.
async fn remove_oldest(store: &ReplicatedStore, prefix: &[u8]) -> Result<(), StatusError> {
    store.barrier().await?;
    let mut own: Vec<_> = store.view().keys(prefix).collect();
    own.sort_by_key(|(_, revision)| *revision);
    own.truncate(own.len().saturating_sub(PER_USER_MAX));
    remove(store, own.into_iter().map(|(key, _)| key).collect()).await
}

/// Removes records. The open requests of a session end within a second.
pub(crate) async fn remove(store: &ReplicatedStore, keys: Vec<Bytes>) -> Result<(), StatusError> {
    if !keys.is_empty() {
        let ops = keys.into_iter().map(|key| TxnOp::Delete { key });
        store.txn(txn(ops.collect())).await?;
    }
    Ok(())
}

/// Removes expired records whenever this replica leads. Runs forever.
pub(crate) async fn remove_expired(store: ReplicatedStore) {
    loop {
        tokio::time::sleep(CLEANUP_INTERVAL).await;
        if !store.leadership().borrow().is_local {
            continue;
        }
        for stage in [SessionStage::Link, SessionStage::Session] {
            let expired = stage.expired_keys(&store.view(), ambient::now_s());
            if let Err(failure) = remove(&store, expired).await {
                tracing::debug!(%failure, "cannot remove expired console sessions; will retry");
            }
        }
    }
}
