//! Reconciles an agent's inventory with a restored cluster, which does not know the runs and volumes
//! that are newer than the snapshot.
//!
//! `restore.rs` records that there was a restore. `volumes.rs` and `claims.rs` recreate Volumes and their
//! bindings. `runs.rs` binds known tasks to their runs, and `pods.rs` recreates the Pods of known workloads.
//!
//! An entry that cannot be adopted is named in an Event. It never fails the batch, because the agent
//! accepts no work until its inventory is stored.

mod claims;
mod events;
mod pods;
pub mod restore;
mod runs;
#[cfg(test)]
mod tests;
mod volumes;

use bytes::Bytes;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::{Resource, ResourceExt};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use stoa_manifests::kinds::recovery::{RECOVERY_STATE_NAME, RecoveryState, RestoreProgress};
use stoa_manifests::kinds::{Agent, GROUP, Task};
use stoa_manifests::restore::{HOLD_LABEL, TASK_UNKNOWN, VOLUME_UNKNOWN};
use stoa_manifests::wire::{AgentInventory, KnownRun};
use stoa_objects::body::ParsedBody;
use stoa_objects::keys;
use stoa_objects::params::FieldValidation;
use stoa_objects::status::{GroupResource, StatusError};

use self::runs::InventoryVerdict;
use super::paired::claim_binding::bind_claims;
use super::{PlannedResult, paired};
use crate::data_version;
use crate::field::field;
use crate::staged_txn::StagedTxn;
use crate::write::{ObjectWrite, WriteAction, WriteContext};

const UNKNOWN_TASKS: &str = "stopping tasks that this cluster does not know, because they were deleted or are \
    newer than the snapshot that the cluster was restored from";

const UNKNOWN_VOLUMES: &str =
    "keeping volumes that this cluster does not know in the agent's data directory";

/// The plan for one batch.
struct InventoryPlan<'a, 'c> {
    staged: &'a mut StagedTxn,
    context: &'a mut WriteContext<'c>,
    /// The agent's name.
    name: &'a str,
    agent: Agent,
    /// The id of this cluster.
    cluster: &'a str,
    /// The restore, if this agent may have objects recreated after it.
    restore: Option<RestoreProgress>,
    /// Whether the host has work or data that the snapshot does not know.
    has_differences: bool,
}

/// Applies one batch of an agent's inventory.
///
/// # Errors
/// 404 if the agent is not registered, 503 before a migration.
pub fn apply(
    staged: &mut StagedTxn,
    context: &mut WriteContext<'_>,
    name: &str,
    reported: &AgentInventory,
) -> Result<Vec<PlannedResult>, StatusError> {
    let agent: Agent = staged
        .peek(&key_of::<Agent>(None, name))
        .ok_or_else(|| StatusError::not_found(&GroupResource::new(GROUP, "agents"), name))?;
    // Until the leader has migrated a snapshot, nothing shows that it is one. The agent's newer tasks
    // would count as unknown, and be stopped.
    let state = key_of::<RecoveryState>(None, RECOVERY_STATE_NAME);
    if !staged.exists(&state) && data_version::is_unmigrated(staged) {
        let text = "the leader has not migrated the stored objects yet: try again";
        return Err(StatusError::unavailable(text).retry_after(1));
    }
    let recovery = restore::ensure_recorded(staged, context, &reported.cluster);
    let mut plan = InventoryPlan {
        restore: restore::open_to(recovery, &agent, context.now),
        staged,
        context,
        name,
        agent,
        cluster: &reported.cluster,
        has_differences: false,
    };
    let volumes = reported.volumes.iter();
    let unknown = volumes.filter(|volume| plan.apply_volume(volume).is_none());
    let unknown = Vec::from_iter(unknown.map(|volume| {
        format!(
            "{} in persistent/{}",
            volume.object.name_any(),
            volume.object.uid().unwrap_or_default()
        )
    }));
    plan.warn_of_names(VOLUME_UNKNOWN, UNKNOWN_VOLUMES, &unknown);
    let unknown = reported
        .runs
        .iter()
        .filter(|run| plan.apply_run(run).is_none() && !run.is_over);
    let unknown = Vec::from_iter(unknown.map(|run| format!("{}/{}", run.namespace, run.name)));
    plan.warn_of_names(TASK_UNKNOWN, UNKNOWN_TASKS, &unknown);
    plan.update_agent(reported);
    Ok(Vec::new())
}

