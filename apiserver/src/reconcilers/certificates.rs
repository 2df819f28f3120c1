//! Signs approved CertificateSigningRequests for client certificates, or records in their status
//! why it cannot.

use std::borrow::Cow;

use futures::FutureExt;
use stoa_objects::status::StatusError;
use stoa_objects::{keys, object};
use stoa_registry::draft;
use stoa_registry::kinds::csr;
use stoa_store::StoreView;

use super::{ObservedChange, ReconcileFuture, StoreReconciler, names_of, put};
use crate::call::RequestVerb;
use crate::leader_api::LeaderApi;
use crate::pki::CaSet;

#[derive(Clone, Debug)]
pub(super) struct CsrSigner(pub(super) CaSet);

impl StoreReconciler for CsrSigner {
    fn name(&self) -> &'static str {
        "certificate signing requests"
    }

    fn key_for<'a>(&self, change: &ObservedChange<'a>) -> Option<Cow<'a, str>> {
        let resource = (change.parts.group, change.parts.plural);
        let is_request = resource == (csr::GROUP, csr::PLURAL) && !change.is_removed;
        is_request.then_some(change.parts.name.into())
    }

    fn all_keys(&self, view: &StoreView) -> Vec<String> {
        names_of(view, csr::GROUP, csr::PLURAL)
    }

    fn reconcile<'a>(&'a self, engine: &'a dyn LeaderApi, name: &'a str) -> ReconcileFuture<'a> {
        self.sign(engine, name).boxed()
    }
}

impl CsrSigner {
    async fn sign(&self, engine: &dyn LeaderApi, name: &str) -> Result<(), StatusError> {
        let key = keys::object(csr::GROUP, csr::PLURAL, None, name);
        let Some(item) = engine.local_view().get(&key) else {
            return Ok(());
        };
        let request = draft::decode(&object::decode(&item))?;
        let Some(requested) = csr::to_sign(&request) else {
            return Ok(());
        };
        let serial = u64::try_from(engine.seed() >> 65).unwrap_or(1).max(1);
        let now_s = (self.0.clock).issue_time(engine.now().as_second().unsigned_abs())?;
        let signed = requested.and_then(|(pem, lifetime_s)| {
            let signed = self.0.sign_client(&pem, lifetime_s, now_s, serial);
            signed.map_err(|error| error.to_string())
        });
        tracing::info!(
            name,
            ok = signed.is_ok(),
            "processed a client certificate signing request"
        );
        let decided = csr::with_signing_result(request, signed);
        let status = (csr::GROUP, csr::PLURAL, Some("status"));
        put(engine, RequestVerb::Update, status, None, &decided).await
    }
}
