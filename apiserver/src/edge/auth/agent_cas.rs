//! Tracks which agents have the new CA. The store holds a record for each agent that has presented
//! a certificate from it, so every replica knows, even after a restart. An agent without a record
//! counts as lacking the new CA.

use stoa_manifests::kinds::GROUP;
use stoa_objects::keys;
use stoa_registry::authorize;
use stoa_store::{StoreView, TxnOp};

use super::authenticator::Authenticator;
use crate::edge::store_txn::txn;
use crate::pki::CertIdentity;

/// The prefix of an agent's user name.
const USER_PREFIX: &str = "stoa:agent:";

/// Updates an agent's record from the verified certificate of a request. Issuing a certificate proves too
/// little: the response may get lost, or the agent's disk may be full.
pub(crate) async fn record(authenticator: &Authenticator, certificate: &CertIdentity) {
    let Some(name) = authorize::agent_name(&certificate.user) else {
        return;
    };
    let trust = authenticator.cas.current();
    if !trust.is_rotated() {
        return;
    }
    let key = keys::agent_ca(name);
    let ca = trust.issuing.hash();
    let recorded = authenticator.store().view().get(&key);
    let is_recorded = recorded.is_some_and(|item| item.value == ca.as_bytes());
    let op = match (certificate.ca_hash == ca, is_recorded) {
        (true, false) => TxnOp::Put {
            key,
            value: ca.to_owned().into(),
        },
        // The agent's data directory may have been restored from a backup.
        (false, true) => TxnOp::Delete { key },
        (true, true) | (false, false) => return,
    };
    if let Err(error) = Box::pin(authenticator.store().txn(txn(vec![op]))).await {
        tracing::debug!(agent = name, %error, "cannot record the agent's CA; will retry on the agent's next request");
    }
}

/// The user names of all registered agents that have not presented a certificate of the CA with this hash.
pub(crate) fn without_ca(view: &StoreView, ca: &str) -> Vec<String> {
    let prefix = keys::object(GROUP, "agents", None, "");
    let late = view.keys(&prefix).filter_map(|(key, _revision)| {
        let name = keys::parse(&key)?.name;
        let record = view.get(&keys::agent_ca(name));
        let is_late = record.is_none_or(|item| item.value != ca.as_bytes());
        is_late.then(|| format!("{USER_PREFIX}{name}"))
    });
    late.collect()
}
