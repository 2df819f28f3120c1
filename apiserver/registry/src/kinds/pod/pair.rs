//! The rules of a Pod that depend on its Task.

use std::collections::BTreeSet;

use bytes::Bytes;
use jiff::SignedDuration;
use k8s_openapi::api::core::v1::{Pod, Toleration};
use serde_json::Value;
use stoa_manifests::codec::{self, JsonFields};
use stoa_manifests::kinds::{GROUP, Task, TaskSpec};
use stoa_manifests::lifecycle::TaskState;
use stoa_objects::object::ObjectText;
use stoa_objects::{keys, metadata, object};

use super::task;
use super::update::without_time;
use crate::kinds::ObjectDeletion;
use crate::staged_txn::StagedTxn;

/// The key of the Task that runs the Pod with this name.
#[must_use]
pub fn task_key(namespace: &str, name: &str) -> Bytes {
    keys::object(GROUP, "tasks", Some(namespace), name)
}

/// Reads the Task of a stored Pod.
pub(crate) fn read_task(staged: &mut StagedTxn, pod: &Value) -> Option<Task> {
    let key = task_key(
        metadata::text(pod, "namespace"),
        metadata::text(pod, "name"),
    );
    read_task_at(staged, &key, metadata::text(pod, "uid"))
}

/// Reads the Task with this key if it runs the Pod with this uid. It has no resourceVersion.
pub(crate) fn read_task_at(staged: &mut StagedTxn, key: &Bytes, pod_uid: &str) -> Option<Task> {
    let task: Task = object::decode_as(&staged.read_encoded(key)?.value)?;
    (task.spec.pod.as_ref()?.uid == pod_uid).then_some(task)
}

/// Returns the spec of a Task after its Pod has changed. It keeps what was decided when the Task was
/// created or bound.
#[must_use]
pub(crate) fn updated_task_spec(pod: &Pod, old: &TaskSpec) -> TaskSpec {
    let mut spec = TaskSpec {
        framework: old.framework.clone(),
        security_context: old.security_context.clone(),
        namespace_user: old.namespace_user,
        namespace_uid: old.namespace_uid,
        namespace_identity: old.namespace_identity.clone(),
        submitter: old.submitter.clone(),
        network: old.network.clone(),
        agent: old.agent.clone(),
        pool: old.pool.clone(),
        reservation: old.reservation.clone(),
        ..task::task_spec(pod)
    };
    spec.killed |= old.killed;
    if old.agent.is_some() {
        // `nodeName` is set now, but the rules that follow from it concern only the placement.
        spec.constraints.clone_from(&old.constraints);
        (spec.topology_spread_constraints).clone_from(&old.topology_spread_constraints);
        let known: BTreeSet<_> = old.tolerations.iter().map(without_time).collect();
        let is_for_placement = |one: &Toleration| one.effect.as_deref() == Some("NoSchedule");
        spec.tolerations
            .retain(|one| !is_for_placement(one) || known.contains(&without_time(one)));
    }
    if let Some(new) = &mut spec.pod
        && let Some(old) = &old.pod
    {
        new.runtime_handler.clone_from(&old.runtime_handler);
        new.gang.clone_from(&old.gang);
        (new.rank, new.retry) = (old.rank, old.retry);
        // A bound Pod has a `nodeName`, whoever chose it.
        if spec.agent.is_some() {
            new.scheduled_by_other = old.scheduled_by_other;
        }
        let gate = |own| task::gate(own, &spec.framework);
        new.gated = pod.spec.as_ref().and_then(gate).is_some();
    }
    spec
}

/// Returns the grace period of a Pod that is being deleted.
#[must_use]
pub(crate) fn remaining_grace_s(object: &Value) -> i64 {
    object["metadata"]["deletionGracePeriodSeconds"]
        .as_i64()
        .unwrap_or(0)
}

/// Returns `None` if the Pod has no Task.
fn is_task_active(staged: &mut StagedTxn, pod: &Value) -> Option<bool> {
    let key = task_key(
        metadata::text(pod, "namespace"),
        metadata::text(pod, "name"),
    );
    let stored = staged.read_encoded(&key)?;
    let text = ObjectText::split(&stored)?;
    let uid = JsonFields::of(text.spec_text("pod")).value_of("uid")?;
    let state = JsonFields::of(text.status_text()).value_of("state")?;
    let is_own = codec::from_str::<&str>(uid).ok()? == metadata::text(pod, "uid");
    is_own.then_some(codec::from_str::<TaskState>(state).ok()?.is_active())
}

/// Sets the grace period of a Pod that is being deleted. A Pod that runs nowhere needs none, and a
/// later deletion can only shorten it.
pub(super) fn set_grace(deletion: &mut ObjectDeletion<'_>, pod: &mut Value) {
    let old = deletion.old;
    let now = deletion.now;
    let is_active = is_task_active(deletion.staged, old).unwrap_or(false);
    let own_s = old["spec"]["terminationGracePeriodSeconds"].as_i64();
    let running = metadata::is_deleting(old).then(|| remaining_grace_s(old));
    let grace_s = match deletion.grace_s.or(running).or(own_s) {
        _ if !is_active => 0,
        Some(..0) => 1,
        wanted => wanted.unwrap_or(0).min(i32::MAX.into()),
    };
    let grace_s = grace_s.min(running.unwrap_or(grace_s));
    let deadline = metadata::text(old, "deletionTimestamp")
        .parse()
        .unwrap_or(now);
    let deadline = deadline + SignedDuration::from_secs(grace_s - running.unwrap_or(0));
    let fields = metadata::map_mut(pod);
    fields.insert(
        "deletionTimestamp".into(),
        metadata::format_time(deadline).into(),
    );
    fields.insert("deletionGracePeriodSeconds".into(), grace_s.into());
}
