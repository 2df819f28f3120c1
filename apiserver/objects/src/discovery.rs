//! API discovery documents in the aggregated form (one response for all groups) and the legacy form
//! (one per group version). `edge` serves them and adds ETags.

pub mod extensions;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::APIResource;
use serde_json::{Map, Value, json};

use crate::registry::{ResourceDescriptor, ResourceRegistry};
use crate::task_subresources;

/// The media type of the aggregated form. Clients recognise it by its parameters.
pub const AGGREGATED_MEDIA_TYPE: &str =
    "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

/// A group version with its resources.
#[derive(Debug)]
struct DiscoveryVersion<'a> {
    version: &'a str,
    resources: Vec<&'a ResourceDescriptor>,
}

/// A group with its versions, the preferred one first.
#[derive(Debug)]
struct DiscoveryGroup<'a> {
    name: &'a str,
    versions: Vec<DiscoveryVersion<'a>>,
}

/// The aggregated form of `/api` (the core group) or `/apis` (all others).
#[must_use]
pub fn aggregated(registry: &ResourceRegistry, core: bool) -> Value {
    let groups = groups(registry)
        .into_iter()
        .filter(|group| group.name.is_empty() == core);
    let items: Vec<Value> = groups.map(|group| aggregated_group(&group)).collect();
    json!({
        "kind": "APIGroupDiscoveryList", "apiVersion": "apidiscovery.k8s.io/v2",
        "metadata": {}, "items": items,
    })
}

/// `/api` in the legacy form. `address` is the server's `host:port`.
#[must_use]
pub fn core_versions(address: &str) -> Value {
    json!({
        "kind": "APIVersions", "versions": ["v1"],
        "serverAddressByClientCIDRs": [{"clientCIDR": "0.0.0.0/0", "serverAddress": address}],
    })
}

/// `/apis` in the legacy form.
#[must_use]
pub fn group_list(registry: &ResourceRegistry) -> Value {
    let groups = groups(registry);
    let named = groups.iter().filter(|group| !group.name.is_empty());
    json!({
        "kind": "APIGroupList", "apiVersion": "v1",
        "groups": named.map(legacy_group).collect::<Vec<_>>(),
    })
}

/// `/apis/GROUP`, from the legacy form of `/apis`.
#[must_use]
pub fn group(list: &Value, name: &str) -> Option<Value> {
    let mut value = list["groups"]
        .as_array()?
        .iter()
        .find(|group| group["name"] == name)?
        .clone();
    value["kind"] = "APIGroup".into();
    value["apiVersion"] = "v1".into();
    Some(value)
}

/// `/api/v1` and `/apis/GROUP/VERSION`.
#[must_use]
pub fn resources(registry: &ResourceRegistry, group: &str, version: &str) -> Option<Value> {
    let fits = |d: &&ResourceDescriptor| d.group == group && d.version == version;
    let served: Vec<&ResourceDescriptor> =
        registry.iter().map(AsRef::as_ref).filter(fits).collect();
    let api_version = served.first()?.api_version();
    let resources: Vec<_> = served.into_iter().flat_map(legacy_resources).collect();
    Some(json!({
        "kind": "APIResourceList", "apiVersion": "v1",
        "groupVersion": api_version, "resources": resources,
    }))
}

/// Returns all group versions, in discovery order.
#[must_use]
pub fn group_versions(registry: &ResourceRegistry) -> Vec<(String, String)> {
    let groups = groups(registry);
    let pairs = groups.iter().flat_map(|group| {
        group
            .versions
            .iter()
            .map(|served| (group.name.to_owned(), served.version.to_owned()))
    });
    pairs.collect()
}

fn groups(registry: &ResourceRegistry) -> Vec<DiscoveryGroup<'_>> {
    let mut groups: Vec<DiscoveryGroup<'_>> = Vec::new();
    for resource in registry.iter() {
        let at = groups.iter().position(|group| group.name == resource.group);
        let at = at.unwrap_or_else(|| {
            groups.push(DiscoveryGroup {
                name: &resource.group,
                versions: Vec::new(),
            });
            groups.len() - 1
        });
        let versions = &mut groups[at].versions;
        match versions
            .iter_mut()
            .find(|served| served.version == resource.version)
        {
            Some(served) => served.resources.push(resource),
            None => versions.push(DiscoveryVersion {
                version: &resource.version,
                resources: vec![resource],
            }),
        }
    }
    for group in &mut groups {
        group
            .versions
            .sort_by_key(|served| std::cmp::Reverse(priority(served.version)));
    }
    groups
}

