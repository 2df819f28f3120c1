//! One write as the verbs see it: the request, and what they may know beside the stored objects.

use std::sync::Arc;

use bytes::Bytes;
use jiff::Timestamp;
use manifests::kinds::GROUP;
use objects::body::{Input, Media, shaped};
use objects::managed::author::Author;
use objects::params::{FieldValidation, Params, unknown_propagation};
use objects::registry::{Descriptor, Registry, Special};
use objects::status::Failure;
use objects::user::{AGENTS, Attributes, User};
use objects::{keys, metadata};
use serde::Deserialize;
use serde_json::Value;

use crate::admission::rulings::Desk;
use crate::authorize::{self, Authorizer};
use crate::ids::Ids;
use crate::world::World;

/// Finalizer that makes the garbage collector strip owner references first.
pub(crate) const ORPHAN: &str = "orphan";

/// Finalizer that makes the garbage collector delete dependents first.
pub(crate) const FOREGROUND: &str = "foregroundDeletion";

/// The verb of a write.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// POST.
    Create,
    /// PUT.
    Update,
    /// PATCH in one of the patch languages.
    Patch(Media),
    /// Create, or merge into what exists.
    Apply,
    /// DELETE.
    Delete(Options),
}

/// One parsed write of one object.
#[derive(Clone, Debug)]
pub struct Write {
    /// Its verb.
    pub action: Action,
    /// Its resource.
    pub resource: Arc<Descriptor>,
    /// Its namespace.
    pub namespace: Option<String>,
    /// The name in the URL; empty when creating.
    pub name: String,
    /// Empty for the object itself.
    pub subresource: String,
    /// The body.
    pub input: Input,
    /// How unknown fields are treated.
    pub validation: FieldValidation,
}

impl Write {
    /// The deletion of one object, whatever its state.
    #[must_use]
    pub fn deletion(resource: &Arc<Descriptor>, namespace: Option<&str>, name: &str) -> Self {
        Self {
            action: Action::Delete(Options::default()),
            resource: Arc::clone(resource),
            namespace: namespace.map(String::from),
            name: name.to_owned(),
            subresource: String::new(),
            input: Input::default(),
            validation: FieldValidation::Ignore,
        }
    }

    /// The key of the named object.
    #[must_use]
    pub fn key(&self) -> Bytes {
        keys::of(&self.resource, self.namespace.as_deref(), &self.name)
    }

    /// True for a write of a Task itself, not of a subresource.
    #[must_use]
    pub fn is_task(&self) -> bool {
        self.resource.special == Special::Task && self.subresource.is_empty()
    }

    /// The same write, for the resource as it is served now.
    ///
    /// # Errors
    /// 404 when the resource is no longer served.
    pub fn looked_up(&self, registry: &Registry) -> Result<Self, Failure> {
        let Descriptor {
            group,
            version,
            plural,
            ..
        } = &*self.resource;
        let resource = registry.lookup(group, version, plural);
        Ok(Self {
            resource: resource.ok_or_else(Failure::no_such_resource)?,
            ..self.clone()
        })
    }

    /// The failure for a verb that this resource does not have.
    #[must_use]
    pub fn not_allowed(&self, verb: &str) -> Failure {
        Failure::method_not_allowed(&self.resource.gr(), verb)
    }
}

/// What a verb may know beside the world.
#[derive(Debug)]
pub struct Context<'a> {
    /// The user.
    pub user: &'a User,
    /// The user for whom a controller makes the present write, if it does.
    pub on_behalf_of: Option<User>,
    /// The policy that decides what users may do.
    pub authorizer: Authorizer,
    /// The time at which the request arrived.
    pub now: Timestamp,
    /// Makes uids and names.
    pub ids: Ids,
    /// The served resources.
    pub registry: &'a Registry,
    /// The definition of a kind changed after the request arrived, so each write looks its resource up again.
    pub is_redefined: bool,
    /// The field manager.
    pub author: Author<'a>,
    /// Webhooks and policies.
    pub desk: Desk<'a>,
}

impl Context<'_> {
    /// The user whose permissions count in admission, and whom policies and webhooks see.
    #[must_use]
    pub fn requester(&self) -> &User {
        self.on_behalf_of.as_ref().unwrap_or(self.user)
    }

    /// Checks the permission to create, for verbs that create a missing object.
    ///
    /// # Errors
    /// 403.
    pub fn may_create(
        &self,
        resource: &Descriptor,
        namespace: Option<&str>,
        name: &str,
    ) -> Result<(), Failure> {
        let namespace = namespace.filter(|_| resource.namespaced);
        let asked = Attributes {
            verb: "create".to_owned(),
            group: resource.group.clone(),
            version: resource.version.clone(),
            resource: resource.plural.clone(),
            namespace: namespace.unwrap_or_default().to_owned(),
            name: name.to_owned(),
            ..Attributes::default()
        };
        self.authorizer.authorize(self.user, &asked)
    }

    /// Checks that an agent only reaches objects that belong to it.
    ///
    /// # Errors
    /// 403.
    pub fn check_owner(
        &self,
        world: &mut World,
        resource: &Descriptor,
        object: &Value,
    ) -> Result<(), Failure> {
        let owns = |world| match resource.special == Special::Event {
            true => self.owns_event(world, object),
            false => self.authorizer.owns(self.user, object),
        };
        if !self.user.is_in(AGENTS) || owns(world) {
            return Ok(());
        }
        Err(not_own(self.user, resource, object))
    }
}