impl InventoryPlan<'_, '_> {
    /// Returns `None` if the run is left without a task.
    fn apply_run(&mut self, run: &KnownRun) -> Option<()> {
        let key = key_of::<Task>(Some(&run.namespace), &run.name);
        // Only adopted tasks guard the write, because the statuses of all others change all the time.
        let task = self.staged.peek::<Value>(&key);
        let verdict = runs::classify(task.as_ref(), run, self.name, self.has_resumed());
        self.has_differences |= verdict != InventoryVerdict::Known && !run.is_over;
        match verdict {
            InventoryVerdict::Known | InventoryVerdict::Superseded => return Some(()),
            InventoryVerdict::Adopted => {}
            InventoryVerdict::Unknown => self.recreate_pod(run)?,
        }
        let mut task = Value::clone(&*self.staged.read(&key)?);
        task["metadata"]["uid"] = run.uid.as_str().into();
        let mut task = runs::adopt(task, run, self.name, self.context.now).ok()?;
        // The run keeps its mounts even if its claim is still missing.
        if let Err(refused) = bind_claims(self.staged, self.context, &mut task) {
            tracing::debug!(%refused, "an adopted run has an unbound claim");
        }
        self.staged.put(&key, task);
        Some(())
    }

    /// Holds a host that its group could stop, and records the end of the inventory.
    fn update_agent(&mut self, reported: &AgentInventory) -> Option<()> {
        let is_held =
            self.restore.is_some() && self.agent.spec.group.is_some() && self.has_differences;
        let key = key_of::<Agent>(None, self.name);
        let mut agent =
            Value::clone(&*(is_held || reported.is_last).then(|| self.staged.read(&key))??);
        if is_held {
            agent["metadata"]["labels"][HOLD_LABEL] = "true".into();
        }
        if reported.is_last {
            field!(Agent, status?.cluster?).set(&mut agent, reported.cluster.as_str());
        }
        paired::put(self.staged, &key, &agent);
        Some(())
    }

    /// Whether the cluster may have placed tasks since its restore.
    fn has_resumed(&self) -> bool {
        let restore = self.restore.as_ref();
        restore.is_none_or(|restore| restore.resumed_at.is_some())
    }

    /// Whether this time is before the restore, and this agent may have objects recreated.
    fn precedes_restore(&self, time: Option<&Time>) -> bool {
        let both = self.restore.as_ref().zip(time);
        both.is_some_and(|(restore, time)| time.0.as_second() < restore.at.0.as_second())
    }

    fn read<K: Resource<DynamicType = ()> + DeserializeOwned>(
        &mut self,
        namespace: Option<&str>,
        name: &str,
    ) -> Option<K> {
        paired::read(self.staged, &key_of::<K>(namespace, name))
    }

    /// Stores an object that exists, without admission.
    fn put(&mut self, object: &(impl Resource<DynamicType = ()> + Serialize)) {
        paired::put(self.staged, &own_key(object), object);
    }

    /// Creates an object as a controller would, but with the uid and the creation time that it has. Returns
    /// the stored object. A rejection is only logged.
    fn create<K: Resource<DynamicType = ()> + Serialize + DeserializeOwned>(
        &mut self,
        object: &K,
    ) -> Option<K> {
        let uid = object.uid().unwrap_or_else(|| self.context.ids.uid());
        // Authors are recorded by uid, so a reported one must not be another workload's.
        if stoa_manifests::names::dns_label(&uid).is_some()
            || self.staged.exists(&keys::workload_author(&uid))
        {
            return None;
        }
        let creation = ObjectWrite {
            action: WriteAction::Create,
            resource: self
                .context
                .registry
                .by_plural(&K::group(&()), &K::plural(&()))?,
            namespace: object.namespace(),
            name: String::new(),
            subresource: String::new(),
            input: ParsedBody::from_value(json!(object)),
            validation: FieldValidation::Ignore,
        };
        self.context.adopted_uid = Some(uid);
        let created = super::run(self.staged, &creation, self.context);
        self.context.adopted_uid = None;
        let log = |refused: &_| tracing::warn!(agent = self.name, %refused, "cannot store an object from an inventory");
        created.inspect_err(log).ok()?;
        let mut stored: K = paired::read(self.staged, &own_key(object))?;
        if let Some(time) = object.creation_timestamp() {
            stored.meta_mut().creation_timestamp = Some(time);
            self.put(&stored);
        }
        Some(stored)
    }
}

fn key_of<K: Resource<DynamicType = ()>>(namespace: Option<&str>, name: &str) -> Bytes {
    keys::object(&K::group(&()), &K::plural(&()), namespace, name)
}

fn own_key<K: Resource<DynamicType = ()>>(object: &K) -> Bytes {
    key_of::<K>(object.meta().namespace.as_deref(), &object.name_any())
}
