//! Descriptors of the RBAC kinds: roles and bindings.

use k8s_openapi::api::rbac::v1::{ClusterRole, ClusterRoleBinding, Role, RoleBinding};
use schemars::JsonSchema;

use super::{age, base, column, path, schema_of, wide};
use crate::registry::{Column, ColumnSource, ResourceDescriptor, SpecialKind};

/// API group of the RBAC kinds.
pub const GROUP: &str = "rbac.authorization.k8s.io";

pub(super) fn descriptors() -> Vec<ResourceDescriptor> {
    vec![
        of::<ClusterRoleBinding>("ClusterRoleBinding", "clusterrolebindings", binding()),
        of::<ClusterRole>("ClusterRole", "clusterroles", role()),
        of::<RoleBinding>("RoleBinding", "rolebindings", binding()),
        of::<Role>("Role", "roles", role()),
    ]
}

fn of<T: JsonSchema>(kind: &str, plural: &str, columns: Vec<Column>) -> ResourceDescriptor {
    ResourceDescriptor {
        namespaced: !plural.starts_with("cluster"),
        columns,
        create_on_update: true,
        special: SpecialKind::Rbac,
        ..base(GROUP, kind, plural, schema_of::<T>())
    }
}

fn role() -> Vec<Column> {
    vec![path("Created At", "string", ".metadata.creationTimestamp")]
}

fn binding() -> Vec<Column> {
    let subjects = |name: &str, kind| wide(column(name, "string", ColumnSource::Subjects(kind)));
    vec![
        column("Role", "string", ColumnSource::Role),
        age(),
        subjects("Users", "User"),
        subjects("Groups", "Group"),
        subjects("ServiceAccounts", "ServiceAccount"),
    ]
}
