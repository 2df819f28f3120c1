//! Applies selectors and tolerations to cached tasks and agents.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    NodeSelectorTerm, PodAffinityTerm, Taint, TopologySpreadConstraint,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use stoa_manifests::feasibility::tolerates_cordon;
use stoa_manifests::selector::{self, tolerates};

use crate::model::{CachedAgent, CachedTask, ObjectName, PlacementRules, TaskShape};

/// Labels of a task.
pub(crate) type TaskLabels = BTreeMap<String, String>;

/// The labels of every namespace, by name.
pub(crate) type NamespaceLabels = BTreeMap<ObjectName, TaskLabels>;

/// Whether the selector matches these labels. `None` matches nothing, and an empty selector matches
/// everything.
#[must_use]
pub(crate) fn matches_labels(selector: Option<&LabelSelector>, labels: &TaskLabels) -> bool {
    selector.is_some_and(|selector| selector::matches_labels(selector, labels))
}

/// Returns the agent's topology domain for the key, such as its rack or zone.
#[must_use]
pub(crate) fn domain<'a>(agent: &'a CachedAgent, key: &str) -> Option<&'a str> {
    selector::node_label(&agent.name, &agent.attributes, key)
}

/// Whether the node selector term matches the agent. An empty term matches nothing.
#[must_use]
pub(crate) fn matches_agent(term: &NodeSelectorTerm, agent: &CachedAgent) -> bool {
    selector::matches_node(term, &agent.name, &agent.attributes)
}

/// Returns the required node affinity terms; an agent must match at least one. `None` means that
/// any agent is allowed.
#[must_use]
pub(crate) fn required_node_terms(rules: &PlacementRules) -> Option<&[NodeSelectorTerm]> {
    selector::required_node_terms(rules.affinity.as_ref()?)
}

/// Whether the shape's constraints and node affinity allow the agent.
#[must_use]
pub(crate) fn shape_allows(shape: &TaskShape, agent: &CachedAgent) -> bool {
    let constraints = shape.constraints.iter();
    let mut broken = constraints
        .filter(|constraint| !constraint.is_satisfied_by(&agent.name, &agent.attributes));
    let terms = shape.rules.as_deref().and_then(required_node_terms);
    broken.next().is_none()
        && terms.is_none_or(|terms| terms.iter().any(|term| matches_agent(term, agent)))
}

/// Whether the task selects its agent by name, as a DaemonSet's Pod does.
fn is_daemon(shape: &TaskShape) -> bool {
    let terms = shape.rules.as_deref().and_then(required_node_terms);
    terms.is_some_and(|all| all.iter().all(|term| term.match_fields.is_some()))
}

/// Whether the task is a daemon that tolerates a cordon.
#[must_use]
pub(crate) fn stays_during_drain(shape: &TaskShape) -> bool {
    tolerates_cordon(shape.tolerations()) && is_daemon(shape)
}

/// Whether the task is a critical daemon, which may use the reservations of every pool.
#[must_use]
pub(crate) fn is_critical_daemon(shape: &TaskShape) -> bool {
    shape.is_critical() && is_daemon(shape)
}

/// Selects the agents that a spread constraint counts: its `nodeAffinityPolicy` and
/// `nodeTaintsPolicy`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SpreadPolicies {
    honors_affinity: bool,
    honors_taints: bool,
}

impl SpreadPolicies {
    /// Reads the policies, with the defaults of Kubernetes.
    #[must_use]
    pub(crate) fn new(spread: &TopologySpreadConstraint) -> Self {
        Self {
            honors_affinity: spread.node_affinity_policy.as_deref() != Some("Ignore"),
            honors_taints: spread.node_taints_policy.as_deref() == Some("Honor"),
        }
    }

    /// Whether every agent counts for this shape.
    #[must_use]
    pub(crate) fn includes_all(self, shape: &TaskShape) -> bool {
        let terms = shape.rules.as_deref().and_then(required_node_terms);
        let is_constrained = !shape.constraints.is_empty() || terms.is_some();
        !(self.honors_taints || self.honors_affinity && is_constrained)
    }

    /// Whether the agent and its tasks count for this shape.
    #[must_use]
    pub(crate) fn includes(self, shape: &TaskShape, agent: &CachedAgent) -> bool {
        let tolerations = shape.tolerations();
        let admits =
            |taint: &Taint| taint.effect == "PreferNoSchedule" || tolerates(tolerations, taint);
        (!self.honors_affinity || shape_allows(shape, agent))
            && (!self.honors_taints || agent.taints.iter().all(admits))
    }
}

/// Selects the tasks that an affinity term or spread constraint applies to.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct TaskSelector {
    /// The namespaces to match in.
    namespaces: Vec<String>,
    /// Selects more namespaces to match in.
    namespace_selector: Option<LabelSelector>,
    selector: Option<LabelSelector>,
    /// Label values that must match (`matchLabelKeys`).
    match_labels: Vec<(String, String)>,
    /// Label values that must not match (`mismatchLabelKeys`). As with `NotIn`, a task without the
    /// label is selected.
    mismatch_labels: Vec<(String, String)>,
}

