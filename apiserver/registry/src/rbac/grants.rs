//! All roles and bindings, indexed by user and group, so that a decision takes few look-ups.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use objects::user::{RequestAttributes, User};

use super::aggregate;
use super::parse::{RbacBinding, RbacObject, RbacRole, RbacSubject};
use super::rule::PolicyRule;

/// All roles and bindings of one view.
#[derive(Debug, Default)]
pub struct RbacIndex {
    cluster: ScopeGrants,
    namespaces: HashMap<String, ScopeGrants>,
    cluster_roles: BTreeMap<String, Arc<[PolicyRule]>>,
}

/// The grants in one namespace, or in the whole cluster.
#[derive(Debug, Default)]
struct ScopeGrants {
    users: HashMap<String, Vec<BindingGrant>>,
    groups: HashMap<String, Vec<BindingGrant>>,
}

/// The rules that one binding grants.
#[derive(Clone, Debug)]
pub struct BindingGrant {
    /// The rules.
    pub rules: Arc<[PolicyRule]>,
    /// The binding as Kubernetes describes it: `ClusterRoleBinding "b" of ClusterRole "r" to User
    /// "u"`.
    pub description: Arc<str>,
    /// True if the role does not exist. Then `rules` is empty, and `description` says so.
    pub is_role_missing: bool,
}

impl RbacIndex {
    /// Combines roles and bindings. A binding to a missing role grants nothing.
    #[must_use]
    pub fn from_objects(objects: &[Arc<RbacObject>]) -> Self {
        let roles = objects.iter().filter_map(|object| match &**object {
            RbacObject::Role(role) => Some(role),
            RbacObject::Binding(_) => None,
        });
        let (cluster, local): (Vec<&RbacRole>, Vec<&RbacRole>) =
            roles.partition(|role| role.namespace.is_none());
        let cluster_roles = aggregate::effective_rules(cluster.into_iter());
        let local: HashMap<(Option<&str>, &str), &Arc<[PolicyRule]>> = local
            .into_iter()
            .map(|role| ((role.namespace.as_deref(), role.name.as_str()), &role.rules))
            .collect();
        let mut rules = Self::default();
        for object in objects {
            let RbacObject::Binding(binding) = &**object else {
                continue;
            };
            let role = binding.role.as_str();
            let granted = match binding.is_cluster_role {
                true => cluster_roles.get(role),
                false => local.get(&(binding.namespace.as_deref(), role)).copied(),
            };
            rules.bind(binding, granted);
        }
        rules.cluster_roles = cluster_roles
            .into_iter()
            .map(|(name, rules)| (name.to_owned(), rules))
            .collect();
        rules
    }

    fn bind(&mut self, binding: &RbacBinding, granted: Option<&Arc<[PolicyRule]>>) {
        let bound = match &binding.namespace {
            None => &mut self.cluster,
            Some(namespace) => self.namespaces.entry(namespace.clone()).or_default(),
        };
        for subject in &binding.subjects {
            let by_name = match subject.is_group {
                true => &mut bound.groups,
                false => &mut bound.users,
            };
            let by = match granted {
                Some(_) => reason(binding, subject),
                None => missing_role_text(binding),
            };
            let held = BindingGrant {
                rules: granted.cloned().unwrap_or_default(),
                description: by.into(),
                is_role_missing: granted.is_none(),
            };
            by_name.entry(subject.name.clone()).or_default().push(held);
        }
    }

    /// The grants of a user in a namespace. With an empty namespace: in the whole cluster.
    pub fn grants<'r, 'u>(
        &'r self,
        user: &'u User,
        namespace: &str,
    ) -> impl Iterator<Item = &'r BindingGrant> + use<'r, 'u> {
        let local = Some(namespace).filter(|namespace| !namespace.is_empty());
        let local = local.and_then(|namespace| self.namespaces.get(namespace));
        let scopes = std::iter::once(&self.cluster).chain(local);
        scopes.flat_map(move |bound| {
            let groups = user.groups.iter();
            let of_groups = groups.filter_map(move |own| bound.groups.get(own));
            let own = bound.users.get(&user.name);
            own.into_iter().chain(of_groups).flatten()
        })
    }

    /// Returns the binding that allows this request, or `None` if none does.
    #[must_use]
    pub fn allow(&self, user: &User, attrs: &RequestAttributes) -> Option<&Arc<str>> {
        self.grants(user, &attrs.namespace)
            .find(|held| held.rules.iter().any(|rule| rule.allows(attrs)))
            .map(|held| &held.description)
    }

    /// Returns the binding that allows this non-resource request, or `None` if none does.
    #[must_use]
    pub(crate) fn allow_path(&self, user: &User, verb: &str, path: &str) -> Option<&Arc<str>> {
        self.grants(user, "")
            .find(|held| held.rules.iter().any(|rule| rule.allows_path(verb, path)))
            .map(|held| &held.description)
    }

    /// Returns a "not found" message for each missing role that the user is bound to.
    #[must_use]
    pub(crate) fn missing_roles(&self, user: &User, namespace: &str) -> Vec<Arc<str>> {
        let held = self
            .grants(user, namespace)
            .filter(|held| held.is_role_missing);
        held.map(|held| Arc::clone(&held.description)).collect()
    }

    /// The effective rules of a ClusterRole.
    #[must_use]
    pub fn cluster_role(&self, name: &str) -> Option<&Arc<[PolicyRule]>> {
        self.cluster_roles.get(name)
    }
}

