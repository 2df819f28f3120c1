//! Matches requests against the rules and selectors of a webhook or policy.

use std::sync::Arc;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use serde_json::Value;
use stoa_manifests::codec;
use stoa_manifests::selector::{self, matches_json_labels};
use stoa_objects::metadata;
use stoa_objects::registry::{ResourceDescriptor, ResourceRegistry};
use stoa_objects::user::User;

use super::webhook_calls::WebhookCalls;
use crate::authorize::Authorizer;

/// A request as admission sees it.
#[derive(Clone, Copy, Debug)]
pub struct AdmissionRequest<'a> {
    /// `CREATE`, `UPDATE`, `DELETE` or `CONNECT`.
    pub operation: &'static str,
    /// The resource, in the version that the client uses.
    pub resource: &'a Arc<ResourceDescriptor>,
    /// Empty for the object itself.
    pub subresource: &'a str,
    /// None for cluster-scoped resources.
    pub namespace: Option<&'a str>,
    /// The object's name.
    pub name: &'a str,
    /// The user who sent it.
    pub user: &'a User,
    /// The authorizer that authorized the request.
    pub authorizer: &'a Authorizer,
    /// True if nothing will be stored.
    pub dry_run: bool,
    /// CreateOptions, UpdateOptions or DeleteOptions. Null for a connection.
    pub options: &'a Value,
    /// The generated name of a new object, while mutations can still choose another. They do not see it.
    pub generated_name: Option<&'a str>,
    /// The results of conversion webhooks.
    pub calls: Option<&'a WebhookCalls>,
    /// The object as it will be stored; none for a deletion.
    pub object: Option<&'a Value>,
    /// The stored object; none for a creation.
    pub old: Option<&'a Value>,
}

impl AdmissionRequest<'_> {
    fn is_namespace(&self) -> bool {
        self.resource.group.is_empty() && self.resource.plural == "namespaces"
    }
}

/// One entry of `rules`, `resourceRules` or `excludeResourceRules`.
#[derive(Clone, Debug)]
struct MatchRule {
    operations: Vec<String>,
    groups: Vec<String>,
    versions: Vec<String>,
    resources: Vec<(String, String)>,
    scope: String,
    names: Vec<String>,
}

/// Rules and selectors of one webhook, policy or binding.
#[derive(Clone, Debug, Default)]
pub struct AdmissionMatcher {
    rules: Vec<MatchRule>,
    excluded: Vec<MatchRule>,
    exact: bool,
    namespaces: LabelSelector,
    objects: LabelSelector,
}

impl AdmissionMatcher {
    /// Parses a webhook (`rules`) or a policy's constraints (`resourceRules`).
    #[must_use]
    pub fn from_json(value: &Value) -> Self {
        let list = |field: &str| -> Vec<MatchRule> {
            let all = value.get(field).and_then(Value::as_array);
            all.into_iter()
                .flatten()
                .map(MatchRule::from_json)
                .collect()
        };
        let selector = |field: &str| {
            let found = value.get(field).map(codec::from_value::<LabelSelector>);
            found.and_then(Result::ok).unwrap_or_default()
        };
        let mut rules = list("rules");
        rules.extend(list("resourceRules"));
        Self {
            rules,
            excluded: list("excludeResourceRules"),
            exact: value
                .get("matchPolicy")
                .is_some_and(|policy| policy == "Exact"),
            namespaces: selector("namespaceSelector"),
            objects: selector("objectSelector"),
        }
    }

    /// True if there is no rule. Such a binding matches everything that its policy matches.
    #[must_use]
    pub(crate) fn has_no_rule(&self) -> bool {
        self.rules.is_empty()
    }

    /// Returns true if the rules can match this operation on some objects of a namespaced resource.
    pub(crate) fn covers(&self, operation: &str, resource: (&str, &str)) -> bool {
        let mut rules = self.rules.iter();
        rules.any(|rule| rule.may_match(operation, resource)) && !self.excludes(operation, resource)
    }

