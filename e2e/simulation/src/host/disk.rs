//! A host's persistent volumes: the agent's real decisions and records, on a modelled disk.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde_json::json;
use stoa_agent::persistent::{
    PersistentBacking, PersistentDiskState, PersistentHealth, PersistentRecord, PersistentStep,
    next_step, observed_status, wait_reason,
};
use stoa_agent::task::RunId;
use stoa_client::ListWatchUpdate;
use stoa_manifests::bundle::{Transaction, TransactionOperation, TransactionVerb};
use stoa_manifests::kinds::VolumeObject;
use stoa_manifests::restore::volume_record;

use super::{HostEvent, SimulatedHost};
use crate::server::{operation, status_patch};
use crate::stored_object::StoredObject;
use crate::transport::{ApiClient, SimulatedNetwork, timestamp};

#[derive(Debug, Default)]
pub(crate) struct ModelledDisk {
    /// By the uid of their Volume.
    pub volumes: BTreeMap<String, PersistentRecord>,
    /// The agent's Volumes, by name.
    objects: BTreeMap<String, VolumeObject>,
    /// Those of a list that is not complete yet.
    listed: Option<BTreeMap<String, VolumeObject>>,
}

impl SimulatedHost {
    pub(super) fn on_volume_update(
        &mut self,
        update: &ListWatchUpdate<Arc<StoredObject>>,
        network: &mut SimulatedNetwork,
    ) {
        let disk = &mut self.disk;
        match (update, &mut disk.listed) {
            (ListWatchUpdate::Reset, listed) => *listed = Some(BTreeMap::new()),
            (ListWatchUpdate::Deleted(it), _) => _ = disk.objects.remove(&it.name),
            (ListWatchUpdate::Item(it), Some(listed)) => {
                _ = listed.insert(it.name.clone(), it.decode())
            }
            (ListWatchUpdate::Item(it), None) => {
                disk.objects.insert(it.name.clone(), it.decode());
                self.sync_volume(&it.name, network);
            }
            (ListWatchUpdate::Synced(_), listed) => {
                disk.objects = listed.take().unwrap_or_default();
                for name in Vec::from_iter(disk.objects.keys().cloned()) {
                    self.sync_volume(&name, network);
                }
            }
        }
    }

    /// Gives a run its volume, if it has one. Returns `None` if it must wait.
    pub(super) fn mount(&mut self, id: &RunId) -> Option<()> {
        let process = &self.processes[id];
        let Some((_, name)) = process.claim().filter(|_| self.inventory.is_some()) else {
            return Some(());
        };
        let volume = self.disk.objects.get(name)?;
        let uid = volume.metadata.uid.clone()?;
        let users = self.users(&uid);
        let is_free = !users.contains(&process.name) && wait_reason(volume, &users).is_none();
        self.disk.volumes.get(&uid).filter(|_| is_free)?;
        self.processes.get_mut(id)?.volume = Some(uid);
        Some(())
    }

    fn users(&self, uid: &str) -> Vec<String> {
        let users = self
            .processes
            .values()
            .filter(|it| it.volume.as_deref() == Some(uid));
        users.map(|it| it.name.clone()).collect()
    }

    /// Reconciles a Volume, and sends the report. If that is refused, the watch has a later version.
    pub(super) fn sync_volume(&mut self, name: &str, network: &mut SimulatedNetwork) -> Option<()> {
        let volume = self.disk.objects.get(name)?.clone();
        let mut write = self.reconcile_volume(&volume, Time(timestamp(self.now_ms(network))))?;
        write.target.namespace = volume.metadata.namespace;
        write.body["metadata"]["resourceVersion"] = volume.metadata.resource_version.into();
        self.last_request += 1;
        let transaction = Transaction::new(Vec::new(), vec![write]);
        network.submit(ApiClient::Agent(self.index), self.last_request, transaction);
        Some(())
    }

    fn reconcile_volume(
        &mut self,
        volume: &VolumeObject,
        now: Time,
    ) -> Option<TransactionOperation> {
        let uid = volume.metadata.uid.as_ref()?;
        let target = ("stoa.dev/v1", "volumes", volume.metadata.name.as_deref()?);
        let before = self.disk.volumes.get(uid).map(|record| record.bytes);
        let (bytes, problem) = match next_step(volume, &self.disk.state(uid), &self.users(uid)) {
            PersistentStep::Keep => (before, None),
            PersistentStep::AwaitRuns(message) => (before, Some(message)),
            PersistentStep::Create(bytes) | PersistentStep::Resize(bytes) => (Some(bytes), None),
            PersistentStep::Delete => {
                self.disk.volumes.remove(uid);
                self.events.push(HostEvent::VolumeDeleted(uid.clone()));
                let patch = json!({ "metadata": { "finalizers": [] } });
                return Some(operation(TransactionVerb::Patch, target, patch));
            }
        };
        if bytes < before {
            self.events.push(HostEvent::VolumeShrunk(uid.clone()));
        }
        let record = bytes.map(|bytes| PersistentRecord {
            volume: target.2.to_owned(),
            bytes,
            backing: PersistentBacking::Image {
                image_bytes: bytes,
                empty_bytes: 0,
            },
            object: Box::new(volume_record(volume)),
        });
        self.disk.volumes.extend(record.map(|it| (uid.clone(), it)));
        let health = PersistentHealth::default();
        let status = observed_status(volume, &self.disk.state(uid), problem, health, now);
        let patch = json!({ "status": {
            "phase": status.phase, "size": status.size, "message": status.message,
            "conditions": status.conditions,
        }});
        (status != volume.status.clone().unwrap_or_default()).then(|| status_patch(target, patch))
    }
}

impl ModelledDisk {
    fn state(&self, uid: &str) -> PersistentDiskState {
        let record = self.volumes.get(uid).cloned();
        record.map_or(PersistentDiskState::Absent, PersistentDiskState::Present)
    }
}
