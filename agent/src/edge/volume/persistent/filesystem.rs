//! The ext4 image of a persistent volume: an allocated file on a loop device.
//!
//! The file system is a little larger than the volume. A preallocated file beside the tasks'
//! directory, `reserved`, takes the difference. Shrinking enlarges that file, and punches holes
//! into the image where its blocks are. So it moves no data, and works while the volume is in use.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use rustix::fs::{FallocateFlags, fallocate, major, minor, statvfs, syncfs};
use rustix::io::Errno;
use stoa_runtime::disk_space::DiskThreshold;
use stoa_runtime::edge::files::write_atomic;
use stoa_runtime::edge::kernel::host;
use tracing::warn;

use super::{allocation, directory, reserved};
use crate::edge::kubelet_dirs;
use crate::edge::volume::empty_dir::PATH;
use crate::edge::volume::volume_dirs::{create_dir, unmount_below};
use crate::volume::persistent::{PersistentBacking, image_size, released_bytes, size_text};

/// Extra space, so that a file of exactly the volume's size fits with its metadata.
const SLACK_BYTES: u64 = 64 << 10;

/// A file that exists while the unmounted file system grows or is repaired. It then needs a check
/// before a mount.
const NEEDS_CHECK: &str = "growing";

/// The position of `s_magic` and `s_state` of the superblock, and their value without errors. With a
/// journal, a crash does not change it.
const STATE_OFFSET: u64 = 1_080;
const CLEAN_STATE: [u8; 4] = [0x53, 0xef, 1, 0];

/// How often, and at which interval, the agent checks that the kernel has detached the loop device
/// of an unmounted image.
const DETACH_TRIES: u32 = 100;
const DETACH_INTERVAL: Duration = Duration::from_millis(50);

/// The image in a locked volume directory.
#[derive(Debug)]
pub(super) struct VolumeImage<'a> {
    dir: &'a Path,
    lock: &'a File,
}

impl<'a> VolumeImage<'a> {
    pub(super) const fn new(dir: &'a Path, lock: &'a File) -> Self {
        Self { dir, lock }
    }

    pub(super) fn file(&self) -> PathBuf {
        self.dir.join("image")
    }

    fn root(&self) -> PathBuf {
        self.dir.join("root")
    }

    /// Creates the image with the directory `data` in it, and leaves it unmounted. The inner error
    /// says why this host cannot provide an image.
    pub(super) fn create(
        &self,
        bytes: u64,
        data: &Path,
        min_free: DiskThreshold,
    ) -> io::Result<Result<PersistentBacking, String>> {
        if !host::features().has_loop_mounts() {
            return Ok(Err("the agent may not mount file systems".to_owned()));
        }
        let image_bytes = image_size(bytes);
        create_dir(&self.root(), 0o700)?;
        let file = allocation::create(&self.file())?;
        allocation::allocate(&self.file(), image_bytes, &[], min_free)?;
        if let Err(error) = self.format(bytes).and_then(|()| self.attach()) {
            self.unmount()?;
            fs::remove_file(self.file())?;
            return Ok(Err(error.to_string()));
        }
        create_dir(data, 0o755)?;
        let stats = statvfs(self.root())?;
        let empty_bytes = (stats.f_blocks - stats.f_bfree) * stats.f_frsize;
        self.limit(bytes, empty_bytes)?;
        self.unmount()?;
        file.sync_all()?;
        Ok(Ok(PersistentBacking::Image {
            image_bytes,
            empty_bytes,
        }))
    }

    fn format(&self, bytes: u64) -> io::Result<()> {
        let journal = format!("size={}", ((bytes / 64) >> 20).clamp(4, 256));
        let mut mkfs = Command::new("mkfs.ext4");
        mkfs.args([
            "-q", "-F", "-m", "0", "-b", "4096", "-i", "16384", "-I", "256",
        ])
        // With `meta_bg`, growing only appends block groups and moves nothing.
        .args(["-O", "has_journal,meta_bg,^resize_inode", "-J", &journal])
        .args(["-E", "nodiscard,lazy_itable_init=1,lazy_journal_init=1"]);
        self.run(mkfs.arg(self.file()), 0).map(|_output| ())
    }

