//! What the order of a file depends on in each object, and how two objects relate.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use k8s_openapi::api::admissionregistration::v1::{ParamRef, WebhookClientConfig};
use serde_json::Value;
use stoa_manifests::kinds::{GROUP, STAGE_LAST, StoaKindInfo};
use stoa_objects::registry::builtin::{self, CRD_GROUP, admission};
use stoa_objects::{metadata, partial, partial_structs};

use crate::admission::matching::labels_match;
use crate::kinds::ResourceId;
use crate::kinds::network::ingress;
use crate::kinds::storage::class;
use crate::plugins::workload;
use crate::verbs::admit::admission_inputs;

/// Replaces the name of an object that the server may select for one that does not name it.
pub(super) const UNNAMED: &str = "";

/// The stage after those of namespaces and definitions.
const STAGE_CONFIGURATION: usize = 2;

/// The longest name of an object.
const NAME_BYTES_MAX: usize = 253;

/// An object of a file.
#[derive(Clone, Copy, Debug)]
pub struct ApplyObject<'a> {
    /// The manifest, which may be invalid.
    pub manifest: &'a Value,
    /// `None` if the server does not have its kind yet.
    pub resource: Option<ApplyResource<'a>>,
}

/// What discovery reports about a kind.
#[derive(Clone, Copy, Debug)]
pub struct ApplyResource<'a> {
    /// The API group and the plural.
    pub id: (&'a str, &'a str),
    /// False for a cluster-scoped kind.
    pub namespaced: bool,
}

pub(super) struct ApplyEntry<'a> {
    manifest: &'a Value,
    pub(super) class: ApplyClass<'a>,
    inputs: Rc<BTreeSet<ResourceId>>,
    namespace: Option<&'a str>,
    /// The only namespace whose objects it relates to, if there is one.
    pub(super) scope: Option<&'a str>,
    pub(super) referred_to_as: &'a str,
    /// True if it follows all objects of lower stages, wherever they stand.
    pub(super) is_deferred: bool,
}

/// The objects of one class relate to others in the same way.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ApplyClass<'a> {
    pub(super) stage: usize,
    kind: &'a str,
    resource: (&'a str, &'a str),
    namespaced: bool,
    is_custom: bool,
    /// A default StorageClass, IngressClass or PriorityClass.
    is_default: bool,
    /// A binding in the file selects it as the parameters of a policy.
    is_parameter: bool,
}

partial_structs! {
    struct OrderFields<'a> {
        kind: &'a str,
        global_default: bool,
        #[serde(borrow)]
        spec: OrderSpecFields<'a>,
        webhooks: Vec<OrderWebhookFields>,
    }

    struct OrderSpecFields<'a> {
        #[serde(borrow)]
        names: KindNameFields<'a>,
        #[serde(borrow)]
        param_kind: KindNameFields<'a>,
        policy_name: &'a str,
        param_ref: Option<ParamRef>,
    }

    struct KindNameFields<'a> {
        kind: &'a str,
    }

    struct OrderWebhookFields {
        client_config: WebhookClientConfig,
    }
}

/// The parts of a file that change how its other objects are ordered.
#[derive(Default)]
struct FileReferences<'a> {
    /// The kind of each policy's parameters, by the policy's name.
    parameter_kinds: BTreeMap<&'a str, &'a str>,
    /// The policy and the parameters of each binding.
    bindings: Vec<(&'a str, ParamRef)>,
    services: BTreeSet<&'a str>,
}

