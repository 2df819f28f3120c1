//! `emptyDir` volumes, on disk or in memory, with an optional size limit.
//!
//! The kernel enforces the limit if the volume is a tmpfs or a loop-mounted file system. If neither
//! can be used, the agent measures the directory periodically and evicts a run that exceeds the
//! limit.

use std::ffi::CString;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};

use k8s_openapi::api::core::v1::EmptyDirVolumeSource;
use rustix::fs::{Gid, Mode, OFlags, ResolveFlags, chown, open, openat};
use rustix::io::Errno;
use rustix::mount::{MountFlags, mount};
use stoa_manifests::resources::Milli;
use stoa_runtime::disk_space::FilesystemStats;
use stoa_runtime::edge::files::disk_space::measure;
use stoa_runtime::edge::kernel;
use stoa_runtime::edge::kernel::host;
use stoa_runtime::edge::kernel::id_map::file_owner;
use tracing::{info, warn};

use super::volume_dirs::{create_dir, is_mounted};

/// Minimum size of a loop-mounted file system. A smaller one would be mostly metadata.
const LOOP_FS_BYTES_MIN: u64 = 4 << 20;

/// Search path for `mkfs.ext4` and `mount`.
pub(crate) const PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";

/// Memory limit for the paths of directories that are queued for measuring.
const PATH_MEMORY_MAX: usize = 64 << 20;

/// Minimum number of bytes that a file counts for in the measured disk usage, even if the file is
/// empty.
const FILE_BYTES_MIN: u64 = 512;

/// Mode of an emptyDir. It is world-writable, as in the kubelet, so that any user in the task can
/// write to it.
const ALL_WRITE: u32 = 0o777;

/// The setgid bit: new files inherit the directory's group.
const SETGID: u32 = 0o2000;

/// Flags for opening a directory.
const DIR_FLAGS: OFlags = OFlags::RDONLY
    .union(OFlags::DIRECTORY)
    .union(OFlags::NOFOLLOW)
    .union(OFlags::CLOEXEC);

/// Creates emptyDir volumes.
#[derive(Debug, Default)]
pub(super) struct EmptyDirProvisioner {
    /// Set once a loop mount has failed on this host.
    loop_mount_failed: AtomicBool,
}

/// The settings of the run that owns an emptyDir.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct EmptyDirOwner {
    /// The group that owns the directory.
    pub(super) group: Option<u32>,
    /// The memory limit of the run, or else of all the agent's runs.
    pub(super) memory_bytes: Option<u64>,
}

impl EmptyDirProvisioner {
    /// Creates an emptyDir, or reuses one from before an agent restart. Returns the volume's size
    /// limit if the agent must enforce the limit by measuring disk usage.
    ///
    /// # Errors
    /// Returns a message if the volume cannot be created.
    pub(super) fn create(
        &self,
        path: &Path,
        source: &EmptyDirVolumeSource,
        owner: EmptyDirOwner,
    ) -> Result<Option<u64>, String> {
        let limit = size_limit(source)?;
        let failed = |error: io::Error| format!("cannot create the emptyDir: {error}");
        let is_new = create_dir(path, 0o700).map_err(failed)?;
        let is_ready = !is_new && is_mounted(path).map_err(failed)?;
        let image = path.with_extension("img");
        let measured = match source.medium.as_deref() {
            Some("Memory") if is_ready => None,
            Some("Memory") => {
                let bytes = limit.into_iter().chain(owner.memory_bytes).min();
                mount_tmpfs(path, bytes).map_err(|error| {
                    format!("emptyDir.medium Memory: this agent cannot mount a tmpfs: {error}")
                })?;
                None
            }
            // A Pod starts again after a reboot, and keeps its data.
            None | Some("") if !is_ready && !is_new && image.exists() => {
                let has_image = remount(&image, path)
                    .map_err(|error| format!("cannot mount the emptyDir again: {error}"))?;
                if has_image { None } else { limit }
            }
            None | Some("") if is_ready => None,
            None | Some("") if !is_new => limit,
            None | Some("") => limit.filter(|bytes| !self.mount_loop_fs(path, *bytes)),
            Some(other) => {
                return Err(format!(
                    "emptyDir.medium \"{other}\" is not known: use Memory, or leave it out for the disk"
                ));
            }
        };
        set_permissions(path, owner.group).map_err(failed)?;
        Ok(measured)
    }

