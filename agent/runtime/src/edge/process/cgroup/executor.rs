//! Resizes the cgroups of custom executors as their tasks come and go.

use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use tracing::debug;

use super::container::resize;
use crate::edge::files::data_dir::AgentDataDir;
use crate::{CgroupLimits, RunId, RunSpec};

/// How long the start of an executor waits for its first task. One write binds both, so the wait
/// is normally over before it begins.
const FIRST_TASK_TIMEOUT: Duration = Duration::from_millis(500);

/// Sets the limits of a custom executor before its process starts. A JVM, for one, sizes its heap
/// by the limit that it finds then.
pub fn resize_before_start(data_dir: &AgentDataDir, run: &RunId, spec: &RunSpec) {
    let is_executor = spec
        .requests
        .as_ref()
        .is_some_and(|requests| requests.is_executor);
    if !is_executor || spec.is_default_executor() {
        return;
    }
    let mut all = data_dir.executor_limits.wait_for(run, FIRST_TASK_TIMEOUT);
    if let Some((limits, is_applied)) = all.get_mut(run) {
        *is_applied = apply(run, spec, limits);
    }
}

/// Applies the limits of one executor, or of all, unless their cgroups have them already. Call it
/// again from time to time, because a memory limit is not lowered below the current usage.
pub fn resize_pending(data_dir: &AgentDataDir, only: Option<&RunId>) {
    let mut all = data_dir.executor_limits.lock();
    for (run, (limits, is_applied)) in all.iter_mut() {
        if !*is_applied
            && only.is_none_or(|only| only == run)
            && let Ok(Some(spec)) = data_dir.run(run).spec()
        {
            *is_applied = apply(run, &spec, limits);
        }
    }
}

/// Returns true if all of the run's cgroups have the limits now.
fn apply(run: &RunId, spec: &RunSpec, limits: &CgroupLimits) -> bool {
    // One by one, so that a memory limit that must wait does not hold up the CPU weight.
    let results = spec.cgroups.iter().map(|cgroup| {
        remove_limits(cgroup, limits)?;
        resize(std::slice::from_ref(cgroup), limits)
    });
    let errors: Vec<io::Error> = results.filter_map(Result::err).collect();
    if !errors.is_empty() {
        debug!(%run, ?errors, "cannot resize the executor yet");
    }
    errors.is_empty()
}

/// Removes the limits that `limits` does not have.
fn remove_limits(cgroup: &Path, limits: &CgroupLimits) -> io::Result<()> {
    let has_cpu = limits.cpu_limit.is_some();
    let has_memory = limits.memory_bytes.is_some();
    for (is_limited, file, unlimited) in [
        (has_cpu, "cpu.max", "max"),
        (has_cpu, "cpu.cfs_quota_us", "-1"),
        (has_memory, "memory.max", "max"),
        // On cgroup v1 the memory limit cannot exceed this one.
        (has_memory, "memory.memsw.limit_in_bytes", "-1"),
        (has_memory, "memory.limit_in_bytes", "-1"),
    ] {
        let file = cgroup.join(file);
        if !is_limited && file.exists() {
            fs::write(file, unlimited)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lower_memory_limit_waits_until_the_usage_fits() {
        let root = tempfile::tempdir().unwrap();
        let cgroup = tempfile::tempdir().unwrap();
        let write = |file, text| fs::write(cgroup.path().join(file), text).unwrap();
        let read = |file| fs::read_to_string(cgroup.path().join(file)).unwrap();
        write("cpu.weight", "1");
        write("cpu.max", "50000 100000");
        write("memory.max", "9000");
        write("memory.current", "5000");
        let data_dir = AgentDataDir::open(root.path()).unwrap();
        let run = RunId::new("u", 0).unwrap();
        let spec = RunSpec {
            cgroups: vec![cgroup.path().to_path_buf()],
            ..RunSpec::default()
        };
        data_dir.run(&run).create(&spec).unwrap();
        let limits = CgroupLimits {
            cpu_request: 1_000,
            memory_bytes: Some(4_000),
            ..CgroupLimits::default()
        };
        data_dir.executor_limits.set(run.clone(), Some(limits));
        resize_pending(&data_dir, Some(&run));
        let found = ["cpu.weight", "cpu.max", "memory.max"].map(read);
        assert_eq!(found, ["100", "max", "9000"]);
        write("memory.current", "3000");
        resize_pending(&data_dir, None);
        assert_eq!(read("memory.max"), "4000");
    }
}
