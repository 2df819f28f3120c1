//! The calls that acknowledge and reconcile the results of offer operations.

use kube::api::{Patch, PatchParams};
use serde_json::json;
use stoa_client::Api;
use stoa_manifests::kinds::Framework;
use stoa_mesos_types::message::{AcknowledgeCall, OfferOperationStatus, ReconcileOperationsCall};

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

    pub(in crate::edge) async fn acknowledge_operation(
        &self,
        body: &AcknowledgeCall,
    ) -> kube::Result<()> {
        let frameworks = self.frameworks();
        let name = &self.stream.framework;
        for _ in 0..ATTEMPTS_MAX {
            let framework = frameworks.get(name).await?;
            let mut results = framework.status.unwrap_or_default().operations;
            results.retain(|result| result["uuid"]["value"] != body.uuid);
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
    pub(in crate::edge) async fn reconcile_operations(
        &self,
        body: ReconcileOperationsCall,
    ) -> kube::Result<()> {
        let framework = self.frameworks().get(&self.stream.framework).await?;
        let stored = framework.status.unwrap_or_default().operations;
        let mut results = Vec::from_iter(stored.into_iter().map(OfferOperationStatus::from));
        if !body.operations.is_empty() {
            let statuses = body.operations.into_iter().map(|one| {
                let known = results
                    .iter()
                    .rfind(|result| result.operation_id == one.operation_id);
                known.cloned().unwrap_or_else(|| OfferOperationStatus {
                    state: "OPERATION_UNKNOWN".to_owned(),
                    message: "Reconciliation: Operation is unknown".to_owned(),
                    ..one
                })
            });
            results = statuses.collect();
        }
        for mut status in results {
            status.uuid = None;
            self.stream
                .send_event(&events::operation_update(&status.into()));
        }
        Ok(())
    }
}
