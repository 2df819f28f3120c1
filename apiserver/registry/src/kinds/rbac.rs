//! Checks roles and bindings by the rules of Kubernetes' `pkg/apis/rbac`.

use k8s_openapi::api::rbac::v1::{
    AggregationRule, ClusterRole, ClusterRoleBinding, PolicyRule, Role, RoleBinding, RoleRef,
    Subject,
};
use serde_json::Value;
use stoa_manifests::names;
use stoa_manifests::validate::placement;
use stoa_objects::registry::ResourceDescriptor;
use stoa_objects::status::StatusCause;
use stoa_objects::{partial, partial_structs};

use super::causes::indexed;
use crate::draft::DraftObject;
use crate::kinds::{AgeFormatter, FieldCauses, ResourceStrategy, id_of};
use crate::rbac::GROUP;

pub(super) const ROLE: ResourceStrategy = ResourceStrategy {
    name_rule: names::path_segment,
    prepare: |_, object| object.typed::<Role>().map(drop),
    validate: check_role,
    ..ResourceStrategy::new(id_of::<Role>())
};

pub(super) const CLUSTER_ROLE: ResourceStrategy = ResourceStrategy {
    resource: id_of::<ClusterRole>(),
    prepare: |_, object| object.typed::<ClusterRole>().map(drop),
    ..ROLE
};

pub(super) const ROLE_BINDING: ResourceStrategy = ResourceStrategy {
    name_rule: names::path_segment,
    prepare: |_, object| {
        object.edit(|own: &mut RoleBinding| default_groups(&mut own.role_ref, &mut own.subjects))
    },
    validate: check_binding,
    cells: binding_cells,
    ..ResourceStrategy::new(id_of::<RoleBinding>())
};

pub(super) const CLUSTER_ROLE_BINDING: ResourceStrategy = ResourceStrategy {
    resource: id_of::<ClusterRoleBinding>(),
    prepare: |_, object| {
        object.edit(|own: &mut ClusterRoleBinding| {
            default_groups(&mut own.role_ref, &mut own.subjects)
        })
    },
    ..ROLE_BINDING
};

partial_structs! {
    /// The fields of a Role or a ClusterRole.
    struct RoleFields {
        rules: Vec<PolicyRule>,
        aggregation_rule: Option<AggregationRule>,
    }

    /// What a RoleBinding and a ClusterRoleBinding have in common.
    pub(crate) struct BindingFields {
        role_ref: RoleRef,
        subjects: Vec<Subject>,
    }
}

fn default_groups(role: &mut RoleRef, subjects: &mut Option<Vec<Subject>>) {
    let subjects = subjects.iter_mut().flatten();
    let subjects = subjects.filter(|one| matches!(&*one.kind, "User" | "Group"));
    let groups = subjects.map(|one| &mut one.api_group);
    for group in groups.chain([&mut role.api_group]) {
        if group.as_ref().is_none_or(String::is_empty) {
            *group = Some(GROUP.to_owned());
        }
    }
}

fn check_role(
    resource: &ResourceDescriptor,
    object: &DraftObject,
    _old: Option<&Value>,
) -> Vec<StatusCause> {
    let RoleFields {
        rules,
        aggregation_rule,
    } = partial::read(object);
    let mut causes = FieldCauses::default();
    if let Some(aggregation) = aggregation_rule {
        const PATH: &str = "aggregationRule.clusterRoleSelectors";
        let selectors = aggregation.cluster_role_selectors.unwrap_or_default();
        if selectors.is_empty() {
            causes.required(
                PATH,
                "at least one clusterRoleSelector required if aggregationRule is non-nil",
            );
        }
        for (path, selector) in indexed(PATH, Some(&selectors)) {
            placement::selector(&mut causes, &path, Some(selector));
        }
    }
    for (path, rule) in indexed("rules", Some(&rules)) {
        causes.below(&path, |causes| {
            check_rule(causes, rule, resource.namespaced)
        });
    }
    StatusCause::all(causes)
}

fn check_rule(causes: &mut FieldCauses, rule: &PolicyRule, namespaced: bool) {
    let count = |list: &Option<Vec<String>>| list.as_ref().map_or(0, Vec::len);
    let [groups, resources, names] =
        [&rule.api_groups, &rule.resources, &rule.resource_names].map(count);
    if rule.verbs.is_empty() {
        causes.required("verbs", "verbs must contain at least one value");
    }
    if count(&rule.non_resource_urls) > 0 {
        let mut invalid = |text| causes.invalid("nonResourceURLs", &rule.non_resource_urls, text);
        if namespaced {
            invalid("namespaced rules cannot apply to non-resource URLs");
        }
        if groups + resources + names > 0 {
            invalid("rules cannot apply to both regular resources and non-resource URLs");
        }
        return;
    }
    if groups == 0 {
        causes.required(
            "apiGroups",
            "resource rules must supply at least one api group",
        );
    }
    if resources == 0 {
        causes.required(
            "resources",
            "resource rules must supply at least one resource",
        );
    }
}

fn check_binding(
    resource: &ResourceDescriptor,
    object: &DraftObject,
    old: Option<&Value>,
) -> Vec<StatusCause> {
    let BindingFields { role_ref, subjects } = partial::read(object);
    let mut causes = FieldCauses::default();
    let kinds: &[&str] = if resource.namespaced {
        &["ClusterRole", "Role"]
    } else {
        &["ClusterRole"]
    };
    causes.one_of("roleRef.apiGroup", role_ref.api_group.as_deref(), &[GROUP]);
    causes.one_of("roleRef.kind", Some(&role_ref.kind), kinds);
    causes.required_name("roleRef.name", &role_ref.name, names::path_segment);
    for (path, one) in indexed("subjects", Some(&subjects)) {
        causes.below(&path, |causes| {
            check_subject(causes, one, resource.namespaced)
        });
    }
    if old.is_some_and(|old| partial::read::<BindingFields>(old).role_ref != role_ref) {
        causes.invalid("roleRef", &role_ref, "cannot change roleRef");
    }
    StatusCause::all(causes)
}

