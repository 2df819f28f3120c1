//! Shows a container its own cgroups, so that programs can discover their memory and CPU limits.

use std::ffi::CString;
use std::path::{Path, PathBuf};
use std::{fs, io};

use rustix::fs::symlinkat;
use rustix::mount::MountFlags;

use super::mount_points::{self, ContainerRoot, MountPointKind};
use crate::edge::process::cgroup;
use crate::rootfs::BindMount;

/// Mounts the cgroups at `at`. This process must already be in its own cgroup namespace.
pub(super) fn mount(
    rootfs: &ContainerRoot,
    at: &Path,
    groups: &[PathBuf],
    writable: bool,
) -> io::Result<()> {
    if groups.is_empty() || rootfs.find(at)?.is_none() {
        return Ok(());
    }
    if let Some(unified) = groups.iter().find(|group| cgroup::is_v2(group)) {
        let bind = BindMount {
            read_only: !writable,
            ..BindMount::from_path(unified)
        };
        let opened = mount_points::open_bind(&bind, None)?;
        return opened.map_or(Ok(()), |opened| rootfs.attach(at, &opened));
    }
    let mut flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
    rootfs.mount(at, "tmpfs", flags, c"mode=755,size=64k")?;
    flags.set(MountFlags::RDONLY, !writable);
    let top = rootfs.ensure(at, MountPointKind::Directory)?;
    for controllers in v1_hierarchies(&fs::read_to_string("/proc/self/cgroup")?) {
        let options = CString::new(controllers)?;
        rootfs.mount(&at.join(controllers), "cgroup", flags, &options)?;
        // `cpu` and `cpuacct` are symlinks to `cpu,cpuacct`.
        for name in controllers.split(',').filter(|name| *name != controllers) {
            symlinkat(controllers, &top, name)?;
        }
    }
    Ok(())
}

/// Returns the controllers of each cgroup v1 hierarchy, given the content of `/proc/self/cgroup`.
///
/// The JVM ignores its memory limit unless it also finds cpuset and cpuacct. The freezer and the
/// named hierarchies are left out, because they would show other tasks and the host's services.
fn v1_hierarchies(own_cgroups: &str) -> impl Iterator<Item = &str> {
    let all = own_cgroups
        .lines()
        .filter_map(|line| line.split(':').nth(1));
    all.filter(|names| !matches!(*names, "" | "freezer") && !names.contains("name="))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hierarchies_that_show_other_tasks_are_left_out() {
        let own = "5:name=systemd:/\n4:freezer:/\n3:cpu,cpuacct:/\n2:cpuset:/\n0::/\n";
        let shown: Vec<&str> = v1_hierarchies(own).collect();
        assert_eq!(shown, ["cpu,cpuacct", "cpuset"]);
    }
}
