//! Version conversion, pruning and defaulting of custom resources on read.
//!
//! An object is stored with the storage version, fields and defaults that its CRD had at the time.
//! This module decides cheaply whether an object must be parsed and converted before it is served.
//! That is unnecessary if it was written after the CRD's last change, in the requested version.

use std::sync::Arc;

use bytes::Bytes;
use serde_json::Value;
use stoa_manifests::schema;
use stoa_store::KvItem;

use super::ResourceDescriptor;
use super::definition::fields::{CrdSpec, CrdVersionSpec};
use crate::object;
use crate::webhook::WebhookClientConfig;

/// All versions of a CRD, whether served or not.
#[derive(Debug, Default)]
pub struct CrdVersions {
    /// The kind, which is the same in all versions.
    pub kind: String,
    versions: Vec<CrdVersion>,
    /// True if any version has defaults or prunes unknown fields.
    prunes_or_defaults: bool,
    /// The conversion webhook, or `None` if the versions differ only in their apiVersion.
    pub webhook: Option<Arc<WebhookClientConfig>>,
    /// Objects written after this revision have all current defaults and no unknown fields.
    pub since: Option<u64>,
}

/// One version of a CRD.
#[derive(Debug)]
struct CrdVersion {
    api_version: String,
    schema: Value,
}

impl CrdVersions {
    /// Collects the versions in a CRD's spec, with their conversion webhook.
    #[must_use]
    pub fn from_spec(
        spec: &CrdSpec,
        webhook: Option<WebhookClientConfig>,
        since: Option<u64>,
    ) -> Self {
        let versions = &spec.versions;
        let crd_version = |version: &CrdVersionSpec| CrdVersion {
            api_version: format!("{}/{}", spec.group, version.name),
            schema: version.schema.root.clone().unwrap_or_default(),
        };
        let crd_versions: Vec<CrdVersion> = versions.iter().map(crd_version).collect();
        Self {
            kind: spec.names.kind.clone(),
            prunes_or_defaults: crd_versions
                .iter()
                .any(|crd_version| prunes_or_defaults(&crd_version.schema)),
            versions: crd_versions,
            webhook: if versions.len() > 1 {
                webhook.map(Arc::new)
            } else {
                None
            },
            since,
        }
    }

    /// Returns the schema of the object's version.
    fn schema(&self, object: &Value) -> Option<&Value> {
        let api_version = object["apiVersion"].as_str()?;
        let mut versions = self.versions.iter();
        let version = versions.find(|version| version.api_version == api_version)?;
        Some(&version.schema).filter(|schema| schema.is_object())
    }

    /// Prunes the fields that the object's version does not declare, and applies its defaults.
    pub fn prune_and_default(&self, object: &mut Value) {
        if let Some(schema) = self.schema(object) {
            without_metadata(object, |object| {
                schema::strip(schema, object);
                schema::prune_null_values(schema, object);
                schema::apply_defaults(schema, object);
            });
        }
    }

    /// Returns the values that a field may get by default in any version, also as part of a parent's default.
    pub(crate) fn defaults_at(&self, path: &str) -> Vec<&Value> {
        let mut all = Vec::new();
        for version in &self.versions {
            let mut schema = &version.schema;
            let mut defaults: Vec<&Value> = Vec::new();
            for step in path.split('.') {
                let declared = schema["properties"].get(step);
                schema = declared.unwrap_or(&schema["additionalProperties"]);
                let inherited = defaults.into_iter().filter_map(|parent| parent.get(step));
                defaults = inherited.chain(schema.get("default")).collect();
            }
            all.extend(defaults);
        }
        all
    }

    /// Prunes the fields that the object's version does not declare. Used after a conversion.
    pub fn prune(&self, object: &mut Value) {
        if let Some(schema) = self.schema(object) {
            without_metadata(object, |object| schema::strip(schema, object));
        }
    }

    /// Returns true if an object last written at this revision may lack a default, or have a field
    /// that its version no longer declares.
    #[must_use]
    pub fn may_be_outdated(&self, revision: u64) -> bool {
        self.prunes_or_defaults && self.since.is_none_or(|since| revision <= since)
    }
}

/// Runs `work` on the object without its `apiVersion`, `kind` and `metadata`.
fn without_metadata(object: &mut Value, work: impl FnOnce(&mut Value)) {
    let Some(map) = object.as_object_mut() else {
        return;
    };
    let head = ["apiVersion", "kind", "metadata"].map(|field| map.remove_entry(field));
    work(object);
    if let Some(map) = object.as_object_mut() {
        map.extend(head.into_iter().flatten());
    }
}

/// Returns true if the schema has defaults or prunes unknown fields.
fn prunes_or_defaults(schema: &Value) -> bool {
    let Some(map) = schema.as_object() else {
        return false;
    };
    let below = |word: &str| map.get(word).is_some_and(prunes_or_defaults);
    let fields = map.get("properties").and_then(Value::as_object);
    let is_object = map.get("type").is_none_or(|kind| kind == "object");
    let is_open = [
        "additionalProperties",
        "x-kubernetes-preserve-unknown-fields",
    ]
    .iter()
    .any(|word| map.get(*word).is_some_and(|value| *value != false));
    is_object && !is_open
        || map.contains_key("default")
        || below("items")
        || below("additionalProperties")
        || fields.is_some_and(|fields| fields.values().any(prunes_or_defaults))
}