/// Kubernetes' order of versions: v2 > v1 > v1beta2 > v1beta1 > v1alpha1 > anything else.
fn priority(version: &str) -> (u8, u64, u64) {
    let parse = || {
        let rest = version.strip_prefix('v')?;
        let digits = rest
            .find(|c: char| !c.is_ascii_digit())
            .unwrap_or(rest.len());
        let major = rest[..digits].parse().ok()?;
        let tail = &rest[digits..];
        let minor = |word: &str| tail.strip_prefix(word).and_then(|n| n.parse().ok());
        match (tail, minor("beta"), minor("alpha")) {
            ("", ..) => Some((3, major, 0)),
            (_, Some(minor), _) => Some((2, major, minor)),
            (_, _, Some(minor)) => Some((1, major, minor)),
            _ => None,
        }
    };
    parse().unwrap_or_default()
}

fn aggregated_group(group: &DiscoveryGroup<'_>) -> Value {
    let versions = group.versions.iter().map(|served| {
        json!({
            "version": served.version, "freshness": "Current",
            "resources": served.resources.iter().map(|r| aggregated_resource(r)).collect::<Vec<_>>(),
        })
    });
    let mut metadata = Map::new();
    if !group.name.is_empty() {
        metadata.insert("name".into(), group.name.into());
    }
    metadata.insert("creationTimestamp".into(), Value::Null);
    json!({"metadata": metadata, "versions": versions.collect::<Vec<_>>()})
}

fn aggregated_resource(resource: &ResourceDescriptor) -> Value {
    let mut value = json!({
        "resource": resource.plural,
        "responseKind": kind(&resource.group, &resource.version, &resource.kind),
        "scope": if resource.namespaced { "Namespaced" } else { "Cluster" },
        "singularResource": resource.singular,
        "verbs": resource.verbs,
    });
    if !resource.short_names.is_empty() {
        value["shortNames"] = json!(resource.short_names);
    }
    if !resource.categories.is_empty() {
        value["categories"] = json!(resource.categories);
    }
    let subresources: Vec<Value> = subresources(resource)
        .into_iter()
        .map(|sub| {
            json!({
                "subresource": sub.name, "verbs": sub.verbs,
                "responseKind": kind(sub.group, sub.version, sub.kind),
            })
        })
        .collect();
    if !subresources.is_empty() {
        value["subresources"] = subresources.into();
    }
    value
}

fn kind(group: &str, version: &str, kind: &str) -> Value {
    json!({"group": group, "version": version, "kind": kind})
}

struct DiscoverySubresource<'a> {
    name: &'a str,
    group: &'a str,
    version: &'a str,
    kind: &'a str,
    verbs: &'static [&'static str],
}

const READ_WRITE_VERBS: &[&str] = &["get", "patch", "update"];

fn subresources(resource: &ResourceDescriptor) -> Vec<DiscoverySubresource<'_>> {
    let own = |name, verbs| DiscoverySubresource {
        name,
        group: &resource.group,
        version: &resource.version,
        kind: &resource.kind,
        verbs,
    };
    let status = resource
        .subresources
        .status
        .then(|| own("status", READ_WRITE_VERBS));
    let scale = resource
        .subresources
        .scale
        .is_some()
        .then_some(DiscoverySubresource {
            name: "scale",
            group: "autoscaling",
            version: "v1",
            kind: "Scale",
            verbs: READ_WRITE_VERBS,
        });
    let extra = resource.subresources.extra.iter().map(|&name| match name {
        "token" => DiscoverySubresource {
            name,
            group: "authentication.k8s.io",
            version: "v1",
            kind: "TokenRequest",
            verbs: extra_verbs(name),
        },
        "eviction" => DiscoverySubresource {
            group: "policy",
            kind: "Eviction",
            ..own(name, extra_verbs(name))
        },
        name => own(name, extra_verbs(name)),
    });
    status.into_iter().chain(scale).chain(extra).collect()
}

/// The verbs of a subresource that is neither status nor scale.
#[must_use]
pub(crate) fn extra_verbs(name: &str) -> &'static [&'static str] {
    if let Some(subresource) = task_subresources::stream_subresource(name) {
        return std::slice::from_ref(&subresource.verb);
    }
    match name {
        "finalize" => &["update"],
        "approval" | "ephemeralcontainers" | "resize" => READ_WRITE_VERBS,
        "proxy" => &["create", "delete", "get", "patch", "update"],
        _ => &["create"],
    }
}

