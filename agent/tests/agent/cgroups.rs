//! Per-test cgroups. Agents under test create theirs below these, and touch no others.

use std::fs;
use std::path::{Path, PathBuf};

/// One cgroup in each mounted hierarchy, all with the same name.
pub(crate) struct TestCgroups {
    pub(crate) name: String,
    made: Vec<PathBuf>,
}

impl TestCgroups {
    /// Creates the cgroups. `name` must be unique per test. If the host refuses one, the agent
    /// reports the limits that are not enforced.
    pub(crate) fn new(name: &str) -> Self {
        let name = format!("stoa-test-{name}");
        let made = mounts().into_iter().map(|mount| mount.join(&name));
        let made = made.filter(|group| fs::create_dir(group).is_ok()).collect();
        Self { name, made }
    }
}

impl TestCgroups {
    /// Limits the memory of all child cgroups, to simulate a host that runs out.
    pub(crate) fn limit_all(&self, bytes: u64) {
        let files = [
            "memory.limit_in_bytes",
            "memory.memsw.limit_in_bytes",
            "memory.max",
        ];
        for file in self
            .made
            .iter()
            .flat_map(|group| files.map(|file| group.join(file)))
        {
            if file.exists() {
                fs::write(file, bytes.to_string()).unwrap();
            }
        }
    }
}

impl Drop for TestCgroups {
    fn drop(&mut self) {
        self.made.iter().for_each(|group| remove(group));
    }
}

/// Returns the hierarchies in which limits can be set: the v1 ones with a controller that Stoa
/// uses, and v2.
fn mounts() -> Vec<PathBuf> {
    let text = fs::read_to_string("/proc/self/mounts").unwrap();
    let limits = |options: &str| {
        let ours = |option| ["cpu", "cpuacct", "devices", "memory", "pids"].contains(&option);
        options.split(',').any(ours)
    };
    let of_line = |line: &str| match line.split(' ').collect::<Vec<_>>()[..] {
        [_, path, "cgroup", options, ..] if limits(options) => Some(PathBuf::from(path)),
        [_, path, "cgroup2", ..] => Some(PathBuf::from(path)),
        _ => None,
    };
    text.lines().filter_map(of_line).collect()
}

/// Removes a cgroup tree with `rmdir`, leaves first. Its files cannot be deleted separately.
fn remove(group: &Path) {
    for entry in fs::read_dir(group).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove(&entry.path());
        }
    }
    let _occupied = fs::remove_dir(group);
}

/// Checks whether this host lets a test limit memory.
pub(crate) fn can_limit_memory() -> Result<(), String> {
    let groups = TestCgroups::new(&format!("memory-{}", std::process::id()));
    let files = ["memory.limit_in_bytes", "memory.max"];
    let mut limits = groups
        .made
        .iter()
        .flat_map(|group| files.map(|file| group.join(file)));
    let limit = limits.find(|path| path.exists());
    let limit = limit.ok_or("no cgroup here has a memory limit")?;
    let refused = |e| format!("a limit of memory cannot be set here: {e}");
    fs::write(limit, "67108864").map_err(refused)
}