/// As [`Context::check_owner`], for an object that is only read.
///
/// # Errors
/// 403.
pub fn check_own(
    authorizer: &Authorizer,
    user: &User,
    resource: &Descriptor,
    object: &Value,
) -> Result<(), Failure> {
    match !user.is_in(AGENTS) || authorizer.owns(user, object) {
        true => Ok(()),
        false => Err(not_own(user, resource, object)),
    }
}

fn not_own(user: &User, resource: &Descriptor, object: &Value) -> Failure {
    let text = format!("agent {:?} may only reach what is bound to it", user.name);
    Failure::forbidden(&resource.gr(), metadata::text(object, "name"), &text)
}

impl Context<'_> {
    /// True if the agent reports this event itself, about itself or a task that is bound to it.
    fn owns_event(&self, world: &mut World, event: &Value) -> bool {
        if self.authorizer.is_open() {
            return true;
        }
        let text = |path: &str| event.pointer(path).and_then(Value::as_str).unwrap_or("");
        let Some(agent) = authorize::agent_name(self.user) else {
            return false;
        };
        let reports = [text("/reportingInstance"), text("/source/host")].contains(&agent);
        let about = |field: &str| text(&format!("/involvedObject/{field}"));
        let ours = about("apiVersion").split('/').next() == Some(GROUP);
        match about("kind") {
            "Agent" => reports && ours && about("name") == agent,
            "Task" if reports && ours => {
                let key = keys::object(GROUP, "tasks", Some(about("namespace")), about("name"));
                let task = world.read(&key);
                task.is_some_and(|task| {
                    let same = ["", metadata::text(&task, "uid")].contains(&about("uid"));
                    same && self.authorizer.owns(self.user, &task)
                })
            }
            _ => false,
        }
    }
}

/// DeleteOptions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Options {
    /// Conditions on the object.
    pub preconditions: Option<Preconditions>,
    /// `Orphan`, `Foreground` or `Background`.
    pub propagation_policy: Option<String>,
    /// The older spelling of Orphan.
    pub orphan_dependents: Option<bool>,
    /// Accepted without effect: objects disappear when their finalizers are gone.
    pub grace_period_seconds: Option<i64>,
    /// `["All"]`.
    pub dry_run: Option<Vec<String>>,
}

/// Conditions on an object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Preconditions {
    /// The expected uid.
    pub uid: Option<String>,
    /// The expected version.
    pub resource_version: Option<String>,
}

impl Options {
    /// From the body. Fields that it leaves out come from the query.
    ///
    /// # Errors
    /// 400 if the body does not decode, 422 for an unknown propagation policy.
    pub fn of(body: &Value, params: &Params) -> Result<Self, Failure> {
        let given = !body.is_null();
        let mut options = if given {
            shaped(body.clone(), "DeleteOptions")?
        } else {
            Self::default()
        };
        let policy = options
            .propagation_policy
            .get_or_insert_with(|| params.propagation.clone());
        if !matches!(policy.as_str(), "" | "Orphan" | "Background" | "Foreground") {
            return Err(unknown_propagation(policy));
        }
        options.orphan_dependents = options.orphan_dependents.or(params.orphan_dependents);
        options.grace_period_seconds = options.grace_period_seconds.or(params.grace_seconds);
        Ok(options)
    }

    /// True for a dry run.
    #[must_use]
    pub fn is_dry_run(&self) -> bool {
        self.dry_run
            .as_ref()
            .is_some_and(|values| !values.is_empty())
    }

    /// True if a policy on dependents is given.
    pub(crate) fn has_policy(&self) -> bool {
        let named = self.propagation_policy.as_deref();
        self.orphan_dependents.is_some() || named.is_some_and(|named| !named.is_empty())
    }

    /// The finalizer that the policy asks for.
    pub(crate) fn holder(&self) -> Option<&'static str> {
        match self.propagation_policy.as_deref() {
            Some("Orphan") => Some(ORPHAN),
            Some("Foreground") => Some(FOREGROUND),
            _ => self
                .orphan_dependents
                .and_then(|orphan| orphan.then_some(ORPHAN)),
        }
    }
}
