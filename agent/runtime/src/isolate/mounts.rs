//! Builds single mounts, and those that hide the agent's data directory.

use std::path::{Path, PathBuf};

use crate::confine::rootfs::{BindMount, MountSource, RootfsMount};

/// Size of the tmpfs that hides the agent's data directory. It only holds the sandbox's parent
/// directories.
pub(super) const MASK_TMPFS_BYTES: u64 = 64 << 10;

/// Returns the mounts that hide everything in the directory `hidden` except the sandbox.
pub(super) fn mask_except_sandbox(hidden: Option<&Path>, sandbox: &Path) -> Vec<RootfsMount> {
    let cover = hidden.map(|hidden| {
        mount(
            hidden,
            MountSource::Tmpfs {
                bytes: MASK_TMPFS_BYTES,
            },
        )
    });
    cover
        .into_iter()
        .chain([mount(sandbox, writable(sandbox))])
        .collect()
}

pub(super) fn mount(at: impl Into<PathBuf>, source: MountSource) -> RootfsMount {
    RootfsMount {
        at: at.into(),
        source,
    }
}

pub(super) fn writable(path: &Path) -> MountSource {
    MountSource::Bind(BindMount::from_path(path))
}
