//! Keeps evictions working while servers or agents of release 0.5.0 take part, and then removes their form.
//!
//! Up to 0.5.0, an eviction also replaced the run's digest by [`STOP_DIGEST`], and those programs act
//! only on that. Without it, such an agent would let the run go on, and such a leader would take the
//! stop for a spec change and run the task again. An eviction cannot wait for the upgrade, because hosts
//! are drained for it. So every write of a Task passes through [`update`].

use serde_json::Value;
use stoa_manifests::data_version::DataVersion;
use stoa_manifests::kinds::{Ability, GROUP, TaskSpec};
use stoa_manifests::lifecycle::migrations::{STOP_DIGEST, has_stop_digest};
use stoa_manifests::lifecycle::{self, TaskState};
use stoa_objects::keys;

use crate::data_version::stored_version;
use crate::staged_txn::StagedTxn;
use crate::task_fields::decode_status;

/// Gives an evicted run the stop digest if a server or its agent needs that, and its own digest back once
/// none does. `spec` decodes the task's spec, which few writes need.
pub(crate) fn update(
    staged: &StagedTxn,
    task: &mut Value,
    spec: impl FnOnce(&Value) -> Option<TaskSpec>,
) {
    let status = &task["status"];
    if status["eviction"].is_null() && status["process"]["digest"] != STOP_DIGEST {
        return;
    }
    if let Some(digest) = spec(task).and_then(|spec| new_digest(staged, task, &spec)) {
        task["status"]["process"]["digest"] = digest.into();
    }
}

fn new_digest(staged: &StagedTxn, task: &Value, spec: &TaskSpec) -> Option<String> {
    let status = decode_status(task)?;
    let is_active = status.state.is_active();
    let is_needed = stored_version(staged.view()) <= DataVersion::BASELINE
        || (is_active && !agent_reads_evictions(staged, spec));
    let own = lifecycle::process_at_bind(spec, &status).digest;

    if has_stop_digest(&status) {
        // The retry has cleared `status.eviction` of a pending task.
        let is_redundant = lifecycle::is_evicted(&status) || status.state == TaskState::Pending;
        return (is_redundant && !is_needed).then_some(own);
    }
    // Every agent stops a run that is killed or changed, and the change must not be forgotten.
    if spec.killed || status.process.as_ref()?.digest != own {
        return None;
    }
    (is_needed && is_active && lifecycle::is_evicted(&status)).then(|| STOP_DIGEST.to_owned())
}

fn agent_reads_evictions(staged: &StagedTxn, spec: &TaskSpec) -> bool {
    let name = spec.agent.as_deref().unwrap_or_default();
    let agent = staged.peek::<Value>(&keys::object(GROUP, "agents", None, name));
    let agent = agent.unwrap_or_default();
    let abilities = agent["status"]["abilities"].as_array();
    abilities.is_some_and(|all| all.iter().any(|name| name == Ability::Evictions.name()))
}
