//! The engine answers every verb except watch, for every kind, from the store.
//!
//! Every write goes through the loop in `write.rs`. A read takes a view of this replica; if the client asks
//! for the latest state, the leader confirms the view first. Any replica can compute; only the leader
//! orders commits.

pub(crate) mod write;

mod commit;

pub mod settled;

mod shown;

pub mod sealed;

pub mod shelves;

pub mod turns;

pub(crate) mod webhooks;

use std::sync::Arc;
use std::time::Duration;

use objects::body::{self, Body, Input};
use objects::derived::Derived;
use objects::keys;
use objects::object::Form;
use objects::params::{FieldValidation, Params};
use objects::registry::Registry;
use objects::selector::Selector;
use objects::status::Failure;
use store::{Store, View};

use crate::admission::snapshot::Snapshot;
use crate::authn::revoked::Revoked;
use crate::authorize::{Authorizer, Policy};
use crate::call::{Call, Reply, TransactionCall, Verb};
use crate::ids;
use crate::rbac::Rules;
use crate::read::{self, At};
use crate::vault::Vault;
use crate::verbs::{self, apply, collection, patch, scale, transaction};
use crate::world::World;
use crate::write::{Action, Context, Options, Write, check_own};
use settled::Final;
use write::Request;

/// Longest wait for a revision that this replica has not reached yet. Kubernetes waits as long.
const WAIT: Duration = Duration::from_secs(3);

/// Largest body of one object.
pub const BODY_BYTES_MAX: usize = 3 << 20;

/// Largest body of a transaction.
pub const TRANSACTION_BYTES_MAX: usize = 16 << 20;

/// Answers calls. Cloning is cheap.
#[derive(Clone, Debug)]
pub struct Engine {
    store: Store,
    policy: Policy,
    vault: Arc<Vault>,
    served: Arc<Derived<Registry>>,
    hooks: Arc<Derived<Snapshot>>,
    granted: Arc<Derived<Rules>>,
    revoked: Arc<Derived<Revoked>>,
    shelves: Arc<shelves::Shelves>,
    turns: Arc<turns::Turns>,
    webhooks: webhooks::Caller,
}

impl Engine {
    /// An engine over a store.
    #[must_use]
    pub fn new(store: Store, policy: Policy) -> Self {
        Self {
            store,
            policy,
            vault: Arc::default(),
            served: Arc::default(),
            hooks: Arc::default(),
            granted: Arc::default(),
            revoked: Arc::default(),
            shelves: Arc::default(),
            turns: Arc::default(),
            webhooks: webhooks::Caller::default(),
        }
    }

    /// The engine with a vault that seals Secrets. Without one, the store holds them in clear.
    #[must_use]
    pub fn with_vault(self, vault: Arc<Vault>) -> Self {
        Self { vault, ..self }
    }

    /// The vault, which seals and opens Secrets.
    #[must_use]
    pub fn vault(&self) -> &Arc<Vault> {
        &self.vault
    }

    /// The resources that this replica serves now.
    #[must_use]
    pub fn registry(&self) -> Arc<Registry> {
        self.served.at(&self.store.view())
    }

    /// The policy as it is now.
    #[must_use]
    pub fn authorizer(&self) -> Authorizer {
        self.authorizer_at(&self.store.view())
    }

    fn authorizer_at(&self, view: &View) -> Authorizer {
        match self.policy {
            Policy::Open => Authorizer::open(),
            Policy::Closed => Authorizer::at(Arc::clone(&self.granted), view.clone()),
        }
    }

    /// The rules that the roles and bindings of a view grant.
    pub(crate) fn rules(&self, view: &View) -> Arc<Rules> {
        self.granted.at(view)
    }

    /// The credentials that are revoked now.
    #[must_use]
    pub fn revoked(&self) -> Arc<Revoked> {
        self.revoked.at(&self.store.view())
    }

    /// The store below.
    #[must_use]
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Answers one call.
    ///
    /// # Errors
    /// The client's mistake, or what kept the server from answering.
    pub async fn call(&self, call: Call) -> Result<Reply, Failure> {
        let mut reply = self.answer(&call).await?;
        if let (Reply::Object { warnings, .. }, Some(text)) =
            (&mut reply, &call.resource.deprecation)
        {
            warnings.push(text.clone());
        }
        Ok(reply)
    }