    /// Returns true if this operation is excluded for all objects of a namespaced resource.
    pub(super) fn excludes(&self, operation: &str, resource: (&str, &str)) -> bool {
        let mut excluded = self.excluded.iter();
        excluded.any(|rule| rule.names.is_empty() && rule.may_match(operation, resource))
    }

    /// Returns true if a rule for all objects of a resource in version `v1` spells out its group or plural.
    pub(super) fn names(&self, operation: &str, (group, plural): (&str, &str)) -> bool {
        self.rules.iter().any(|rule| {
            let is_named = rule.groups.iter().any(|own| own == group)
                || rule.resources.iter().any(|own| own.0 == plural);
            is_named
                && rule.names.is_empty()
                && rule.versions.iter().any(|own| is_match(own, "v1"))
                && rule.may_match(operation, (group, plural))
        })
    }

    /// Returns true if the selectors match an object and its Namespace.
    pub(super) fn selects(&self, namespace: &Value, object: &Value) -> bool {
        labels_match(&self.namespaces, namespace) && labels_match(&self.objects, object)
    }

    /// Group and plural of each resource in the rules; none if a rule has a wildcard.
    pub(super) fn named_resources(&self) -> Option<Vec<(String, String)>> {
        let mut named = Vec::new();
        for rule in &self.rules {
            for group in &rule.groups {
                for (resource, _) in &rule.resources {
                    if group == "*" || resource == "*" {
                        return None;
                    }
                    named.push((group.clone(), resource.clone()));
                }
            }
        }
        Some(named)
    }

    /// Returns the resource in the version that the rules match: the requested version, or an
    /// equivalent one.
    #[must_use]
    pub fn resource(
        &self,
        request: &AdmissionRequest<'_>,
        registry: &ResourceRegistry,
    ) -> Option<Arc<ResourceDescriptor>> {
        let hit = |rules: &[MatchRule]| -> Option<Arc<ResourceDescriptor>> {
            if rules
                .iter()
                .any(|rule| rule.matches(request, request.resource))
            {
                return Some(Arc::clone(request.resource));
            }
            if self.exact {
                return None;
            }

            let same = |other: &&Arc<ResourceDescriptor>| {
                (&other.group, &other.plural) == (&request.resource.group, &request.resource.plural)
            };
            registry
                .iter()
                .filter(same)
                .find(|other| rules.iter().any(|rule| rule.matches(request, other)))
                .cloned()
        };
        if !self.excluded.is_empty() && hit(&self.excluded).is_some() {
            return None;
        }
        hit(&self.rules)
    }

    /// True if the selector matches the new or the old object.
    #[must_use]
    pub(crate) fn selects_object(&self, request: &AdmissionRequest<'_>) -> bool {
        let selected = |object: Option<&Value>| {
            object.is_some_and(|object| labels_match(&self.objects, object))
        };
        selector::is_empty(&self.objects) || selected(request.object) || selected(request.old)
    }

    /// True if the selector matches the request's namespace. For cluster-scoped resources it only
    /// matters for Namespace objects.
    #[must_use]
    pub(crate) fn selects_namespace(
        &self,
        request: &AdmissionRequest<'_>,
        namespace: impl FnOnce(&str) -> Option<Arc<Value>>,
    ) -> bool {
        if selector::is_empty(&self.namespaces) {
            return true;
        }
        match request.namespace {
            Some(name) => {
                let found = namespace(name);
                found.is_some_and(|found| labels_match(&self.namespaces, &found))
            }
            None if request.is_namespace() => {
                let itself = request.object.or(request.old);
                itself.is_some_and(|itself| labels_match(&self.namespaces, itself))
            }
            None => true,
        }
    }
}

/// Whether the selector matches the labels of an object.
pub(crate) fn labels_match(selector: &LabelSelector, object: &Value) -> bool {
    matches_json_labels(
        selector,
        object
            .pointer("/metadata/labels")
            .and_then(Value::as_object),
    )
}

