//! `NodePodsController`: ends the Pods that their node cannot run, or no longer runs.
//!
//! | node | its Pods |
//! |---|---|
//! | deleted for 40 s | fail and are removed, unless they had completed on a host of a group that still exists, which keeps their logs |
//! | not ready, with the taint `out-of-service` | are deleted when their toleration ends, and removed |
//! | has the host port that a Pod with `nodeName` needs in use | that Pod fails |
//! | has a new address | show it as `hostIP`, and as `podIP` on the host's network |
//!
//! The controllers beside the allocator evict for all other taints, also on an unreachable node.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{ContainerPort, Node, PodCondition, Taint};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde_json::json;
use stoa_manifests::selector::{tolerates, toleration_seconds};

use crate::cache::{ObjectChange, WorkloadCache};
use crate::cached_pod::CachedPod;
use crate::controller::{BATCH_MAX, SyncContext, SyncLane, WorkloadController};
use crate::object::{ApiObject, ObjectKey};
use crate::plan::WritePlan;
use crate::pods;

/// How long a node must be missing. Its agent may be about to register.
const QUARANTINE: SignedDuration = SignedDuration::from_secs(40);

/// Reconciles the Pods of the node with the key's name.
#[derive(Debug, Default)]
pub(crate) struct NodePodsController {
    pods_by_node: BTreeMap<String, BTreeSet<ObjectKey>>,
    /// Since when each node is missing. `None` if it has just been deleted.
    deleted_at: BTreeMap<String, Option<Timestamp>>,
}

impl WorkloadController for NodePodsController {
    fn name(&self) -> &'static str {
        "taint-eviction-controller"
    }

    fn lane(&self) -> SyncLane {
        SyncLane::Exempt
    }

    fn observe(
        &mut self,
        change: &ObjectChange,
        cache: &WorkloadCache,
        queue: &mut Vec<ObjectKey>,
    ) {
        if let ObjectChange::Node(node) = change {
            if node.new.is_none() {
                self.deleted_at
                    .insert(node.latest().name().to_owned(), None);
            }
            queue.push(node.latest().key());
        } else if let ObjectChange::AgentGroup(group) = change
            && group.new.is_none()
        {
            let nodes = self
                .pods_by_node
                .keys()
                .filter(|node| group_of(node) == Some(group.latest().key()));
            queue.extend(nodes.map(|node| ObjectKey::new("", node)));
        } else if let ObjectChange::Pod(pod) = change
            && let Some(name) = pods::node_name(pod.latest())
        {
            let on_node = self.pods_by_node.entry(name.to_owned()).or_default();
            if pod.new.is_some() {
                on_node.insert(pod.latest().key());
            } else if on_node.remove(&pod.latest().key()) && on_node.is_empty() {
                self.pods_by_node.remove(name);
            }
            let key = ObjectKey::new("", name);
            // The old version counts too, so that one batch of new addresses queues the next.
            let is_settled = |node: &Node| {
                let mut versions = pod.old.iter().chain(&pod.new);
                is_ready(node) && versions.all(|it| new_host_ip(node, it).is_none())
            };
            if !cache.nodes.object(&key).is_some_and(is_settled) || awaits_ports(pod.latest()) {
                queue.push(key);
            }
        }
    }

    fn reconcile(&mut self, key: &ObjectKey, context: &SyncContext<'_>) -> WritePlan {
        let cache = context.cache;
        let now = context.now;
        let mut plan = WritePlan::default();
        let keys = self.pods_by_node.get(&*key.name).into_iter().flatten();
        let mut on_node: Vec<&CachedPod> = keys.filter_map(|key| cache.pods.object(key)).collect();
        if cache.nodes.object(key).is_none()
            && group_of(&key.name).is_some_and(|group| cache.agent_groups.object(&group).is_some())
        {
            on_node.retain(|pod| !has_completed(pod));
        }
        let deleted_at = self
            .deleted_at
            .remove(&*key.name)
            .map(|at| at.unwrap_or(now));
        match cache.nodes.object(key) {
            None if on_node.is_empty() => {}
            None => {
                // Counting from now would start the quarantine again with every leader.
                let changed = on_node.iter().filter_map(|pod| last_change(pod)).max();
                let since = deleted_at.or(changed).unwrap_or(now).min(now);
                self.deleted_at.insert(key.name.to_string(), Some(since));
                match context.recovery.deadline(since, QUARANTINE) {
                    Some(at) if now < at => plan.requeue(at),
                    Some(_) => remove(&mut plan, &on_node, "node no longer exists", now),
                    None => {}
                }
            }
            Some(node) if is_ready(node) => {
                reject_port_conflicts(&mut plan, &on_node);
                if plan.is_empty() {
                    update_host_ips(&mut plan, node, &on_node);
                }
            }
            Some(node)
                if taints(node)
                    .any(|taint| taint.key == stoa_manifests::kinds::OUT_OF_SERVICE_TAINT) =>
            {
                evict(&mut plan, node, &on_node, now);
                let terminating: Vec<_> = on_node
                    .into_iter()
                    .filter(|it| it.is_terminating())
                    .collect();
                remove(&mut plan, &terminating, "node is out of service", now);
            }
            Some(_) => {}
        }
        plan
    }
}

