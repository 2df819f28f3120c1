//! Adds the group versions of extension servers to the discovery documents.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{APIResource, APIResourceList};
use serde_json::{Value, json};

/// A group version of an extension server.
#[derive(Clone, Debug)]
pub struct ExtensionVersion {
    /// The group.
    pub group: String,
    /// The version.
    pub version: String,
    /// `None` while the server is not available.
    pub resources: Option<APIResourceList>,
}

impl ExtensionVersion {
    /// Adds it to the result of [`super::aggregated`].
    pub fn add_to_aggregated(&self, document: &mut Value) {
        let all = self
            .resources
            .as_ref()
            .map_or(&[][..], |list| &list.resources);
        let kind = |it: &APIResource| {
            let group = it.group.as_ref().unwrap_or(&self.group);
            let version = it.version.as_ref().unwrap_or(&self.version);
            super::kind(group, version, &it.kind)
        };
        // An adapter of metrics lists subresources without their resources, which clients would not find either.
        let resources = all.iter().filter(|it| !it.name.contains('/')).map(|resource| {
            let subresources = all.iter().filter_map(|it| {
                let name = it.name.strip_prefix(&resource.name)?.strip_prefix('/')?;
                Some(json!({"subresource": name, "verbs": it.verbs, "responseKind": kind(it)}))
            });
            json!({
                "resource": resource.name, "responseKind": kind(resource), "verbs": resource.verbs,
                "scope": if resource.namespaced { "Namespaced" } else { "Cluster" },
                "singularResource": resource.singular_name, "subresources": Vec::from_iter(subresources),
                "shortNames": resource.short_names.as_deref().unwrap_or_default(),
                "categories": resource.categories.as_deref().unwrap_or_default(),
            })
        });
        let freshness = if self.resources.is_some() {
            "Current"
        } else {
            "Stale"
        };
        let version = json!({"version": self.version, "freshness": freshness, "resources": Vec::from_iter(resources)});
        let group = json!({"metadata": {"name": self.group}, "versions": []});
        self.add(&mut document["items"], ("/metadata/name", group), version);
    }

    /// Adds it to the result of [`super::group_list`].
    pub fn add_to_list(&self, document: &mut Value) {
        let version = json!({"groupVersion": format!("{}/{}", self.group, self.version), "version": self.version});
        let group = json!({"name": self.group, "versions": [], "preferredVersion": version});
        self.add(&mut document["groups"], ("/name", group), version);
    }

    /// `name` points to the name in a group, and `empty` is added if there is no group of that name.
    fn add(&self, groups: &mut Value, (name, empty): (&str, Value), version: Value) -> Option<()> {
        let groups = groups.as_array_mut()?;
        let index = groups
            .iter()
            .position(|it| it.pointer(name).is_some_and(|name| *name == *self.group));
        let index = index.unwrap_or(groups.len());
        groups.extend((index == groups.len()).then_some(empty));
        groups[index]["versions"].as_array_mut()?.push(version);
        Some(())
    }
}
