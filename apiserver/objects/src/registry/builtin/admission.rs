//! Descriptors of the kinds that configure admission: webhooks, policies and their bindings, quotas
//! and limit ranges. The `apiserver` crate validates and enforces them.

use std::sync::Arc;

use k8s_openapi::api::admissionregistration::v1::{
    MutatingAdmissionPolicy, MutatingAdmissionPolicyBinding, MutatingWebhookConfiguration,
    ValidatingAdmissionPolicy, ValidatingAdmissionPolicyBinding, ValidatingWebhookConfiguration,
};
use serde_json::{Value, json};

use super::{age_column, base_descriptor, column, count_column, path_column, schema_of};
use crate::registry::lazy_schema::LazySchema;
use crate::registry::{ColumnSource, ResourceDescriptor, Subresources};

/// API group of webhook configurations and policies.
pub const GROUP: &str = "admissionregistration.k8s.io";

/// Plural of MutatingWebhookConfiguration.
pub const MUTATING: &str = "mutatingwebhookconfigurations";

/// Plural of ValidatingWebhookConfiguration.
pub const VALIDATING: &str = "validatingwebhookconfigurations";

/// Plural of ValidatingAdmissionPolicy.
pub const POLICIES: &str = "validatingadmissionpolicies";

/// Plural of ValidatingAdmissionPolicyBinding.
pub const BINDINGS: &str = "validatingadmissionpolicybindings";

/// Plural of MutatingAdmissionPolicy.
pub const MUTATING_POLICIES: &str = "mutatingadmissionpolicies";

/// Plural of MutatingAdmissionPolicyBinding.
pub const MUTATING_BINDINGS: &str = "mutatingadmissionpolicybindings";

/// Plural of ResourceQuota.
pub const QUOTAS: &str = "resourcequotas";

/// Plural of LimitRange.
pub const LIMIT_RANGES: &str = "limitranges";

/// If this annotation of a LimitRange is `true`, a container that requests more than a default limit
/// gets its request as its limit. Kubernetes rejects such a container.
pub const RAISE_LIMITS_ANNOTATION: &str = "stoa.dev/raise-default-limits";

/// Returns the admission kinds in discovery order.
pub(super) fn descriptors() -> Vec<ResourceDescriptor> {
    vec![
        resource_quota(),
        limit_range(),
        webhooks(
            "MutatingWebhookConfiguration",
            MUTATING,
            LazySchema::new(schema_of::<MutatingWebhookConfiguration>),
        ),
        webhooks(
            "ValidatingWebhookConfiguration",
            VALIDATING,
            LazySchema::new(schema_of::<ValidatingWebhookConfiguration>),
        ),
        policy(),
        binding(
            "ValidatingAdmissionPolicyBinding",
            BINDINGS,
            LazySchema::new(schema_of::<ValidatingAdmissionPolicyBinding>),
        ),
        mutating_policy(),
        binding(
            "MutatingAdmissionPolicyBinding",
            MUTATING_BINDINGS,
            LazySchema::new(schema_of::<MutatingAdmissionPolicyBinding>),
        ),
    ]
}

fn cluster_wide(kind: &str, plural: &str, schema: Arc<LazySchema>) -> ResourceDescriptor {
    ResourceDescriptor {
        categories: vec!["api-extensions".into()],
        namespaced: false,
        unconditional_update: false,
        generation: true,
        ..base_descriptor(GROUP, kind, plural, schema)
    }
}

fn webhooks(kind: &str, plural: &str, schema: Arc<LazySchema>) -> ResourceDescriptor {
    ResourceDescriptor {
        columns: vec![count_column("Webhooks", ".webhooks"), age_column()],
        ..cluster_wide(kind, plural, schema)
    }
}

fn policy() -> ResourceDescriptor {
    ResourceDescriptor {
        subresources: Subresources {
            status: true,
            ..Subresources::default()
        },
        columns: vec![
            count_column("Validations", ".spec.validations"),
            path_column("ParamKind", "string", ".spec.paramKind.kind"),
            age_column(),
        ],
        ..cluster_wide(
            "ValidatingAdmissionPolicy",
            POLICIES,
            LazySchema::new(schema_of::<ValidatingAdmissionPolicy>),
        )
    }
}

