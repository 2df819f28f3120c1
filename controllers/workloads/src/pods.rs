//! What every controller needs to know about a Pod, and how it makes one.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::PodCondition;
pub(crate) use stoa_manifests::workload::pod_from_template as from_template;

use crate::cached_pod::CachedPod;
use crate::object::ApiObject;

/// Returns the Pod's phase.
pub(crate) fn phase(pod: &CachedPod) -> &str {
    let phase = pod
        .status
        .as_ref()
        .and_then(|status| status.phase.as_deref());
    phase.unwrap_or("Pending")
}

/// Whether the Pod has succeeded or failed.
pub(crate) fn is_finished(pod: &CachedPod) -> bool {
    matches!(phase(pod), "Succeeded" | "Failed")
}

/// Whether the Pod has not finished and is not being deleted.
pub(crate) fn is_active(pod: &CachedPod) -> bool {
    !is_finished(pod) && !pod.is_terminating()
}

/// Whether the Pod has yet to start, and is not being deleted.
pub(crate) fn is_pending(pod: &CachedPod) -> bool {
    phase(pod) == "Pending" && !pod.is_terminating()
}

/// Returns the Pod's condition of this type.
pub(crate) fn condition<'a>(pod: &'a CachedPod, type_: &str) -> Option<&'a PodCondition> {
    let mut conditions = pod.status.as_ref()?.conditions.iter().flatten();
    conditions.find(|condition| condition.type_ == type_)
}

/// Returns when the Pod became ready, if it is ready.
pub(crate) fn ready_since(pod: &CachedPod) -> Option<Timestamp> {
    let ready = condition(pod, "Ready").filter(|ready| ready.status == "True")?;
    let since = ready.last_transition_time.as_ref();
    Some(since.map_or(Timestamp::UNIX_EPOCH, |time| time.0))
}

/// Returns the name of the Pod's node.
pub(crate) fn node_name(pod: &CachedPod) -> Option<&str> {
    pod.node_name.as_deref()
}