pub(super) fn describe<'a>(
    objects: &[ApplyObject<'a>],
    default_namespace: Option<&'a str>,
) -> Vec<ApplyEntry<'a>> {
    let file = FileReferences::of(objects);
    let mut inputs = BTreeMap::new();
    let entries = objects.iter().map(|object| {
        let fields: OrderFields<'a> = partial::read(object.manifest);
        let class = ApplyClass::of(object, &fields, &file);
        let name = metadata::text(object.manifest, "name");
        let given = Some(metadata::text(object.manifest, "namespace")).filter(|it| !it.is_empty());
        let namespace = if class.namespaced {
            given.or(default_namespace)
        } else {
            None
        };
        let inputs = inputs
            .entry(class.resource)
            .or_insert_with(|| Rc::new(admission_inputs(class.resource)));
        ApplyEntry {
            manifest: object.manifest,
            class,
            inputs: Rc::clone(inputs),
            namespace,
            scope: match class.kind {
                _ if class.is_parameter => None,
                // A kind that the file defines may be cluster-scoped.
                _ if object.resource.is_none() => given,
                "Namespace" => Some(name),
                // It may take its resources from a reservation in another namespace.
                "Reservation" => None,
                _ => namespace,
            },
            referred_to_as: match class.kind {
                "CustomResourceDefinition" => fields.spec.names.kind,
                "PersistentVolume" => UNNAMED,
                _ if class.is_default || class.is_parameter || name == "default" => UNNAMED,
                _ => name,
            },
            // A webhook cannot admit the Service and the Secrets that its own server waits for.
            is_deferred: class.stage > STAGE_LAST || file.serves_webhook(&fields),
        }
    });
    entries.collect()
}

impl<'a> ApplyEntry<'a> {
    /// Returns true if admission may read `other` for this object, given that their scopes overlap.
    pub(super) fn reads(&self, other: &ApplyEntry<'_>) -> bool {
        // A stored policy or a webhook may read any object. These are the kinds that they usually do.
        let may_be_read = other.class.is_usual_parameter()
            && self.class.namespaced
            && self.class.kind != other.class.kind;
        may_be_read || other.class.is_parameter || self.has_input(other)
    }

    /// Returns true if this object must be written after `other`, which is sorted before it.
    pub(super) fn waits_for(&self, other: &ApplyEntry<'_>) -> bool {
        match other.class.stage.cmp(&self.class.stage) {
            Ordering::Less => true,
            Ordering::Greater => self.reads(other),
            // The new tasks of a batch are created in order.
            Ordering::Equal if self.is_queued() && other.is_queued() => false,
            // Services only compete for ports, which is too rare to write them one at a time.
            Ordering::Equal if self.class.kind == "Service" && self.class == other.class => false,
            // The newest default wins.
            Ordering::Equal if self.class.is_default && self.class == other.class => true,
            // Configuration restricts nothing, so it may overtake the objects that read it.
            Ordering::Equal if self.class.stage == STAGE_CONFIGURATION => self.reads(other),
            // A rule must not overtake the objects before it.
            Ordering::Equal => self.reads(other) || other.has_input(self),
        }
    }

    /// Returns true if `other` must exist first, given that this object refers to it.
    pub(super) fn may_need(&self, other: &ApplyEntry<'_>) -> bool {
        let is_binding_parameter =
            other.class.is_parameter && self.class.resource.0 == admission::GROUP;
        other.class.stage < self.class.stage
            && self
                .scope
                .zip(other.scope)
                .is_none_or(|(own, other)| own == other)
            && (is_binding_parameter || self.has_input(other))
    }

    pub(super) fn is_queued(&self) -> bool {
        matches!(self.class.resource, (GROUP, "tasks" | "taskgroups"))
    }

    /// Returns the namespace and every string outside the name and labels. That finds all references
    /// without a list of the fields that hold them.
    pub(super) fn possible_references(&self) -> BTreeSet<&'a str> {
        let mut names = BTreeSet::from_iter(self.namespace);
        let fields = self.manifest.as_object().into_iter().flatten();
        let mut pending = Vec::from_iter(fields.map(|(key, value)| match key.as_str() {
            "metadata" => &value["annotations"],
            _ => value,
        }));
        while let Some(value) = pending.pop() {
            match value {
                Value::String(text) if text.len() <= NAME_BYTES_MAX => {
                    // The pool `a.b` is subject to the pool `a`.
                    names.extend(text.match_indices('.').map(|(end, _)| &text[..end]));
                    names.insert(text);
                }
                Value::Array(items) => pending.extend(items),
                Value::Object(fields) => pending.extend(fields.values()),
                Value::String(_) | Value::Null | Value::Bool(_) | Value::Number(_) => {}
            }
        }
        names
    }

    fn has_input(&self, other: &ApplyEntry<'_>) -> bool {
        let inputs: &BTreeSet<(&str, &str)> = &self.inputs;
        let is_visible = self.class.namespaced || !other.class.namespaced;
        let is_definition = self.class.is_custom && other.class.resource.0 == CRD_GROUP;
        is_definition || (is_visible && inputs.contains(&other.class.resource))
    }
}

