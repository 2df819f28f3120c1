//! Agents' names after a restore, which has forgotten every join since the snapshot.
//!
//! A certificate from the lost period proves such a join, because the servers return one only to the
//! owner of the name. So the first request under a name settles it, once for each restore. A join
//! token gains nothing from this: its certificates are newer.

use stoa_objects::keys;
use stoa_objects::status::StatusError;
use stoa_objects::user::PROVISIONED_AGENTS;
use stoa_registry::staged_txn::StagedTxn;
use stoa_registry::verbs::inventory::restore::readmit_host;
use stoa_registry::write::WriteContext;
use stoa_store::backup::LostPeriod;
use stoa_store::{StoreView, Txn, TxnOp};

use crate::ambient;
use crate::edge::auth::authenticator::Authenticator;
use crate::edge::store_txn::{txn, unchanged_guard};
use crate::engine::write::WriteRequest;
use crate::pki::CertIdentity;

/// Records that this certificate's key owns the name, if a restore has left that open.
pub(super) async fn settle_name(
    authenticator: &Authenticator,
    name: &str,
    certificate: &CertIdentity,
) -> Result<(), StatusError> {
    let store = authenticator.store();
    if plan(&store.view(), name, certificate).is_none() {
        return Ok(());
    }
    store.barrier().await?;
    if let Some(claim) = plan(&store.view(), name, certificate) {
        if certificate.user.is_in(PROVISIONED_AGENTS) {
            Box::pin(ensure_agent(authenticator, name)).await?;
        }
        // A refusal means that a concurrent request has settled the name.
        store.txn(claim).await?;
    }
    Ok(())
}

fn plan(view: &StoreView, name: &str, certificate: &CertIdentity) -> Option<Txn> {
    let lost = LostPeriod::read(view).filter(|it| certificate.issued_s <= it.until_ms / 1000)?;
    let is_new = |key: &[u8]| view.revision_of(key).is_some_and(|at| at > lost.revision);
    let identity = keys::agent_identity(name);
    let settled = bytes::Bytes::from(format!("/settled-agent-names/{name}"));
    if is_new(&settled) || is_new(&identity) {
        return None;
    }
    let known = view.get(&identity);
    let is_known = known.as_ref().is_some_and(|it| it.value == certificate.key);
    if !is_known && certificate.issued_s < lost.from_ms / 1000 {
        return None;
    }
    let guards = vec![
        unchanged_guard(identity.clone(), known.as_ref()),
        unchanged_guard(settled.clone(), view.get(&settled).as_ref()),
    ];
    let records = [
        (identity, certificate.key.clone()),
        (settled, lost.revision.to_string()),
    ];
    let puts = records.map(|(key, value)| TxnOp::Put {
        key,
        value: value.into(),
    });
    Some(Txn {
        guards,
        ..txn(puts.into())
    })
}

/// Creates the Agent of a group's host if the snapshot lacks it.
async fn ensure_agent(authenticator: &Authenticator, name: &str) -> Result<(), StatusError> {
    let plan = |staged: &mut StagedTxn, write: &mut WriteContext<'_>| {
        readmit_host(staged, write, name);
        Ok(Vec::new())
    };
    let request = WriteRequest::internal(ambient::now(), ambient::seed());
    authenticator.engine.write(&request, &plan).await.map(drop)
}
