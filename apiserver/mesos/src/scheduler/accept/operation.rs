//! Applies the operations of an ACCEPT to the offered resources: what tasks take, and the operations
//! on reservations and volumes.

use serde_json::{Value, json};
use stoa_manifests::kinds::AcceptedTask;
use stoa_mesos_types::agent_resources::{ClaimedResources, OperationAuthor};
use stoa_mesos_types::message::{OfferOperation, TaskInfo};
use stoa_mesos_types::status::FrameworkCapabilities;

use super::{AcceptPlanner, task_infos};
use crate::scheduler::events;

impl AcceptPlanner<'_> {
    /// Takes the resources of a task, and those of its executor if that is `started` with it. Mounts
    /// their persistent volumes.
    pub(super) fn charge(
        &mut self,
        info: &TaskInfo,
        task: &mut AcceptedTask,
        mut started: Option<&mut AcceptedTask>,
    ) -> Result<(), String> {
        let both = std::iter::once(&*task).chain(started.as_deref());
        let mut names = both.filter_map(|one| one.metadata.as_ref()?.name.as_ref());
        if let Some((name, reason)) = names.find_map(|name| self.refused.get_key_value(name)) {
            self.is_dropped = self.dropped.contains(name);
            return Err(reason.clone());
        }
        let mut remaining = self.remaining.clone();
        let explain = |reason| format!("Task and its executor cannot use the offer: {reason}");
        if let Some(executor) = started.as_deref_mut()
            && let Some(info) = &info.executor
        {
            let claim = remaining.claim(&info.resources).map_err(explain)?;
            record(&claim, executor);
            claim.mount_volumes(executor.spec.get_or_insert_default());
        }
        let claim = remaining.claim(&info.resources).map_err(explain)?;
        record(&claim, task);
        let spec = task.spec.get_or_insert_default();
        match (&spec.executor, started) {
            (None, _) => claim.mount_volumes(spec),
            // A task in a custom executor has no sandbox of its own.
            (Some(_), Some(executor)) => claim.mount_volumes(executor.spec.get_or_insert_default()),
            (Some(name), None) if !claim.volumes.is_empty() => {
                let is_named = |one: &&mut AcceptedTask| {
                    one.metadata.as_ref().and_then(|own| own.name.as_ref()) == Some(name)
                };
                let executor = self.plan.tasks.iter_mut().find(is_named).ok_or(
                    "A persistent volume cannot be added to a running custom executor: list it in \
                     the executor's resources, or use another executor id",
                )?;
                claim.mount_volumes(executor.spec.get_or_insert_default());
            }
            (Some(_), None) => {}
        }
        self.remaining = remaining;
        Ok(())
    }

    /// Applies an operation on reservations or volumes, or reports why it has no effect.
    pub(super) fn convert(&mut self, kind: &str, operation: &OfferOperation) {
        let id = operation.id.as_deref();
        match self.try_convert(kind, &operation.clone().into()) {
            Ok(converted) => self.plan.finished.extend(id.map(|id| {
                json!({
                    "operation_id": {"value": id}, "state": "OPERATION_FINISHED",
                    "agent_id": {"value": self.agent}, "converted_resources": converted,
                })
            })),
            Err(reason) => {
                let reason = format!("Invalid {kind} operation: {reason}");
                tracing::info!(
                    framework = self.framework,
                    reason,
                    "dropping an offer operation"
                );
                self.plan
                    .rejections
                    .extend(id.map(|id| events::operation_failed(id, &reason)));
            }
        }
    }

    fn try_convert(&mut self, kind: &str, operation: &Value) -> Result<Vec<Value>, String> {
        stoa_mesos_types::fields::rejection("Offer.Operation", operation).map_or(Ok(()), Err)?;
        let capabilities = FrameworkCapabilities::from_info(self.info);
        let author = OperationAuthor {
            principal: self.info.known_principal(),
            pool: Some(self.pool),
            may_share: capabilities.shared_resources,
            may_refine: capabilities.reservation_refinement,
        };
        let mut after = self.remaining.clone();
        let converted = after.apply(kind, &operation[kind.to_ascii_lowercase()], author);
        let converted = converted.map_err(|error| error.to_string())?;
        if let Some(reason) = after
            .changes
            .names()
            .find_map(|name| self.refused.get(name))
        {
            return Err(reason.clone());
        }
        self.remaining = after;
        let format = capabilities.resource_format();
        let mut list: Vec<Value> = converted
            .iter()
            .flat_map(|one| one.to_mesos(format))
            .collect();
        if capabilities.multi_role {
            for resource in &mut list {
                resource["allocation_info"] =
                    json!({"role": stoa_mesos_types::names::role(self.pool)});
            }
        }
        Ok(list)
    }

    /// As in Mesos, a launch has no operation feedback: its tasks have status updates.
    pub(super) fn reject_launch_with_id(&mut self, operation: &OfferOperation) {
        let kind = &operation.type_;
        let id = operation.id.as_deref().unwrap_or("");
        let message = format!("An operation of type {kind:?} must not have an id");
        let reason = if kind == "LAUNCH" {
            "REASON_TASK_INVALID"
        } else {
            "REASON_TASK_GROUP_INVALID"
        };
        self.plan
            .rejections
            .push(events::operation_failed(id, &message));
        for info in task_infos(std::slice::from_ref(operation)) {
            self.reject(info, reason, &message);
        }
    }
}

fn record(claim: &ClaimedResources, task: &mut AcceptedTask) {
    let parts = claim.reserved.iter();
    task.reserved = parts
        .map(|(source, part)| (source.clone(), part.to_list()))
        .collect();
    claim.exclude_volumes(task.spec.get_or_insert_default());
}