    /// Mounts a loop file system of this size. Returns false if that is not possible.
    fn mount_loop_fs(&self, path: &Path, bytes: u64) -> bool {
        let has_failed = self.loop_mount_failed.load(Ordering::Relaxed);
        if bytes < LOOP_FS_BYTES_MIN || has_failed || !host::features().has_loop_mounts() {
            return false;
        }
        // Use a loop mount only if the whole volume fits in the free disk space. On a full disk, a
        // sparse loop file silently loses writes, whereas a plain directory rejects them.
        let fits = |metrics: FilesystemStats| bytes <= metrics.free_bytes;
        if !measure(path).is_ok_and(fits) {
            return false;
        }
        let image = path.with_extension("img");
        let done = create_fs_image(&image, bytes).and_then(|()| {
            let mounted = loop_mount(&image, path);
            if mounted.is_err() {
                self.loop_mount_failed.store(true, Ordering::Relaxed);
            }
            mounted
        });
        let Err(reason) = done else { return true };
        info!(
            "emptyDir size limits on disk are enforced by measuring, not by the kernel: {reason}"
        );
        if let Err(error) = fs::remove_file(&image) {
            warn!(%error, "cannot remove {}", image.display());
        }
        false
    }
}

/// Returns the size limit of an existing emptyDir, if the agent must enforce the limit by measuring
/// disk usage.
pub(super) fn measured_limit(path: &Path, source: &EmptyDirVolumeSource) -> Option<u64> {
    let is_on_disk = source.medium.as_deref().unwrap_or_default().is_empty();
    let is_free = is_on_disk && path.is_dir() && is_mounted(path).is_ok_and(|mounted| !mounted);
    if !is_free {
        return None;
    }
    size_limit(source).ok().flatten()
}

fn size_limit(source: &EmptyDirVolumeSource) -> Result<Option<u64>, String> {
    let Some(size) = &source.size_limit else {
        return Ok(None);
    };
    let size: Result<Milli, _> = size.0.parse();
    let size = size.map_err(|error| format!("emptyDir.sizeLimit: {error}"))?;
    Ok(Some(size.ceil()).filter(|bytes| *bytes > 0))
}

/// Returns a directory's disk usage in bytes, stopping once it exceeds `limit`. Returns `u64::MAX`
/// for a tree that is too deep or too wide to measure.
pub(super) fn disk_usage(root: &Path, limit: u64) -> u64 {
    let Ok(root) = open(root, DIR_FLAGS, Mode::empty()) else {
        return 0;
    };
    let mut bytes = 0_u64;
    let mut pending = vec![PathBuf::from(".")];
    let mut names = 0_usize;
    while let Some(path) = pending.pop() {
        names = names.saturating_sub(path.as_os_str().len());
        let dir = match open_beneath(&root, &path) {
            Ok(dir) => dir,
            Err(Errno::NAMETOOLONG) => return u64::MAX,
            // The directory was deleted or replaced by a symlink in the meantime.
            Err(_) => continue,
        };
        let Ok(entries) = fs::read_dir(format!("/proc/self/fd/{}", dir.as_raw_fd())) else {
            continue;
        };
        for entry in entries.filter_map(Result::ok) {
            let Ok(found) = entry.metadata() else {
                continue;
            };
            // Divide a file's size among its hard links, so that the file is counted only once in
            // total.
            let links = if found.is_dir() {
                1
            } else {
                found.nlink().max(1)
            };
            let own = found.blocks().saturating_mul(512) / links;
            bytes = bytes.saturating_add(own.max(FILE_BYTES_MIN));
            if bytes > limit {
                return bytes;
            }
            if found.is_dir() {
                let inner = path.join(entry.file_name());
                names += inner.as_os_str().len();
                pending.push(inner);
            }
            if names > PATH_MEMORY_MAX {
                return u64::MAX;
            }
        }
    }
    bytes
}

/// Opens a directory beneath `root`. Does not follow symlinks, because the task could point a
/// symlink at any host path at any time.
fn open_beneath(root: &OwnedFd, path: &Path) -> rustix::io::Result<OwnedFd> {
    let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
    match kernel::resolve::open(root, path, DIR_FLAGS, resolve) {
        // Kernels before 5.6 lack `openat2`, and some container runtimes block it.
        Err(Errno::NOSYS | Errno::PERM) => openat(root, path, DIR_FLAGS, Mode::empty()),
        found => found,
    }
}

fn mount_tmpfs(path: &Path, bytes: Option<u64>) -> io::Result<()> {
    let size = bytes.map_or_else(String::new, |bytes| format!(",size={bytes}"));
    let data = CString::new(format!("mode=0777{size}"))?;
    let flags = MountFlags::NOSUID | MountFlags::NODEV;
    Ok(mount("stoa", path, "tmpfs", flags, data.as_c_str())?)
}

fn set_permissions(path: &Path, group: Option<u32>) -> io::Result<()> {
    let Some(group) = group else {
        return fs::set_permissions(path, Permissions::from_mode(ALL_WRITE));
    };
    chown(path, None, Some(Gid::from_raw(file_owner(group)?)))?;
    fs::set_permissions(path, Permissions::from_mode(ALL_WRITE | SETGID))
}

