//! The token controller: fills each service account token Secret with its token, and deletes the
//! Secret with its account. Also binds login Secrets that lack their account's uid.

use std::borrow::Cow;
use std::sync::Arc;

use futures::FutureExt;
use serde_json::Value;
use stoa_objects::status::{GroupResource, StatusError};
use stoa_objects::{keys, metadata, object};
use stoa_registry::kinds::secret::token::{self, store_token};
use stoa_registry::plugins::login;
use stoa_registry::staged_txn::StagedTxn;
use stoa_registry::verbs::delete;
use stoa_registry::write::{ObjectWrite, Options, WriteContext};
use stoa_store::StoreView;

use super::{ObservedChange, ReconcileFuture, StoreReconciler, internal_request};
use crate::authn::claims::{TokenObjectRef, TokenObjects};
use crate::authn::issuer::Issuer;
use crate::leader_api::LeaderApi;
use crate::pki::CaSet;

const SECRETS: &str = "secrets";
const ACCOUNTS: &str = "serviceaccounts";

/// Reconciles `NAMESPACE/SECRET`, or `NAMESPACE/` for all Secrets of a namespace.
#[derive(Clone, Debug)]
pub(super) struct TokenReconciler {
    pub(super) cas: CaSet,
    pub(super) issuer: Arc<Issuer>,
}

impl StoreReconciler for TokenReconciler {
    fn name(&self) -> &'static str {
        "service account tokens"
    }

    fn key_for<'a>(&self, change: &ObservedChange<'a>) -> Option<Cow<'a, str>> {
        let parts = &change.parts;
        let namespace = parts.namespace?;
        match (parts.group, parts.plural) {
            ("", SECRETS) if !change.is_removed => {
                Some(format!("{namespace}/{}", parts.name).into())
            }
            ("", ACCOUNTS) if change.is_new || change.is_removed => {
                Some(format!("{namespace}/").into())
            }
            _ => None,
        }
    }

    fn all_keys(&self, view: &StoreView) -> Vec<String> {
        secrets(view, &keys::resource_prefix("", SECRETS))
    }

    fn reconcile<'a>(&'a self, engine: &'a dyn LeaderApi, item: &'a str) -> ReconcileFuture<'a> {
        self.reconcile_secrets(engine, item).boxed()
    }
}

/// `NAMESPACE/NAME` of each Secret under a prefix.
fn secrets(view: &StoreView, prefix: &[u8]) -> Vec<String> {
    let item = |key: &[u8]| {
        let parts = keys::parse(key)?;
        Some(format!("{}/{}", parts.namespace?, parts.name))
    };
    view.keys(prefix)
        .filter_map(|(key, _)| item(&key))
        .collect()
}

impl TokenReconciler {
    async fn reconcile_secrets(
        &self,
        engine: &dyn LeaderApi,
        item: &str,
    ) -> Result<(), StatusError> {
        let items = match item.strip_suffix('/') {
            Some(namespace) => {
                let prefix = keys::object("", SECRETS, Some(namespace), "");
                secrets(&engine.local_view(), &prefix)
            }
            None => vec![item.to_owned()],
        };
        let mut outcome = Ok(());
        for item in items {
            let Some((namespace, name)) = item.split_once('/') else {
                continue;
            };
            // A Secret that is waiting for its account must not block the others.
            outcome = self
                .reconcile_secret(engine, namespace, name)
                .await
                .and(outcome);
        }
        outcome
    }

    async fn reconcile_secret(
        &self,
        engine: &dyn LeaderApi,
        namespace: &str,
        name: &str,
    ) -> Result<(), StatusError> {
        let key = keys::object("", SECRETS, Some(namespace), name);
        let found = engine.local_view().get(&key);
        let found = found.map(|item| object::decode(&engine.vault().open(item)));
        let is_due = |secret: &Value| {
            token::account(secret)
                .or(login::unbound_account(secret))
                .is_some()
        };
        if !found.as_ref().is_some_and(is_due) {
            return Ok(());
        }
        let plan = |staged: &mut StagedTxn, context: &mut WriteContext<'_>| {
            let Some(secret) = staged.read(&key) else {
                return Ok(Vec::new());
            };
            let Some(account) = token::account(&secret) else {
                if let Some(bound) = login::with_account_uid(staged, &secret) {
                    staged.put(&key, bound);
                }
                return Ok(Vec::new());
            };
            let found = staged.read(&keys::object("", ACCOUNTS, Some(namespace), account));
            match found.filter(|found| token::belongs_to(&secret, found)) {
                Some(account) => {
                    let filled = self.filled(&secret, &account, context)?;
                    if filled != *secret {
                        staged.put(&key, filled);
                    }
                    Ok(Vec::new())
                }
                None if token::is_foreign(&secret) => Ok(Vec::new()),
                None if token::is_waiting_for_account(&secret, context.now) => Err(
                    StatusError::not_found(&GroupResource::new("", ACCOUNTS), account),
                ),
                None => {
                    let resource = context.registry.by_plural("", SECRETS);
                    let resource = resource.ok_or_else(StatusError::no_such_resource)?;
                    let write = ObjectWrite::deletion(&resource, Some(namespace), name);
                    delete::run(staged, &write, &Options::default(), context).map(|gone| vec![gone])
                }
            }
        };
        engine
            .write(&internal_request(engine), &plan)
            .await
            .map(|_committed| ())
    }

    /// Returns the Secret with its token and other managed fields filled in.
    fn filled(
        &self,
        secret: &Value,
        account: &Value,
        context: &mut WriteContext<'_>,
    ) -> Result<Value, StatusError> {
        let mut filled = secret.clone();
        token::complete(&mut filled, account, &self.cas.certificate_pem());
        if token::lacks_token(secret) {
            let reference = |object: &Value| TokenObjectRef {
                name: metadata::text(object, "name").to_owned(),
                uid: metadata::text(object, "uid").to_owned(),
            };
            let objects = TokenObjects {
                namespace: metadata::text(secret, "namespace").to_owned(),
                serviceaccount: reference(account),
                secret: Some(reference(secret)),
                pod: None,
                node: None,
            };
            let now_s = (self.cas.clock).issue_time(context.now.as_second().unsigned_abs())?;
            let issued = self
                .issuer
                .issue_for_secret(objects, now_s, context.ids.uid());
            let issued =
                issued.ok_or_else(|| StatusError::internal("the token cannot be signed"))?;
            store_token(&mut filled, &issued);
        }
        Ok(filled)
    }
}
