//! Limits the memory and the process ids of all runs together, in the agent's parent cgroups.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use stoa_manifests::resources::{MEM, PIDS, Resources};

use super::namespace::read_number;
use super::oom_watch::watch_ooms;
use super::{Cgroups, update_settings};
use crate::edge::kernel::stat_file::{field, read_or_empty};
use crate::{CgroupController, CgroupLimits, CgroupVersion, settings};

/// How far adopted runs may grow while they use more than the allocatable memory.
const ADOPTION_MARGIN_BYTES: u64 = 64 << 20;

/// What processes hold, and the kernel cannot take back from them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UnreclaimableUsage {
    /// Memory without the page cache and the kernel's caches.
    pub memory_bytes: u64,
    /// The part of it that is in a tmpfs or in shared memory, and so outlives an OOM kill.
    pub shared_bytes: u64,
    /// The part of it that the kernel uses, as for pipes, page tables and the inodes of a tmpfs.
    pub kernel_bytes: u64,
    /// Processes and threads.
    pub pids: u64,
}

impl UnreclaimableUsage {
    /// Reads the usage of one cgroup, given its directory in each hierarchy.
    pub fn read(cgroups: &[PathBuf]) -> Self {
        Self::read_with(cgroups, host_kernel_cache_bytes)
    }

    fn read_with(cgroups: &[PathBuf], host_kernel_cache_bytes: fn() -> u64) -> Self {
        let read = |file: &str| {
            let mut texts = cgroups.iter().map(|one| read_or_empty(&one.join(file)));
            texts.find(|text| !text.is_empty()).unwrap_or_default()
        };
        let number = |file: &str| read(file).trim().parse::<u64>().ok();
        let text = read("memory.stat");
        // On cgroup v1, only the `total_` values include child cgroups.
        let stat = |name: &str| {
            let total = field(&text, &format!("total_{name}"));
            total.or_else(|| field(&text, name)).unwrap_or(0)
        };
        let all = number("memory.current").or_else(|| number("memory.usage_in_bytes"));
        let (kernel, kernel_caches) = match number("memory.kmem.usage_in_bytes") {
            // cgroup v1 does not say how much is reclaimable. It cannot be more than on the whole
            // host, and a lower guess would evict tasks that only list files.
            Some(kernel) => (kernel, kernel.min(host_kernel_cache_bytes())),
            None => (stat("kernel"), stat("slab_reclaimable")),
        };
        let caches = stat("active_file") + stat("inactive_file") + kernel_caches;
        Self {
            memory_bytes: all.unwrap_or(0).saturating_sub(caches),
            shared_bytes: stat("shmem"),
            kernel_bytes: kernel.saturating_sub(kernel_caches),
            pids: pid_count(cgroups),
        }
    }
}

/// The limits that all runs of one agent share.
#[derive(Debug)]
pub struct AllocatableLimits {
    /// The memory that the agent offers.
    pub memory_bytes: u64,
    /// Maximum number of processes and threads.
    pub pids_max: u64,
    all: Cgroups,
    /// Those of the memory and pids controllers.
    parents: Vec<(CgroupController, CgroupVersion, PathBuf)>,
    /// The inode numbers of the parents. One that has been created again has no limits.
    inodes: Vec<u64>,
    /// The memory limit that was last written.
    written_bytes: Option<u64>,
    /// cgroup v1 reports a cgroup's own OOMs only through an eventfd.
    oom_events: Option<OwnedFd>,
    /// The last reading of the OOM counter of cgroup v2.
    ooms: u64,
}

impl AllocatableLimits {
    /// Derives the limits from what the agent offers. Unless that includes `pids`, a tenth of the
    /// host's process ids is kept for its other programs.
    pub fn new(cgroups: &Cgroups, offered: &Resources) -> Self {
        let mut parents = cgroups.parents.clone();
        parents
            .retain(|(one, ..)| matches!(one, CgroupController::Memory | CgroupController::Pids));
        let pids = Some(offered.get(PIDS).floor()).filter(|pids| *pids > 0);
        // A login session or a container has a limit of its own, which the agent shares with its runs.
        let above = parents.iter().flat_map(|(.., dir)| dir.ancestors().skip(1));
        let outer_limits = above.filter_map(|dir| read_number(&dir.join("pids.max")));
        let available = outer_limits.fold(host_pids_max(), u64::min);
        let mut limits = Self {
            memory_bytes: offered.get(MEM).floor(),
            pids_max: pids.unwrap_or(u64::MAX).min(available / 10 * 9),
            all: cgroups.clone(),
            parents,
            inodes: Vec::new(),
            written_bytes: None,
            oom_events: None,
            ooms: 0,
        };
        limits.follow_parents();
        limits
    }

    /// Starts over if the parent cgroups are new.
    fn follow_parents(&mut self) {
        let dirs = self.cgroups();
        let found = dirs.iter().filter_map(|dir| dir.metadata().ok());
        let inodes: Vec<u64> = found.map(|dir| dir.ino()).collect();
        if inodes != self.inodes {
            self.inodes = inodes;
            self.written_bytes = None;
            self.oom_events = dirs.iter().find_map(|dir| watch_ooms(dir).ok());
            self.take_oom();
        }
    }

    /// Returns the cgroups that hold all runs.
    fn cgroups(&self) -> Vec<PathBuf> {
        self.parents.iter().map(|(.., dir)| dir.clone()).collect()
    }

    /// Returns the usage of all runs.
    pub fn usage(&self) -> UnreclaimableUsage {
        UnreclaimableUsage::read(&self.cgroups())
    }

