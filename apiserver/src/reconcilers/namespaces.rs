//! Gives every namespace the ServiceAccount `default` and the ConfigMap `kube-root-ca.crt`, which
//! holds the cluster's CA certificate.

use std::borrow::Cow;

use futures::FutureExt;
use serde_json::{Value, json};
use stoa_objects::status::StatusError;
use stoa_objects::{keys, metadata, object};
use stoa_store::StoreView;

use super::api_services::{AUTHENTICATION_CONFIG_MAP, authentication_data};
use super::{ObservedChange, ReconcileFuture, StoreReconciler, names_of, put};
use crate::call::RequestVerb;
use crate::leader_api::LeaderApi;
use crate::pki::CaSet;

const ACCOUNTS: &str = "serviceaccounts";
const DEFAULT_ACCOUNT: &str = "default";
const CONFIG_MAPS: &str = "configmaps";
const ROOT_CA_CONFIG_MAP: &str = "kube-root-ca.crt";

#[derive(Clone, Debug)]
pub(super) struct NamespaceDefaultsReconciler(pub(super) CaSet);

impl StoreReconciler for NamespaceDefaultsReconciler {
    fn name(&self) -> &'static str {
        "namespace defaults"
    }

    fn key_for<'a>(&self, change: &ObservedChange<'a>) -> Option<Cow<'a, str>> {
        let parts = &change.parts;
        let namespace = match (parts.group, parts.plural, parts.name) {
            ("", "namespaces", name) if !change.is_removed => Some(name),
            ("", ACCOUNTS, DEFAULT_ACCOUNT) if change.is_removed => parts.namespace,
            ("", CONFIG_MAPS, ROOT_CA_CONFIG_MAP | AUTHENTICATION_CONFIG_MAP) => parts.namespace,
            _ => None,
        };
        namespace.map(Cow::from)
    }

    fn all_keys(&self, view: &StoreView) -> Vec<String> {
        names_of(view, "", "namespaces")
    }

    fn reconcile<'a>(
        &'a self,
        engine: &'a dyn LeaderApi,
        namespace: &'a str,
    ) -> ReconcileFuture<'a> {
        self.ensure_defaults(engine, namespace).boxed()
    }
}

impl NamespaceDefaultsReconciler {
    async fn ensure_defaults(
        &self,
        engine: &dyn LeaderApi,
        namespace: &str,
    ) -> Result<(), StatusError> {
        let view = engine.local_view();
        let found = view.get(&keys::object("", "namespaces", None, namespace));
        if found.is_none_or(|item| metadata::is_deleting(&object::decode(&item))) {
            return Ok(());
        }
        let own = |plural, name| view.get(&keys::object("", plural, Some(namespace), name));
        if own(ACCOUNTS, DEFAULT_ACCOUNT).is_none() {
            let account = json!({
                "apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": DEFAULT_ACCOUNT},
            });
            let accounts = ("", ACCOUNTS, None);
            put(
                engine,
                RequestVerb::Create,
                accounts,
                Some(namespace),
                &account,
            )
            .await?;
        }
        if namespace == "kube-system" {
            let data = authentication_data(&self.0)?;
            ensure_config_map(engine, (namespace, AUTHENTICATION_CONFIG_MAP), data).await?;
        }
        let data = json!({"ca.crt": self.0.certificate_pem()});
        ensure_config_map(engine, (namespace, ROOT_CA_CONFIG_MAP), data).await
    }
}

async fn ensure_config_map(
    engine: &dyn LeaderApi,
    (namespace, name): (&str, &str),
    data: Value,
) -> Result<(), StatusError> {
    let stored = engine
        .local_view()
        .get(&keys::object("", CONFIG_MAPS, Some(namespace), name));
    let (verb, mut map) = match stored.map(|item| object::decode(&engine.vault().open(item))) {
        Some(map) if map["data"] == data => return Ok(()),
        Some(map) => (RequestVerb::Update, map),
        None => (
            RequestVerb::Create,
            json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}}),
        ),
    };
    map["data"] = data;
    put(engine, verb, ("", CONFIG_MAPS, None), Some(namespace), &map).await
}