/// Returns the group that would have given a host this name. Nothing else is left of a stopped host.
fn group_of(node: &str) -> Option<ObjectKey> {
    Some(ObjectKey::new("", node.rsplit_once('-')?.0))
}

/// Whether the Pod was meant to end, has done so by itself, and is not being deleted.
fn has_completed(pod: &CachedPod) -> bool {
    let policy = pod
        .spec
        .as_ref()
        .and_then(|it| it.restart_policy.as_deref());
    matches!(policy, Some("Never" | "OnFailure"))
        && pods::is_finished(pod)
        && !pod.is_terminating()
        && pods::condition(pod, "DisruptionTarget").is_none()
}

fn last_change(pod: &CachedPod) -> Option<Timestamp> {
    let ready = pods::condition(pod, "Ready").and_then(|it| it.last_transition_time.as_ref());
    ready
        .or(pod.metadata.creation_timestamp.as_ref())
        .map(|time| time.0)
}

/// Returns the node's address, if an unfinished Pod shows another.
fn new_host_ip<'a>(node: &'a Node, pod: &CachedPod) -> Option<&'a str> {
    let shown = pod.status.as_ref()?.host_ip.as_ref()?;
    let mut addresses = node.status.as_ref()?.addresses.iter().flatten();
    let current = &addresses.find(|it| it.type_ == "InternalIP")?.address;
    (current != shown && !pods::is_finished(pod)).then_some(current.as_str())
}

fn update_host_ips(plan: &mut WritePlan, node: &Node, on_node: &[&CachedPod]) {
    let stale = on_node
        .iter()
        .filter_map(|pod| Some((*pod, new_host_ip(node, pod)?)));
    for (pod, ip) in stale.take(BATCH_MAX) {
        let mut status = json!({ "hostIP": ip, "hostIPs": [{ "ip": ip }] });
        if pod
            .status
            .as_ref()
            .is_some_and(|it| it.pod_ip == it.host_ip)
        {
            status["podIP"] = ip.into();
            status["podIPs"] = json!([{ "ip": ip }]);
        }
        plan.patch_status(pod, &status);
    }
}

fn is_ready(node: &Node) -> bool {
    let mut conditions = node
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
}

fn taints(node: &Node) -> impl Iterator<Item = &Taint> {
    node.spec
        .iter()
        .flat_map(|spec| spec.taints.iter().flatten())
}

/// Returns when a Pod stops tolerating a `NoExecute` taint, or `None` if it never does.
fn tolerated_until(pod: &CachedPod, taint: &Taint, now: Timestamp) -> Option<Timestamp> {
    let all = pod
        .spec
        .as_ref()?
        .tolerations
        .as_deref()
        .unwrap_or_default();
    if !tolerates(all, taint) {
        return Some(now);
    }
    let seconds = i64::try_from(toleration_seconds(all, taint)?).ok()?;
    let since = taint.time_added.as_ref().map_or(now, |time| time.0);
    since.checked_add(SignedDuration::from_secs(seconds)).ok()
}

fn evict(plan: &mut WritePlan, node: &Node, on_node: &[&CachedPod], now: Timestamp) {
    for pod in on_node.iter().filter(|pod| pods::is_active(pod)) {
        let evicting = taints(node).filter(|taint| taint.effect == "NoExecute");
        match evicting
            .filter_map(|taint| tolerated_until(pod, taint, now))
            .min()
        {
            Some(until) if until > now => plan.requeue(until),
            Some(_) if plan.operations.len() < BATCH_MAX => {
                let message = "Taint manager: deleting due to NoExecute taint";
                let conditions = disrupted(pod, "DeletionByTaintManager", message, now);
                plan.patch_status(*pod, &json!({ "conditions": conditions }));
                plan.delete(*pod);
                let text = format!(
                    "Marking for deletion Pod {}/{}",
                    pod.namespace(),
                    pod.name()
                );
                plan.event(*pod, "TaintManagerEviction", text);
            }
            Some(_) | None => {}
        }
    }
}

