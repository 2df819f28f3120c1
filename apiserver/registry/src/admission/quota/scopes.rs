//! The scopes of a quota, which restrict it to some Pods. A Task that is neither a Pod's nor a pilot counts
//! as a Pod without a deadline and without a priority class.

use k8s_openapi::api::core::v1::ScopedResourceSelectorRequirement;
use stoa_manifests::selector::LabelOperator;

use super::{QuotaSpecFields, TaskQuotaUsage};

/// The only scope that has values.
pub(crate) const PRIORITY_CLASS: &str = "PriorityClass";

/// The scope of Pods that request neither CPU nor memory.
pub(crate) const BEST_EFFORT: &str = "BestEffort";

/// The names of all scopes.
pub(crate) const SCOPE_NAMES: [&str; 6] = [
    BEST_EFFORT,
    "CrossNamespacePodAffinity",
    "NotBestEffort",
    "NotTerminating",
    PRIORITY_CLASS,
    "Terminating",
];

/// The requirements of `spec.scopes` and `spec.scopeSelector` together.
#[derive(Debug)]
pub(crate) struct QuotaScopes(pub(crate) Vec<ScopedResourceSelectorRequirement>);

impl QuotaScopes {
    /// Reads the scopes of a quota.
    #[must_use]
    pub(crate) fn of(spec: &QuotaSpecFields) -> Self {
        let exists = |scope_name| ScopedResourceSelectorRequirement {
            scope_name,
            operator: "Exists".to_owned(),
            values: None,
        };
        let selected = spec.scope_selector.match_expressions.clone();
        let named = spec.scopes.iter().cloned().map(exists);
        Self(named.chain(selected.into_iter().flatten()).collect())
    }

    /// Returns true if the task meets every requirement.
    pub(super) fn cover(&self, task: &TaskQuotaUsage) -> bool {
        self.0.iter().all(|one| {
            let class = task.priority_class.as_deref();
            let values = one.values.as_deref().unwrap_or_default();
            match (&*one.scope_name, &*one.operator) {
                ("Terminating", _) => task.has_deadline,
                ("NotTerminating", _) => !task.has_deadline,
                (BEST_EFFORT, _) => task.is_best_effort(),
                ("NotBestEffort", _) => !task.is_best_effort(),
                (PRIORITY_CLASS, operator) => {
                    LabelOperator::parse(operator).is_some_and(|it| it.matches(values, class))
                }
                _ => task.has_cross_namespace_affinity,
            }
        })
    }
}