impl MatchRule {
    fn from_json(value: &Value) -> Self {
        let words = |field: &str| -> Vec<String> {
            let all = value.get(field).and_then(Value::as_array);
            let all = all.into_iter().flatten();
            all.filter_map(|word| word.as_str().map(str::to_owned))
                .collect()
        };
        let split = |word: String| match word.split_once('/') {
            Some((resource, sub)) => (resource.to_owned(), sub.to_owned()),
            None => (word, String::new()),
        };
        Self {
            operations: words("operations"),
            groups: words("apiGroups"),
            versions: words("apiVersions"),
            resources: words("resources").into_iter().map(split).collect(),
            scope: value["scope"].as_str().unwrap_or("*").to_owned(),
            names: words("resourceNames"),
        }
    }

    fn matches(&self, request: &AdmissionRequest<'_>, resource: &ResourceDescriptor) -> bool {
        let scope = match self.scope.as_str() {
            "Namespaced" => request.namespace.is_some(),
            "Cluster" => request.namespace.is_none(),
            _ => true,
        };
        let id = (&*resource.group, &*resource.plural);
        scope
            && self.names_resource(request.operation, id, request.subresource)
            && self
                .versions
                .iter()
                .any(|own| is_match(own, &resource.version))
            && (self.names.is_empty() || self.names.iter().any(|name| name == request.name))
    }

    fn may_match(&self, operation: &str, resource: (&str, &str)) -> bool {
        self.scope != "Cluster" && self.names_resource(operation, resource, "")
    }

    fn names_resource(&self, operation: &str, (group, plural): (&str, &str), sub: &str) -> bool {
        let mut resources = self.resources.iter();
        self.operations.iter().any(|own| is_match(own, operation))
            && self.groups.iter().any(|own| is_match(own, group))
            && resources.any(|own| is_match(&own.0, plural) && is_match(&own.1, sub))
    }
}

fn is_match(pattern: &str, word: &str) -> bool {
    pattern == "*" || pattern == word
}

/// Returns a copy of the object with the `apiVersion` and `kind` of `resource`, or null.
#[must_use]
pub(crate) fn with_type_meta(object: Option<&Value>, resource: &ResourceDescriptor) -> Value {
    let Some(object) = object else {
        return Value::Null;
    };
    let mut shown = object.clone();
    shown["apiVersion"] = resource.api_version().into();
    shown["kind"] = resource.kind.as_str().into();
    shown
}

/// The name of the new or the old object.
#[must_use]
pub(crate) fn name_of<'a>(object: Option<&'a Value>, old: Option<&'a Value>) -> &'a str {
    object
        .or(old)
        .map_or("", |object| metadata::text(object, "name"))
}

/// Returns a string field of a configuration, or "" if it is missing.
pub(super) fn str_field<'a>(value: &'a Value, field: &str) -> &'a str {
    value.get(field).and_then(Value::as_str).unwrap_or_default()
}

/// The annotation of a policy or a webhook configuration that lists the resources that need no rule.
pub(crate) const EXEMPT_ANNOTATION: &str = "stoa.dev/exempt";

