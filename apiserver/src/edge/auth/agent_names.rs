//! Checks that an agent's certificate has the key that owns its name.

mod restored;

use stoa_objects::keys;
use stoa_objects::status::StatusError;
use stoa_objects::user::PROVISIONED_AGENTS;
use stoa_registry::authorize;
use stoa_store::StoreView;

use super::authenticator::Authenticator;
use crate::pki::CertIdentity;

/// Checks that the certificate's key still owns the agent's name. The key that joined last is the
/// owner. An agent that has lost its name is rejected even while its certificate is valid. A name
/// under which no agent has joined is not checked.
///
/// # Errors
/// 401 if another key owns the name.
pub(crate) async fn check_name(
    authenticator: &Authenticator,
    certificate: &CertIdentity,
) -> Result<(), StatusError> {
    let Some(name) = authorize::agent_name(&certificate.user) else {
        return Ok(());
    };
    let settled = restored::settle_name(authenticator, name, certificate).await;
    let store = authenticator.store();
    if recheck_name(&store.view(), certificate).is_ok() {
        return Ok(());
    }
    settled?;
    // This replica may lag behind the one where the agent just joined.
    store.barrier().await?;
    recheck_name(&store.view(), certificate)
}

/// Like [`check_name`], but without a read barrier, for an agent that this replica has already
/// accepted.
///
/// # Errors
/// 401.
pub(crate) fn recheck_name(
    view: &StoreView,
    certificate: &CertIdentity,
) -> Result<(), StatusError> {
    let Some(name) = authorize::agent_name(&certificate.user) else {
        return Ok(());
    };
    let noted = view.get(&keys::agent_identity(name));
    // It would otherwise register again, without the taints of its group.
    if noted.is_none() && certificate.user.is_in(PROVISIONED_AGENTS) {
        return Err(StatusError::unauthorized_text(format!(
            "agent \"{name}\" was removed from its group: stop this host"
        )));
    }
    if noted.is_none_or(|noted| noted.value == certificate.key.as_bytes()) {
        return Ok(());
    }
    Err(StatusError::unauthorized_text(format!(
        "the name of agent \"{name}\" now belongs to a different key: join under another name, or run \
         `stoa delete agent {name}` if the other host is gone"
    )))
}
