//! Measures a published volume.

use std::io;

use stoa_csi::message::{GET_VOLUME_STATS, NodeGetVolumeStatsRequest};
use stoa_runtime::RunId;

use super::CsiVolumes;
use super::node::path_text;
use crate::edge::volume::claim_usage::{file_system_stats, on_own_thread};
use crate::volume::csi::CsiPublication;
use crate::volume::usage::VolumeStats;

impl CsiVolumes {
    /// Like the kubelet, it takes no lock, so that a slow call delays no mount.
    pub(in crate::edge::volume) async fn stats(
        &self,
        id: &RunId,
        key: &str,
    ) -> io::Result<VolumeStats> {
        let dir = self.open(key).map_err(io::Error::other)?;
        let run = id.to_string();
        let user = dir.record.users.get(&run);
        if !user.is_some_and(|it| matches!(it.publication, CsiPublication::Published(_))) {
            return Err(io::Error::other("it is not published"));
        }
        let target = dir.target(&run);
        if !dir.record.is_export {
            let plugin = self.plugin(&dir.record.driver).map_err(io::Error::other)?;
            if plugin.description.node.contains(&GET_VOLUME_STATS) {
                let request = NodeGetVolumeStatsRequest {
                    volume_id: dir.record.handle.clone(),
                    volume_path: path_text(&target),
                    staging_target_path: dir.staging_argument(),
                };
                let response = plugin.call(request).await.map_err(io::Error::other)?;
                return Ok(VolumeStats::from_plugin(&response));
            }
        }
        on_own_thread(move || file_system_stats(&target)).await
    }
}