impl ResourceDescriptor {
    /// Returns the apiVersion in which verbs operate on objects.
    #[must_use]
    pub fn working_api_version(&self) -> String {
        if self.webhook().is_some() {
            return self.api_version();
        }
        self.storage_api_version()
    }

    /// Returns the apiVersion in which objects are stored.
    #[must_use]
    pub fn storage_api_version(&self) -> String {
        match (self.group.as_str(), self.storage_version.as_str()) {
            ("", version) => version.to_owned(),
            (group, version) => format!("{group}/{version}"),
        }
    }

    /// Returns the resource's conversion webhook, if any.
    #[must_use]
    pub fn webhook(&self) -> Option<&Arc<WebhookClientConfig>> {
        self.crd_versions.as_ref()?.webhook.as_ref()
    }

    /// Returns true if the stored object can be served unchanged in this version. `revision` is
    /// that of its last write, which for a deleted object precedes the deletion.
    #[must_use]
    pub fn can_serve_unchanged(&self, item: &KvItem, revision: u64) -> bool {
        let Some(crd_versions) = &self.crd_versions else {
            return self.is_as_stored();
        };
        object::has_type(item, &self.kind, &self.group, &self.version)
            && !crd_versions.may_be_outdated(revision)
    }

    /// Decodes the object, prunes it and applies defaults for this version. Does not call webhooks.
    #[must_use]
    pub fn decode_normalized(&self, item: &KvItem) -> Value {
        let mut value = object::decode(item);
        if self.crd_versions.is_some() {
            self.normalize(&mut value);
        }
        value
    }

    /// Prunes unknown fields and applies defaults. Also converts to this version, unless that
    /// requires a webhook.
    pub fn normalize(&self, object: &mut Value) {
        let Some(crd_versions) = &self.crd_versions else {
            return;
        };
        if object["kind"] != *self.kind {
            return;
        }

        crd_versions.prune_and_default(object);
        let own = self.api_version();
        if crd_versions.webhook.is_none() && object["apiVersion"] != *own {
            object["apiVersion"] = own.into();
            crd_versions.prune(object);
        }
    }

    /// Returns a copy of `before` with `object` as its value.
    #[must_use]
    pub fn item_with_value(&self, before: &KvItem, object: &Value) -> KvItem {
        let value: Bytes = object::encode(object);
        KvItem {
            value,
            ..before.clone()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn descriptor(versions: &Value, since: u64) -> ResourceDescriptor {
        let spec = json!({"group": "example.com", "names": {"kind": "Foo"}, "versions": versions});
        ResourceDescriptor {
            group: "example.com".into(),
            version: "v1".into(),
            storage_version: "v1".into(),
            kind: "Foo".into(),
            crd_versions: Some(Arc::new(CrdVersions::from_spec(
                &crate::partial::read(&spec),
                None,
                Some(since),
            ))),
            ..ResourceDescriptor::default()
        }
    }

    fn item(version: &str, revision: u64) -> KvItem {
        let object = json!({"apiVersion": format!("example.com/{version}"), "kind": "Foo",
                            "metadata": {"name": "x"}, "spec": {"old": 1}});
        KvItem {
            key: Bytes::from_static(b"/example.com/foos/d/x"),
            value: object::encode(&object),
            create_revision: 1,
            mod_revision: revision,
            version: 1,
        }
    }

    #[test]
    fn only_possibly_outdated_objects_are_decoded() {
        let open = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
        let fields = json!({"n": {"type": "integer", "default": 3}});
        let closed = json!({"type": "object", "properties": {"spec": {"type": "object", "properties": fields}}});
        // Each case: the schema of v1, the stored version, whether the object is served unchanged,
        // and its spec after a read.
        for (schema, version, revision, shows, spec) in [
            (&open, "v1", 5, true, json!({"old": 1})),
            (&closed, "v1", 11, true, json!({"n": 3})),
            (&closed, "v1", 10, false, json!({"n": 3})),
            (&closed, "v0", 5, false, json!({})),
            (&open, "v0", 11, false, json!({"old": 1})),
        ] {
            let versions = json!([{"name": "v1", "schema": {"openAPIV3Schema": schema}},
                                  {"name": "v0", "schema": {"openAPIV3Schema": open}}]);
            let resource = descriptor(&versions, 10);
            let item = item(version, revision);
            assert_eq!(
                resource.can_serve_unchanged(&item, revision),
                shows,
                "{version} {revision}"
            );
            let completed = resource.decode_normalized(&item);
            assert_eq!(completed["spec"], spec, "{version} {revision}");
            assert_eq!(completed["apiVersion"], "example.com/v1");
            let again = resource.item_with_value(&item, &completed);
            assert_eq!(again.mod_revision, revision);
            assert_eq!(object::decode(&again), completed);
        }
    }
}
