//! The requests with which an agent joins a cluster that has a new id, in the order of the real agent.

use std::collections::VecDeque;

use stoa_manifests::wire::AgentInventory;

use super::SimulatedHost;
use crate::transport::{ApiClient, SimulatedNetwork};

/// The interval at which the agent checks whether the cluster has all its statuses.
const POLL_INTERVAL_MS: u64 = 100;

#[derive(Debug)]
enum UploadStage {
    Connecting,
    Registering,
    Listing,
    Uploading(VecDeque<AgentInventory>),
    /// Only the last batch is missing.
    Reporting,
    Complete,
}

/// A request that reaches the server now.
#[derive(Debug)]
pub(crate) enum UploadRequest {
    /// The first one.
    Heartbeat,
    Register,
    Batch(AgentInventory),
}

#[derive(Debug)]
pub(crate) struct ModelledUpload {
    /// When the cluster got all runs and volumes. Until then, the agent ignores its lists.
    pub uploaded_ms: Option<u64>,
    cluster: String,
    stage: UploadStage,
    next_ms: u64,
}

impl ModelledUpload {
    pub(crate) fn new(cluster: u64, from_ms: u64) -> Self {
        Self {
            uploaded_ms: None,
            cluster: cluster.to_string(),
            stage: UploadStage::Connecting,
            next_ms: from_ms,
        }
    }

    /// Returns `None` once the upload is complete.
    pub(crate) fn next_ms(&self) -> Option<u64> {
        (!matches!(self.stage, UploadStage::Complete)).then_some(self.next_ms)
    }
}

impl SimulatedHost {
    /// Takes the next step of the upload, if it is due. The servers respond from `up_ms` on.
    pub(crate) fn step_upload(
        &mut self,
        up_ms: u64,
        network: &mut SimulatedNetwork,
    ) -> Option<UploadRequest> {
        let connected_ms = self.connected_from_ms().max(up_ms);
        let upload = self.inventory.as_mut()?;
        upload.next_ms = upload.next_ms()?.max(connected_ms);
        if network.now_ms < upload.next_ms {
            return None;
        }
        upload.next_ms = network.now_ms + network.delay_ms();
        let empty = || AgentInventory {
            cluster: upload.cluster.clone(),
            ..AgentInventory::default()
        };
        let (stage, request) = match &mut upload.stage {
            UploadStage::Connecting => (UploadStage::Registering, Some(UploadRequest::Heartbeat)),
            UploadStage::Registering => (UploadStage::Listing, Some(UploadRequest::Register)),
            UploadStage::Listing => {
                let volumes = self
                    .disk
                    .volumes
                    .iter()
                    .map(|(uid, record)| AgentInventory {
                        volumes: vec![record.clone().into_known(uid)],
                        ..empty()
                    });
                let runs = AgentInventory {
                    runs: if self.has_uploaded {
                        self.manager.inventory_after_restore()
                    } else {
                        self.manager.inventory()
                    },
                    ..empty()
                };
                (
                    UploadStage::Uploading(volumes.chain([runs]).collect()),
                    None,
                )
            }
            // After a lost request or response, the agent repeats the whole upload.
            UploadStage::Uploading(_) if network.chance(network.fault_rate) => {
                (UploadStage::Listing, None)
            }
            UploadStage::Uploading(batches) if !batches.is_empty() => {
                return batches.pop_front().map(UploadRequest::Batch);
            }
            UploadStage::Uploading(_) => {
                self.has_uploaded = true;
                upload.uploaded_ms = Some(network.now_ms);
                for plural in ["tasks", "volumes"] {
                    network.relist((ApiClient::Agent(self.index), plural));
                }
                (UploadStage::Reporting, None)
            }
            UploadStage::Reporting if self.manager.has_reported_inventory() => {
                let last = AgentInventory {
                    is_last: true,
                    ..empty()
                };
                (UploadStage::Complete, Some(UploadRequest::Batch(last)))
            }
            UploadStage::Reporting | UploadStage::Complete => {
                upload.next_ms = network.now_ms + POLL_INTERVAL_MS;
                return None;
            }
        };
        upload.stage = stage;
        request
    }
}
