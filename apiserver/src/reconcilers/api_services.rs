//! Keeps the condition `Available` of each APIService, and publishes what an extension server needs to trust the
//! servers.

use std::borrow::Cow;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use k8s_openapi::Resource;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::kube_aggregator::pkg::apis::apiregistration::v1::{
    APIService, APIServiceCondition,
};
use serde_json::{Value, json};
use stoa_objects::object;
use stoa_objects::status::StatusError;
use stoa_store::StoreView;

use super::{ObservedChange, ReconcileFuture, ReconcilerQueue, StoreReconciler, put};
use crate::call::RequestVerb;
use crate::engine::ApiEngine;
use crate::engine::aggregation::{
    AVAILABLE, EXTRA_HEADER_PREFIX, GROUP_HEADER, USER_HEADER, api_services, availability,
};
use crate::leader_api::LeaderApi;
use crate::pki::CaSet;
use crate::pki::keys::{FRONT_PROXY_NAME, FrontProxyCerts};

/// In `kube-system`. Extension servers read it by this name.
pub(super) const AUTHENTICATION_CONFIG_MAP: &str = "extension-apiserver-authentication";

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The key of the periodic check. All servers are checked at once, so that a silent one delays no other.
const ALL: &str = "all";

/// The key for the APIServices that were written since the last check.
const CHANGED: &str = "changed";

#[derive(Debug)]
pub(super) struct ApiServiceReconciler {
    cas: CaSet,
    /// The revision of the view of the last check. The periodic one repeats what has failed.
    checked: AtomicU64,
}

impl StoreReconciler for ApiServiceReconciler {
    fn name(&self) -> &'static str {
        "API services"
    }

    fn key_for<'a>(&self, change: &ObservedChange<'a>) -> Option<Cow<'a, str>> {
        (change.parts.group == APIService::GROUP).then_some(CHANGED.into())
    }

    fn all_keys(&self, _view: &StoreView) -> Vec<String> {
        vec![ALL.to_owned()]
    }

    fn reconcile<'a>(&'a self, engine: &'a dyn LeaderApi, key: &'a str) -> ReconcileFuture<'a> {
        let view = engine.local_view();
        let checked = self.checked.swap(view.revision(), Ordering::Relaxed);
        let checks = api_services(&view)
            .into_iter()
            .filter(|item| key == ALL || item.mod_revision > checked)
            .map(move |item| self.check(engine, object::decode(&item)));
        join_all(checks)
            .map(|results| results.into_iter().collect())
            .boxed()
    }

    fn watch_other_inputs<'a>(
        &self,
        _engine: &'a ApiEngine,
        queue: &'a ReconcilerQueue,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async {
            loop {
                tokio::time::sleep(CHECK_INTERVAL).await;
                queue.add(ALL);
            }
        })
    }
}

impl ApiServiceReconciler {
    pub(super) fn new(cas: CaSet) -> Self {
        Self {
            cas,
            checked: AtomicU64::new(0),
        }
    }

    async fn check(&self, engine: &dyn LeaderApi, stored: Value) -> Result<(), StatusError> {
        let mut service: APIService =
            stoa_manifests::codec::from_value(&stored).map_err(StatusError::internal)?;
        let spec = service.spec.clone().unwrap_or_default();
        let is_served = || {
            engine.registry().iter().any(|it| {
                Some((&it.group, &it.version)) == spec.group.as_ref().zip(spec.version.as_ref())
            })
        };
        let (status, reason, message) = match engine.probe_extension(&service, &self.cas).await {
            Some(Ok(())) => ("True", "Passed", "all checks passed".to_owned()),
            Some(Err(problem)) => ("False", "FailedDiscoveryCheck", problem),
            None if is_served() => (
                "True",
                "Local",
                "Stoa serves this version itself".to_owned(),
            ),
            None => (
                "False",
                "NoService",
                "nothing serves this version; set spec.service".to_owned(),
            ),
        };
        let before = availability(&service).filter(|it| it.status == status);
        // The message of a failure may have a port or an endpoint that differs each time.
        if before.is_some_and(|it| {
            it.reason.as_deref() == Some(reason)
                && it
                    .message
                    .as_deref()
                    .is_some_and(|old| is_alike(old, &message))
        }) {
            return Ok(());
        }
        let condition = APIServiceCondition {
            type_: AVAILABLE.to_owned(),
            status: status.to_owned(),
            reason: Some(reason.to_owned()),
            message: Some(message),
            last_transition_time: before
                .and_then(|it| it.last_transition_time.clone())
                .or(Some(Time(engine.now()))),
        };
        service.status.get_or_insert_default().conditions = Some(vec![condition]);
        let resource = (
            APIService::GROUP,
            APIService::URL_PATH_SEGMENT,
            Some("status"),
        );
        put(engine, RequestVerb::Update, resource, None, &json!(service)).await
    }
}

fn is_alike(first: &str, second: &str) -> bool {
    let words = |text: &str| text.replace(|c: char| c.is_ascii_digit(), "");
    words(first) == words(second)
}

/// Returns the data of [`AUTHENTICATION_CONFIG_MAP`].
pub(super) fn authentication_data(cas: &CaSet) -> Result<Value, StatusError> {
    let list = |text: &str| json!([text]).to_string();
    Ok(json!({
        "client-ca-file": cas.certificate_pem(),
        "requestheader-client-ca-file": FrontProxyCerts::derive(&cas.key_pem()).map_err(StatusError::internal)?.ca,
        "requestheader-allowed-names": list(FRONT_PROXY_NAME),
        "requestheader-username-headers": list(USER_HEADER),
        "requestheader-group-headers": list(GROUP_HEADER),
        "requestheader-extra-headers-prefix": list(EXTRA_HEADER_PREFIX),
    }))
}
