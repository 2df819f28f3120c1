//! Descriptors of the kinds that configure admission: webhooks, policies and their bindings, quotas
//! and limit ranges. The `apiserver` crate validates and enforces them.

use k8s_openapi::api::admissionregistration::v1::{
    MutatingWebhookConfiguration, ValidatingAdmissionPolicy, ValidatingAdmissionPolicyBinding,
    ValidatingWebhookConfiguration,
};
use serde_json::{Value, json};

use super::{age, base, column, count, path, schema_of};
use crate::registry::{ColumnSource, ResourceDescriptor, SpecialKind, Subresources};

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

/// Plural of ResourceQuota.
pub const QUOTAS: &str = "resourcequotas";

/// Plural of LimitRange.
pub const RANGES: &str = "limitranges";

/// Returns the admission kinds in discovery order.
pub(super) fn descriptors() -> Vec<ResourceDescriptor> {
    vec![
        resource_quota(),
        limit_range(),
        webhooks(
            "MutatingWebhookConfiguration",
            MUTATING,
            schema_of::<MutatingWebhookConfiguration>(),
        ),
        webhooks(
            "ValidatingWebhookConfiguration",
            VALIDATING,
            schema_of::<ValidatingWebhookConfiguration>(),
        ),
        policy(),
        binding(),
    ]
}

fn cluster_wide(kind: &str, plural: &str, schema: Value) -> ResourceDescriptor {
    ResourceDescriptor {
        categories: vec!["api-extensions".into()],
        namespaced: false,
        unconditional_update: false,
        generation: true,
        special: SpecialKind::Admission,
        ..base(GROUP, kind, plural, schema)
    }
}

fn webhooks(kind: &str, plural: &str, schema: Value) -> ResourceDescriptor {
    ResourceDescriptor {
        columns: vec![count("Webhooks", ".webhooks"), age()],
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
            count("Validations", ".spec.validations"),
            path("ParamKind", "string", ".spec.paramKind.kind"),
            age(),
        ],
        ..cluster_wide(
            "ValidatingAdmissionPolicy",
            POLICIES,
            schema_of::<ValidatingAdmissionPolicy>(),
        )
    }
}

fn binding() -> ResourceDescriptor {
    ResourceDescriptor {
        columns: vec![
            path("PolicyName", "string", ".spec.policyName"),
            path("ParamRef", "string", ".spec.paramRef.name"),
            age(),
        ],
        ..cluster_wide(
            "ValidatingAdmissionPolicyBinding",
            BINDINGS,
            schema_of::<ValidatingAdmissionPolicyBinding>(),
        )
    }
}

/// Returns the schema of a map from resource names to quantities, which are strings or numbers as
/// in a task's resources.
fn amounts(description: &str) -> Value {
    json!({
        "type": "object", "description": description,
        "additionalProperties": {"x-kubernetes-int-or-string": true},
    })
}

fn resource_quota() -> ResourceDescriptor {
    let words = json!({"type": "array", "items": {"type": "string"}});
    let open = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
    let schema = json!({
        "type": "object",
        "description": "ResourceQuota sets aggregate quota restrictions enforced per namespace",
        "properties": {
            "spec": {
                "type": "object", "description": "Spec defines the desired quota.",
                "properties": {
                    "hard": amounts("hard is the set of desired hard limits for each named resource."),
                    "scopes": words, "scopeSelector": open,
                },
            },
            "status": {
                "type": "object", "description": "Status defines the actual enforced quota and its current usage.",
                "properties": {
                    "hard": amounts("Hard is the set of enforced hard limits for each named resource."),
                    "used": amounts("Used is the current observed total usage of the resource in the namespace."),
                },
            },
        },
    });
    let usage = |name: &str, limits| column(name, "string", ColumnSource::Usage { limits });
    ResourceDescriptor {
        short_names: vec!["quota".into()],
        subresources: Subresources {
            status: true,
            ..Subresources::default()
        },
        columns: vec![usage("Request", false), usage("Limit", true), age()],
        returns_deleted: true,
        special: SpecialKind::Admission,
        ..base("", "ResourceQuota", QUOTAS, schema)
    }
}

fn limit_range() -> ResourceDescriptor {
    let item = json!({
        "type": "object", "required": ["type"],
        "properties": {
            "type": {"type": "string", "description": "Type of resource that this limit applies to."},
            "default": amounts("Default limit for each resource, used if a task sets none."),
            "defaultRequest": amounts("Default request for each resource, used if a task sets none."),
            "max": amounts("Maximum amount of each resource."),
            "min": amounts("Minimum amount of each resource."),
            "maxLimitRequestRatio": amounts("Maximum ratio of limit to request for each resource."),
        },
    });
    let schema = json!({
        "type": "object",
        "description": "LimitRange sets resource usage limits for each kind of resource in a Namespace.",
        "properties": {
            "spec": {
                "type": "object", "required": ["limits"],
                "description": "Spec defines the limits enforced.",
                "properties": {"limits": {"type": "array", "items": item}},
            },
        },
    });
    ResourceDescriptor {
        short_names: vec!["limits".into()],
        columns: vec![path("Created At", "string", ".metadata.creationTimestamp")],
        create_on_update: true,
        special: SpecialKind::Admission,
        ..base("", "LimitRange", RANGES, schema)
    }
}
