//! A snapshot of a volume's image: a copy that equals it at a moment when its file system is frozen.
//!
//! A first freeze finds the used blocks. They are copied while tasks write, and so are the blocks that
//! change meanwhile. A second freeze copies the last changes. If the changes cannot be traced, one
//! freeze copies all used blocks.
//!
//! The copy has no name and no mount point. If the agent and its children are killed, the directory
//! `snapshot` makes the next agent thaw the file system and end the trace.

mod freeze;
mod image_copy;
mod write_trace;

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

use stoa_runtime::disk_space::{DiskThreshold, format_bytes};
use stoa_runtime::edge::files::data_dir::remove_tree;
use tracing::warn;

use self::freeze::VolumeFreezer;
use self::image_copy::ImageCopy;
use self::write_trace::{TraceInstance, WriteTrace};
use super::allocation;
use super::directory::PersistentDir;
use super::transfer::OpenVolumeRoot;
use crate::edge::volume::empty_dir::PATH;
use crate::edge::volume::volume_dirs::{create_dir, unmount_below};

/// In the volume's directory while a snapshot is being taken.
const WORK_DIR: &str = "snapshot";

/// How long a snapshot may freeze writes.
#[derive(Clone, Copy, Debug)]
pub(super) enum SnapshotPause {
    /// No task uses the volume. It is frozen anyway, because a process may still have it open.
    Unnoticed,
    /// The limit of each freeze.
    AtMost(Duration),
}

/// Returns a snapshot of the locked volume at `path`, and its longest freeze. `may_copy` gets the
/// bytes that are left, and its error ends the copy.
///
/// # Errors
/// `TimedOut` if `pause` is too short.
pub(super) fn take(
    path: &Path,
    dir: &PersistentDir,
    pause: SnapshotPause,
    may_copy: &dyn Fn(u64) -> io::Result<()>,
) -> io::Result<(OpenVolumeRoot, Duration)> {
    clean_up(path)?;
    dir.image().mount()?;
    let taken = copy_and_mount(path, pause, may_copy);
    clean_up(path)?;
    dir.unmount_if_unused().and(taken)
}

fn copy_and_mount(
    path: &Path,
    pause: SnapshotPause,
    may_copy: &dyn Fn(u64) -> io::Result<()>,
) -> io::Result<(OpenVolumeRoot, Duration)> {
    let work = path.join(WORK_DIR);
    create_dir(&work, 0o700)?;
    let new_copy = || ImageCopy::create(path, may_copy);
    let (copy, freezer) = match pause {
        SnapshotPause::Unnoticed => {
            let freezer = VolumeFreezer::open(path, Duration::MAX)?;
            (copy_frozen(new_copy()?, &freezer)?, freezer)
        }
        SnapshotPause::AtMost(limit) => {
            let freezer = VolumeFreezer::open(path, limit)?;
            (copy_in_use(path, new_copy, &freezer)?, freezer)
        }
    };
    Ok((mount(copy, &work)?, freezer.longest_pause.get()))
}

fn copy_in_use<'a>(
    path: &Path,
    new_copy: impl Fn() -> io::Result<ImageCopy<'a>>,
    freezer: &VolumeFreezer,
) -> io::Result<File> {
    let cause = match TraceInstance::of(path).and_then(|it| it.start(freezer.device)) {
        Ok(trace) => match trace.while_reading(|| copy_traced(new_copy()?, freezer, &trace))? {
            Some(copy) => return Ok(copy),
            None => "the kernel's trace of its writes was incomplete".to_owned(),
        },
        Err(error) => format!("the agent cannot use tracefs: {error}"),
    };
    warn!(volume = %path.display(), "copying all used blocks during the freeze, because {cause}");
    copy_frozen(new_copy()?, freezer)
        .map_err(|error| io::Error::new(error.kind(), format!("{error} ({cause})")))
}

/// Returns `None` if the trace has missed a write.
fn copy_traced(
    copy: ImageCopy<'_>,
    freezer: &VolumeFreezer,
    trace: &WriteTrace,
) -> io::Result<Option<File>> {
    let _only_caches_the_bitmaps = copy.list_free_blocks();
    freezer.prepare(|| Ok(()))?;
    freezer.while_frozen(|_| {
        trace.reset();
        copy.list_free_blocks()
    })?;
    // A block that is free now matters only once it is written, and the trace has that.
    copy.copy_ahead(copy.used_extents()?)?;
    freezer.prepare(|| copy.copy_ahead(trace.take()))?;
    let is_complete = freezer.while_frozen(|check_time| {
        if !trace.is_complete() {
            return Ok(false);
        }
        copy.copy(trace.take(), check_time).map(|()| true)
    })?;
    Ok(is_complete.then_some(copy.file))
}

fn copy_frozen(copy: ImageCopy<'_>, freezer: &VolumeFreezer) -> io::Result<File> {
    freezer.prepare(|| Ok(()))?;
    freezer.while_frozen(|check_time| {
        copy.list_free_blocks()?;
        copy.copy(copy.used_extents()?, check_time)
    })?;
    Ok(copy.file)
}

/// Undoes what [`take`] has left of its work on the locked volume at `path`.
pub(super) fn clean_up(path: &Path) -> io::Result<()> {
    let work = path.join(WORK_DIR);
    if !fs::exists(&work)? {
        return Ok(());
    }
    if let Ok(freezer) = VolumeFreezer::open(path, Duration::MAX) {
        freezer.ensure_thawed()?;
    }
    let _fails_unless_traced = TraceInstance::of(path).and_then(|it| it.remove());
    unmount_below(&work)?;
    remove_tree(&work)
}

/// Fails with `StorageFull` if a copy of this size would cause disk pressure.
pub(super) fn check_space(dir: &Path, bytes: u64, min_free: DiskThreshold) -> io::Result<()> {
    allocation::check_space(dir, bytes, min_free).map_err(|_full| {
        let size = format_bytes(bytes);
        let text = format!("the agent's disk has too little free space for a snapshot of {size}");
        io::Error::new(ErrorKind::StorageFull, text)
    })
}

/// The mount is writable, so that the kernel can remove the files that were deleted while open.
fn mount(copy: File, point: &Path) -> io::Result<OpenVolumeRoot> {
    let options = "loop,nosuid,nodev,noexec,noatime,noinit_itable";
    let mut mount = Command::new("mount");
    mount.env_clear().env("PATH", PATH).stdin(copy);
    mount
        .args(["-t", "ext4", "-o", options, "/proc/self/fd/0"])
        .arg(point);
    check_exit("mount its snapshot", &mount.output()?)?;
    File::open(point).map(OpenVolumeRoot)
}

fn check_exit(action: &str, output: &Output) -> io::Result<()> {
    let text = String::from_utf8_lossy(&output.stderr);
    if output.status.success() {
        Ok(())
    } else {
        Err(io::Error::other(format!(
            "cannot {action} ({}): {}",
            output.status,
            text.trim()
        )))
    }
}
