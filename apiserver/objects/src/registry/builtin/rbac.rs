//! Descriptors of the RBAC kinds: roles and bindings.

use k8s_openapi::api::rbac::v1::{ClusterRole, ClusterRoleBinding, Role, RoleBinding};
use schemars::JsonSchema;

use super::{age_column, base_descriptor, computed, path_column, schema_of, wide};
use crate::registry::lazy_schema::LazySchema;
use crate::registry::{Column, ResourceDescriptor};

/// API group of the RBAC kinds.
pub const GROUP: &str = "rbac.authorization.k8s.io";

pub(super) fn descriptors() -> Vec<ResourceDescriptor> {
    vec![
        descriptor::<ClusterRoleBinding>(
            "ClusterRoleBinding",
            "clusterrolebindings",
            binding_columns(),
        ),
        descriptor::<ClusterRole>("ClusterRole", "clusterroles", role_columns()),
        descriptor::<RoleBinding>("RoleBinding", "rolebindings", binding_columns()),
        descriptor::<Role>("Role", "roles", role_columns()),
    ]
}

fn descriptor<T: JsonSchema + 'static>(
    kind: &str,
    plural: &str,
    columns: Vec<Column>,
) -> ResourceDescriptor {
    ResourceDescriptor {
        namespaced: !plural.starts_with("cluster"),
        columns,
        create_on_update: true,
        ..base_descriptor(GROUP, kind, plural, LazySchema::new(schema_of::<T>))
    }
}

fn role_columns() -> Vec<Column> {
    vec![path_column(
        "Created At",
        "string",
        ".metadata.creationTimestamp",
    )]
}

fn binding_columns() -> Vec<Column> {
    let subjects = ["Users", "Groups", "ServiceAccounts"]
        .map(computed)
        .map(wide);
    [computed("Role"), age_column()]
        .into_iter()
        .chain(subjects)
        .collect()
}
