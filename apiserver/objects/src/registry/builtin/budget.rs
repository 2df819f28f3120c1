//! policy/v1 PodDisruptionBudget, which limits concurrent evictions of the selected tasks. The
//! controllers enforce it and write its status.

use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use serde_json::{Value, json};

use super::{age_column, base_descriptor, path_column, schema_of};
use crate::registry::lazy_schema::LazySchema;
use crate::registry::{ResourceDescriptor, Subresources};

/// API group of PodDisruptionBudget.
pub(crate) const GROUP: &str = "policy";

/// Plural of PodDisruptionBudget.
pub(crate) const PLURAL: &str = "poddisruptionbudgets";

pub(super) fn budget() -> ResourceDescriptor {
    let schema = LazySchema::new(schema);
    ResourceDescriptor {
        short_names: vec!["pdb".into()],
        subresources: Subresources {
            status: true,
            ..Subresources::default()
        },
        columns: vec![
            path_column("Min Available", "string", ".spec.minAvailable"),
            path_column("Max Unavailable", "string", ".spec.maxUnavailable"),
            path_column(
                "Allowed Disruptions",
                "integer",
                ".status.disruptionsAllowed",
            ),
            age_column(),
        ],
        generation: true,
        ..base_descriptor(GROUP, "PodDisruptionBudget", PLURAL, schema)
    }
}

/// Returns the upstream schema, plus the rules that Kubernetes validates in code.
fn schema() -> Value {
    let mut schema = schema_of::<PodDisruptionBudget>();
    let Some(spec) = schema.pointer_mut("/properties/spec") else {
        return schema;
    };
    spec["x-kubernetes-validations"] = json!([{
        "rule": "!(has(self.minAvailable) && has(self.maxUnavailable))",
        "message": "minAvailable and maxUnavailable cannot be both set",
    }]);
    for field in ["minAvailable", "maxUnavailable"] {
        let amount = &mut spec["properties"][field];
        amount["pattern"] = "^[0-9]+%$".into();
        amount["minimum"] = 0.into();
    }
    schema
}
