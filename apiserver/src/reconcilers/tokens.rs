//! Puts the token of a service account into each Secret that is made for one, and deletes the Secret with its
//! account. Binds logins that lack the uid of their account.

use std::borrow::Cow;
use std::sync::Arc;

use futures::FutureExt;
use objects::status::{Failure, Gr};
use objects::{keys, metadata, object};
use serde_json::Value;
use store::View;

use super::{Reconciled, Reconciler, Seen, own};
use crate::ambient;
use crate::authn::claims::{Objects, Reference, keep};
use crate::authn::issuer::Issuer;
use crate::engine::Engine;
use crate::pki::Authorities;
use crate::special::secret::login;
use crate::special::token;
use crate::verbs::delete;
use crate::world::World;
use crate::write::{Context, Options, Write};

const SECRETS: &str = "secrets";
const ACCOUNTS: &str = "serviceaccounts";

/// Reconciles `NAMESPACE/SECRET`, or `NAMESPACE/` for all Secrets of a namespace.
#[derive(Clone, Debug)]
pub(super) struct Tokens {
    pub(super) authority: Authorities,
    pub(super) issuer: Arc<Issuer>,
}

impl Reconciler for Tokens {
    fn name(&self) -> &'static str {
        "tokens of service accounts"
    }

    fn concerned<'a>(&self, seen: &Seen<'a>) -> Option<Cow<'a, str>> {
        let parts = &seen.parts;
        let namespace = parts.namespace?;
        match (parts.group, parts.plural) {
            ("", SECRETS) if !seen.is_gone => Some(format!("{namespace}/{}", parts.name).into()),
            ("", ACCOUNTS) if seen.is_new || seen.is_gone => Some(format!("{namespace}/").into()),
            _ => None,
        }
    }

    fn all(&self, view: &View) -> Vec<String> {
        secrets(view, &keys::resource("", SECRETS))
    }

    fn reconcile<'a>(&'a self, engine: &'a Engine, thing: &'a str) -> Reconciled<'a> {
        self.settle(engine, thing).boxed()
    }
}

/// `NAMESPACE/NAME` of each Secret under a prefix.
fn secrets(view: &View, prefix: &[u8]) -> Vec<String> {
    let thing = |key: &[u8]| {
        let parts = keys::parse(key)?;
        Some(format!("{}/{}", parts.namespace?, parts.name))
    };
    view.keys(prefix)
        .filter_map(|(key, _)| thing(&key))
        .collect()
}

impl Tokens {
    async fn settle(&self, engine: &Engine, thing: &str) -> Result<(), Failure> {
        let things = match thing.strip_suffix('/') {
            Some(namespace) => {
                let prefix = keys::object("", SECRETS, Some(namespace), "");
                secrets(&engine.store().view(), &prefix)
            }
            None => vec![thing.to_owned()],
        };
        let mut outcome = Ok(());
        for thing in things {
            let Some((namespace, name)) = thing.split_once('/') else {
                continue;
            };
            // One Secret that waits for its account does not keep the others.
            outcome = self.one(engine, namespace, name).await.and(outcome);
        }
        outcome
    }

    async fn one(&self, engine: &Engine, namespace: &str, name: &str) -> Result<(), Failure> {
        let key = keys::object("", SECRETS, Some(namespace), name);
        let found = engine.store().view().get(&key);
        let found = found.map(|item| object::decode(&engine.vault().open(item)));
        let is_due = |secret: &Value| {
            token::account(secret)
                .or(login::unbound_account(secret))
                .is_some()
        };
        if !found.as_ref().is_some_and(is_due) {
            return Ok(());
        }
        let plan = |world: &mut World, context: &mut Context<'_>| {
            let Some(secret) = world.read(&key) else {
                return Ok(Vec::new());
            };
            let Some(account) = token::account(&secret) else {
                if let Some(bound) = login::bound(world, &secret) {
                    world.put(&key, bound);
                }
                return Ok(Vec::new());
            };
            let found = world.read(&keys::object("", ACCOUNTS, Some(namespace), account));
            match found.filter(|found| token::is_of(&secret, found)) {
                Some(account) => {
                    let filled = self.filled(&secret, &account, context)?;
                    if filled != *secret {
                        world.put(&key, filled);
                    }
                    Ok(Vec::new())
                }
                None if token::is_foreign(&secret) => Ok(Vec::new()),
                None if token::waits(&secret, context.now) => {
                    Err(Failure::not_found(&Gr::new("", ACCOUNTS), account))
                }
                None => {
                    let resource = context.registry.by_plural("", SECRETS);
                    let resource = resource.ok_or_else(Failure::no_such_resource)?;
                    let write = Write::deletion(&resource, Some(namespace), name);
                    delete::run(world, &write, &Options::default(), context).map(|gone| vec![gone])
                }
            }
        };
        engine.write(&own(), &plan).await.map(|_settled| ())
    }

    /// The Secret with everything that belongs into it.
    fn filled(
        &self,
        secret: &Value,
        account: &Value,
        context: &mut Context<'_>,
    ) -> Result<Value, Failure> {
        let mut filled = secret.clone();
        token::complete(&mut filled, account, &self.authority.certificate_pem());
        if token::lacks_token(secret) {
            let reference = |object: &Value| Reference {
                name: metadata::text(object, "name").to_owned(),
                uid: metadata::text(object, "uid").to_owned(),
            };
            let objects = Objects {
                namespace: metadata::text(secret, "namespace").to_owned(),
                serviceaccount: reference(account),
                secret: Some(reference(secret)),
            };
            let issued = self
                .issuer
                .issue_kept(objects, ambient::now_s(), context.ids.uid());
            let issued = issued.ok_or_else(|| Failure::internal("the token cannot be signed"))?;
            keep(&mut filled, &issued);
        }
        Ok(filled)
    }
}
