//! The restore of a snapshot, and the servers' side of the agents' inventories.

use std::sync::Arc;

use serde_json::json;
use stoa_apiserver::MemoryRestoreWrite;
use stoa_client::ListWatchUpdate;
use stoa_manifests::bundle::TransactionVerb;

use super::SimulatedWorld;
use crate::checks::CommitChecker;
use crate::host::{ModelledUpload, UploadRequest};
use crate::provider::GROUP;
use crate::replicas::ServerFault;
use crate::server::{SimulatedServer, StoredChange, operation, registration};
use crate::stored_object::StoredObject;
use crate::transport::{ApiClient, timestamp};

impl<C: CommitChecker> SimulatedWorld<C> {
    /// Replaces the servers with new ones that have this snapshot, and that start after `down_ms`.
    pub(crate) fn restore(&mut self, snapshot: &SimulatedServer, down_ms: u64) {
        self.trace(|| "the snapshot is restored".to_owned());
        self.stop_servers(down_ms, ServerFault::NewEpoch);
        self.replicas.forget_contacts();
        self.network.fail_responses();
        self.server.restore(snapshot);
        for host in &mut self.hosts {
            host.inventory = self
                .server
                .cluster
                .map(|id| ModelledUpload::new(id, self.network.now_ms));
        }
    }

    pub(super) fn commit_own(&mut self, write: MemoryRestoreWrite<'_>) -> Result<(), String> {
        let now = timestamp(self.replicas.leader_clock().local_ms(self.network.now_ms));
        match self.server.commit_own(write, now) {
            Ok(changes) => self.publish_own(changes),
            // The group has removed the Agent, and is stopping its host.
            Err(error) if error.code() == 404 => Ok(()),
            Err(error) => Err(format!("{write:?} fails: {error}")),
        }
    }

    /// Returns the objects that an inventory may give to another agent.
    pub(super) fn assigned_objects(&self) -> Vec<Arc<StoredObject>> {
        let plurals = ["tasks", "volumes"]
            .into_iter()
            .filter(|_| self.server.cluster.is_some());
        plurals
            .flat_map(|plural| self.server.all(plural).cloned())
            .collect()
    }

    /// A watch shows an object that it no longer selects as deleted.
    pub(super) fn notify_former_agents(
        &mut self,
        before: &[Arc<StoredObject>],
        changes: &[StoredChange],
    ) {
        for old in before {
            if let Some(new) = changes.iter().rfind(|it| it.object.key == old.key) {
                let has_left = |client| {
                    self.server.selects(client, old) && !self.server.selects(client, &new.object)
                };
                self.network.broadcast(
                    &old.plural,
                    &ListWatchUpdate::Deleted(Arc::clone(old)),
                    has_left,
                );
            }
        }
    }

    pub(super) fn step_uploads(&mut self) -> Result<(), String> {
        for index in 0..self.hosts.len() {
            let request =
                self.hosts[index].step_upload(self.replicas.down_until_ms, &mut self.network);
            request.map_or(Ok(()), |request| self.serve_upload(index, request))?;
        }
        Ok(())
    }

    fn serve_upload(&mut self, index: usize, request: UploadRequest) -> Result<(), String> {
        let name = &*self.hosts[index].name.clone();
        let agent = self.server.get("agents", name);
        let is_registered = agent.is_some_and(|it| it["status"]["bootId"].is_string());
        match request {
            UploadRequest::Heartbeat if !is_registered && name.starts_with(GROUP) => {
                self.commit_own(MemoryRestoreWrite::ReadmitHost(name))
            }
            UploadRequest::Heartbeat if agent.is_none() => {
                let agent = json!({ "metadata": { "name": name }, "spec": {} });
                let create = operation(
                    TransactionVerb::Create,
                    ("stoa.dev/v1", "agents", name),
                    agent,
                );
                self.write(ApiClient::Agent(index), create)
            }
            UploadRequest::Register if !is_registered => {
                self.write(ApiClient::Agent(index), registration(name))
            }
            UploadRequest::Heartbeat | UploadRequest::Register => Ok(()),
            UploadRequest::Batch(mut batch) => {
                (self.alter_inventory)(&mut batch);
                self.trace(|| format!("{name} reports {}", json!(batch)));
                self.commit_own(MemoryRestoreWrite::Inventory(name, &batch))
            }
        }
    }
}
