//! Unmounts and deletes the volumes of an agent that has stopped.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io, thread};

use rustix::mount::{MountPropagationFlags, mount_change};
use stoa_runtime::edge::files::data_dir::{AgentDataDir, remove_tree};

use super::csi::forget_publications;
use super::volume_dirs::{create_dir, unmount_below};
use crate::volume::mounts_below;

/// How often, and at which interval, to check that the kernel has detached the loop devices.
const DETACH_TRIES: u32 = 200;
const DETACH_INTERVAL: Duration = Duration::from_millis(50);

/// Leaves what a reboot would leave: the data on disk, and no mount, loop device or Secret.
pub(crate) fn unmount_all(data_dir: &AgentDataDir) -> io::Result<()> {
    super::pod_dirs::remove_all(data_dir)?;
    let csi = data_dir.root().join("csi/volumes");
    forget_publications(&subdirectories(&csi)?)?;
    let secrets = data_dir.secret_volumes();
    let local = [data_dir.volumes(), data_dir.persistent_volumes()];
    for dir in [&data_dir.sandboxes(), &csi, &secrets]
        .into_iter()
        .chain(&local)
    {
        unmount_inside(dir)?;
    }
    delete_inside(&secrets)?;
    unmount_below(&secrets)?;
    local.iter().try_for_each(|dir| wait_for_loop_devices(dir))
}

/// Deletes the persistent volumes and emptyDirs on the agent's disk.
pub(crate) fn delete_all(data_dir: &AgentDataDir) -> io::Result<()> {
    delete_inside(&data_dir.volumes())?;
    delete_inside(&data_dir.persistent_volumes())
}

fn delete_inside(dir: &Path) -> io::Result<()> {
    if let Some(point) = mounts_inside(dir)?.first() {
        return Err(io::Error::other(format!(
            "{} is still mounted",
            point.display()
        )));
    }
    let all = subdirectories(dir)?;
    all.iter()
        .try_for_each(|path| remove_tree(path).map_err(|error| at(path, &error)))
}

fn unmount_inside(dir: &Path) -> io::Result<()> {
    let points = mounts_inside(dir)?;
    let has_submounts = |point: &&PathBuf| {
        points
            .iter()
            .any(|it| it != *point && it.starts_with(point))
    };
    for point in points.iter().filter(has_submounts) {
        // An unmount inside a shared bind mount would also unmount the original on the host.
        let private = MountPropagationFlags::PRIVATE | MountPropagationFlags::REC;
        mount_change(point, private).map_err(|error| at(point, &error.into()))?;
    }
    for point in &points {
        unmount_below(point).map_err(|error| at(point, &error))?;
    }
    for point in &points {
        // Removing a mount point detaches the copies of its mount in other mount namespaces.
        if fs::remove_dir(point).is_ok() {
            create_dir(point, 0o700)?;
        }
    }
    Ok(())
}

/// Returns the mount points in `dir`, the deepest first. A mount on `dir` itself is the operator's.
fn mounts_inside(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let dir = resolved(dir);
    let mut points = mounts_below(&fs::read("/proc/self/mountinfo")?, &dir);
    points.retain(|point| *point != dir);
    Ok(points)
}

/// The kernel detaches the loop device of an unmounted image when its last file is closed.
fn wait_for_loop_devices(dir: &Path) -> io::Result<()> {
    let dir = resolved(dir);
    let attached_image = || {
        let devices = fs::read_dir("/sys/block").into_iter().flatten().flatten();
        let mut images =
            devices.filter_map(|it| fs::read_to_string(it.path().join("loop/backing_file")).ok());
        images.find(|image| {
            Path::new(image).starts_with(&dir) && Path::new(image.trim_end()).exists()
        })
    };
    for _ in 0..DETACH_TRIES {
        if attached_image().is_none() {
            break;
        }
        thread::sleep(DETACH_INTERVAL);
    }
    attached_image().map_or(Ok(()), |image| {
        Err(io::Error::other(format!(
            "a process still uses the loop device of {}; stop it (`losetup --list` names the device)",
            image.trim_end()
        )))
    })
}

fn subdirectories(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    if fs::exists(dir)? {
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            if entry.file_type()?.is_dir() && entry.file_name() != "lost+found" {
                found.push(entry.path());
            }
        }
    }
    Ok(found)
}

/// Returns the path as the kernel lists it. The directory may be a symlink to another disk.
fn resolved(dir: &Path) -> PathBuf {
    fs::canonicalize(dir).unwrap_or_else(|_missing| dir.to_owned())
}

fn at(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}
