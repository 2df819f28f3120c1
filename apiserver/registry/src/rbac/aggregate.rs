//! Aggregated ClusterRoles, which take their rules from others by label.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use stoa_manifests::selector::matches_json_labels;

use super::parse::RbacRole;
use super::rule::PolicyRule;

/// Returns the effective rules of each ClusterRole. An aggregated role has the rules of all roles
/// that it selects, directly or through other aggregated roles. Its own rules are ignored.
#[must_use]
pub(crate) fn effective_rules<'a>(
    roles: impl Iterator<Item = &'a RbacRole>,
) -> BTreeMap<&'a str, Arc<[PolicyRule]>> {
    let roles: BTreeMap<&str, &RbacRole> = roles.map(|role| (role.name.as_str(), role)).collect();
    let resolve = |role: &RbacRole| {
        if role.selectors.is_empty() {
            Arc::clone(&role.rules)
        } else {
            aggregate(role, &roles)
        }
    };
    roles
        .iter()
        .map(|(&name, role)| (name, resolve(role)))
        .collect()
}

/// Roles may select each other in a cycle, so each is visited once.
fn aggregate(role: &RbacRole, roles: &BTreeMap<&str, &RbacRole>) -> Arc<[PolicyRule]> {
    let mut found: BTreeSet<&str> = BTreeSet::from([role.name.as_str()]);
    let mut open = vec![role];
    while let Some(next) = open.pop() {
        for other in roles.values().filter(|other| selects(next, other)) {
            if found.insert(&other.name) && !other.selectors.is_empty() {
                open.push(other);
            }
        }
    }
    let selected = found.iter().filter_map(|name| roles.get(name));
    let plain = selected.filter(|role| role.selectors.is_empty());
    let mut seen = BTreeSet::new();
    plain
        .flat_map(|role| role.rules.iter())
        .filter(|rule| seen.insert(*rule))
        .cloned()
        .collect()
}

pub(super) fn selects(role: &RbacRole, other: &RbacRole) -> bool {
    let mut selectors = role.selectors.iter().flatten();
    selectors.any(|selector| matches_json_labels(selector, other.labels.as_ref()))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::rbac::parse::RbacObject;
    use stoa_objects::keys::ObjectKeyParts;

    fn role(name: &str, label: &str, aggregation_selectors: &str, resource: &str) -> RbacRole {
        let selectors: Vec<Value> = match aggregation_selectors {
            "" => Vec::new(),
            own => vec![json!({"matchLabels": {own: "true"}})],
        };
        let object = json!({
            "metadata": {"labels": {label: "true"}},
            "aggregationRule": {"clusterRoleSelectors": selectors},
            "rules": [{"apiGroups": ["g"], "resources": [resource], "verbs": ["get"]}],
        });
        let parts = ObjectKeyParts {
            group: "",
            plural: "clusterroles",
            namespace: None,
            name,
        };
        match RbacObject::parse(&parts, &object) {
            Some(RbacObject::Role(role)) => role,
            Some(RbacObject::Binding(_)) | None => panic!("a role"),
        }
    }

    #[test]
    fn aggregation() {
        let roles = [
            role("admin", "x", "to-admin", "stale"),
            role("edit", "to-admin", "to-edit", "stale"),
            role("plain", "to-edit", "", "tasks"),
            role("plain-too", "to-admin", "", "tasks"),
            role("roles", "to-admin", "", "roles"),
            // A cycle.
            role("one", "two", "one", "stale"),
            role("two", "one", "two", "stale"),
        ];
        let found = effective_rules(roles.iter());
        let resources = |name: &str| -> Vec<&str> {
            let rules = found[name].iter();
            rules.map(|rule| rule.resources[0].as_str()).collect()
        };
        assert_eq!(resources("plain"), ["tasks"]);
        assert_eq!(resources("edit"), ["tasks"]);
        assert_eq!(resources("admin"), ["tasks", "roles"]);
        assert!(resources("one").is_empty() && resources("two").is_empty());
    }
}