    async fn answer(&self, call: &Call) -> Result<Reply, Failure> {
        match call.verb {
            Verb::Get => self.get(call).await,
            Verb::List => self.list(call).await,
            Verb::DeleteCollection => self.delete_collection(call).await,
            Verb::Create | Verb::Update | Verb::Patch | Verb::Delete => self.write_one(call).await,
        }
    }

    async fn get(&self, call: &Call) -> Result<Reply, Failure> {
        let (resource, name) = (&call.resource, call.name.as_deref().unwrap_or_default());
        if !resource.serves("get") {
            return Err(Failure::method_not_allowed(&resource.gr(), "get"));
        }
        let view = self.view(read::at(&call.params)?).await?;
        let item = view.get(&keys::of(resource, call.namespace.as_deref(), name));
        let item = item.ok_or_else(|| Failure::not_found(&resource.gr(), name))?;
        let object = Form::Stored(self.vault.open(item));
        if call.user.is_in(objects::user::AGENTS) {
            check_own(&self.authorizer(), &call.user, resource, &object.to_value())?;
        }
        let object = match object {
            Form::Stored(item) if resource.family.is_some() => {
                let shown = self.show(resource, vec![item]).await?.pop();
                Form::Stored(shown.ok_or_else(|| Failure::internal("an object was lost"))?)
            }
            other @ (Form::Stored(_) | Form::Value(_)) => other,
        };
        let object = match call.subresource.as_deref().unwrap_or_default() {
            "" => object,
            sub @ ("status" | "approval") if resource.has_subresource(sub) => object,
            "scale" => Form::Value(scale::read(resource, &object.to_value())?),
            other if resource.has_subresource(other) => {
                return Err(Failure::method_not_allowed(&resource.gr(), "get"));
            }
            _ => return Err(Failure::no_such_resource()),
        };
        Ok(Reply::Object {
            code: 200,
            object,
            warnings: Vec::new(),
        })
    }

    async fn list(&self, call: &Call) -> Result<Reply, Failure> {
        let resource = &call.resource;
        if !resource.serves("list") {
            return Err(Failure::method_not_allowed(&resource.gr(), "list"));
        }
        let params = &call.params;
        let selector = Selector::parse(&params.label_selector, &params.field_selector, resource)?;
        let wanted = read::wanted(params)?;
        let view = match self.view(wanted.at).await {
            Err(failure) if wanted.continued && failure.code() == 410 => {
                return Err(Failure::expired_continue(read::token(None, &wanted.start)));
            }
            other => other?,
        };
        let place = (&**resource, call.namespace.as_deref());
        let among = self.candidates(&view, place, &selector);
        let opened = (&view, &*self.vault);
        let mut list = read::list(opened, place, &selector, &wanted, among.as_deref());
        list.items = self.show(resource, list.items).await?;
        Ok(Reply::List(list))
    }

    /// The view that a read asks for. Waits until this replica has it.
    ///
    /// # Errors
    /// 410 when the history no longer has it, 504 when this replica does not reach it in time, 503 without a
    /// leader.
    pub async fn view(&self, at: At) -> Result<View, Failure> {
        match at {
            At::Any => Ok(self.store.view()),
            At::Latest => {
                self.store.barrier().await?;
                Ok(self.store.view())
            }
            At::NotOlderThan(revision) => self.reach(revision).await,
            At::Exact(revision) => {
                self.reach(revision).await?;
                let view = self.store.view_at(revision);
                view.map_err(|compacted| Failure::expired(revision, compacted.oldest))
            }
        }
    }

    async fn reach(&self, revision: u64) -> Result<View, Failure> {
        let view = self.store.wait_revision(revision, WAIT).await;
        view.map_err(|too_new| Failure::timeout_too_new(revision, too_new.current))
    }