    /// Writes the limits, unless the cgroups have them. Call it again from time to time: adopted
    /// runs may use more memory, and the limit then stays above their usage until evictions have
    /// lowered that. cgroup v2 would otherwise kill processes regardless of their priority.
    ///
    /// # Errors
    /// The kernel rejects a value.
    pub fn enforce(&mut self) -> io::Result<()> {
        self.follow_parents();
        let written = self.write_limits();
        // Their limits are a part of the one that was just written.
        self.all.reconcile_namespaces();
        written
    }

    fn write_limits(&mut self) -> io::Result<()> {
        if self.written_bytes == Some(self.memory_bytes) {
            return Ok(());
        }
        let used = self.usage().memory_bytes;
        let bytes = if used > self.memory_bytes {
            (used + ADOPTION_MARGIN_BYTES).min(self.written_bytes.unwrap_or(u64::MAX))
        } else {
            self.memory_bytes
        };
        let limits = CgroupLimits {
            memory_bytes: if self.memory_bytes > 0 {
                Some(bytes)
            } else {
                None
            },
            pids_max: self.pids_max,
            ..CgroupLimits::default()
        };
        // Memory comes last, because only its limit is likely to be rejected.
        for (controller, version, dir) in self.parents.iter().rev() {
            update_settings(dir, settings(*controller, *version, &limits))?;
        }
        self.written_bytes = Some(bytes);
        Ok(())
    }

    /// Returns true if the runs together have run out of memory since the last call. A run that
    /// reaches its own limit does not count.
    pub fn take_oom(&mut self) -> bool {
        if let Some(events) = &self.oom_events {
            return rustix::io::read(events, &mut [0_u8; 8]).is_ok();
        }
        let count = |dir: &Path| field(&read_or_empty(&dir.join("memory.events.local")), "oom");
        let ooms = self
            .parents
            .iter()
            .find_map(|(.., dir)| count(dir))
            .unwrap_or(0);
        std::mem::replace(&mut self.ooms, ooms) < ooms
    }
}

/// Returns the number of processes and threads in a cgroup, given its directory in each hierarchy.
fn pid_count(cgroups: &[PathBuf]) -> u64 {
    let read = |dir: &PathBuf| read_or_empty(&dir.join("pids.current")).trim().parse().ok();
    cgroups.iter().find_map(read).unwrap_or(0)
}

fn host_kernel_cache_bytes() -> u64 {
    let text = read_or_empty(Path::new("/proc/meminfo"));
    field(&text, "SReclaimable:").map_or(u64::MAX, |kib| kib << 10)
}

/// Returns how many processes and threads the host can have.
pub fn host_pids_max() -> u64 {
    const KERNEL_DEFAULT: u64 = 32_768;
    let read = |name: &str| {
        let text = read_or_empty(&Path::new("/proc/sys/kernel").join(name));
        text.trim().parse().unwrap_or(KERNEL_DEFAULT)
    };
    u64::min(read("pid_max"), read("threads-max"))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use stoa_manifests::resources::ResourceList;

    use super::*;

    #[test]
    fn v1_kernel_memory_counts_unless_it_may_be_a_cache() {
        let root = tempfile::tempdir().unwrap();
        let write = |file: &str, text: &str| fs::write(root.path().join(file), text).unwrap();
        let cgroups = [root.path().to_path_buf()];
        write("memory.usage_in_bytes", "1000");
        write("memory.kmem.usage_in_bytes", "900");
        let pinned = UnreclaimableUsage::read_with(&cgroups, || 200);
        assert_eq!((pinned.memory_bytes, pinned.kernel_bytes), (800, 700));
        let cached = UnreclaimableUsage::read_with(&cgroups, || 5_000);
        assert_eq!((cached.memory_bytes, cached.kernel_bytes), (100, 0));
    }

    #[test]
    fn the_agent_keeps_a_tenth_of_the_process_ids_of_its_own_cgroup() {
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join("pids.max"), "1000").unwrap();
        let parent = root.path().join("stoa/a1");
        let cgroups = Cgroups {
            parents: vec![(CgroupController::Pids, CgroupVersion::V2, parent)],
            ..Cgroups::default()
        };
        let limits = AllocatableLimits::new(&cgroups, &Resources::default());
        assert_eq!(limits.pids_max, 900);
    }

    #[test]
    fn the_v2_limit_follows_adopted_runs_down_and_ignores_caches() {
        let root = tempfile::tempdir().unwrap();
        let write = |file: &str, text: &str| fs::write(root.path().join(file), text).unwrap();
        let read = |file: &str| read_or_empty(&root.path().join(file));
        let parent = |controller| (controller, CgroupVersion::V2, root.path().to_path_buf());
        let cgroups = Cgroups {
            parents: CgroupController::ALL.map(parent).into(),
            ..Cgroups::default()
        };
        write(
            "memory.stat",
            "active_file 300\ninactive_file 100\nslab_reclaimable 100",
        );
        write("memory.events.local", "oom 3");
        let offered: ResourceList = [("mem", "1Ki"), ("pids", "99")].into_iter().collect();
        let mut limits = AllocatableLimits::new(&cgroups, &offered.exact().unwrap());
        let above = 2_000 + ADOPTION_MARGIN_BYTES;
        for (current, wanted) in [("2500", above), ("9000", above), ("1500", 1_024)] {
            write("memory.current", current);
            limits.enforce().unwrap();
            assert_eq!(read("memory.max"), wanted.to_string());
        }
        assert_eq!(read("pids.max"), "99");
        assert!(!limits.take_oom());
        write("memory.events.local", "oom 4");
        assert_eq!([limits.take_oom(), limits.take_oom()], [true, false]);
    }
}
