//! The calls that acknowledge and reconcile the results of offer operations.

use kube::Api;
use kube::api::{Patch, PatchParams};
use manifests::kinds::Framework;
use serde_json::{Value, json};

use crate::edge::calls::SchedulerCallContext;
use crate::edge::subresources::status_code;
use crate::scheduler::events;

/// Maximum attempts to remove a result. After that it is resent and acknowledged again.
const ATTEMPTS_MAX: usize = 32;

impl SchedulerCallContext<'_> {
    /// Users may not write a framework's status, so this uses the server's client.
    fn frameworks(&self) -> Api<Framework> {
        Api::namespaced(self.state.context.client.clone(), &self.caller.namespace)
    }

    pub(in crate::edge) async fn acknowledge_operation(&self, body: &Value) -> kube::Result<()> {
        let (frameworks, name) = (self.frameworks(), &self.stream.framework);
        for _ in 0..ATTEMPTS_MAX {
            let framework = frameworks.get(name).await?;
            let mut results = framework.status.unwrap_or_default().operations;
            results.retain(|result| result["uuid"]["value"] != body["uuid"]);
            let patch = Patch::Merge(json!({
                "metadata": {"resourceVersion": framework.metadata.resource_version},
                "status": {"operations": results},
            }));
            match frameworks
                .patch_status(name, &PatchParams::default(), &patch)
                .await
            {
                Err(error) if status_code(&error) == 409 => {}
                done => return done.map(drop),
            }
        }
        Ok(())
    }

    /// An operation is never pending: it is stored with its result. As in Mesos, it is unknown once
    /// that is acknowledged.
    pub(in crate::edge) async fn reconcile_operations(&self, body: &Value) -> kube::Result<()> {
        let framework = self.frameworks().get(&self.stream.framework).await?;
        let mut results = framework.status.unwrap_or_default().operations;
        for result in results.iter_mut().filter_map(Value::as_object_mut) {
            result.remove("uuid");
        }
        if let Some(requested) = body["operations"]
            .as_array()
            .filter(|list| !list.is_empty())
        {
            let statuses = requested.iter().map(|one| {
                let known = results
                    .iter()
                    .rfind(|result| result["operation_id"] == one["operation_id"]);
                known.cloned().unwrap_or_else(|| {
                    let mut unknown = one.clone();
                    unknown["state"] = "OPERATION_UNKNOWN".into();
                    unknown["message"] = "Reconciliation: Operation is unknown".into();
                    unknown
                })
            });
            results = statuses.collect();
        }
        for status in &results {
            self.stream.send_event(&events::operation_update(status));
        }
        Ok(())
    }
}