    async fn write_one(&self, call: &Call) -> Result<Reply, Failure> {
        let write = parse(call)?;
        let request = Request {
            dry_run: call.params.dry_run || is_dry_run(&write.action),
            writes: std::slice::from_ref(&write),
            ..Request::of(call)
        };
        let plan = |world: &mut World, context: &mut Context<'_>| {
            verbs::run(world, &write, context).map(|answer| vec![answer])
        };
        let settled = self.write(&request, &plan).await?;
        let one = settled.answers.into_iter().next();
        one.map(Final::reply)
            .ok_or_else(|| Failure::internal("a write has no answer"))
    }

    async fn delete_collection(&self, call: &Call) -> Result<Reply, Failure> {
        let params = &call.params;
        let resource = Arc::clone(&call.resource);
        let input = parse_body(&call.body, BODY_BYTES_MAX)?;
        let wanted = collection::Collection {
            selector: Selector::parse(&params.label_selector, &params.field_selector, &resource)?,
            options: Options::of(&input.value, params)?,
            namespace: call.namespace.clone(),
            resource,
        };
        let request = Request {
            dry_run: params.dry_run || wanted.options.is_dry_run(),
            ..Request::of(call)
        };
        let plan =
            |world: &mut World, context: &mut Context<'_>| collection::run(world, &wanted, context);
        let settled = self.write(&request, &plan).await?;
        Ok(settled.list(&wanted.resource))
    }

    /// Answers a transaction.
    ///
    /// # Errors
    /// As `call`; `details.causes[].field` names the operation or guard.
    pub async fn transaction(&self, call: TransactionCall) -> Result<Reply, Failure> {
        let input = parse_body(&call.body, TRANSACTION_BYTES_MAX)?;
        let has_id = input.value["requestId"].is_string();
        let named = has_id.then(|| ids::seed_of(&call.user.name, &input.value));
        let bundle: manifests::bundle::Transaction = body::shaped(input.value, "a transaction")?;
        let registry = self.registry();
        let validation = call.params.field_validation;
        let parsed = transaction::plan(
            bundle,
            &registry,
            validation,
            &call.user,
            &self.authorizer(),
        )?;
        let request = Request {
            seed: named.unwrap_or(call.seed),
            named: named.is_some(),
            writes: &parsed.writes,
            ..Request::of_transaction(&call)
        };
        let plan = |world: &mut World, context: &mut Context<'_>| {
            transaction::run(world, &parsed, context)
        };
        let settled = self.write(&request, &plan).await?;
        Ok(settled.transaction_result())
    }
}

fn is_dry_run(action: &Action) -> bool {
    match action {
        Action::Delete(options) => options.is_dry_run(),
        Action::Create | Action::Update | Action::Patch(_) | Action::Apply => false,
    }
}

fn parse_body(body: &Body, bytes_max: usize) -> Result<Input, Failure> {
    if body.bytes.len() > bytes_max {
        let text = format!("Request entity too large: limit is {bytes_max}");
        return Err(Failure::too_large(text));
    }
    body::parse(body)
}

fn parse(call: &Call) -> Result<Write, Failure> {
    let mut write = Write {
        action: Action::Create,
        resource: Arc::clone(&call.resource),
        namespace: call.namespace.clone().filter(|_| call.resource.namespaced),
        name: call.name.clone().unwrap_or_default(),
        subresource: call.subresource.clone().unwrap_or_default(),
        input: Input::default(),
        validation: call.params.field_validation,
    };
    if call.verb == Verb::Patch {
        patch::check_media(&write, call.body.media)?;
        apply::check_options(&call.params, call.body.media)?;
    }
    write.input = parse_body(&call.body, BODY_BYTES_MAX)?;
    write.action = action(call.verb, &call.body, &write.input, &call.params)?;
    if matches!(write.action, Action::Delete(_)) {
        write.validation = FieldValidation::Ignore;
    }
    Ok(write)
}

fn action(verb: Verb, body: &Body, input: &Input, params: &Params) -> Result<Action, Failure> {
    Ok(match verb {
        Verb::Update => Action::Update,
        Verb::Patch => Action::Patch(body.media),
        Verb::Delete => Action::Delete(Options::of(&input.value, params)?),
        Verb::Create | Verb::Get | Verb::List | Verb::DeleteCollection => Action::Create,
    })
}

#[cfg(test)]
pub(crate) mod tests;
