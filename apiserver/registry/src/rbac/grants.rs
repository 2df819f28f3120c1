//! All roles and bindings, indexed by user and group, so that a decision takes few look-ups.

use std::sync::Arc;

use imbl::{HashMap, OrdMap};
use stoa_objects::user::{RequestAttributes, User};

use super::aggregate;
use super::parse::{RbacBinding, RbacObject, RbacRole, RbacSubject};
use super::rule::PolicyRule;

/// Values by namespace. The cluster's are under an empty name.
type ByScope<V> = OrdMap<String, V>;

/// All roles and bindings of one view. Clones share their maps, so a change costs little.
#[derive(Clone, Debug, Default)]
pub struct RbacIndex {
    /// The bindings of each user, sorted by name.
    users: HashMap<String, ByScope<Vec<Arc<SubjectBinding>>>>,
    groups: HashMap<String, ByScope<Vec<Arc<SubjectBinding>>>>,
    /// The effective rules by [`role_key`].
    roles: HashMap<String, Arc<[PolicyRule]>>,
    aggregated: Arc<[RbacRole]>,
    no_rules: Arc<[PolicyRule]>,
}

/// One subject of a binding.
#[derive(Debug)]
struct SubjectBinding {
    name: String,
    role_key: String,
    reason: Arc<str>,
    missing_role_text: Arc<str>,
}

/// The rules that one binding grants.
#[derive(Clone, Copy, Debug)]
pub struct BindingGrant<'a> {
    /// The rules.
    pub rules: &'a Arc<[PolicyRule]>,
    /// The binding as Kubernetes describes it: `ClusterRoleBinding "b" of ClusterRole "r" to User
    /// "u"`.
    pub description: &'a Arc<str>,
    /// True if the role does not exist. Then `rules` is empty, and `description` says so.
    pub is_role_missing: bool,
}

/// A namespace has no slash, so the keys of a Role and a ClusterRole differ.
fn role_key(namespace: Option<&str>, name: &str) -> String {
    [namespace.unwrap_or_default(), name].join("/")
}

impl RbacIndex {
    /// Combines roles and bindings. A binding to a missing role grants nothing.
    #[must_use]
    pub fn from_objects(objects: &[Arc<RbacObject>]) -> Self {
        let mut index = Self::default();
        objects.iter().for_each(|object| index.insert(object));
        let cluster_roles = objects.iter().filter_map(|object| object.as_cluster_role());
        for (name, rules) in aggregate::effective_rules(cluster_roles.clone()) {
            index.roles.insert(role_key(None, name), rules);
        }
        let aggregated = cluster_roles.filter(|role| !role.selectors.is_empty());
        index.aggregated = aggregated.cloned().collect();
        index
    }

    /// Whether the object is an aggregated role or a part of one. [`Self::insert`] and [`Self::remove`] must
    /// not get such an object.
    pub(super) fn is_in_aggregation(&self, object: &RbacObject) -> bool {
        object.as_cluster_role().is_some_and(|role| {
            let mut aggregated = self.aggregated.iter();
            !role.selectors.is_empty() || aggregated.any(|it| aggregate::selects(it, role))
        })
    }

    pub(super) fn insert(&mut self, object: &RbacObject) {
        let binding = match object {
            RbacObject::Binding(binding) => binding,
            RbacObject::Role(role) => {
                let key = role_key(role.namespace.as_deref(), &role.name);
                self.roles.insert(key, Arc::clone(&role.rules));
                return;
            }
        };
        let namespace = if binding.is_cluster_role {
            None
        } else {
            binding.namespace.as_deref()
        };
        for subject in &binding.subjects {
            // A ClusterRoleBinding that names a Role must not get the ClusterRole of that name.
            let is_valid = binding.is_cluster_role || namespace.is_some();
            let entry = SubjectBinding {
                name: binding.name.clone(),
                role_key: if is_valid {
                    role_key(namespace, &binding.role)
                } else {
                    String::new()
                },
                reason: reason(binding, subject).into(),
                missing_role_text: missing_role_text(binding).into(),
            };
            self.edit_bindings(binding, subject, |all| {
                let place = all.partition_point(|other| other.name <= entry.name);
                all.insert(place, Arc::new(entry));
            });
        }
    }