/// The verbs of any subresource.
#[must_use]
pub fn subresource_verbs(name: &str) -> &'static [&'static str] {
    if matches!(name, "status" | "scale") {
        READ_WRITE_VERBS
    } else {
        extra_verbs(name)
    }
}

fn legacy_group(group: &DiscoveryGroup<'_>) -> Value {
    let version = |served: &DiscoveryVersion<'_>| json!({"groupVersion": format!("{}/{}", group.name, served.version), "version": served.version});
    json!({
        "name": group.name,
        "versions": group.versions.iter().map(version).collect::<Vec<_>>(),
        "preferredVersion": group.versions.first().map(version),
    })
}

fn legacy_resources(resource: &ResourceDescriptor) -> Vec<APIResource> {
    let non_empty = |list: &[String]| (!list.is_empty()).then(|| list.to_vec());
    let main = APIResource {
        name: resource.plural.clone(),
        singular_name: resource.singular.clone(),
        namespaced: resource.namespaced,
        kind: resource.kind.clone(),
        verbs: resource.verbs.clone(),
        short_names: non_empty(&resource.short_names),
        categories: non_empty(&resource.categories),
        ..APIResource::default()
    };
    let others = subresources(resource).into_iter().map(|sub| APIResource {
        name: format!("{}/{}", resource.plural, sub.name),
        namespaced: resource.namespaced,
        kind: sub.kind.to_owned(),
        verbs: sub.verbs.iter().map(|verb| (*verb).to_owned()).collect(),
        group: (sub.group != resource.group).then(|| sub.group.to_owned()),
        version: (sub.group != resource.group).then(|| sub.version.to_owned()),
        ..APIResource::default()
    });
    std::iter::once(main).chain(others).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::registry::Subresources;

    fn registry() -> ResourceRegistry {
        let resource = |group: &str, version: &str, plural: &str| {
            Arc::new(ResourceDescriptor {
                group: group.into(),
                version: version.into(),
                kind: "Widget".into(),
                plural: plural.into(),
                singular: "widget".into(),
                namespaced: true,
                verbs: vec!["get".into(), "list".into()],
                subresources: Subresources {
                    status: true,
                    ..Subresources::default()
                },
                ..ResourceDescriptor::default()
            })
        };
        let all = vec![
            resource("", "v1", "widgets"),
            resource("g.io", "v1beta1", "widgets"),
            resource("g.io", "v1", "widgets"),
            resource("g.io", "v1", "others"),
        ];
        ResourceRegistry::new(all, 1)
    }

    #[test]
    fn aggregated_and_legacy_forms_list_the_same_resources() {
        let registry = registry();
        let core = aggregated(&registry, true);
        assert_eq!(core["items"].as_array().unwrap().len(), 1);
        assert_eq!(core["items"][0]["metadata"].get("name"), None);
        let named = aggregated(&registry, false);
        let versions: Vec<_> = named["items"][0]["versions"]
            .as_array()
            .unwrap()
            .iter()
            .collect();
        assert_eq!(
            (&versions[0]["version"], &versions[1]["version"]),
            (&json!("v1"), &json!("v1beta1"))
        );
        assert_eq!(versions[0]["resources"][1]["resource"], "others");
        assert_eq!(
            versions[0]["resources"][0]["subresources"][0]["subresource"],
            "status"
        );
        let legacy = resources(&registry, "g.io", "v1").unwrap();
        let names: Vec<_> = legacy["resources"]
            .as_array()
            .unwrap()
            .iter()
            .map(|r| r["name"].as_str())
            .collect();
        let expected = ["widgets", "widgets/status", "others", "others/status"].map(Some);
        assert_eq!(names, expected);
        assert_eq!(
            group(&group_list(&registry), "g.io").unwrap()["preferredVersion"]["version"],
            "v1"
        );
        assert_eq!(group(&group_list(&registry), "h.io"), None);
        assert_eq!(resources(&registry, "g.io", "v2"), None);
        assert_eq!(group_list(&registry)["groups"].as_array().unwrap().len(), 1);
    }

    #[test]
    fn version_order() {
        let mut versions = ["foo", "v1alpha1", "v1", "v1beta2", "v2", "v10", "v1beta1"];
        versions.sort_by_key(|version| std::cmp::Reverse(priority(version)));
        assert_eq!(
            versions,
            ["v10", "v2", "v1", "v1beta2", "v1beta1", "v1alpha1", "foo"]
        );
    }
}