/// Reads [`EXEMPT_ANNOTATION`].
pub(super) fn exempt_resources(configuration: &Value) -> Vec<String> {
    let list = configuration["metadata"]["annotations"][EXEMPT_ANNOTATION].as_str();
    let names = list.into_iter().flat_map(|list| list.split(','));
    names.map(|name| name.trim().to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn descriptor(group: &str, version: &str, plural: &str) -> Arc<ResourceDescriptor> {
        Arc::new(ResourceDescriptor {
            group: group.into(),
            version: version.into(),
            plural: plural.into(),
            ..ResourceDescriptor::default()
        })
    }

    fn rule(operations: &[&str], groups: &[&str], versions: &[&str], resources: &[&str]) -> Value {
        json!({"operations": operations, "apiGroups": groups, "apiVersions": versions, "resources": resources})
    }

    #[test]
    fn rules() {
        let user = User::default();
        let tasks = descriptor("stoa.dev", "v1", "tasks");
        let registry = ResourceRegistry::new(
            vec![descriptor("stoa.dev", "v2", "tasks"), Arc::clone(&tasks)],
            0,
        );
        let own = rule(&["CREATE"], &["stoa.dev"], &["v1"], &["tasks"]);
        for (rule, policy, sub, version) in [
            (own.clone(), "Exact", "", Some("v1")),
            (own.clone(), "Exact", "status", None),
            (
                rule(&["*"], &["*"], &["*"], &["*"]),
                "Exact",
                "",
                Some("v1"),
            ),
            (
                rule(&["*"], &["*"], &["*"], &["*"]),
                "Exact",
                "status",
                None,
            ),
            (
                rule(&["*"], &["*"], &["*"], &["*/*"]),
                "Exact",
                "status",
                Some("v1"),
            ),
            (
                rule(&["*"], &["*"], &["*"], &["tasks/*"]),
                "Exact",
                "status",
                Some("v1"),
            ),
            (
                rule(&["UPDATE"], &["*"], &["*"], &["tasks"]),
                "Exact",
                "",
                None,
            ),
            (rule(&["*"], &["*"], &["v2"], &["tasks"]), "Exact", "", None),
            (
                rule(&["*"], &["*"], &["v2"], &["tasks"]),
                "Equivalent",
                "",
                Some("v2"),
            ),
        ] {
            let request = AdmissionRequest {
                operation: "CREATE",
                resource: &tasks,
                subresource: sub,
                namespace: Some("a"),
                name: "x",
                user: &user,
                authorizer: &Authorizer::default(),
                dry_run: false,
                options: &Value::Null,
                generated_name: None,
                calls: None,
                object: None,
                old: None,
            };
            let matching =
                AdmissionMatcher::from_json(&json!({"rules": [rule], "matchPolicy": policy}));
            let found = matching.resource(&request, &registry);
            assert_eq!(
                found.as_ref().map(|d| d.version.as_str()),
                version,
                "{rule} {policy} {sub}"
            );
            let excluding = json!({"resourceRules": [own], "excludeResourceRules": [rule], "matchPolicy": policy});
            let found = AdmissionMatcher::from_json(&excluding).resource(&request, &registry);
            assert_eq!(
                found.is_some(),
                version.is_none() && sub.is_empty(),
                "{rule} {policy} {sub}"
            );
        }
    }

    #[test]
    fn selectors() {
        let user = User::default();
        let authorizer = Authorizer::default();
        let resource = descriptor("", "v1", "configmaps");
        let labelled = json!({"metadata": {"labels": {"a": "b"}}});
        let other = json!({"metadata": {}});
        let matching = AdmissionMatcher::from_json(&json!({
            "objectSelector": {"matchLabels": {"a": "b"}}, "namespaceSelector": {"matchLabels": {"a": "b"}},
        }));
        let request = |namespace, object, old| AdmissionRequest {
            operation: "UPDATE",
            resource: &resource,
            subresource: "",
            namespace,
            name: "x",
            user: &user,
            authorizer: &authorizer,
            dry_run: false,
            options: &Value::Null,
            generated_name: None,
            calls: None,
            object,
            old,
        };
        assert!(matching.selects_object(&request(None, Some(&other), Some(&labelled))));
        assert!(!matching.selects_object(&request(None, Some(&other), Some(&other))));
        let inside = request(Some("n"), Some(&other), None);
        assert!(matching.selects_namespace(&inside, |_| Some(Arc::new(labelled.clone()))));
        assert!(!matching.selects_namespace(&inside, |_| Some(Arc::new(other.clone()))));
        assert!(matching.selects_namespace(&request(None, Some(&other), None), |_| None));
    }
}
