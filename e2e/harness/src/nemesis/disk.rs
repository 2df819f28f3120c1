//! Simulates power loss with a small loop-mounted ext4 image. Shutting it down discards unsynced
//! data, and remounting it is like a reboot.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use rustix::ioctl::{Opcode, Setter, ioctl, opcode};

use crate::host::run_tool;
use crate::store_cluster::plan::StoreClusterConfig;
use crate::{TestError, TestResult};

/// `EXT4_IOC_SHUTDOWN` of the kernel's `fs/ext4/ext4.h`: stops all writes to the device.
const SHUTDOWN: Opcode = opcode::read::<u32>(b'X', 125);
/// `EXT4_GOING_FLAGS_NOLOGFLUSH`: also discards the unflushed journal.
const NO_LOG_FLUSH: u32 = 2;
/// The file system's block size.
const BLOCK_BYTES: usize = 4_096;
/// A killed process may hold the mount for a moment.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);
const RELEASE_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Prefix of the mount points, used to find leftovers.
const PREFIX: &str = "stoa-e2e-disk-";

/// A mounted image; unmounted when dropped.
#[derive(Debug)]
pub(crate) struct LoopDisk {
    image: PathBuf,
    mount: PathBuf,
}

impl LoopDisk {
    /// Creates an empty file system of this size and mounts it under `root`.
    ///
    /// # Errors
    /// Fails without root privileges, `mkfs.ext4` or loop devices.
    pub(crate) fn create(root: &Path, name: &str, mebibytes: u64) -> TestResult<Self> {
        let disk = Self {
            image: root.join(format!("{name}.ext4")),
            mount: root.join(format!("{PREFIX}{name}")),
        };
        File::create(&disk.image)?.set_len(mebibytes << 20)?;
        let image = disk.image.display();
        run_tool(&format!(
            "mkfs.ext4 -q -F -m 0 -E lazy_itable_init=0 {image}"
        ))?;
        fs::create_dir_all(&disk.mount)?;
        disk.mount()?;
        Ok(disk)
    }

    /// Where it is mounted.
    #[must_use]
    pub(crate) fn path(&self) -> &Path {
        &self.mount
    }

    /// Simulates power loss: unsynced data is lost and further writes fail.
    ///
    /// # Errors
    /// Fails if the ioctl fails.
    #[expect(unsafe_code, reason = "shutting down a file system needs an ioctl")]
    pub(crate) fn cut_power(&self) -> TestResult<()> {
        let root = File::open(&self.mount)?;
        // SAFETY: the opcode reads one u32 through the pointer, which the setter owns.
        unsafe { ioctl(root, Setter::<SHUTDOWN, u32>::new(NO_LOG_FLUSH)) }
            .map_err(|e| TestError::new(format!("{}: {e}", self.mount.display())))
    }

    /// Fills all free disk space.
    ///
    /// # Errors
    /// Fails on any I/O error other than ENOSPC.
    pub(crate) fn fill(&self) -> TestResult<()> {
        let mut file = File::create(self.filler_path())?;
        // Finish with small writes, to use the space that a large one leaves.
        for bytes in [1 << 20, BLOCK_BYTES] {
            let piece = vec![0; bytes];
            let full = loop {
                if let Err(error) = file.write_all(&piece) {
                    break error;
                }
            };
            if full.kind() != ErrorKind::StorageFull {
                return Err(full.into());
            }
        }
        Ok(file.sync_data()?)
    }

    /// Frees the space that `fill` used.
    ///
    /// # Errors
    /// Fails if the filler file cannot be removed.
    pub(crate) fn remove_filler(&self) -> TestResult<()> {
        Ok(fs::remove_file(self.filler_path())?)
    }

    fn filler_path(&self) -> PathBuf {
        self.mount.join("filler")
    }

    /// Remounts the disk after a power loss. It must not be in use.
    ///
    /// # Errors
    /// Fails if it cannot be remounted.
    pub(crate) fn remount(&self) -> TestResult<()> {
        let line = format!("umount {}", self.mount.display());
        let start = Instant::now();
        while let Err(busy) = run_tool(&line) {
            if start.elapsed() > RELEASE_TIMEOUT {
                return Err(busy);
            }
            thread::sleep(RELEASE_POLL_INTERVAL);
        }
        self.mount()
    }

    fn mount(&self) -> TestResult<()> {
        let (image, mount) = (self.image.display(), self.mount.display());
        run_tool(&format!("mount -o loop,noatime {image} {mount}")).map(drop)
    }
}

/// One disk per node, by node name.
#[derive(Debug)]
pub(crate) struct LoopDisks(BTreeMap<String, LoopDisk>);

impl LoopDisks {
    /// Creates the disks under `root` and puts each node's data directory on one.
    ///
    /// # Errors
    /// Fails if this host cannot create them.
    pub(crate) fn create(
        config: &mut StoreClusterConfig,
        root: &Path,
        mebibytes: u64,
    ) -> TestResult<Self> {
        unmount_leftovers();
        let mut disks = BTreeMap::new();
        for name in &config.names {
            let disk = LoopDisk::create(root, name, mebibytes)?;
            config.dirs.insert(name.clone(), disk.path().join("data"));
            disks.insert(name.clone(), disk);
        }
        Ok(Self(disks))
    }

    /// Returns a node's disk.
    ///
    /// # Errors
    /// Fails if there is no such node.
    pub(crate) fn get(&self, name: &str) -> TestResult<&LoopDisk> {
        let disk = self.0.get(name);
        disk.ok_or_else(|| TestError::new(format!("`{name}` has no disk")))
    }
}

/// Unmounts the disks left by a killed test run. The caller must hold the host lock
/// exclusively, or be isolated.
pub(crate) fn unmount_leftovers() {
    let mounts = fs::read_to_string("/proc/thread-self/mounts").unwrap_or_default();
    let targets = mounts.lines().filter_map(|line| line.split(' ').nth(1));
    for target in targets.filter(|target| is_test_mount(target)) {
        // It may already be unmounted.
        drop(run_tool(&format!("umount -l {target}")));
    }
}

fn is_test_mount(target: &str) -> bool {
    let name = Path::new(target).file_name();
    name.is_some_and(|name| name.to_string_lossy().starts_with(PREFIX))
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        // Unmount lazily: a process that was just killed may still hold the mount.
        drop(run_tool(&format!("umount -l {}", self.mount.display())));
    }
}
