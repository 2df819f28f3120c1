//! The registry of served resources and their descriptors: an immutable snapshot that is replaced
//! when a CRD changes.

pub mod builtin;

pub mod definition;

pub mod crd_versions;

pub(crate) mod structural;

pub(crate) mod view;

pub(crate) mod lazy_schema;

use std::sync::{Arc, OnceLock};

use k8s_openapi::Resource;
use serde_json::Value;
use stoa_manifests::jsonpath::JsonPathExpr;

use crate::managed::lists::MergeRules;
use crate::managed::scope::WriteScope;
use crate::managed::types::{MergeType, compile};
use crate::managed::versions::VersionSchema;
use crate::metadata;
use crate::rules::ValidationRules;
use crate::status::{GroupResource, StatusCause, StatusError};

/// Describes one resource in one API version.
#[derive(Clone, Debug, Default)]
pub struct ResourceDescriptor {
    /// API group; empty for the core group.
    pub group: String,
    /// API version.
    pub version: String,
    /// Kind, e.g. `Task`.
    pub kind: String,
    /// Kind of a list, e.g. `TaskList`.
    pub list_kind: String,
    /// Plural name, as used in URLs.
    pub plural: String,
    /// Singular name.
    pub singular: String,
    /// Short names.
    pub short_names: Vec<String>,
    /// Categories, e.g. `all`.
    pub categories: Vec<String>,
    /// False if the resource is cluster-scoped.
    pub namespaced: bool,
    /// Verbs served, as discovery lists them.
    pub verbs: Vec<String>,
    /// Read with `schema` and `rules`.
    pub schema: Option<Arc<lazy_schema::LazySchema>>,
    /// Subresources.
    pub subresources: Subresources,
    /// Table columns that follow the name column.
    pub columns: Vec<Column>,
    /// JSON paths, without a leading dot, that field selectors may name.
    pub selectable: Vec<String>,
    /// Whether the resource is built in or defined by a CRD.
    pub origin: ResourceOrigin,
    /// The version in which objects are stored. Equals `version` unless a CRD has several versions.
    pub storage_version: String,
    /// Warning sent with every response if this version is deprecated.
    pub deprecation: Option<String>,
    /// True if an update without a resourceVersion overwrites the object.
    pub unconditional_update: bool,
    /// True if updating an absent object creates it.
    pub create_on_update: bool,
    /// True if strategic merge patches are accepted.
    pub strategic_merge: bool,
    /// True if a completed delete returns the object instead of a Status.
    pub returns_deleted: bool,
    /// True if the server maintains `metadata.generation`.
    pub generation: bool,
    /// Set if this resource presents another resource's objects with different field names.
    pub view: Option<view::ResourceView>,
    /// The revision of the stored CRD that this descriptor was built from, if any.
    pub crd_revision: Option<u64>,
    /// All versions of the CRD, or `None` if stored objects never need conversion.
    pub crd_versions: Option<Arc<crd_versions::CrdVersions>>,
    /// Caches the result of `merge_type`.
    pub merge_type: OnceLock<Arc<MergeType>>,
}

/// Subresources of a resource.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subresources {
    /// `/status`.
    pub status: bool,
    /// `/scale`.
    pub scale: Option<ScalePaths>,
    /// Others, e.g. `accept`, `decline`, `log`, `finalize`.
    pub extra: Vec<&'static str>,
}

/// Paths of the scale subresource.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScalePaths {
    /// `.spec.replicas`.
    pub spec: String,
    /// `.status.replicas`.
    pub status: String,
    /// `.status.labelSelector`.
    pub selector: Option<String>,
}

/// A column of a Table.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Column {
    /// Heading.
    pub name: String,
    /// `string`, `integer`, `number`, `boolean` or `date`.
    pub type_: String,
    /// OpenAPI format; may be empty.
    pub format: String,
    /// Describes the column, as in `kubectl explain`.
    pub description: String,
    /// Columns with a priority above 0 are shown only with `-o wide`.
    pub priority: i64,
    /// How the cell's value is computed.
    pub source: ColumnSource,
}