    /// Mounts the image, and repairs it if replaying the journal is not enough. Idempotent.
    pub(super) fn mount(&self) -> io::Result<()> {
        match (self.is_mounted(), self.failure()) {
            (true, None) => Ok(()),
            (true, Some(failure)) => Err(io::Error::other(format!("its file system {failure}"))),
            (false, None) if self.attach().is_ok() && self.failure().is_none() => Ok(()),
            (false, Some(_) | None) => self.repair(),
        }
    }

    /// If a process still has the file system open, `mount` reuses its loop device, so the kernel
    /// never has two instances of it.
    fn attach(&self) -> io::Result<()> {
        create_dir(&self.root(), 0o700)?;
        // Discarding blocks and zeroing the inode tables would punch holes into the image.
        let options = "loop,nosuid,nodev,nodiscard,noinit_itable,errors=remount-ro";
        let mut mount = Command::new("mount");
        mount.args(["-t", "ext4", "-o", options]).arg(self.file());
        self.run(mount.arg(self.root()), 0)?;
        self.prevent_holes();
        Ok(())
    }

    pub(super) fn is_mounted(&self) -> bool {
        self.mounted_device().is_some()
    }

    fn mounted_device(&self) -> Option<u64> {
        let device = fs::metadata(self.root()).ok()?.dev();
        (device != self.lock.metadata().ok()?.dev()).then_some(device)
    }

    /// Returns the name that sysfs has for the device of the mounted image.
    fn device_name(&self) -> Option<String> {
        let device = self.mounted_device()?;
        let link = format!("/sys/dev/block/{}:{}", major(device), minor(device));
        Some(fs::read_link(link).ok()?.file_name()?.to_str()?.to_owned())
    }

    fn prevent_holes(&self) {
        if let Some(device) = self.device_name() {
            allocation::prevent_holes(&device);
        }
    }

    /// Fills the holes of the image, which a copy of the data directory or `fstrim` can leave.
    pub(super) fn reserve(&self, min_free: DiskThreshold) -> io::Result<()> {
        self.prevent_holes();
        let released = self.released_bytes();
        let fill = || self.allocate(released, min_free);
        allocation::ensure_allocated(&self.file(), released, min_free, fill)
    }

    /// Returns the space that the image leaves to the host, according to the volume's record.
    fn released_bytes(&self) -> u64 {
        directory::read_record(self.dir).map_or(0, |record| match record.backing {
            PersistentBacking::Image { image_bytes, .. } => {
                released_bytes(image_bytes, record.bytes)
            }
            PersistentBacking::Directory { .. } => 0,
        })
    }

    /// Allocates the image, except for the first `released` bytes of `reserved`.
    fn allocate(&self, released: u64, min_free: DiskThreshold) -> io::Result<()> {
        let bytes = fs::metadata(self.file())?.len();
        allocation::allocate(
            &self.file(),
            bytes,
            &self.reserved_extents(released)?,
            min_free,
        )
    }

    /// Gives the space of the first `released` bytes of `reserved` to the host.
    pub(super) fn release(&self, released: u64) -> io::Result<()> {
        if released == 0 {
            return Ok(());
        }
        allocation::release(&self.file(), &self.reserved_extents(released)?)
    }

    fn reserved_extents(&self, bytes: u64) -> io::Result<Vec<Range<u64>>> {
        if bytes == 0 {
            return Ok(Vec::new());
        }
        // In a damaged file system, the blocks may also belong to a file of a task.
        if let Some(failure) = self.failure() {
            return Err(io::Error::other(format!("its file system {failure}")));
        }
        if self.is_mounted() {
            return reserved::extents(&self.root(), bytes);
        }
        self.attach()?;
        let extents = reserved::extents(&self.root(), bytes);
        self.unmount().and(extents)
    }

