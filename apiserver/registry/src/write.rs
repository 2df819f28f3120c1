//! One write as the verbs see it: the request, and its context apart from the stored objects.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Event, Pod};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use stoa_manifests::accept::GangId;
use stoa_manifests::kinds::{GROUP, RunTerms};
use stoa_objects::body::{BodyMediaType, ParsedBody, deserialize};
use stoa_objects::managed::field_manager::FieldManager;
use stoa_objects::params::{FieldValidation, Params, unknown_propagation};
use stoa_objects::registry::{ResourceDescriptor, ResourceRegistry};
use stoa_objects::status::StatusError;
use stoa_objects::user::{AGENTS, RequestAttributes, User};
use stoa_objects::{keys, metadata, partial};

use crate::admission::quota::displacement_plan::DisplacementPlan;
use crate::admission::snapshot::{AdmissionContext, AdmissionSnapshot};
use crate::authorize::{self, Authorizer};
use crate::draft::pod_template::AdmittedPodTemplate;
use crate::event_fields::EventFields;
use crate::ids::IdSequence;
use crate::read::LabelLookup;
use crate::staged_txn::StagedTxn;
use crate::task_fields::TaskFields;

/// A TaskGroup or a gang of Pods, of which an accept launches a task.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LaunchedGang {
    pub(crate) namespace: String,
    pub(crate) id: GangId,
}

/// Finalizer that makes the garbage collector strip owner references first.
pub(crate) const ORPHAN: &str = "orphan";

/// Finalizer that makes the garbage collector delete dependents first.
pub(crate) const FOREGROUND: &str = "foregroundDeletion";

/// The verb of a write.
#[derive(Clone, Debug, PartialEq)]
pub enum WriteAction {
    /// POST.
    Create,
    /// PUT.
    Update,
    /// PATCH in one of the patch languages.
    Patch(BodyMediaType),
    /// Create, or merge into what exists.
    Apply,
    /// The controllers replace the spec of a Task with the entry of its TaskGroup. A user has changed
    /// the group, so the task is defaulted and admitted like a new one.
    RewriteMember,
    /// DELETE.
    Delete(Options),
}

/// One parsed write of one object.
#[derive(Clone, Debug)]
pub struct ObjectWrite {
    /// Its verb.
    pub action: WriteAction,
    /// Its resource.
    pub resource: Arc<ResourceDescriptor>,
    /// Its namespace.
    pub namespace: Option<String>,
    /// The name in the URL; empty when creating.
    pub name: String,
    /// Empty for the object itself.
    pub subresource: String,
    /// The body.
    pub input: ParsedBody,
    /// How unknown fields are treated.
    pub validation: FieldValidation,
}

impl ObjectWrite {
    /// The deletion of one object, whatever its state.
    #[must_use]
    pub fn deletion(
        resource: &Arc<ResourceDescriptor>,
        namespace: Option<&str>,
        name: &str,
    ) -> Self {
        Self {
            action: WriteAction::Delete(Options::default()),
            resource: Arc::clone(resource),
            namespace: namespace.map(String::from),
            name: name.to_owned(),
            subresource: String::new(),
            input: ParsedBody::default(),
            validation: FieldValidation::Ignore,
        }
    }

    /// The key of the named object.
    #[must_use]
    pub fn key(&self) -> Bytes {
        keys::for_object(&self.resource, self.namespace.as_deref(), &self.name)
    }

    /// True for a write of a Task itself, not of a subresource.
    #[must_use]
    pub fn is_task(&self) -> bool {
        self.resource.id() == (GROUP, "tasks") && self.subresource.is_empty()
    }

    /// True for a write of a Pod or one of its subresources.
    #[must_use]
    pub(crate) fn is_pod(&self) -> bool {
        self.resource.is::<Pod>()
    }

    /// The same write, for the resource as it is served now.
    ///
    /// # Errors
    /// 404 when the resource is no longer served.
    pub(crate) fn with_current_resource(
        &self,
        registry: &ResourceRegistry,
    ) -> Result<Self, StatusError> {
        let ResourceDescriptor {
            group,
            version,
            plural,
            ..
        } = &*self.resource;
        let resource = registry.lookup(group, version, plural);
        Ok(Self {
            resource: resource.ok_or_else(StatusError::no_such_resource)?,
            ..self.clone()
        })
    }

    /// The failure for a verb that this resource does not have.
    #[must_use]
    pub fn not_allowed(&self, verb: &str) -> StatusError {
        self.resource.not_allowed(verb)
    }
}