/// How the value of a table cell is computed.
#[derive(Clone, Debug, PartialEq)]
pub enum ColumnSource {
    /// The value at the first of these paths that exists.
    First(Vec<JsonPathExpr>),
    /// The number of entries of a map or list.
    Count(JsonPathExpr),
    /// An object reference, as `kind/name`.
    Reference(JsonPathExpr),
    /// A number of seconds, shown as a duration, or `<none>` if absent.
    Duration(JsonPathExpr),
    /// The next of the cells that the kind's strategy computes.
    Strategy,
    /// An Agent's phase, unless that is `Ready` and the agent cannot start runs.
    AgentPhase,
    /// The object's health.
    Health,
    /// The entries of a ResourceQuota, each as `name: used/hard`.
    Usage {
        /// If true, shows only the `limits.*` entries, otherwise only the other entries.
        limits: bool,
    },
}

impl Default for ColumnSource {
    fn default() -> Self {
        Self::First(Vec::new())
    }
}

/// Where a resource is defined.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ResourceOrigin {
    /// Compiled in.
    #[default]
    BuiltIn,
    /// A CustomResourceDefinition, either one of Stoa's or a user's.
    Definition,
}

impl ResourceDescriptor {
    /// Returns the group and the plural under which the objects are stored.
    #[must_use]
    pub fn id(&self) -> (&str, &str) {
        let stored = self.stored();
        (&stored.group, &stored.plural)
    }

    /// Returns `namespace`, or `None` if this resource is cluster-scoped.
    #[must_use]
    pub fn effective_namespace<T>(&self, namespace: Option<T>) -> Option<T> {
        if self.namespaced { namespace } else { None }
    }

    /// Returns true if this is the resource of `T`, or a view of it.
    #[must_use]
    pub fn is<T: Resource>(&self) -> bool {
        self.id() == (T::GROUP, T::URL_PATH_SEGMENT)
    }

    /// Returns the structural schema (JSONSchemaProps as JSON) of the whole object.
    #[must_use]
    pub fn schema(&self) -> Option<&Value> {
        Some(self.schema.as_ref()?.value())
    }

    /// Returns the compiled CEL rules of the schema.
    #[must_use]
    pub fn rules(&self) -> Option<&ValidationRules> {
        self.schema.as_ref()?.rules()
    }

    /// Returns `group/version`, or just the version for the core group.
    #[must_use]
    pub fn api_version(&self) -> String {
        if self.group.is_empty() {
            self.version.clone()
        } else {
            format!("{}/{}", self.group, self.version)
        }
    }

    /// Returns the group and resource, as error messages name them.
    #[must_use]
    pub fn group_resource(&self) -> GroupResource {
        GroupResource::new(&self.group, &self.plural)
    }

    /// Returns true if the resource itself supports the verb.
    #[must_use]
    pub fn serves(&self, verb: &str) -> bool {
        self.verbs.iter().any(|own| own == verb)
    }

    /// Returns the failure for a verb that the resource does not support.
    #[must_use]
    pub fn not_allowed(&self, verb: &str) -> StatusError {
        StatusError::method_not_allowed(&self.group_resource(), verb)
    }

    /// Returns 403 for one of the resource's objects.
    #[must_use]
    pub fn forbidden(&self, object: &Value, text: &str) -> StatusError {
        StatusError::forbidden(&self.group_resource(), metadata::text(object, "name"), text)
    }

    /// Rejects one of the resource's objects if it has invalid fields.
    ///
    /// # Errors
    /// 422, unless `causes` is empty.
    pub fn reject_invalid(
        &self,
        object: &Value,
        causes: Vec<StatusCause>,
    ) -> Result<(), StatusError> {
        if causes.is_empty() {
            return Ok(());
        }
        let name = metadata::text(object, "name");
        Err(StatusError::invalid(&self.group, &self.kind, name, causes))
    }

    /// Returns true if the subresource exists.
    #[must_use]
    pub fn has_subresource(&self, name: &str) -> bool {
        match name {
            "status" => self.subresources.status,
            "scale" => self.subresources.scale.is_some(),
            other => self.subresources.extra.contains(&other),
        }
    }

    /// Returns the type that determines which parts of an object can have a field manager. Compiled
    /// on first use.
    #[must_use]
    pub fn merge_type(&self) -> &MergeType {
        self.merge_type
            .get_or_init(|| Arc::new(compile::object(self.merge_rules(), self.schema())))
    }