    /// Returns how the file system has failed, as the end of a sentence about it. Writes nothing.
    pub(super) fn failure(&self) -> Option<&'static str> {
        if !self.is_mounted() {
            let file = File::open(self.file()).ok()?;
            let mut state = [0; 4];
            let is_clean = file.read_exact_at(&mut state, STATE_OFFSET).is_ok()
                && state == CLEAN_STATE
                && !self.dir.join(NEEDS_CHECK).exists();
            return (!is_clean).then_some("needs a check");
        }
        // Recent kernels do not mark the mount of an aborted file system as read-only.
        let opened = File::options()
            .write(true)
            .open(self.root().join("reserved"));
        match opened.err().as_ref().and_then(Errno::from_io_error) {
            Some(Errno::ROFS) => Some("has become read-only"),
            Some(Errno::IO) => Some("has aborted"),
            Some(_) | None => {
                let count = fs::read(format!("/sys/fs/ext4/{}/errors_count", self.device_name()?));
                (count.ok()? != b"0\n").then_some("has errors")
            }
        }
    }

    /// Checks the file system, which no process may use, and leaves it mounted.
    pub(super) fn repair(&self) -> io::Result<()> {
        self.unmount()?;
        // A full disk must not prevent the repair.
        let marked = write_atomic(&self.dir.join(NEEDS_CHECK), b"");
        self.check()?;
        self.attach()?;
        if !self.root().join("data").is_dir() {
            self.unmount()?;
            return Err(io::Error::other(format!(
                "the directory `data` is gone; mount {}, and restore it from lost+found",
                self.file().display()
            )));
        }
        // The repair may have freed the blocks of `reserved`, which tasks could then write.
        let released = self.released_bytes();
        if released > 0
            && let Err(error) = self.allocate(released, DiskThreshold::from_bytes(0))
        {
            warn!(%error, "cannot allocate {}", self.file().display());
        }
        let removed = fs::remove_file(self.dir.join(NEEDS_CHECK));
        marked.map_or(Ok(()), |()| removed)
    }

    /// Unmounts the image. Idempotent. Removing the mount point also detaches the copies of the mount
    /// in the mount namespaces of other tasks.
    pub(super) fn unmount(&self) -> io::Result<()> {
        if !fs::exists(self.root())? {
            return Ok(());
        }
        // While the directory is open, no other image gets the device's number.
        let _open = File::open(self.root());
        let device = self.mounted_device();
        unmount_below(&self.root())?;
        device.map_or(Ok(()), kubelet_dirs::unmount_device)?;
        fs::remove_dir(self.root())
    }

    /// Grows the file system of `image_bytes` so that `bytes` fit. Returns its new size.
    pub(super) fn grow(
        &self,
        image_bytes: u64,
        bytes: u64,
        min_free: DiskThreshold,
    ) -> io::Result<u64> {
        let wanted = image_size(bytes);
        if wanted <= image_bytes {
            return Ok(image_bytes);
        }
        let file = File::options().write(true).open(self.file())?;
        let wanted = wanted.max(file.metadata()?.len());
        allocation::allocate(&self.file(), wanted, &[], min_free)?;
        if self.is_mounted() {
            self.grow_mounted().map_err(|error| {
                tracing::debug!(%error, "cannot enlarge a mounted file system");
                io::Error::other("it grows when no task uses it; restart its tasks")
            })?;
        } else {
            self.check()?;
            write_atomic(&self.dir.join(NEEDS_CHECK), b"")?;
            self.run(Command::new("resize2fs").arg(self.file()), 0)?;
            file.sync_all()?;
            fs::remove_file(self.dir.join(NEEDS_CHECK))?;
        }
        // Zeroing the new inode tables can punch holes.
        let _repeated_by_reserve =
            allocation::allocate(&self.file(), wanted, &[], DiskThreshold::from_bytes(0));
        Ok(wanted)
    }

    /// Needs `CAP_SYS_RESOURCE`, which many containers lack.
    fn grow_mounted(&self) -> io::Result<()> {
        let device = self.loop_device()?.ok_or(ErrorKind::NotFound)?;
        self.run(Command::new("losetup").args(["-c", &device]), 0)?;
        self.run(Command::new("resize2fs").arg(&device), 0)
            .map(|_output| ())
    }

    /// Checks and repairs the file system. Fails if the kernel still has it open.
    fn check(&self) -> io::Result<()> {
        for _ in 0..DETACH_TRIES {
            if self.loop_device()?.is_none() {
                return self.fsck("-p").or_else(|error| {
                    warn!(%error, "repairing {}; damaged files may be lost", self.file().display());
                    // A write that fails during this repair would do more damage.
                    let bytes = fs::metadata(self.file())?.len();
                    let bytes = bytes.saturating_sub(self.released_bytes());
                    allocation::check_space(&self.file(), bytes, DiskThreshold::from_bytes(0))?;
                    self.fsck("-y")
                });
            }
            std::thread::sleep(DETACH_INTERVAL);
        }
        Err(io::Error::other("a process still has its file system open"))
    }

    fn fsck(&self, mode: &str) -> io::Result<()> {
        let mut fsck = Command::new("e2fsck");
        fsck.args(["-f", mode, "-E", "nodiscard"]).arg(self.file());
        // Exit codes 1 to 3 mean that it has repaired all errors.
        self.run(&mut fsck, 3).map(|_output| ())
    }

    fn loop_device(&self) -> io::Result<Option<String>> {
        let mut losetup = Command::new("losetup");
        let listed = self.run(losetup.args(["-n", "-O", "NAME", "-j"]).arg(self.file()), 0)?;
        Ok(listed.split_whitespace().next().map(str::to_owned))
    }

    /// Changes the size for tasks from `before` to `bytes`, within the mounted file system of
    /// `image_bytes`. It takes the difference from the host first, or gives it back afterwards.
    pub(super) fn resize(
        &self,
        before: u64,
        bytes: u64,
        (image_bytes, empty_bytes): (u64, u64),
        min_free: DiskThreshold,
    ) -> io::Result<()> {
        let released = released_bytes(image_bytes, bytes);
        if released < self.released_bytes() {
            self.allocate(released, min_free)?;
        }
        self.limit(bytes, empty_bytes)?;
        // The volume keeps its recorded size, and `reserve` fills the holes again.
        self.release(released)
            .inspect_err(|_| _ = self.limit(before, empty_bytes))
    }

    /// Leaves `bytes` of the mounted file system to tasks.
    fn limit(&self, bytes: u64, empty_bytes: u64) -> io::Result<()> {
        limit(&self.root(), bytes, empty_bytes)
    }

    /// Runs a program, which inherits the lock as its stdin, and returns its output. Exit codes up
    /// to `code_max` mean success.
    fn run(&self, command: &mut Command, code_max: i32) -> io::Result<String> {
        let name = command.get_program().to_string_lossy().into_owned();
        command.env_clear().env("PATH", PATH);
        let done = command.stdin(self.lock.try_clone()?).output();
        let done = done.map_err(|error| io::Error::other(format!("{name}: {error}")))?;
        if done.status.code().is_some_and(|code| code <= code_max) {
            return Ok(String::from_utf8_lossy(&done.stdout).into_owned());
        }
        let text = String::from_utf8_lossy(&done.stderr);
        let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
        Err(io::Error::other(format!("{name} failed: {text}")))
    }
}

/// Leaves `bytes` of the file system at `root` to tasks.
pub(super) fn limit(root: &Path, bytes: u64, empty_bytes: u64) -> io::Result<()> {
    let mut options = File::options();
    options.write(true).create(true).truncate(false);
    let reserved = options.open(root.join("reserved"))?;
    // Blocks of deleted files become free with the next commit of the journal.
    syncfs(&reserved)?;
    let stats = statvfs(root)?;
    let before = reserved.metadata()?.len();
    let usable = (stats.f_blocks - (stats.f_bfree - stats.f_bavail)) * stats.f_frsize;
    let after = usable.saturating_sub(empty_bytes + bytes + SLACK_BYTES);
    if after > before {
        let lacking = (after - before).saturating_sub(stats.f_bavail * stats.f_frsize);
        if lacking > 0 {
            let size = size_text(bytes);
            let text = format!("its files need more than {size}; delete some of them");
            return Err(io::Error::other(text));
        }
        if let Err(error) = fallocate(&reserved, FallocateFlags::empty(), 0, after) {
            reserved.set_len(before)?;
            return Err(error.into());
        }
    } else {
        reserved.set_len(after)?;
    }
    Ok(syncfs(&reserved)?)
}