/// The context of a write, apart from the stored objects.
#[derive(Debug)]
pub struct WriteContext<'a> {
    /// The user.
    pub user: &'a User,
    /// The user for whom a controller makes the present write, if it does.
    pub on_behalf_of: Option<User>,
    /// Permissions that do not lift the confinement of the Pod that a controller creates, because
    /// an earlier author of its workload lacked them.
    pub withheld: BTreeSet<String>,
    /// The authorizer.
    pub authorizer: Authorizer,
    /// The time at which the request arrived.
    pub now: Timestamp,
    /// Generates uids and names.
    pub ids: IdSequence,
    /// The name of the object that is being created, if the server has generated it.
    pub generated_name: Option<String>,
    /// Set while an object is recreated from an agent's inventory. It gets this uid, and no quota
    /// refuses it, because it already uses its resources.
    pub adopted_uid: Option<String>,
    /// Number of tasks and groups that this request has queued so far.
    pub queued_count: i64,
    /// The gangs of the tasks that this request has launched so far, each with one of its offers.
    pub launched_gangs: BTreeMap<LaunchedGang, String>,
    /// The terms that the allocator has given to launched tasks in an earlier plan, by uid.
    pub launch_terms: BTreeMap<String, RunTerms>,
    /// The uids of the new Mesos tasks that a `maxRunning` has refused in an earlier plan.
    pub capped_launches: BTreeSet<String>,
    /// Set while an accept creates a Mesos task. Quotas count that once it starts.
    pub defers_quota: bool,
    /// The index of the present write, if the request is a transaction.
    pub operation: Option<usize>,
    /// Whether the request has several writes, so that later Pods may be copies of earlier ones.
    pub is_batch: bool,
    /// The Pod that the previous write has created.
    pub pod_template: Option<AdmittedPodTemplate>,
    /// The attribute names of all agents, read at most once. `None` if there are too many agents.
    pub agent_attributes: OnceLock<Option<BTreeSet<String>>>,
    /// The server's indexes of labels, if it has any.
    pub label_lookup: Option<&'a dyn LabelLookup>,
    /// The served resources.
    pub registry: &'a ResourceRegistry,
    /// The definition of a kind changed after the request arrived, so each write looks its resource up again.
    pub is_redefined: bool,
    /// The field manager.
    pub field_manager: FieldManager<'a>,
    /// Webhooks and policies.
    pub admission: AdmissionContext<'a>,
    /// Replaces the snapshot of `admission` once the request has itself written a policy or binding.
    pub staged_admission: Option<AdmissionSnapshot>,
    /// What gives way to this request under full quotas.
    pub displacement: DisplacementPlan,
}

impl<'a> WriteContext<'a> {
    /// Returns the context of a request without a field manager, policies or webhooks.
    #[must_use]
    pub fn new(
        user: &'a User,
        authorizer: Authorizer,
        registry: &'a ResourceRegistry,
        now: Timestamp,
        seed: u128,
    ) -> Self {
        Self {
            user,
            on_behalf_of: None,
            withheld: BTreeSet::new(),
            authorizer,
            now,
            ids: IdSequence::new(seed),
            generated_name: None,
            adopted_uid: None,
            queued_count: 0,
            launched_gangs: BTreeMap::new(),
            launch_terms: BTreeMap::new(),
            capped_launches: BTreeSet::new(),
            defers_quota: false,
            operation: None,
            is_batch: false,
            pod_template: None,
            agent_attributes: OnceLock::new(),
            registry,
            label_lookup: None,
            is_redefined: false,
            field_manager: FieldManager::untracked(),
            admission: AdmissionContext {
                snapshot: None,
                webhook_calls: None,
                dry_run: false,
            },
            staged_admission: None,
            displacement: DisplacementPlan::default(),
        }
    }

    /// The user whose permissions count in admission, and whom policies and webhooks see.
    #[must_use]
    pub fn requester(&self) -> &User {
        self.on_behalf_of.as_ref().unwrap_or(self.user)
    }

    /// Checks the permission to create, for verbs that create a missing object.
    ///
    /// # Errors
    /// 403.
    pub(crate) fn may_create(
        &self,
        resource: &ResourceDescriptor,
        namespace: Option<&str>,
        name: &str,
    ) -> Result<(), StatusError> {
        let namespace = resource.effective_namespace(namespace);
        let attrs = RequestAttributes {
            verb: "create".to_owned(),
            group: resource.group.clone(),
            version: resource.version.clone(),
            resource: resource.plural.clone(),
            namespace: namespace.unwrap_or_default().to_owned(),
            name: name.to_owned(),
            ..RequestAttributes::default()
        };
        self.authorizer.authorize(self.user, &attrs)
    }

    /// Checks that an agent accesses only objects that belong to it.
    ///
    /// # Errors
    /// 403.
    pub(crate) fn check_owner(
        &self,
        staged: &mut StagedTxn,
        resource: &ResourceDescriptor,
        object: &Value,
    ) -> Result<(), StatusError> {
        let owns = |staged| {
            if resource.is::<Event>() {
                self.owns_event(staged, object)
            } else {
                self.authorizer.owns(self.user, object)
            }
        };
        if !self.user.is_in(AGENTS) || owns(staged) {
            return Ok(());
        }
        Err(not_owner_error(self.user, resource, object))
    }
}

