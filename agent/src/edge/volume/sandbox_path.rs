//! `sandbox` volumes: a path in the run's sandbox. `prepare/parent.rs` has those of its executor's.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use rustix::fs::OFlags;
use stoa_image::edge::fetch::sandbox::Sandbox;
use stoa_image::fetch::sandbox_path::SandboxPath;
use stoa_manifests::kinds::SandboxVolume;
use stoa_runtime::RunId;
use stoa_runtime::edge::files::data_dir::AgentDataDir;

/// Creates the path if it is missing, and returns the sandbox that it is in. The mount resolves the
/// path inside that sandbox, because a task may have put symlinks there.
pub(super) fn provision(
    data_dir: &AgentDataDir,
    id: &RunId,
    source: &SandboxVolume,
) -> Result<PathBuf, String> {
    let sandbox = data_dir.sandbox(id);
    if source.parent {
        // `share_with_parent` replaces the mounts of this volume.
        return Ok(sandbox);
    }
    let path = SandboxPath::parse(Path::new(&source.path))?;
    let created = ensure_dir(&sandbox, &path);
    created.map_err(|error| format!("cannot create {} in the sandbox: {error}", source.path))?;
    Ok(sandbox)
}

/// Every user may write to a new directory, since the sandbox keeps out those of other runs.
fn ensure_dir(sandbox: &Path, path: &SandboxPath) -> io::Result<()> {
    let sandbox = Sandbox::open(sandbox)?;
    match sandbox.open_beneath(path.path(), OFlags::PATH | OFlags::CLOEXEC) {
        Err(e) if e.kind() == ErrorKind::NotFound => {}
        found => return found.map(drop),
    }
    sandbox.create_dir_all(path)?;
    sandbox.chmod_dir(path, 0o777)
}
