//! A snapshot of a volume's image: a copy that is made while its file system is frozen.
//!
//! The copy has no name and no mount point, and a child process thaws the file system when its pipe
//! from the agent closes. If that process is killed too, the directory `snapshot` makes the next
//! agent thaw it.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use runtime::disk_space::{DiskThreshold, format_bytes};
use runtime::edge::files::data_dir::remove_tree;
use runtime::edge::files::data_extents;
use rustix::fs::{major, syncfs};

use super::allocation;
use super::directory::PersistentDir;
use super::transfer::OpenVolumeRoot;
use crate::edge::volume::empty_dir::PATH;
use crate::edge::volume::volume_dirs::{create_dir, unmount_below};

/// In the volume's directory while a snapshot is being taken.
const WORK_DIR: &str = "snapshot";

/// The major number of loop devices.
const LOOP_MAJOR: u32 = 7;

/// Bounds the memory of an image's map at 16 MB.
const EXTENTS_MAX: usize = 1 << 20;

/// The free space and the client are checked again after this many bytes.
const STEP_BYTES: u64 = 64 << 20;

/// Keeps the working directory's file system frozen until standard input closes.
const FREEZE_SCRIPT: &str =
    "trap '' HUP INT PIPE TERM; fsfreeze -f . || exit; echo; read -r _; exec fsfreeze -u .";

/// Returns a snapshot of the locked volume at `path`, and how long it was frozen. `may_copy` gets
/// the bytes that are left, and its error ends the copy.
pub(super) fn take(
    path: &Path,
    dir: &PersistentDir,
    may_copy: &dyn Fn(u64) -> io::Result<()>,
) -> io::Result<(OpenVolumeRoot, Duration)> {
    clean_up(path)?;
    // An unused image is frozen too, because a process may still have its file system open.
    dir.image().mount()?;
    let taken = File::open(path.join("root"))
        .and_then(|root| copy_and_mount(path, &OpenVolumeRoot(root), may_copy));
    clean_up(path)?;
    dir.unmount_if_unused().and(taken)
}

fn copy_and_mount(
    path: &Path,
    root: &OpenVolumeRoot,
    may_copy: &dyn Fn(u64) -> io::Result<()>,
) -> io::Result<(OpenVolumeRoot, Duration)> {
    let work = path.join(WORK_DIR);
    create_dir(&work, 0o700)?;
    let copy = allocation::create(&work.join("image"), 1)?;
    fs::remove_file(work.join("image"))?;
    let image = File::open(path.join("image"))?;
    let size = image.metadata()?.len();
    copy.set_len(size)?;
    // What is written back now does not prolong the freeze.
    syncfs(&root.0)?;
    may_copy(total(&data_extents(&image, size, EXTENTS_MAX)?))?;
    let frozen = while_frozen(path, root, || copy_data(&image, &copy, size, may_copy))?;
    Ok((mount(copy, &work)?, frozen))
}

/// Undoes what [`take`] has left of its work on the locked volume at `path`.
pub(super) fn clean_up(path: &Path) -> io::Result<()> {
    let work = path.join(WORK_DIR);
    if !fs::exists(&work)? {
        return Ok(());
    }
    if let Ok(root) = File::open(path.join("root")).map(OpenVolumeRoot)
        && let Ok(mut shell) = shell_in(path, &root)
    {
        let _fails_unless_frozen = shell.arg("fsfreeze -u .").output()?;
    }
    unmount_below(&work)?;
    remove_tree(&work)
}

/// Returns a shell in the image's file system, and never one in the host's.
fn shell_in(path: &Path, root: &OpenVolumeRoot) -> io::Result<Command> {
    let device = root.0.metadata()?.dev();
    if major(device) != LOOP_MAJOR || device == fs::metadata(path)?.dev() {
        return Err(io::Error::other("its image is not mounted"));
    }
    let mut shell = Command::new("sh");
    shell
        .env_clear()
        .env("PATH", PATH)
        .current_dir(root.join("."))
        .process_group(0)
        .arg("-c");
    Ok(shell)
}

fn while_frozen(
    path: &Path,
    root: &OpenVolumeRoot,
    work: impl FnOnce() -> io::Result<()>,
) -> io::Result<Duration> {
    let started = Instant::now();
    let mut shell = shell_in(path, root)?;
    shell
        .arg(FREEZE_SCRIPT)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = shell.spawn()?;
    let frozen = child
        .stdout
        .as_mut()
        .ok_or(ErrorKind::BrokenPipe)?
        .read_exact(&mut [0]);
    let done = frozen.and_then(|()| work());
    // This also fails if somebody else has thawed the file system during the copy.
    check_exit("freeze its file system", &child.wait_with_output()?)?;
    done.map(|()| started.elapsed())
}

/// Copies the written parts of the image. On XFS and Btrfs, the kernel shares their blocks instead.
fn copy_data(
    mut image: &File,
    mut copy: &File,
    size: u64,
    may_copy: &dyn Fn(u64) -> io::Result<()>,
) -> io::Result<()> {
    // The map comes first, because readahead makes unwritten blocks look like data.
    let extents = data_extents(image, size, EXTENTS_MAX)?;
    let mut left = total(&extents);
    for mut rest in extents {
        image.seek(SeekFrom::Start(rest.start))?;
        copy.seek(SeekFrom::Start(rest.start))?;
        while !rest.is_empty() {
            may_copy(left)?;
            let step = STEP_BYTES.min(rest.end - rest.start);
            if io::copy(&mut image.take(step), &mut copy)? < step {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            rest.start += step;
            left -= step;
        }
    }
    Ok(())
}

fn total(extents: &[Range<u64>]) -> u64 {
    extents.iter().map(|it| it.end - it.start).sum()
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
    match output.status.success() {
        true => Ok(()),
        false => Err(io::Error::other(format!(
            "cannot {action} ({}): {}",
            output.status,
            text.trim()
        ))),
    }
}
