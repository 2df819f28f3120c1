//! One rule of a role.

use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use stoa_manifests::codec;
use stoa_objects::user::RequestAttributes;

/// An RBAC PolicyRule: verbs on resources or on non-resource paths.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PolicyRule {
    /// API groups; `*` means all.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub api_groups: Vec<String>,
    /// `tasks`, `tasks/status`, `*/scale`, `*`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub resources: Vec<String>,
    /// Names of objects; empty means all.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub resource_names: Vec<String>,
    /// Paths; a `*` at the end matches any suffix.
    #[serde(rename = "nonResourceURLs", skip_serializing_if = "Vec::is_empty")]
    pub non_resource_urls: Vec<String>,
    /// Verbs; `*` means all.
    pub verbs: Vec<String>,
}

impl PolicyRule {
    /// Parses the rules of a role. Malformed ones are skipped; the schema rejects them anyway.
    #[must_use]
    pub fn from_role(object: &Value) -> Vec<Self> {
        let rules = object.get("rules").and_then(Value::as_array);
        let rules = rules.into_iter().flatten();
        rules
            .filter_map(|rule| codec::from_value::<Self>(rule).ok())
            .collect()
    }

    /// A rule for all verbs on all resources.
    #[must_use]
    pub fn all_resources() -> Self {
        let all = || vec!["*".to_owned()];
        Self {
            api_groups: all(),
            resources: all(),
            verbs: all(),
            ..Self::default()
        }
    }

    /// A rule for all verbs on all paths.
    #[must_use]
    pub fn all_paths() -> Self {
        Self {
            non_resource_urls: vec!["*".to_owned()],
            verbs: vec!["*".to_owned()],
            ..Self::default()
        }
    }

    /// True if the rule allows this request.
    #[must_use]
    pub fn allows(&self, attrs: &RequestAttributes) -> bool {
        matches_any(&self.verbs, &attrs.verb)
            && matches_any(&self.api_groups, &attrs.group)
            && self
                .resources
                .iter()
                .any(|own| resource_matches(own, attrs))
            && (self.resource_names.is_empty() || self.resource_names.contains(&attrs.name))
    }

    /// True if the rule allows the verb on this path.
    #[must_use]
    pub(crate) fn allows_path(&self, verb: &str, path: &str) -> bool {
        matches_any(&self.verbs, verb)
            && self
                .non_resource_urls
                .iter()
                .any(|own| path_matches(own, path))
    }
}

fn matches_any(words: &[String], wanted: &str) -> bool {
    words.iter().any(|own| own == "*" || own == wanted)
}

/// `*` matches everything, `a` the objects, `a/b` their subresource, `*/b` that subresource of all
/// resources.
fn resource_matches(own: &str, attrs: &RequestAttributes) -> bool {
    let below = match own {
        "*" => return true,
        _ if attrs.subresource.is_empty() => return own == attrs.resource,
        _ => own.strip_suffix(attrs.subresource.as_str()),
    };
    let resource = below.and_then(|rest| rest.strip_suffix('/'));
    resource.is_some_and(|resource| resource == "*" || resource == attrs.resource)
}

/// Returns true if the rule's path equals this path, or ends with `*` and is a prefix of it.
#[must_use]
pub(crate) fn path_matches(own: &str, path: &str) -> bool {
    own == path || own.ends_with('*') && path.starts_with(own.trim_end_matches('*'))
}

impl fmt::Display for PolicyRule {
    /// In the format of Kubernetes' lists of missing permissions.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = [
            ("APIGroups", &self.api_groups),
            ("Resources", &self.resources),
            ("NonResourceURLs", &self.non_resource_urls),
            ("ResourceNames", &self.resource_names),
            ("Verbs", &self.verbs),
        ];
        let filled = parts.into_iter().filter(|(_, words)| !words.is_empty());
        let shown = filled.map(|(name, words)| format!("{name}:{}", quoted(words)));
        write!(f, "{{{}}}", shown.collect::<Vec<_>>().join(", "))
    }
}