/// Creates an ext4 file system in a sparse file.
fn create_fs_image(image: &Path, bytes: u64) -> Result<(), String> {
    let created = File::create(image).and_then(|file| file.set_len(bytes));
    created.map_err(|error| error.to_string())?;
    let options = "nodiscard,lazy_itable_init=1,root_owner=0:0";
    let words = ["-q", "-F", "-m", "0", "-O", "^has_journal", "-E", options];
    run(Command::new("mkfs.ext4").args(words).arg(image))
}

/// Repairs and mounts an image, which has no journal to survive a power cut. Returns false if it is
/// beyond repair and was removed. The volume is then an empty directory.
fn remount(image: &Path, path: &Path) -> Result<bool, String> {
    /// The bits of e2fsck's exit code for uncorrected errors and for an unreadable file system.
    const UNUSABLE: i32 = 4 | 8;
    let mut command = Command::new("e2fsck");
    command.env_clear().env("PATH", PATH).stdin(Stdio::null());
    let checked = command.arg("-fy").arg(image).output();
    let code = checked.ok().and_then(|done| done.status.code());
    let is_damaged = code.is_some_and(|code| code & UNUSABLE != 0);
    if is_damaged && !measure(path).is_ok_and(|disk| disk.free_bytes >= LOOP_FS_BYTES_MIN) {
        return Err("its repair needs free space on the agent's disk".to_owned());
    }
    match loop_mount(image, path) {
        Err(error) if is_damaged => {
            warn!(%error, "removing {}, which e2fsck cannot repair", image.display());
            fs::remove_file(image).map_err(|error| error.to_string())?;
            Ok(false)
        }
        mounted => mounted.map(|()| true),
    }
}

fn loop_mount(image: &Path, path: &Path) -> Result<(), String> {
    let words = ["-t", "ext4", "-o", "loop,nosuid,nodev"];
    run(Command::new("mount").args(words).arg(image).arg(path))?;
    // Remove `lost+found`: the volume must start empty, and only fsck uses that directory.
    let _not_there = fs::remove_dir(path.join("lost+found"));
    Ok(())
}

fn run(command: &mut Command) -> Result<(), String> {
    let name = command.get_program().to_string_lossy().into_owned();
    let command = command.env_clear().env("PATH", PATH).stdin(Stdio::null());
    let done = command
        .output()
        .map_err(|error| format!("{name}: {error}"))?;
    if done.status.success() {
        return Ok(());
    }
    let text = String::from_utf8_lossy(&done.stderr);
    Err(format!("{name}: {}", text.trim()))
}

#[cfg(test)]
mod tests {
    use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

    use super::*;

    #[test]
    fn creates_disk_backed_empty_dirs() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("v");
        let scratch = EmptyDirProvisioner::default();
        let source = |medium: Option<&str>, size: Option<&str>| EmptyDirVolumeSource {
            medium: medium.map(str::to_owned),
            size_limit: size.map(|size| Quantity(size.to_owned())),
        };
        let make = |source| scratch.create(&path, &source, EmptyDirOwner::default());
        assert_eq!(make(source(None, None)), Ok(None));
        fs::write(path.join("file"), "kept").unwrap();
        // Too small for a loop file system, and it already exists.
        assert_eq!(make(source(Some(""), Some("1Mi"))), Ok(Some(1 << 20)));
        assert_eq!(make(source(None, Some("512m"))), Ok(Some(1)));
        assert_eq!(fs::read_to_string(path.join("file")).unwrap(), "kept");
        let found = fs::metadata(&path).unwrap().permissions();
        assert_eq!(found.mode() & 0o7777, 0o777);
        for (source, expected) in [
            (source(Some("HugePages"), None), "medium"),
            (source(None, Some("much")), "sizeLimit"),
        ] {
            assert!(make(source).unwrap_err().contains(expected), "{expected}");
        }
    }

    #[test]
    fn disk_usage_does_not_follow_symlinks() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("v");
        fs::create_dir_all(path.join("a/b")).unwrap();
        let all = |path: &Path| disk_usage(path, u64::MAX);
        let empty = all(&path);
        fs::write(root.path().join("beside"), vec![1; 1 << 20]).unwrap();
        std::os::unix::fs::symlink(root.path(), path.join("link")).unwrap();
        fs::write(path.join("a/b/file"), vec![1; 100_000]).unwrap();
        let file = File::open(path.join("a/b/file")).unwrap();
        // Some file systems only count blocks after writeback.
        file.sync_all().unwrap();
        fs::hard_link(path.join("a/b/file"), path.join("twin")).unwrap();
        let grown = all(&path) - empty;
        assert!((100_000..200_000).contains(&grown), "{grown}");
        assert_eq!(all(&root.path().join("missing")), 0);
        // Measuring stops before it reaches the large nested file.
        let found = disk_usage(&path, 1);
        assert!((2..100_000).contains(&found), "{found}");
    }
}