/// Removes Pods without waiting for their agent.
fn remove(plan: &mut WritePlan, doomed: &[&CachedPod], why: &str, now: Timestamp) {
    // A Pod with a grace period of 0 waits only for its finalizers.
    let doomed = doomed
        .iter()
        .filter(|pod| pod.metadata.deletion_grace_period_seconds != Some(0));
    for pod in doomed.take(BATCH_MAX) {
        if !pods::is_finished(pod) {
            let conditions = disrupted(pod, "DeletionByPodGC", &format!("PodGC: {why}"), now);
            plan.patch_status(
                *pod,
                &json!({ "phase": "Failed", "conditions": conditions }),
            );
        }
        plan.delete_with(*pod, json!({ "gracePeriodSeconds": 0 }));
    }
}

/// Returns the Pod's conditions with `DisruptionTarget`.
fn disrupted(pod: &CachedPod, reason: &str, message: &str, now: Timestamp) -> Vec<PodCondition> {
    let stored = pod
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    let others = stored.filter(|condition| condition.type_ != "DisruptionTarget");
    let added = PodCondition {
        type_: "DisruptionTarget".to_owned(),
        status: "True".to_owned(),
        reason: Some(reason.to_owned()),
        message: Some(message.to_owned()),
        last_transition_time: Some(Time(now)),
        ..PodCondition::default()
    };
    others.cloned().chain([added]).collect()
}

fn host_ports(pod: &CachedPod) -> impl Iterator<Item = &ContainerPort> {
    let containers = pod.spec.iter().flat_map(|spec| &spec.containers);
    let ports = containers.flat_map(|container| container.ports.iter().flatten());
    ports.filter(|port| port.host_port.is_some_and(|number| number > 0))
}

fn is_placed(pod: &CachedPod) -> bool {
    pods::condition(pod, "PodScheduled").is_some_and(|it| it.status == "True")
}

/// Whether a Pod names its node and host ports, and has not been placed.
fn awaits_ports(pod: &CachedPod) -> bool {
    pods::is_active(pod) && !is_placed(pod) && host_ports(pod).next().is_some()
}