/// A list as Go's `%q` prints it: quoted and separated by spaces.
#[must_use]
pub(crate) fn quoted(words: &[String]) -> String {
    let words: Vec<String> = words.iter().map(|word| format!("{word:?}")).collect();
    format!("[{}]", words.join(" "))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn rule(value: &Value) -> PolicyRule {
        let role = json!({ "rules": [value] });
        PolicyRule::from_role(&role).pop().unwrap()
    }

    /// `verb resource[/sub].group[:name]`.
    fn attributes(text: &str) -> RequestAttributes {
        let (verb, rest) = text.split_once(' ').unwrap();
        let (rest, name) = rest.split_once(':').unwrap_or((rest, ""));
        let (rest, group) = rest.split_once('.').unwrap_or((rest, ""));
        let (resource, subresource) = rest.split_once('/').unwrap_or((rest, ""));
        RequestAttributes {
            verb: verb.into(),
            group: group.into(),
            resource: resource.into(),
            subresource: subresource.into(),
            name: name.into(),
            ..RequestAttributes::default()
        }
    }

    #[test]
    fn matching() {
        let read = json!({"apiGroups": ["", "g"], "resources": ["tasks", "tasks/log"], "verbs": ["get", "list"]});
        let scales = json!({"apiGroups": ["*"], "resources": ["*/scale"], "verbs": ["*"]});
        let named = json!({"apiGroups": ["g"], "resources": ["tasks"], "resourceNames": ["x"], "verbs": ["get", "list"]});
        let all = json!({"apiGroups": ["*"], "resources": ["*"], "verbs": ["*"]});
        let nothing = json!({"verbs": ["*"], "nonResourceURLs": ["*"]});
        for (rule_, text, allowed) in [
            (&read, "get tasks.g", true),
            (&read, "get tasks", true),
            (&read, "get tasks.h", false),
            (&read, "watch tasks.g", false),
            (&read, "get tasks/log.g:x", true),
            (&read, "get tasks/status.g:x", false),
            (&read, "get task.g", false),
            (&scales, "patch tasks/scale.g:x", true),
            (&scales, "patch tasks/upscale.g:x", false),
            (&scales, "patch tasks/x/scale.g:x", false),
            (&scales, "patch tasks.g:x", false),
            (&scales, "get scale.g", false),
            (&named, "get tasks.g:x", true),
            (&named, "get tasks.g:y", false),
            (&named, "list tasks.g", false),
            (&named, "list tasks.g:x", true),
            (&all, "escalate roles/any.group:y", true),
            (&nothing, "get tasks.g", false),
        ] {
            let found = rule(rule_).allows(&attributes(text));
            assert_eq!(found, allowed, "{rule_} {text}");
        }
    }

    #[test]
    fn paths() {
        let rule = rule(&json!({"nonResourceURLs": ["/metrics", "/logs/*"], "verbs": ["get"]}));
        for (verb, path, allowed) in [
            ("get", "/metrics", true),
            ("get", "/metrics/x", false),
            ("post", "/metrics", false),
            ("get", "/logs/", true),
            ("get", "/logs/a/b", true),
            ("get", "/logs", false),
        ] {
            assert_eq!(rule.allows_path(verb, path), allowed, "{verb} {path}");
        }
        assert!(PolicyRule::all_paths().allows_path("get", "/any"));
        assert!(!PolicyRule::all_resources().allows_path("get", "/any"));
    }

    #[test]
    fn as_text() {
        let named = rule(&json!({
            "apiGroups": ["stoa.dev"], "resources": ["tasks"], "resourceNames": ["x"], "verbs": ["get", "list"],
        }));
        assert_eq!(
            named.to_string(),
            "{APIGroups:[\"stoa.dev\"], Resources:[\"tasks\"], ResourceNames:[\"x\"], Verbs:[\"get\" \"list\"]}"
        );
        assert_eq!(
            PolicyRule::all_paths().to_string(),
            "{NonResourceURLs:[\"*\"], Verbs:[\"*\"]}"
        );
    }
}
