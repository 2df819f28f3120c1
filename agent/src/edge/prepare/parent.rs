//! Gives a task of a Mesos task group the network and the volumes of its default executor.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;

use stoa_runtime::container_spec::PreparedResources;
use stoa_runtime::{RunSpec, parent_volumes};

use super::RunPreparer;

impl RunPreparer {
    /// Adds what the run shares with its executor to `resources`. Returns the spec from which to
    /// build the run's plans.
    pub(super) fn share_with_parent(
        &self,
        spec: &RunSpec,
        resources: &mut PreparedResources,
    ) -> Result<RunSpec, String> {
        let mut spec = spec.clone();
        let volumes = spec.container_spec.iter().flat_map(parent_volumes).next();
        let Some(executor) = spec.parent_run() else {
            return volumes.map_or(Ok(spec), |(name, _)| {
                Err(format!(
                    "the volume \"{name}\": only a task of a task group has a parent sandbox"
                ))
            });
        };
        let unreadable = |e: io::Error| format!("cannot access its executor's files: {e}");
        let dir = self.data_dir.run(&executor);
        let parent = dir.spec().map_err(unreadable)?;
        let ended = "its executor has ended";
        if dir.is_finished().map_err(unreadable)? {
            return Err(ended.into());
        }
        let parent = parent.ok_or(ended)?;
        let theirs = dir.prepared().map_err(unreadable)?.unwrap_or_default();
        if spec.parent.as_ref().is_some_and(|own| own.shares_network) {
            let network = theirs.network.clone();
            resources.network = Some(network.ok_or("its executor has no network")?);
        }
        if volumes.is_some() {
            // The tasks may run as different users, and new directories inherit this mode. The
            // sandbox's parent directories keep out everybody else.
            let shared = Permissions::from_mode(0o1777);
            fs::set_permissions(&parent.sandbox, shared).map_err(unreadable)?;
            spec.mount_parent_volumes(resources, &parent, &theirs)?;
        }
        Ok(spec)
    }
}