impl TaskSelector {
    /// Builds the selector for an affinity term of a task with this namespace and labels. A term
    /// without `namespaces` and `namespaceSelector` matches in the task's own namespace.
    #[must_use]
    pub(crate) fn from_term(
        term: &PodAffinityTerm,
        namespace: &ObjectName,
        labels: &TaskLabels,
    ) -> Self {
        let mut namespaces = term.namespaces.clone().unwrap_or_default();
        if namespaces.is_empty() && term.namespace_selector.is_none() {
            namespaces.push(namespace.to_string());
        }
        Self {
            namespaces,
            namespace_selector: term.namespace_selector.clone(),
            selector: term.label_selector.clone(),
            match_labels: labels_for_keys(term.match_label_keys.as_deref(), labels),
            mismatch_labels: labels_for_keys(term.mismatch_label_keys.as_deref(), labels),
        }
    }

    /// Builds the selector for a spread constraint of a task with this namespace and labels.
    #[must_use]
    pub(crate) fn from_spread(
        spread: &TopologySpreadConstraint,
        namespace: &ObjectName,
        labels: &TaskLabels,
    ) -> Self {
        Self {
            namespaces: vec![namespace.to_string()],
            namespace_selector: None,
            selector: spread.label_selector.clone(),
            match_labels: labels_for_keys(spread.match_label_keys.as_deref(), labels),
            mismatch_labels: Vec::new(),
        }
    }

    /// Whether a task with this namespace and labels is selected.
    #[must_use]
    pub(crate) fn matches(
        &self,
        all: &NamespaceLabels,
        namespace: &str,
        labels: &TaskLabels,
    ) -> bool {
        let is_selected = |selector: &LabelSelector| {
            let unlabelled = TaskLabels::new();
            matches_labels(Some(selector), all.get(namespace).unwrap_or(&unlabelled))
        };
        let in_namespace = self.namespaces.iter().any(|name| name == namespace)
            || self.namespace_selector.as_ref().is_some_and(is_selected);
        let has = |(key, value): &(String, String)| labels.get(key) == Some(value);
        in_namespace
            && matches_labels(self.selector.as_ref(), labels)
            && self.match_labels.iter().all(has)
            && !self.mismatch_labels.iter().any(has)
    }
}

/// Returns the task's own labels for these keys.
fn labels_for_keys(keys: Option<&[String]>, labels: &TaskLabels) -> Vec<(String, String)> {
    let keys = keys.into_iter().flatten();
    let labels = keys.filter_map(|key| labels.get_key_value(key));
    labels.map(|(k, v)| (k.clone(), v.clone())).collect()
}

/// Whether a required anti-affinity of `task` selects `other`, a task of the same namespace. Terms
/// that name namespaces or label keys are not considered.
#[must_use]
pub(crate) fn repels(task: &CachedTask, other: &CachedTask) -> bool {
    let affinity = task
        .shape
        .rules
        .as_ref()
        .and_then(|rules| rules.affinity.as_ref());
    let anti_affinity = affinity.and_then(|affinity| affinity.pod_anti_affinity.as_ref());
    let terms = anti_affinity.and_then(|anti_affinity| {
        let terms = &anti_affinity.required_during_scheduling_ignored_during_execution;
        terms.as_deref()
    });
    terms.into_iter().flatten().any(|term| {
        let is_plain = term.namespaces.is_none()
            && term.match_label_keys.is_none()
            && term.mismatch_label_keys.is_none();
        is_plain && matches_labels(term.label_selector.as_ref(), &other.labels)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    fn labels(value: Value) -> TaskLabels {
        from_value(value).unwrap()
    }

    #[test]
    fn selectors_match_as_in_kubernetes() {
        let db = labels(json!({"app": "db", "tier": "1"}));
        for (selector, expected) in [
            (json!({}), true),
            (json!({"matchLabels": {"app": "db"}}), true),
            (json!({"matchLabels": {"app": "web"}}), false),
            (
                json!({"matchExpressions": [{"key": "app", "operator": "In", "values": ["db"]}]}),
                true,
            ),
            (
                json!({"matchExpressions": [{"key": "zone", "operator": "NotIn", "values": ["z"]}]}),
                true,
            ),
            (
                json!({"matchExpressions": [{"key": "zone", "operator": "Exists"}]}),
                false,
            ),
            (
                json!({"matchExpressions": [{"key": "app", "operator": "DoesNotExist"}]}),
                false,
            ),
        ] {
            let reported = selector.to_string();
            let selector: LabelSelector = from_value(selector).unwrap();
            assert_eq!(matches_labels(Some(&selector), &db), expected, "{reported}");
        }
        assert!(!matches_labels(None, &db));
    }

    #[test]
    fn match_and_mismatch_label_keys_use_the_tasks_own_values() {
        let own = labels(json!({"app": "db", "tenant": "a"}));
        for (keys, same, other, none) in [
            ("matchLabelKeys", true, false, false),
            ("mismatchLabelKeys", false, true, true),
        ] {
            let term = json!({"topologyKey": "agent", "labelSelector": {}, keys: ["tenant"]});
            let term: PodAffinityTerm = from_value(term).unwrap();
            let whom = TaskSelector::from_term(&term, &"n".into(), &own);
            for (tenant, expected) in [
                (json!({"tenant": "a"}), same),
                (json!({"tenant": "b"}), other),
                (json!({}), none),
            ] {
                let reported = format!("{keys} {tenant}");
                let found = whom.matches(&NamespaceLabels::new(), "n", &labels(tenant));
                assert_eq!(found, expected, "{reported}");
            }
        }
    }
}
