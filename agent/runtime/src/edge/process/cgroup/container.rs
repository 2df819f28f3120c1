//! The cgroups of a Pod's containers. Each is a child of the run's cgroup, and exists while its
//! container runs.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::{children, ensure_dir, update_settings, write_settings};
use crate::container_spec::ProcessPlan;
use crate::{CONTAINER_CGROUP_PREFIX, CgroupController, CgroupLimits, CgroupVersion, settings};

/// For each controller that has settings, a file that only the cgroups under that controller have.
const MARKER_FILES: [(&str, CgroupController, CgroupVersion); 5] = [
    ("cpu.shares", CgroupController::Cpu, CgroupVersion::V1),
    ("cpu.weight", CgroupController::Cpu, CgroupVersion::V2),
    (
        "memory.limit_in_bytes",
        CgroupController::Memory,
        CgroupVersion::V1,
    ),
    ("memory.max", CgroupController::Memory, CgroupVersion::V2),
    ("devices.list", CgroupController::Devices, CgroupVersion::V1),
];

/// Creates the container's own cgroups, if its plan has any.
pub(in crate::edge::process) fn create(plan: &ProcessPlan) -> io::Result<()> {
    let Some(limits) = &plan.limits else {
        return Ok(());
    };
    for cgroup in &plan.cgroups() {
        // The cgroup of the previous instance stays if its processes are stuck in the kernel.
        let is_new = ensure_dir(cgroup)?;
        for (controller, version) in controllers(cgroup) {
            if is_new || controller == CgroupController::Devices {
                write_settings(cgroup, &settings(controller, version, limits))?
            } else {
                set_limits(cgroup, (controller, version), limits)?
            }
        }
    }
    Ok(())
}

/// Sets the CPU weight, CPU quota and memory limit of existing cgroups: those of a running container
/// (`plan.cgroups()` and `plan.limits`), or those of a run (`spec.cgroups` and `spec.limits`).
///
/// # Errors
/// The kernel rejects a value, or the processes use more memory than the new limit. The memory
/// limit is then unchanged.
pub(crate) fn resize(cgroups: &[PathBuf], limits: &CgroupLimits) -> io::Result<()> {
    for cgroup in cgroups {
        for (controller, version) in controllers(cgroup) {
            if controller != CgroupController::Devices {
                set_limits(cgroup, (controller, version), limits)?;
            }
        }
    }
    Ok(())
}

fn set_limits(
    cgroup: &Path,
    (controller, version): (CgroupController, CgroupVersion),
    limits: &CgroupLimits,
) -> io::Result<()> {
    if matches!(controller, CgroupController::Memory)
        && let Some(limit) = limits.memory_bytes
    {
        check_memory_fits(cgroup, limit)?;
    }
    update_settings(cgroup, settings(controller, version, limits))
}

/// Fails if the cgroup uses more memory than its new limit, because cgroup v2 would OOM-kill its
/// processes.
fn check_memory_fits(cgroup: &Path, limit: u64) -> io::Result<()> {
    let used =
        super::working_set(&|file| fs::read_to_string(cgroup.join(file)).unwrap_or_default());
    if used > limit {
        Err(io::Error::other(format!(
            "cannot lower the memory limit to {limit} bytes while {used} bytes are in use"
        )))
    } else {
        Ok(())
    }
}

fn controllers(cgroup: &Path) -> impl Iterator<Item = (CgroupController, CgroupVersion)> {
    let present = MARKER_FILES.into_iter();
    let present = present.filter(|(file, ..)| cgroup.join(file).exists());
    present.map(|(_, controller, version)| (controller, version))
}

/// Returns the cgroups of each running container of a Pod, by the container's name. `run` holds the
/// run's cgroups.
pub fn list(run: &[PathBuf]) -> BTreeMap<String, Vec<PathBuf>> {
    let mut found: BTreeMap<String, Vec<PathBuf>> = BTreeMap::new();
    for child in run.iter().flat_map(|cgroup| children(cgroup)) {
        let name = child.file_name().unwrap_or_default().to_string_lossy();
        if let Some(name) = name.strip_prefix(CONTAINER_CGROUP_PREFIX) {
            found
                .entry(name.to_owned())
                .or_default()
                .push(child.clone());
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_not_lowered_below_the_usage() {
        let root = tempfile::tempdir().unwrap();
        let cgroups = [root.path().to_path_buf()];
        for (file, text) in [
            ("cpu.weight", "100"),
            ("memory.max", "max"),
            ("memory.current", "5000"),
            ("memory.stat", "inactive_file 1000"),
        ] {
            fs::write(root.path().join(file), text).unwrap();
        }
        let read = |file| fs::read_to_string(root.path().join(file)).unwrap();
        let limits = |bytes| CgroupLimits {
            cpu_limit: Some(250),
            memory_bytes: Some(bytes),
            ..CgroupLimits::default()
        };
        resize(&cgroups, &limits(4_500)).unwrap();
        assert_eq!(read("cpu.max"), "25000 100000");
        let refused = resize(&cgroups, &limits(3_000)).unwrap_err().to_string();
        assert!(refused.contains("4000 bytes are in use"), "{refused}");
        assert_eq!(read("memory.max"), "4500");
    }
}