fn mutating_policy() -> ResourceDescriptor {
    ResourceDescriptor {
        columns: vec![
            count_column("Mutations", ".spec.mutations"),
            path_column("ParamKind", "string", ".spec.paramKind.kind"),
            age_column(),
        ],
        ..cluster_wide(
            "MutatingAdmissionPolicy",
            MUTATING_POLICIES,
            LazySchema::new(schema_of::<MutatingAdmissionPolicy>),
        )
    }
}

fn binding(kind: &str, plural: &str, schema: Arc<LazySchema>) -> ResourceDescriptor {
    ResourceDescriptor {
        columns: vec![
            path_column("PolicyName", "string", ".spec.policyName"),
            path_column("ParamRef", "string", ".spec.paramRef.name"),
            age_column(),
        ],
        ..cluster_wide(kind, plural, schema)
    }
}

/// Returns the schema of a map from resource names to quantities, which are strings or numbers as
/// in a task's resources.
fn quantity_map_schema(description: &str) -> Value {
    json!({
        "type": "object", "description": description,
        "additionalProperties": {"x-kubernetes-int-or-string": true},
    })
}

fn resource_quota() -> ResourceDescriptor {
    let words = json!({"type": "array", "items": {"type": "string"}});
    let open = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
    let schema = LazySchema::from_value(&json!({
        "type": "object",
        "description": "ResourceQuota sets aggregate quota restrictions enforced per namespace",
        "properties": {
            "spec": {
                "type": "object", "description": "Spec defines the desired quota.",
                "properties": {
                    "hard": quantity_map_schema("hard is the set of desired hard limits for each named resource."),
                    "scopes": words, "scopeSelector": open,
                },
            },
            "status": {
                "type": "object", "description": "Status defines the actual enforced quota and its current usage.",
                "properties": {
                    "hard": quantity_map_schema("Hard is the set of enforced hard limits for each named resource."),
                    "used": quantity_map_schema("Used is the current observed total usage of the resource in the namespace."),
                },
            },
        },
    }));
    let usage = |name: &str, limits| column(name, "string", ColumnSource::Usage { limits });
    ResourceDescriptor {
        short_names: vec!["quota".into()],
        subresources: Subresources {
            status: true,
            ..Subresources::default()
        },
        columns: vec![usage("Request", false), usage("Limit", true), age_column()],
        returns_deleted: true,
        ..base_descriptor("", "ResourceQuota", QUOTAS, schema)
    }
}

fn limit_range() -> ResourceDescriptor {
    let item = json!({
        "type": "object", "required": ["type"],
        "properties": {
            "type": {"type": "string", "description": "Type of resource that this limit applies to."},
            "default": quantity_map_schema("Default limit for each resource, used if a task sets none."),
            "defaultRequest": quantity_map_schema("Default request for each resource, used if a task sets none."),
            "max": quantity_map_schema("Maximum amount of each resource."),
            "min": quantity_map_schema("Minimum amount of each resource."),
            "maxLimitRequestRatio": quantity_map_schema("Maximum ratio of limit to request for each resource."),
        },
    });
    let schema = LazySchema::from_value(&json!({
        "type": "object",
        "description": "LimitRange sets resource usage limits for each kind of resource in a Namespace.",
        "properties": {
            "spec": {
                "type": "object", "required": ["limits"],
                "description": "Spec defines the limits enforced.",
                "properties": {"limits": {"type": "array", "items": item}},
            },
        },
    }));
    ResourceDescriptor {
        short_names: vec!["limits".into()],
        columns: vec![path_column(
            "Created At",
            "string",
            ".metadata.creationTimestamp",
        )],
        create_on_update: true,
        ..base_descriptor("", "LimitRange", LIMIT_RANGES, schema)
    }
}
