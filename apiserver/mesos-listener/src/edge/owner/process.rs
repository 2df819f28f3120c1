//! Finds the process that holds a socket, and the ancestors and cgroups that link it to a task.

use std::collections::VecDeque;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::sync::{Mutex, PoisonError};

use super::cgroup;

/// The pids of processes that recently held a client socket. Most clients connect repeatedly, so
/// these pids are checked first.
static RECENT_HOLDERS: Mutex<VecDeque<i32>> = Mutex::new(VecDeque::new());
const RECENT_MAX: usize = 16;

/// Maximum attempts to read the ancestors of a process. An attempt fails if an ancestor exits while
/// they are being read.
const ATTEMPTS_MAX: usize = 3;

/// The identity of a process. The start time distinguishes it from later processes with the same
/// pid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProcessId {
    /// The process's pid.
    pub pid: i32,
    /// The process's start time in clock ticks since boot.
    pub start_ticks: u64,
}

/// A process that has a socket open.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SocketHolder {
    /// The process, its parent, and so on, as far as `/proc` shows them.
    pub ancestry: Vec<ProcessId>,
    /// The task runs named in the paths of the process's cgroups. A user with a delegated cgroup
    /// can forge such a name.
    pub cgroup_runs: Vec<String>,
    /// The value of `STOA_TASK_UID` in the process's environment. A process can forge this value,
    /// so it is only ever used to deny access.
    task_uid_env: Option<Vec<u8>>,
}

impl SocketHolder {
    /// Finds a process of user `uid` that has the socket open, if `/proc` shows one.
    #[must_use]
    pub fn find(uid: u32, inode: u64) -> Option<Self> {
        let holds = |pid| super::holds_socket(pid, inode).unwrap_or(false);
        let holder = |pid: i32| {
            let user = fs::metadata(format!("/proc/{pid}")).ok()?.uid();
            // The `/proc` files of a non-dumpable process belong to root.
            let is_user = user == uid || (user == 0 && real_uid(pid) == Some(uid));
            let found = (is_user && holds(pid)).then(|| Self::read(pid))??;
            // Check again that the process holds the socket, because its pid may have been reused
            // in the meantime.
            let process = *found.ancestry.first()?;
            (holds(pid) && stat(pid)?.0 == process).then_some((pid, found))
        };
        let recent = || {
            RECENT_HOLDERS
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
        };
        let likely = recent().clone();
        let found = likely.into_iter().find_map(holder);
        let (pid, found) = found.or_else(|| pids_newest_first()?.into_iter().find_map(holder))?;
        let mut recent = recent();
        recent.retain(|other| *other != pid);
        recent.push_front(pid);
        recent.truncate(RECENT_MAX);
        Some(found)
    }

    /// Reads the details of any process. Returns `None` if it has exited.
    pub(super) fn read(pid: i32) -> Option<Self> {
        let cgroups = cgroup::paths(pid)?;
        let runs = cgroups
            .iter()
            .filter_map(|(_, path)| cgroup::run_name(path));
        let mut cgroup_runs: Vec<String> = runs.map(str::to_owned).collect();
        cgroup_runs.dedup();
        let environment = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
        let mut variables = environment.split(|byte| *byte == 0);
        let task_variable = variables.find_map(|one| one.strip_prefix(b"STOA_TASK_UID="));
        Some(Self {
            ancestry: (0..ATTEMPTS_MAX).find_map(|_| ancestry(pid))?,
            cgroup_runs,
            task_uid_env: task_variable.map(<[u8]>::to_vec),
        })
    }

    /// Returns true if the process belongs to a task. Tasks that also contain the `server` process
    /// are ignored, because a whole cluster may itself run inside a task.
    ///
    /// A supervisor is the subreaper of its run, so every process of the run remains a descendant
    /// of the supervisor.
    pub(super) fn is_task(&self, server: &Self) -> bool {
        let mut runs = self.cgroup_runs.iter();
        let mut ancestors = self.ancestry.iter();
        runs.any(|run| !server.cgroup_runs.contains(run))
            || (self.task_uid_env.is_some() && self.task_uid_env != server.task_uid_env)
            || ancestors.any(|one| !server.ancestry.contains(one) && may_be_supervisor(one.pid))
    }
}

/// Returns all pids, highest first, because a client is usually a new process.
pub(super) fn pids_newest_first() -> Option<Vec<i32>> {
    let mut pids = Vec::new();
    for entry in fs::read_dir("/proc").ok()? {
        let name = entry.ok()?.file_name();
        pids.extend(name.to_str().and_then(|name| name.parse::<i32>().ok()));
    }
    pids.reverse();
    Some(pids)
}

/// Returns true if the process is `stoa supervise`: a supervisor, its fork server, or the parent of
/// an exec or a probe. The check uses the command line, because every user can read it. Returns
/// `None` if the process has exited.
pub(super) fn is_supervisor(pid: i32) -> Option<bool> {
    let line = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    let mut words = line.split(|byte| *byte == 0).skip(1);
    let is_subcommand = words.next() == Some(b"supervise");
    Some(is_subcommand && matches!(words.next(), Some(b"--dir" | b"--nursery" | b"--enter")))
}

/// Returns true if this ancestor process may be a supervisor. An ancestor that has just exited is
/// not one, because a supervisor outlives its run. After any other error, the process is assumed to
/// be a supervisor.
fn may_be_supervisor(pid: i32) -> bool {
    is_supervisor(pid).unwrap_or_else(|| !is_absent(pid))
}

/// Returns true if the process has exited or is hidden by `hidepid`.
pub(super) fn is_absent(pid: i32) -> bool {
    fs::read(format!("/proc/{pid}/stat")).is_err_and(|error| {
        super::is_process_gone(&error) || error.kind() == std::io::ErrorKind::PermissionDenied
    })
}

pub(super) fn real_uid(pid: i32) -> Option<u32> {
    let status = fs::read(format!("/proc/{pid}/status")).ok()?;
    let status = String::from_utf8_lossy(&status);
    let uids = status.lines().find_map(|line| line.strip_prefix("Uid:"))?;
    uids.split_whitespace().next()?.parse().ok()
}

/// Returns the process and its ancestors, or `None` if one of them exited during the read.
fn ancestry(pid: i32) -> Option<Vec<ProcessId>> {
    let mut found = Vec::new();
    let mut current = stat(pid)?;
    loop {
        let (process, parent_pid) = current;
        found.push(process);
        let parent = stat(parent_pid);
        let is_top = parent.is_none() && is_absent(parent_pid);
        // If the child still has the same parent pid, that pid has not been reused.
        if stat(process.pid)? != current {
            return None;
        }
        if is_top {
            return Some(found);
        }
        current = parent?;
    }
}

/// Returns the process and its parent's pid.
fn stat(pid: i32) -> Option<(ProcessId, i32)> {
    let line = fs::read(format!("/proc/{pid}/stat")).ok()?;
    // The command name in parentheses may contain arbitrary bytes.
    let rest = line.rsplit(|byte| *byte == b')').next()?;
    let mut fields = std::str::from_utf8(rest).ok()?.split_whitespace();
    let parent = fields.nth(1)?.parse().ok()?;
    let start_ticks = fields.nth(17)?.parse().ok()?;
    Some((ProcessId { pid, start_ticks }, parent))
}
