//! Examines the `hostPath` volumes of a run, for the agents of a local cluster.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use stoa_runtime::container_spec::{PreparedResources, RunContainers};
use stoa_runtime::edge::kernel::rootless;

/// Records the volumes that contain the directory `hidden`, and those of a rootless agent's user.
pub(super) fn examine(run: &RunContainers, hidden: Option<&Path>, found: &mut PreparedResources) {
    for volume in run.volumes.iter().filter(|it| it.host_path.is_some()) {
        let name = &volume.name;
        let Some(path) = found.volumes.get(name) else {
            continue;
        };
        let below = hidden.filter(|dir| dir.is_dir()).and_then(|dir| {
            let real = path.canonicalize().ok()?;
            Some(dir.strip_prefix(real).ok()?.to_owned())
        });
        found.hidden.extend(below.map(|it| (name.clone(), it)));
        // The user is root in the agent's namespace.
        let is_private = |file: fs::Metadata| file.uid() == 0 && file.mode() & 0o002 == 0;
        if rootless::host().is_some() && fs::metadata(path).is_ok_and(is_private) {
            found.user_volumes.insert(name.clone());
        }
    }
}