/// Like [`WriteContext::check_owner`], for an object that is only read.
///
/// # Errors
/// 403.
pub fn check_read_owner(
    authorizer: &Authorizer,
    user: &User,
    resource: &ResourceDescriptor,
    object: &Value,
) -> Result<(), StatusError> {
    if !user.is_in(AGENTS) || authorizer.owns(user, object) {
        Ok(())
    } else {
        Err(not_owner_error(user, resource, object))
    }
}

fn not_owner_error(user: &User, resource: &ResourceDescriptor, object: &Value) -> StatusError {
    let text = format!(
        "agent {:?} may only access objects that are bound to it",
        user.name
    );
    StatusError::forbidden(
        &resource.group_resource(),
        metadata::text(object, "name"),
        &text,
    )
}

impl WriteContext<'_> {
    /// True if the agent reports this event itself, about itself, a task or Pod that is bound to
    /// it, or a Service or Ingress, which every agent serves.
    fn owns_event(&self, staged: &mut StagedTxn, event: &Value) -> bool {
        if self.authorizer.is_open() {
            return true;
        }
        let fields: EventFields<'_> = partial::read(event);
        let Some(agent) = authorize::agent_name(self.user) else {
            return false;
        };
        let reports = [fields.reporting_instance, fields.source.host].contains(&agent);
        let about = &fields.involved_object;
        let ours = about.api_version.split('/').next() == Some(GROUP);
        let is_beside = metadata::text(event, "namespace") == about.namespace;
        let exists = |group: &str, plural: &str| {
            let key = keys::object(group, plural, Some(about.namespace), about.name);
            let object = staged.peek::<Value>(&key);
            object.is_some_and(|object| metadata::text(&object, "uid") == about.uid)
        };
        match about.kind {
            "Service" => reports && is_beside && exists("", "services"),
            "Ingress" => reports && is_beside && exists("networking.k8s.io", "ingresses"),
            "Agent" => reports && ours && about.name == agent,
            "Task" if reports && ours => {
                let key = keys::object(GROUP, "tasks", Some(about.namespace), about.name);
                let task = staged.read(&key);
                task.is_some_and(|task| {
                    let same = ["", metadata::text(&task, "uid")].contains(&about.uid);
                    same && self.authorizer.owns(self.user, &task)
                })
            }
            "Pod" if reports && about.api_version == "v1" => {
                let key = keys::object(GROUP, "tasks", Some(about.namespace), about.name);
                let task = staged.peek::<Value>(&key);
                task.is_some_and(|task| {
                    let pod = TaskFields::of(&task).spec.pod;
                    let same = pod.is_some_and(|pod| pod.uid == about.uid);
                    is_beside && same && self.authorizer.owns(self.user, &task)
                })
            }
            _ => false,
        }
    }
}

/// DeleteOptions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Options {
    /// Conditions on the object.
    pub preconditions: Option<Preconditions>,
    /// `Orphan`, `Foreground` or `Background`.
    pub propagation_policy: Option<String>,
    /// The older spelling of Orphan.
    pub orphan_dependents: Option<bool>,
    /// How long a Pod's containers get to stop. Other objects disappear when their finalizers are
    /// gone.
    pub grace_period_seconds: Option<i64>,
    /// `["All"]`.
    pub dry_run: Option<Vec<String>>,
    /// See [`stoa_manifests::wire::DELETING_CONTROLLER`]. It counts only in the controllers' requests.
    #[serde(skip_serializing)]
    pub controller: Option<String>,
    /// See [`stoa_manifests::wire::KEEP_ROWS`]. Only the controllers may set it.
    #[serde(skip_serializing)]
    pub keep_rows: bool,
}

/// The preconditions of a deletion.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Preconditions {
    /// The expected uid.
    pub uid: Option<String>,
    /// The expected version.
    pub resource_version: Option<String>,
    /// The uids of all expected owners, in order. Kubernetes lacks it, so webhooks do not get it.
    #[serde(skip_serializing)]
    pub owners: Option<Vec<String>>,
}

impl Options {
    /// From the body. Fields that it leaves out come from the query.
    ///
    /// # Errors
    /// 400 if the body does not decode, 422 for an unknown propagation policy.
    pub fn parse(body: &Value, params: &Params) -> Result<Self, StatusError> {
        let given = !body.is_null();
        let mut options = if given {
            deserialize(body, "DeleteOptions")?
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

    /// Returns the finalizer that the propagation policy requires.
    pub(crate) fn finalizer(&self) -> Option<&'static str> {
        match self.propagation_policy.as_deref() {
            Some("Orphan") => Some(ORPHAN),
            Some("Foreground") => Some(FOREGROUND),
            _ => self
                .orphan_dependents
                .and_then(|orphan| orphan.then_some(ORPHAN)),
        }
    }
}