impl<'a> ApplyClass<'a> {
    fn of(object: &ApplyObject<'a>, fields: &OrderFields<'a>, file: &FileReferences<'_>) -> Self {
        let resource = object.resource.map(|it| it.id).unwrap_or_default();
        let annotations = &object.manifest["metadata"]["annotations"];
        let mut class = Self {
            stage: stage(fields.kind, resource),
            kind: fields.kind,
            resource,
            namespaced: object.resource.is_none_or(|it| it.namespaced),
            is_custom: object.resource.is_none() || is_custom_group(resource.0),
            is_default: fields.global_default
                || class::is_default(object.manifest)
                || annotations[ingress::DEFAULT_ANNOTATION] == "true",
            is_parameter: false,
        };
        class.is_parameter = file.selects_as_parameter(&class, object.manifest);
        if class.is_parameter && class.is_custom {
            class.stage = STAGE_CONFIGURATION;
        }
        class
    }

    fn is_usual_parameter(&self) -> bool {
        self.is_custom || self.kind == "ConfigMap"
    }
}

impl<'a> FileReferences<'a> {
    fn of(objects: &[ApplyObject<'a>]) -> Self {
        let mut file = Self::default();
        for object in objects {
            let name = metadata::text(object.manifest, "name");
            let spec = || partial::read::<OrderFields<'a>>(object.manifest).spec;
            match object.resource.map(|it| it.id).unwrap_or_default() {
                ("", "services") => _ = file.services.insert(name),
                (admission::GROUP, admission::POLICIES | admission::MUTATING_POLICIES) => {
                    file.parameter_kinds.insert(name, spec().param_kind.kind);
                }
                (admission::GROUP, admission::BINDINGS | admission::MUTATING_BINDINGS) => {
                    let spec = spec();
                    file.bindings
                        .extend(Some(spec.policy_name).zip(spec.param_ref));
                }
                _ => {}
            }
        }
        file
    }

    fn selects_as_parameter(&self, class: &ApplyClass<'_>, manifest: &Value) -> bool {
        self.bindings.iter().any(|(policy, reference)| {
            let kind = self.parameter_kinds.get(policy);
            let has_kind = kind.map_or(class.is_usual_parameter(), |kind| *kind == class.kind);
            has_kind
                && match &reference.selector {
                    Some(selector) => labels_match(selector, manifest),
                    None => reference.name.as_deref() == Some(metadata::text(manifest, "name")),
                }
        })
    }

    fn serves_webhook(&self, fields: &OrderFields<'_>) -> bool {
        let hooks = fields.webhooks.iter();
        let mut services = hooks.filter_map(|hook| hook.client_config.service.as_ref());
        services.any(|service| self.services.contains(service.name.as_str()))
    }
}

fn is_custom_group(group: &str) -> bool {
    // The group of a definition has a dot.
    group.contains('.')
        && group != GROUP
        && builtin::descriptors().iter().all(|it| it.group != group)
}

/// Objects may refer to those of lower stages.
fn stage(kind: &str, resource: (&str, &str)) -> usize {
    match kind {
        "Namespace" => 0,
        "CustomResourceDefinition" => 1,
        "ConfigMap" | "Secret" | "ServiceAccount" | "PriorityClass" | "RuntimeClass"
        | "StorageClass" => STAGE_CONFIGURATION,
        // A claim takes the default class, or an existing volume, as soon as it is created.
        "PersistentVolume" => STAGE_LAST - 2,
        "PersistentVolumeClaim" => STAGE_LAST - 1,
        // A Pod gets variables for the Services that exist, and should not start without its policy.
        "Service" | "NetworkPolicy" => STAGE_LAST - 1,
        // Only a user with the permission `bind` may bind a role that does not exist.
        "Role" | "ClusterRole" => STAGE_LAST - 1,
        "HorizontalPodAutoscaler" => STAGE_LAST + 2,
        // Workloads follow everything that a Pod may need at its start.
        _ if workload::is_workload(resource) => STAGE_LAST + 1,
        _ => StoaKindInfo::lookup(kind).map_or(STAGE_LAST, |row| row.stage),
    }
}