    /// Returns the merge rules that Kubernetes declares for a built-in kind. A custom resource has
    /// none, even with the same name.
    pub(crate) fn merge_rules(&self) -> MergeRules {
        match self.origin {
            ResourceOrigin::BuiltIn => MergeRules::of_kind(&self.api_version(), &self.kind),
            ResourceOrigin::Definition => MergeRules::default(),
        }
    }

    /// Returns the part of an object that a request to the resource, or to a subresource, can
    /// write.
    #[must_use]
    pub fn write_scope(&self, subresource: &str) -> WriteScope {
        match subresource {
            "status" if self.status_writes_metadata() => WriteScope::StatusAndMetadata,
            "status" => WriteScope::Only("status"),
            "finalize" => WriteScope::Only("spec"),
            _ if self.subresources.status => WriteScope::Main,
            _ => WriteScope::Whole,
        }
    }

    /// Returns true if a write to `/status` or `/approval` also sets labels and annotations. In
    /// Kubernetes it does for the older built-in kinds, and never for custom resources.
    #[must_use]
    pub fn status_writes_metadata(&self) -> bool {
        self.origin == ResourceOrigin::BuiltIn && self.kind != "ValidatingAdmissionPolicy"
    }

    /// Returns the accepted media types of patches.
    #[must_use]
    pub fn patch_types(&self) -> &'static [&'static str] {
        const ALL: &[&str] = &[
            "application/json-patch+json",
            "application/merge-patch+json",
            "application/strategic-merge-patch+json",
            "application/apply-patch+yaml",
        ];
        const CUSTOM: &[&str] = &[ALL[0], ALL[1], ALL[3]];
        if self.strategic_merge { ALL } else { CUSTOM }
    }
}

impl VersionSchema for ResourceDescriptor {
    fn api_version(&self) -> String {
        Self::api_version(self)
    }

    fn merge_type(&self) -> &MergeType {
        Self::merge_type(self)
    }
}

/// All served resources, in discovery order.
#[derive(Clone, Debug, Default)]
pub struct ResourceRegistry {
    ordered: Vec<Arc<ResourceDescriptor>>,
    /// The same by plural and group. The versions of a resource keep their order.
    sorted: Vec<Arc<ResourceDescriptor>>,
    hash: u64,
}

impl ResourceRegistry {
    /// Creates a registry of these resources. `hash` must change whenever they do.
    #[must_use]
    pub fn new(ordered: Vec<Arc<ResourceDescriptor>>, hash: u64) -> Self {
        let mut sorted = ordered.clone();
        sorted.sort_by(|a, b| (&a.plural, &a.group).cmp(&(&b.plural, &b.group)));
        Self {
            ordered,
            sorted,
            hash,
        }
    }

    /// Returns the resource with this group, version and plural.
    #[must_use]
    pub fn lookup(
        &self,
        group: &str,
        version: &str,
        plural: &str,
    ) -> Option<Arc<ResourceDescriptor>> {
        let mut versions = self.versions(group, plural);
        versions.find(|it| it.version == version).cloned()
    }

    fn versions(
        &self,
        group: &str,
        plural: &str,
    ) -> impl Iterator<Item = &Arc<ResourceDescriptor>> {
        let first = self
            .sorted
            .partition_point(|it| (&*it.plural, &*it.group) < (plural, group));
        self.sorted[first..]
            .iter()
            .take_while(move |it| it.plural == plural && it.group == group)
    }

    /// Returns the resource of this kind, in any version if `version` is `None`.
    #[must_use]
    pub fn by_kind(
        &self,
        group: &str,
        version: Option<&str>,
        kind: &str,
    ) -> Option<Arc<ResourceDescriptor>> {
        let fits = |d: &&Arc<ResourceDescriptor>| {
            d.group == group && d.kind == kind && version.is_none_or(|v| v == d.version)
        };
        self.ordered.iter().find(fits).cloned()
    }

    /// Returns the resource with this plural in any version, for example to resolve a store key.
    #[must_use]
    pub fn by_plural(&self, group: &str, plural: &str) -> Option<Arc<ResourceDescriptor>> {
        self.versions(group, plural).next().cloned()
    }

    /// Iterates over all resources in discovery order.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<ResourceDescriptor>> {
        self.ordered.iter()
    }

    /// Returns a hash that changes whenever the resources do, for use in ETags.
    #[must_use]
    pub fn hash(&self) -> u64 {
        self.hash
    }
}