fn missing_role_text(binding: &RbacBinding) -> String {
    let kind = match binding.is_cluster_role {
        true => "clusterrole",
        false => "role",
    };
    format!("{kind}.{} {:?} not found", super::GROUP, binding.role)
}

fn reason(binding: &RbacBinding, subject: &RbacSubject) -> String {
    let kind = match binding.is_cluster_role {
        true => "ClusterRole",
        false => "Role",
    };
    let (binder, name) = match &binding.namespace {
        None => ("ClusterRoleBinding", binding.name.clone()),
        Some(namespace) => ("RoleBinding", format!("{}/{namespace}", binding.name)),
    };
    format!(
        "{binder} {name:?} of {kind} {:?} to {}",
        binding.role, subject.display
    )
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use objects::keys::ObjectKeyParts;

    fn object(plural: &str, namespace: Option<&str>, object: &Value) -> Arc<RbacObject> {
        let parts = ObjectKeyParts {
            group: crate::rbac::GROUP,
            plural,
            namespace,
            name: object["metadata"]["name"].as_str().unwrap(),
        };
        Arc::new(RbacObject::parse(&parts, object).unwrap())
    }

    fn role(name: &str, resource: &str) -> Value {
        json!({
            "metadata": {"name": name},
            "rules": [{"apiGroups": [""], "resources": [resource], "verbs": ["get"]}],
        })
    }

    fn binding(name: &str, kind: &str, role: &str, subject: &Value) -> Value {
        json!({
            "metadata": {"name": name}, "roleRef": {"kind": kind, "name": role},
            "subjects": [subject],
        })
    }

    fn rules() -> RbacIndex {
        let user = |name: &str| json!({"kind": "User", "name": name});
        RbacIndex::from_objects(&[
            object("clusterroles", None, &role("c", "nodes")),
            object("roles", Some("a"), &role("r", "secrets")),
            object("roles", Some("b"), &role("r", "pods")),
            object(
                "clusterrolebindings",
                None,
                &binding("all", "ClusterRole", "c", &user("u")),
            ),
            object(
                "rolebindings",
                Some("a"),
                &binding("here", "Role", "r", &json!({"kind": "Group", "name": "g"})),
            ),
            object(
                "rolebindings",
                Some("a"),
                &binding(
                    "robots",
                    "ClusterRole",
                    "c",
                    &json!({"kind": "ServiceAccount", "name": "s"}),
                ),
            ),
            object(
                "rolebindings",
                Some("a"),
                &binding("lost", "Role", "nowhere", &user("u")),
            ),
        ])
    }

    #[test]
    fn decisions() {
        let rules = rules();
        for (user, group, namespace, resource, by) in [
            (
                "u",
                "",
                "",
                "nodes",
                "ClusterRoleBinding \"all\" of ClusterRole \"c\" to User \"u\"",
            ),
            (
                "u",
                "",
                "a",
                "nodes",
                "ClusterRoleBinding \"all\" of ClusterRole \"c\" to User \"u\"",
            ),
            ("u", "", "a", "secrets", ""),
            (
                "v",
                "g",
                "a",
                "secrets",
                "RoleBinding \"here/a\" of Role \"r\" to Group \"g\"",
            ),
            ("v", "g", "b", "secrets", ""),
            ("v", "g", "", "secrets", ""),
            ("v", "g", "a", "pods", ""),
            ("g", "", "a", "secrets", ""),
            (
                "system:serviceaccount:a:s",
                "",
                "a",
                "nodes",
                "RoleBinding \"robots/a\" of ClusterRole \"c\" to ServiceAccount \"s/a\"",
            ),
            ("system:serviceaccount:b:s", "", "a", "nodes", ""),
        ] {
            let attrs = RequestAttributes {
                verb: "get".into(),
                resource: resource.into(),
                namespace: namespace.into(),
                ..RequestAttributes::default()
            };
            let found = rules.allow(&User::new(user, group), &attrs);
            let found = found.map(|by| &**by).unwrap_or_default();
            assert_eq!(found, by, "{user} {namespace} {resource}");
        }
        let lost = rules.missing_roles(&User::new("u", ""), "a");
        let lost: Vec<&str> = lost.iter().map(|text| &**text).collect();
        let text = "role.rbac.authorization.k8s.io \"nowhere\" not found";
        assert_eq!(lost, [text]);
        assert!(rules.missing_roles(&User::new("v", "g"), "a").is_empty());
    }
}
