//! Unpublishes the volumes of runs that have ended. The last one unstages the volume, and only then
//! releases its VolumeAttachment.

use std::fs;
use std::time::Duration;

use stoa_csi::message::{NodeUnpublishVolumeRequest, NodeUnstageVolumeRequest};
use stoa_manifests::wire::CsiRequest;
use stoa_runtime::RunId;
use tokio::time::sleep;

use super::node::{CsiVolumeDir, path_text, removed};
use super::{CsiVolumes, CsiWork, host_mount};
use crate::edge::kubelet_dirs;
use crate::volume::csi::{CsiPublication, INLINE_PREFIX};

/// Interval between two searches for the records of runs that have ended unnoticed.
const RESYNC_INTERVAL: Duration = Duration::from_secs(5);

/// A driver with `requiresRepublish` is called once a minute, as by a kubelet.
const ROUNDS_PER_REPUBLISH: u64 = 12;

impl CsiVolumes {
    /// Starts to release the volumes of a finished run.
    pub(in crate::edge::volume) fn release(&self, id: &RunId) {
        let keys = self.state().runs.remove(id).unwrap_or_default();
        keys.into_iter()
            .for_each(|key| self.queue(CsiWork::Node(key, None)));
    }

    /// Runs forever. Its first round recovers from a restart.
    pub(super) async fn resync(&self) {
        for round in 1..u64::MAX {
            for key in self.keys() {
                let record = self.open(&key).map(|dir| dir.record).unwrap_or_default();
                let live: Vec<_> = record
                    .users
                    .keys()
                    .filter_map(|run| self.live_run(run))
                    .collect();
                let is_due =
                    record.requires_republish && round.is_multiple_of(ROUNDS_PER_REPUBLISH);
                if live.is_empty() || live.len() < record.users.len() || is_due {
                    self.queue(CsiWork::Node(key.clone(), None));
                }
                for id in live {
                    self.state().runs.entry(id).or_default().insert(key.clone());
                }
            }
            sleep(RESYNC_INTERVAL).await;
        }
    }

    /// Lists the volumes that have a directory.
    pub(super) fn keys(&self) -> Vec<String> {
        let entries = fs::read_dir(self.root().join("volumes")).into_iter();
        let names = entries.flatten().flatten().map(|entry| entry.file_name());
        names.filter_map(|name| name.into_string().ok()).collect()
    }

    /// Releases a volume that no run uses. Enlarges one that is in use, renews its lock, and publishes it
    /// again if its driver requires that.
    pub(super) async fn reconcile(
        &self,
        key: &str,
        attachment: Option<&str>,
    ) -> Result<(), String> {
        let mut dir = self.release_ended_runs(key).await?;
        if dir.record.users.is_empty() {
            // Also an attachment without a record: its request took effect after the run had ended.
            return self.release_volume(key, attachment, dir).await;
        }
        for (run, user) in dir.record.users.clone() {
            let is_published = matches!(user.publication, CsiPublication::Published(_));
            if !is_published || dir.record.is_export {
                continue;
            }
            let Ok(id) = run.parse::<RunId>() else {
                continue;
            };
            let (access, response) = self.attach(key, &id, &user).await?;
            let volume = self.with_plugin(access, response)?;
            let target = dir.target(&run);
            volume.expand(&mut dir, &target).await?;
            let access = &volume.access;
            if access.awaits_expansion
                && let Some(bytes) = access.node_expansion_bytes
            {
                let persistent_volume = key.to_owned();
                let request = CsiRequest::Expanded {
                    persistent_volume,
                    bytes,
                };
                self.request(&request).await?;
            }
            if !dir.record.requires_republish {
                break;
            }
            volume.publish(&dir, &target, &user).await?;
        }
        Ok(())
    }

    /// Undoes what was done for the runs that have ended, and returns the volume's directory.
    pub(super) async fn release_ended_runs(&self, key: &str) -> Result<CsiVolumeDir, String> {
        let mut dir = self.open(key)?;
        for (run, user) in dir.record.users.clone() {
            if self.live_run(&run).is_some() {
                continue;
            }
            if user.publication != CsiPublication::NotRequested {
                let target = dir.target(&run);
                if dir.record.is_export {
                    host_mount::unmount(target.clone()).await?;
                } else {
                    let request = NodeUnpublishVolumeRequest {
                        volume_id: dir.record.handle.clone(),
                        target_path: path_text(&target),
                    };
                    self.plugin(&dir.record.driver)?.undo(request).await?;
                }
                // This fails if the plugin has left its mount.
                removed(&target, kubelet_dirs::remove_mount_point)?;
            }
            dir.update(|record| _ = record.users.remove(&run))?;
            if let Ok(id) = run.parse() {
                self.release(&id);
            }
            self.has_changed.notify_waiters();
        }
        if dir.record.users.is_empty() && dir.record.may_be_staged {
            let request = NodeUnstageVolumeRequest {
                volume_id: dir.record.handle.clone(),
                staging_target_path: path_text(&dir.staging()),
            };
            self.plugin(&dir.record.driver)?.undo(request).await?;
            dir.update(|record| (record.may_be_staged, record.expanded_bytes) = (false, None))?;
        }
        Ok(dir)
    }

    async fn release_volume(
        &self,
        key: &str,
        attachment: Option<&str>,
        dir: CsiVolumeDir,
    ) -> Result<(), String> {
        if !key.starts_with(INLINE_PREFIX) {
            // The lock is not released while anything is mounted here.
            removed(&dir.staging(), kubelet_dirs::remove_mount_point)?;
            let request = CsiRequest::Release {
                persistent_volume: key.to_owned(),
                attachment: attachment.map(str::to_owned),
            };
            self.request(&request).await?;
        }
        dir.remove()
    }

    /// Returns the id of a run unless it is known to have ended.
    fn live_run(&self, run: &str) -> Option<RunId> {
        let id = run.parse().ok()?;
        let has_ended = self.data_dir.run(&id).is_finished().unwrap_or(false);
        (!has_ended).then_some(id)
    }
}
