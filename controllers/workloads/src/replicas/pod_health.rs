//! The condition `PodsHealthy`. The counts in a status cannot show a crash loop while its containers
//! are up, or why a Pod is not ready.

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use stoa_health::{Health, PODS_HEALTHY};
use stoa_manifests::codec;
use stoa_manifests::condition::{self, Condition};

use crate::cached_pod::CachedPod;
use crate::plan::WritePlan;
use crate::pods;

/// Sets or removes the condition, and requeues the plan's key for when time alone changes it.
pub(crate) fn report_pod_health<C: Serialize + DeserializeOwned>(
    plan: &mut WritePlan,
    conditions: &mut Option<Vec<C>>,
    all: &[&CachedPod],
    now: Timestamp,
) {
    let active = all.iter().filter(|pod| pods::is_active(pod));
    let worst = active
        .map(|pod| stoa_health::of_pod_status(&pod.metadata, pod.status.as_ref(), now))
        .reduce(Health::or_worse);
    if let Some(at) = worst.as_ref().and_then(|health| health.until) {
        plan.requeue(at);
    }
    let problem = worst.filter(Health::is_problem);
    set_condition(
        conditions,
        PODS_HEALTHY,
        problem.map(|health| unhealthy(health, now)),
    );
}

/// Sets or removes the condition of this type.
pub(crate) fn set_condition<C: Serialize + DeserializeOwned>(
    conditions: &mut Option<Vec<C>>,
    kind: &str,
    wanted: Option<Condition>,
) {
    // The conditions of ReplicaSets, StatefulSets and DaemonSets have the same JSON.
    let mut own: Vec<Condition> = codec::from_value(&json!(conditions)).unwrap_or_default();
    let is_changed = match wanted {
        Some(wanted) => condition::set(&mut own, wanted),
        None => own.extract_if(.., |one| one.kind == kind).count() > 0,
    };
    if is_changed {
        *conditions = if own.is_empty() {
            None
        } else {
            codec::from_value(&json!(own)).ok()
        };
    }
}

fn unhealthy(health: Health, now: Timestamp) -> Condition {
    Condition {
        kind: PODS_HEALTHY.to_owned(),
        status: "False".to_owned(),
        reason: Some(health.reason),
        message: Some("At least one Pod is not healthy.".to_owned()),
        last_transition_time: Some(Time(now)),
    }
}

/// Returns the reason of a problem that a write has caused. The requeue finds those that time causes.
pub(super) fn written_problem(pod: &CachedPod) -> String {
    stoa_health::of_pod_status(&pod.metadata, pod.status.as_ref(), Timestamp::MIN).reason
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::apps::v1::ReplicaSetCondition;

    use super::*;

    #[test]
    fn the_condition_outlasts_a_restart_and_is_then_removed() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let container = json!({
            "restartCount": 2, "state": {"running": {"startedAt": at(10)}},
            "lastState": {"terminated": {"exitCode": 1, "finishedAt": at(0)}},
        });
        let ready = json!({"type": "Ready", "status": "True"});
        let pod = json!({"status": {"conditions": [ready], "containerStatuses": [container]}});
        let pod = CachedPod::decode(&pod.to_string(), &mut Default::default()).unwrap();
        let mut plan = WritePlan::default();
        let mut conditions = None::<Vec<ReplicaSetCondition>>;
        report_pod_health(&mut plan, &mut conditions, &[&pod], at(11));
        let first = conditions.clone().unwrap();
        assert_eq!(first[0].reason.as_deref(), Some("CrashLoopBackOff"));
        assert_eq!(plan.requeue_at, Some(at(70)));
        report_pod_health(&mut plan, &mut conditions, &[&pod], at(69));
        assert_eq!(conditions, Some(first));
        report_pod_health(&mut plan, &mut conditions, &[&pod], at(70));
        assert_eq!(conditions, None);
    }
}