/// Fails a Pod whose host port another Pod has, as a kubelet does, so that its owner replaces it.
fn reject_port_conflicts(plan: &mut WritePlan, on_node: &[&CachedPod]) {
    let running = on_node
        .iter()
        .filter(|pod| pods::is_active(pod) && is_placed(pod));
    let identity =
        |port: &ContainerPort| (port.host_port, port.protocol.clone(), port.host_ip.clone());
    let taken: BTreeSet<_> = running
        .flat_map(|pod| host_ports(pod))
        .map(identity)
        .collect();
    // A ReplicaSet replaces a failed Pod at once, which would never end.
    let is_replaced = |pod: &CachedPod| {
        pod.controller()
            .is_some_and(|it| it.kind.starts_with("Replica"))
    };
    let waiting = on_node
        .iter()
        .filter(|pod| awaits_ports(pod) && !is_replaced(pod));
    for pod in waiting.take(BATCH_MAX) {
        if host_ports(pod).any(|port| taken.contains(&identity(port))) {
            let message =
                "Pod was rejected: another Pod on its node uses a host port that it needs";
            let status = json!({ "phase": "Failed", "reason": "NodePorts", "message": message });
            plan.patch_status(*pod, &status);
            plan.warn(*pod, "NodePorts", message.to_owned());
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::fixture::ControllerFixture;

    type Fixture = ControllerFixture<NodePodsController>;

    fn put_node(fixture: &mut Fixture, name: &str, ready: &str, taint: &str) {
        let taint = json!({ "key": taint, "effect": "NoExecute", "timeAdded": fixture.now });
        let status = json!({ "conditions": [{ "type": "Ready", "status": ready }] });
        let node = json!({ "metadata": { "name": name }, "spec": { "taints": [taint] }, "status": status });
        fixture.put("nodes", node);
    }

    fn pod(name: &str, scheduled: &str) -> Value {
        json!({
            "metadata": { "name": name },
            "spec": {
                "nodeName": "n1",
                "containers": [{ "name": "c", "ports": [{ "containerPort": 80, "hostPort": 80 }] }],
                "tolerations": [{ "key": "down", "operator": "Exists", "tolerationSeconds": 300 }],
            },
            "status": { "conditions": [{ "type": "PodScheduled", "status": scheduled }] },
        })
    }

    fn after(fixture: &mut Fixture, seconds: i64) -> Vec<Value> {
        fixture.now += SignedDuration::from_secs(seconds);
        let plan = fixture.reconcile_key(&ObjectKey::new("", "n1"));
        plan.operations.into_iter().map(|it| it.body).collect()
    }

    #[test]
    fn pods_follow_the_address_of_their_node() {
        let mut fixture = Fixture::new(NodePodsController::default());
        let status = json!({
            "conditions": [{ "type": "Ready", "status": "True" }],
            "addresses": [{ "type": "InternalIP", "address": "10.0.0.2" }],
        });
        fixture.put(
            "nodes",
            json!({ "metadata": { "name": "n1" }, "status": status }),
        );
        for (name, host, own) in [
            ("a", "10.0.0.1", "10.0.0.1"),
            ("b", "10.0.0.1", "10.192.0.2"),
            ("c", "10.0.0.2", "10.0.0.2"),
        ] {
            let mut pod = pod(name, "True");
            pod["status"]["hostIP"] = host.into();
            pod["status"]["podIP"] = own.into();
            fixture.put("pods", pod);
        }
        let writes = after(&mut fixture, 0);
        let ips = |it: &Value| json!([it["status"]["hostIP"], it["status"]["podIP"]]);
        let expected = json!([["10.0.0.2", "10.0.0.2"], ["10.0.0.2", null]]);
        assert_eq!(writes.iter().map(ips).collect::<Value>(), expected);
    }

    #[test]
    fn a_node_that_is_out_of_service_loses_its_pods_despite_a_hold() {
        let mut fixture = Fixture::new(NodePodsController::default());
        fixture.set_partition(None);
        put_node(
            &mut fixture,
            "n1",
            "Unknown",
            stoa_manifests::kinds::OUT_OF_SERVICE_TAINT,
        );
        fixture.put("pods", pod("a", "True"));
        let writes = after(&mut fixture, 0);
        assert_eq!(
            writes[0]["status"]["conditions"][1]["reason"],
            "DeletionByTaintManager"
        );
        assert_eq!(writes[1]["gracePeriodSeconds"], Value::Null);
    }

    #[test]
    fn a_completed_pod_outlasts_only_the_host_of_a_group() {
        for (node, stays) in [("g-0123456", true), ("h-0123456", false)] {
            let mut fixture = Fixture::new(NodePodsController::default());
            let spec = json!({"max": 1, "template": {"resources": {}}});
            fixture.put(
                "agentgroups",
                json!({"metadata": {"namespace": "", "name": "g"}, "spec": spec}),
            );
            let mut completed = pod("a", "True");
            completed["spec"]["nodeName"] = node.into();
            completed["spec"]["restartPolicy"] = "Never".into();
            completed["status"]["phase"] = "Succeeded".into();
            fixture.put("pods", completed);
            let key = ObjectKey::new("", node);
            fixture.reconcile_key(&key);
            fixture.now += QUARANTINE;
            assert_eq!(
                fixture.reconcile_key(&key).operations.is_empty(),
                stays,
                "{node}"
            );
        }
    }

    #[test]
    fn a_hold_pauses_the_quarantine() {
        let mut fixture = Fixture::new(NodePodsController::default());
        fixture.put("pods", pod("a", "True"));
        assert!(after(&mut fixture, 0).is_empty() && after(&mut fixture, 30).is_empty());
        fixture.set_partition(None);
        assert!(after(&mut fixture, 600).is_empty());
        fixture.set_partition(Some(600));
        assert!(after(&mut fixture, 9).is_empty());
        assert_eq!(after(&mut fixture, 1).len(), 2);
    }

    #[test]
    fn pods_of_a_missing_node_are_removed_after_the_quarantine() {
        let mut fixture = Fixture::new(NodePodsController::default());
        fixture.put("pods", pod("a", "True"));
        assert!(fixture.queued.contains("n1"));
        assert!(after(&mut fixture, 0).is_empty() && after(&mut fixture, 39).is_empty());
        let writes = after(&mut fixture, 1);
        assert_eq!(writes[0]["status"]["phase"], "Failed");
        assert_eq!(writes[1]["gracePeriodSeconds"], 0);
    }

    #[test]
    fn a_pod_that_names_its_node_fails_if_its_host_port_is_taken() {
        let mut fixture = Fixture::new(NodePodsController::default());
        put_node(&mut fixture, "n1", "True", "other");
        fixture.put("pods", pod("b", "False"));
        assert!(after(&mut fixture, 0).is_empty());
        fixture.put("pods", pod("a", "True"));
        assert_eq!(after(&mut fixture, 0)[0]["status"]["reason"], "NodePorts");
    }
}