    pub(super) fn remove(&mut self, object: &RbacObject) {
        match object {
            RbacObject::Role(role) => {
                self.roles
                    .remove(&role_key(role.namespace.as_deref(), &role.name));
            }
            RbacObject::Binding(binding) => {
                for subject in &binding.subjects {
                    self.edit_bindings(binding, subject, |all| {
                        all.retain(|it| it.name != binding.name)
                    });
                }
            }
        }
    }

    /// Changes the bindings of a subject in the scope of `binding`.
    fn edit_bindings(
        &mut self,
        binding: &RbacBinding,
        subject: &RbacSubject,
        edit: impl FnOnce(&mut Vec<Arc<SubjectBinding>>),
    ) {
        let subjects = if subject.is_group {
            &mut self.groups
        } else {
            &mut self.users
        };
        let scope = binding.namespace.clone().unwrap_or_default();
        let mut scopes = subjects.remove(&subject.name).unwrap_or_default();
        let mut bindings = scopes.remove(&scope).unwrap_or_default();
        edit(&mut bindings);
        if !bindings.is_empty() {
            scopes.insert(scope, bindings);
        }
        if !scopes.is_empty() {
            subjects.insert(subject.name.clone(), scopes);
        }
    }

    /// The grants of a user in a namespace. With an empty namespace: in the whole cluster.
    pub fn grants<'a>(
        &'a self,
        user: &User,
        namespace: &str,
    ) -> impl Iterator<Item = BindingGrant<'a>> {
        let local = Some(namespace).filter(|namespace| !namespace.is_empty());
        let bindings = std::iter::once("").chain(local).flat_map(move |scope| {
            let of_groups = user
                .groups
                .iter()
                .filter_map(move |own| self.groups.get(own));
            let subjects = self.users.get(&user.name).into_iter().chain(of_groups);
            subjects
                .filter_map(move |scopes| scopes.get(scope))
                .flatten()
        });
        bindings.map(move |binding| {
            let rules = self.roles.get(&binding.role_key);
            BindingGrant {
                rules: rules.unwrap_or(&self.no_rules),
                description: rules.map_or(&binding.missing_role_text, |_| &binding.reason),
                is_role_missing: rules.is_none(),
            }
        })
    }

    /// Returns the binding that allows this request, or `None` if none does.
    #[must_use]
    pub fn allow(&self, user: &User, attrs: &RequestAttributes) -> Option<&Arc<str>> {
        self.grants(user, &attrs.namespace)
            .find(|held| held.rules.iter().any(|rule| rule.allows(attrs)))
            .map(|held| held.description)
    }

    /// Returns the binding that allows this non-resource request, or `None` if none does.
    #[must_use]
    pub(crate) fn allow_path(&self, user: &User, verb: &str, path: &str) -> Option<&Arc<str>> {
        self.grants(user, "")
            .find(|held| held.rules.iter().any(|rule| rule.allows_path(verb, path)))
            .map(|held| held.description)
    }

    /// Returns a "not found" message for each missing role that the user is bound to.
    #[must_use]
    pub(crate) fn missing_roles(&self, user: &User, namespace: &str) -> Vec<Arc<str>> {
        let held = self
            .grants(user, namespace)
            .filter(|held| held.is_role_missing);
        held.map(|held| Arc::clone(held.description)).collect()
    }

    /// The effective rules of a ClusterRole.
    #[must_use]
    pub fn cluster_role(&self, name: &str) -> Option<&Arc<[PolicyRule]>> {
        self.roles.get(&role_key(None, name))
    }

    /// The names of the aggregated ClusterRoles.
    pub fn aggregated_roles(&self) -> impl Iterator<Item = &str> {
        self.aggregated.iter().map(|role| role.name.as_str())
    }
}

fn missing_role_text(binding: &RbacBinding) -> String {
    let kind = if binding.is_cluster_role {
        "clusterrole"
    } else {
        "role"
    };
    format!("{kind}.{} {:?} not found", super::GROUP, binding.role)
}

fn reason(binding: &RbacBinding, subject: &RbacSubject) -> String {
    let kind = if binding.is_cluster_role {
        "ClusterRole"
    } else {
        "Role"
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
    use stoa_objects::keys::ObjectKeyParts;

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
