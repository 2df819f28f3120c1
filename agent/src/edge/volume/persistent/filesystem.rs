//! The ext4 image of a persistent volume: a sparse file on a loop device.
//!
//! The file system is a little larger than the volume. A preallocated file beside the tasks'
//! directory, `reserved`, takes the difference, and uses no space on the host. Shrinking only
//! enlarges that file, so it moves no data and works while the volume is in use.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use runtime::edge::files::disk_space::measure;
use runtime::edge::files::write_atomic;
use runtime::edge::kernel::host;
use rustix::fs::{FallocateFlags, fallocate, statvfs, syncfs};

use crate::edge::volume::empty_dir::PATH;
use crate::edge::volume::volume_dirs::{create_dir, is_mounted, unmount_below};
use crate::volume::persistent::{PersistentBacking, size_text};

/// Extra space, so that a file of exactly the volume's size fits with its metadata.
const SLACK_BYTES: u64 = 64 << 10;

/// A file that exists while the unmounted file system grows. It then needs a check before a mount.
const GROWING: &str = "growing";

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

/// Returns the size of a file system with `bytes` for files. Inodes and the journal take at most
/// 1/64 each, the kernel keeps back 1/50, and the smallest journal has 4 MiB.
const fn image_size(bytes: u64) -> u64 {
    bytes.saturating_add(bytes / 16 + (8 << 20))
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
    ) -> io::Result<Result<PersistentBacking, String>> {
        if !host::features().mounts {
            return Ok(Err("the agent may not mount file systems".to_owned()));
        }
        // On a full disk, a sparse image loses writes that a plain directory would reject.
        let image_bytes = image_size(bytes);
        if measure(self.dir)?.free_bytes < image_bytes {
            return Ok(Err("the disk has less free space than the size".to_owned()));
        }
        let file = File::create(self.file())?;
        file.set_len(image_bytes)?;
        if let Err(error) = self.format(bytes).and_then(|()| self.mount()) {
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

    /// Mounts the image. Idempotent. If a process still has the file system open, `mount` reuses its
    /// loop device, so the kernel never has two instances of it.
    pub(super) fn mount(&self) -> io::Result<()> {
        if is_mounted(&self.root())? {
            return Ok(());
        }
        if fs::exists(self.dir.join(GROWING))? {
            self.check()?;
            fs::remove_file(self.dir.join(GROWING))?;
        }
        create_dir(&self.root(), 0o700)?;
        // `discard` and `noinit_itable` keep the image sparse.
        let options = "loop,nosuid,nodev,discard,noinit_itable";
        let mut mount = Command::new("mount");
        mount.args(["-t", "ext4", "-o", options]).arg(self.file());
        self.run(mount.arg(self.root()), 0).map(|_output| ())
    }

    /// Unmounts the image. Idempotent. Removing the mount point also detaches the copies of the mount
    /// in the mount namespaces of other tasks.
    pub(super) fn unmount(&self) -> io::Result<()> {
        if !fs::exists(self.root())? {
            return Ok(());
        }
        unmount_below(&self.root())?;
        fs::remove_dir(self.root())
    }

    /// Grows the file system of `image_bytes` so that `bytes` fit. Returns its new size.
    pub(super) fn grow(&self, image_bytes: u64, bytes: u64) -> io::Result<u64> {
        let wanted = image_size(bytes);
        if wanted <= image_bytes {
            return Ok(image_bytes);
        }
        if measure(self.dir)?.free_bytes < wanted - image_bytes {
            return Err(io::Error::other("the disk has too little free space"));
        }
        let file = File::options().write(true).open(self.file())?;
        let wanted = wanted.max(file.metadata()?.len());
        file.set_len(wanted)?;
        file.sync_all()?;
        if is_mounted(&self.root())? {
            self.grow_mounted().map_err(|error| {
                tracing::debug!(%error, "cannot enlarge a mounted file system");
                io::Error::other("it grows when no task uses it; restart its tasks")
            })?;
        } else {
            self.check()?;
            write_atomic(&self.dir.join(GROWING), b"")?;
            self.run(Command::new("resize2fs").arg(self.file()), 0)?;
            file.sync_all()?;
            fs::remove_file(self.dir.join(GROWING))?;
        }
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
                let mut fsck = Command::new("e2fsck");
                // Exit code 1 means that it has repaired all errors.
                let checked = self.run(fsck.args(["-f", "-p"]).arg(self.file()), 1);
                return checked.map(|_output| ());
            }
            std::thread::sleep(DETACH_INTERVAL);
        }
        Err(io::Error::other("a process still has its file system open"))
    }

    fn loop_device(&self) -> io::Result<Option<String>> {
        let mut losetup = Command::new("losetup");
        let listed = self.run(losetup.args(["-n", "-O", "NAME", "-j"]).arg(self.file()), 0)?;
        Ok(listed.split_whitespace().next().map(str::to_owned))
    }

    /// Leaves `bytes` of the mounted file system to tasks.
    pub(super) fn limit(&self, bytes: u64, empty_bytes: u64) -> io::Result<()> {
        let mut options = File::options();
        options.write(true).create(true).truncate(false);
        let reserved = options.open(self.root().join("reserved"))?;
        // Blocks of deleted files become free with the next commit of the journal.
        syncfs(&reserved)?;
        let (stats, before) = (statvfs(self.root())?, reserved.metadata()?.len());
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