fn check_subject(causes: &mut FieldCauses, subject: &Subject, namespaced: bool) {
    let group = subject.api_group.as_deref();
    if subject.kind == "ServiceAccount" {
        causes.required_name("name", &subject.name, names::dns_subdomain);
        causes.one_of("apiGroup", group, &[""]);
        if !namespaced && subject.namespace.as_ref().is_none_or(String::is_empty) {
            causes.required("namespace", "");
        }
        return;
    }
    causes.required_name("name", &subject.name, |_| None);
    match &*subject.kind {
        "User" | "Group" => causes.one_of("apiGroup", group, &[GROUP]),
        other => causes.one_of("kind", Some(other), &["Group", "ServiceAccount", "User"]),
    }
}

fn binding_cells(object: &Value, _age: AgeFormatter<'_>) -> Vec<Value> {
    let BindingFields { role_ref, subjects } = partial::read(object);
    let mut cells = vec![format!("{}/{}", role_ref.kind, role_ref.name).into()];
    for kind in ["User", "Group", "ServiceAccount"] {
        let fitting = subjects.iter().filter(|one| one.kind == kind);
        let names = fitting.map(|one| match kind {
            "ServiceAccount" => format!("{}/{}", one.namespace.as_deref().unwrap_or(""), one.name),
            _ => one.name.clone(),
        });
        cells.push(names.collect::<Vec<_>>().join(", ").into());
    }
    cells
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing;

    fn lines(kind: &str, object: &Value, old: Option<&Value>) -> Vec<String> {
        let object = testing::prepared(kind, object.clone(), old).unwrap();
        let causes = testing::causes(kind, &object, old);
        causes
            .into_iter()
            .map(|cause| format!("{}: {}", cause.field, cause.message))
            .collect()
    }

    #[test]
    fn roles() {
        let both = json!({"nonResourceURLs": ["/x"], "apiGroups": [""], "verbs": ["get"]});
        for (kind, rule, expected) in [
            (
                "Role",
                json!({"apiGroups": [""], "resources": ["x"], "verbs": ["get"]}),
                vec![],
            ),
            (
                "Role",
                json!({}),
                vec![
                    "rules[0].verbs: Required value: verbs must contain at least one value",
                    "rules[0].apiGroups: Required value: resource rules must supply at least one api group",
                    "rules[0].resources: Required value: resource rules must supply at least one resource",
                ],
            ),
            (
                "ClusterRole",
                json!({"nonResourceURLs": ["/x"], "verbs": ["get"]}),
                vec![],
            ),
            (
                "Role",
                json!({"nonResourceURLs": ["/x"], "verbs": ["get"]}),
                vec![
                    "rules[0].nonResourceURLs: Invalid value: [\"/x\"]: namespaced rules cannot apply to non-resource URLs",
                ],
            ),
            (
                "ClusterRole",
                both,
                vec![
                    "rules[0].nonResourceURLs: Invalid value: [\"/x\"]: rules cannot apply to both regular resources and non-resource URLs",
                ],
            ),
            (
                "ClusterRole",
                json!({"apiGroups": [""], "resources": ["x", "y"], "resourceNames": ["n"], "verbs": ["get"]}),
                vec![],
            ),
        ] {
            let found = lines(kind, &json!({ "rules": [rule] }), None);
            assert_eq!(found, expected, "{kind} {rule}");
        }
    }

    #[test]
    fn bindings() {
        let of = |kind: &str, subject: &Value| json!({"roleRef": {"kind": kind, "name": "r"}, "subjects": [subject]});
        let user = json!({"kind": "User", "name": "u"});
        let account = json!({"kind": "ServiceAccount", "name": "s"});
        for (kind, object, expected) in [
            ("RoleBinding", of("Role", &user), vec![]),
            ("RoleBinding", of("Role", &account), vec![]),
            (
                "ClusterRoleBinding",
                of("Role", &account),
                vec![
                    "roleRef.kind: Unsupported value: \"Role\": supported values: \"ClusterRole\"",
                    "subjects[0].namespace: Required value",
                ],
            ),
            (
                "RoleBinding",
                of("Role", &json!({"kind": "Robot", "name": ""})),
                vec![
                    "subjects[0].name: Required value",
                    "subjects[0].kind: Unsupported value: \"Robot\": supported values: \"Group\", \"ServiceAccount\", \"User\"",
                ],
            ),
            (
                "RoleBinding",
                json!({"roleRef": {"kind": "Role", "name": "a/b", "apiGroup": "x"}}),
                vec![
                    "roleRef.apiGroup: Unsupported value: \"x\": supported values: \"rbac.authorization.k8s.io\"",
                    "roleRef.name: Invalid value: \"a/b\": may not contain '/'",
                ],
            ),
        ] {
            assert_eq!(lines(kind, &object, None), expected, "{kind} {object}");
        }
        let old = testing::prepared("RoleBinding", of("Role", &user), None).unwrap();
        let new = of("ClusterRole", &user);
        let found = lines("RoleBinding", &new, Some(&old));
        assert_eq!(found.len(), 1);
        assert!(found[0].ends_with(": cannot change roleRef"), "{found:?}");
        assert_eq!(
            binding_cells(&old, &|_| String::new()),
            ["Role/r", "u", "", ""]
        );
    }
}
