//! Checks the kernel, cgroups, firewall, disks and clock, with the functions that the agent uses.

use std::io;
use std::path::Path;

use rustix::fs::{StatVfsMountFlags, statvfs};
use rustix::process::geteuid;
use stoa_runtime::disk_space::{DiskShortage, DiskThreshold, format_bytes, shortage};
use stoa_runtime::edge::files::disk_space::measure;
use stoa_runtime::edge::kernel::clock::is_synchronised;
use stoa_runtime::edge::kernel::host::{features, is_noexec};
use stoa_runtime::edge::kernel::selinux::SelinuxMode;
use stoa_runtime::edge::process::cgroup;
use stoa_runtime::host_problem::HostProblem;

use super::RUN_AS_ROOT;
use crate::edge::volume::TOOLS_PATH;
use crate::finding::FindingLevel::{Failed, Skipped, Warning};
use crate::finding::HostFinding;

pub(super) fn kernel() -> Vec<HostFinding> {
    as_root("kernel", "mounts, overlayfs and seccomp", || {
        let problem = |message| {
            HostProblem {
            reason: "KernelFeatureMissing",
            message,
            remedy: "use Linux 5.12 or later with CONFIG_OVERLAY_FS and CONFIG_SECCOMP_FILTER, outside of unprivileged containers".to_owned(),
        }
        };
        features().missing().into_iter().map(problem).collect()
    })
}

pub(super) fn selinux() -> Vec<HostFinding> {
    let message = match SelinuxMode::of_host() {
        SelinuxMode::Disabled => return Vec::new(),
        SelinuxMode::Permissive => {
            "SELinux is permissive: containers are unconfined, and seLinuxOptions have no effect"
        }
        SelinuxMode::Enforcing => {
            "SELinux is enforcing, but containers are unconfined. Pods with seLinuxOptions other than the type spc_t fail"
        }
    };
    let remedy =
        "confine containers with seccompProfile, and with runAsNonRoot or hostUsers: false";
    vec![Warning.finding("kernel", message, remedy)]
}

pub(super) fn cgroups() -> Vec<HostFinding> {
    let problems = cgroup::problems();
    // An ordinary user also needs a delegated cgroup, which the caller checks.
    if problems.is_empty() && !geteuid().is_root() {
        return Vec::new();
    }
    findings("cgroups", "the cpu, memory and pids controllers", problems)
}

pub(super) fn network(edits_firewall: bool) -> Vec<HostFinding> {
    as_root(
        "network",
        "the kernel's network features and the firewall",
        || stoa_network::edge::host::problems(edits_firewall),
    )
}

/// Makes a check in which an ordinary user cannot distinguish a fault from a missing permission.
fn as_root(
    topic: &'static str,
    subject: &str,
    problems: impl FnOnce() -> Vec<HostProblem>,
) -> Vec<HostFinding> {
    if !geteuid().is_root() {
        return vec![Skipped.finding(topic, format!("only root can check {subject}"), RUN_AS_ROOT)];
    }
    findings(topic, subject, problems())
}

fn findings(topic: &'static str, subject: &str, problems: Vec<HostProblem>) -> Vec<HostFinding> {
    if problems.is_empty() {
        return vec![HostFinding::passed(topic, subject)];
    }
    let failed = |it: HostProblem| Failed.finding(topic, it.message, it.remedy);
    problems.into_iter().map(failed).collect()
}

/// Checks the file system that has, or will have, a data directory.
pub(super) fn disk(dir: &Path, keep_free_bytes: u64) -> HostFinding {
    let existing = dir.ancestors().find(|it| it.try_exists().unwrap_or(true));
    let existing = existing.unwrap_or(Path::new("."));
    let subject = format!("the file system of {}", dir.display());
    let failed = |fault: &str, remedy: &str| {
        Failed.finding(
            "disk",
            format!("{subject} {fault}"),
            format!("{remedy}, or choose another data-dir"),
        )
    };
    let stats = match measure(existing) {
        Ok(stats) => stats,
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            return Skipped.finding("disk", format!("{subject}: {error}"), RUN_AS_ROOT);
        }
        Err(error) => return failed(&format!("cannot be measured: {error}"), "repair it"),
    };
    if statvfs(existing).is_ok_and(|it| it.f_flag.contains(StatVfsMountFlags::RDONLY)) {
        return failed(
            "is read-only",
            "look for disk errors in `dmesg` and remount it",
        );
    }
    let free = format!(
        "{} of {} free",
        format_bytes(stats.free_bytes),
        format_bytes(stats.bytes)
    );
    match shortage(stats, DiskThreshold::from_bytes(keep_free_bytes), false) {
        None => HostFinding::passed("disk", format!("{subject} has {free}")),
        Some(DiskShortage::Space) => failed(&format!("has only {free}"), "free some space"),
        Some(DiskShortage::Inodes) => failed("is short of inodes", "delete files"),
    }
}

/// Warns if tasks could not run programs from the agent's data directory.
pub(super) fn noexec(dir: &Path) -> Vec<HostFinding> {
    if !dir
        .ancestors()
        .find(|dir| dir.exists())
        .is_some_and(is_noexec)
    {
        return Vec::new();
    }
    let message = format!(
        "the file system of {} is mounted noexec, so programs in sandboxes and volumes cannot run",
        dir.display()
    );
    let remedy =
        "bind-mount that directory on itself with the option exec, or choose another data-dir";
    vec![Warning.finding("disk", message, remedy)]
}

/// Reports what the agent lacks to give a volume its own file system.
pub(super) fn volume_tools() -> Vec<HostFinding> {
    let needs = [
        ("mkfs.ext4", "install the package e2fsprogs"),
        ("losetup", "install the package mount or util-linux"),
        ("/dev/loop-control", "run `modprobe loop`"),
    ];
    let exists = |file: &str| {
        TOOLS_PATH
            .split(':')
            .any(|dir| Path::new(dir).join(file).exists())
    };
    let missing = needs.into_iter().filter(|(file, _)| !exists(file));
    let warning = |(file, remedy): (&str, &str)| {
        let message = format!("{file} is missing, so volumes get no file system of their own");
        Warning.finding("disk", message, remedy)
    };
    missing.map(warning).collect()
}

pub(super) fn clock() -> HostFinding {
    match is_synchronised() {
        Ok(true) => HostFinding::passed("clock", "synchronised"),
        Ok(false) => Warning.finding(
            "clock",
            "not synchronised",
            "run `timedatectl set-ntp true`, or install chrony",
        ),
        Err(error) => Skipped.finding(
            "clock",
            format!("cannot read its state: {error}"),
            "check it with `timedatectl`",
        ),
    }
}
