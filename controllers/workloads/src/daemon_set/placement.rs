//! Which nodes a daemon belongs on, and how its Pod is tied to one. Free capacity does not count: a
//! Pod that does not fit waits for its node.

use k8s_openapi::api::core::v1::{
    Node, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, Pod, PodTemplateSpec, Taint,
};
use stoa_manifests::selector::{required_node_terms, tolerates};
use stoa_manifests::workload::selects_node;

use crate::cached_pod::CachedPod;
use crate::pods;

const NAME_FIELD: &str = "metadata.name";

/// What a node means for a daemon.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DaemonFit {
    Runs,
    /// It keeps a Pod that it has, but gets no new one.
    Stays,
    Leaves,
}

pub(super) fn taints(node: &Node) -> &[Taint] {
    let taints = node.spec.as_ref().and_then(|spec| spec.taints.as_deref());
    taints.unwrap_or_default()
}

pub(super) fn fit(template: &PodTemplateSpec, node: &Node) -> DaemonFit {
    let Some(spec) = template
        .spec
        .as_ref()
        .filter(|spec| selects_node(spec, node))
    else {
        return DaemonFit::Leaves;
    };
    let is_repelled = |effect: &str| {
        let mut with_effect = taints(node).iter().filter(|taint| taint.effect == effect);
        with_effect.any(|taint| !tolerates(spec.tolerations.as_deref().unwrap_or_default(), taint))
    };
    match (is_repelled("NoExecute"), is_repelled("NoSchedule")) {
        (true, _) => DaemonFit::Leaves,
        (false, true) => DaemonFit::Stays,
        (false, false) => DaemonFit::Runs,
    }
}

/// Ties a Pod to a node by affinity, so that the allocator still checks capacity and may preempt.
pub(super) fn pinned(mut pod: Pod, node: &str) -> Pod {
    let name = NodeSelectorRequirement {
        key: NAME_FIELD.to_owned(),
        operator: "In".to_owned(),
        values: Some(vec![node.to_owned()]),
    };
    let term = NodeSelectorTerm {
        match_expressions: None,
        match_fields: Some(vec![name]),
    };
    let affinity = pod
        .spec
        .get_or_insert_default()
        .affinity
        .get_or_insert_default();
    affinity
        .node_affinity
        .get_or_insert_default()
        .required_during_scheduling_ignored_during_execution = Some(NodeSelector {
        node_selector_terms: vec![term],
    });
    pod
}

/// Returns the node that a Pod is bound or pinned to.
pub(super) fn target_node(pod: &CachedPod) -> Option<&str> {
    pods::node_name(pod).or_else(|| {
        let terms = required_node_terms(pod.spec.as_ref()?.affinity.as_ref()?)?;
        let mut fields = terms.iter().flat_map(|term| &term.match_fields).flatten();
        let name = fields.find(|field| field.key == NAME_FIELD && field.operator == "In")?;
        Some(name.values.as_ref()?.first()?)
    })
}
