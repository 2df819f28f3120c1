//! Finds the process that holds a socket, and what ties it to a task: its ancestors and its cgroups.

use std::collections::VecDeque;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::sync::{Mutex, PoisonError};

use super::cgroup;

/// The last holders. Most clients connect many times, so they are tried before all other processes.
static RECENT: Mutex<VecDeque<i32>> = Mutex::new(VecDeque::new());
const RECENT_MAX: usize = 16;

/// How often the ancestors are read. A read fails when one of them exits meanwhile.
const ATTEMPTS: usize = 3;

/// A process. The start time distinguishes it from later ones with the same pid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProcessId {
    /// Its pid.
    pub pid: i32,
    /// Its start time in clock ticks since boot.
    pub ticks: u64,
}

/// A process that has a socket open.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holder {
    /// The process, its parent, and so on, as far as `/proc` shows them.
    pub ancestry: Vec<ProcessId>,
    /// The runs after which its cgroups are named. A user with a delegated cgroup can choose such a name.
    pub cgroup_runs: Vec<String>,
    /// `STOA_TASK_UID` of its environment. A process can choose it, so it is a reason to deny and never to allow.
    task_variable: Option<Vec<u8>>,
}

impl Holder {
    /// A process of user `uid` that has the socket open. None if `/proc` shows no such process.
    #[must_use]
    pub fn find(uid: u32, inode: u64) -> Option<Self> {
        let holds = |pid| super::holds(pid, inode).unwrap_or(false);
        let holder = |pid: i32| {
            let user = fs::metadata(format!("/proc/{pid}")).ok()?.uid();
            // The files of a process that is not dumpable belong to root.
            let is_user = user == uid || (user == 0 && real_uid(pid) == Some(uid));
            let found = (is_user && holds(pid)).then(|| Self::read(pid))??;
            // Checked again, because the pid may have been reused.
            let process = *found.ancestry.first()?;
            (holds(pid) && stat(pid)?.0 == process).then_some((pid, found))
        };
        let recent = || RECENT.lock().unwrap_or_else(PoisonError::into_inner);
        let likely = recent().clone();
        let found = likely.into_iter().find_map(holder);
        let (pid, found) = found.or_else(|| newest_first()?.into_iter().find_map(holder))?;
        let mut recent = recent();
        recent.retain(|other| *other != pid);
        recent.push_front(pid);
        recent.truncate(RECENT_MAX);
        Some(found)
    }

    /// Describes any process. None if it has exited.
    pub(super) fn read(pid: i32) -> Option<Self> {
        let cgroups = cgroup::paths(pid)?;
        let runs = cgroups.iter().filter_map(|(_, path)| cgroup::run(path));
        let mut cgroup_runs: Vec<String> = runs.map(str::to_owned).collect();
        cgroup_runs.dedup();
        let environment = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
        let mut variables = environment.split(|byte| *byte == 0);
        let task_variable = variables.find_map(|one| one.strip_prefix(b"STOA_TASK_UID="));
        Some(Self {
            ancestry: (0..ATTEMPTS).find_map(|_| ancestry(pid))?,
            cgroup_runs,
            task_variable: task_variable.map(<[u8]>::to_vec),
        })
    }

    /// Whether it belongs to a task that `server` is not part of. A cluster may itself run inside a task.
    ///
    /// A supervisor is the subreaper of its run, so no process of the run can leave its descendants.
    pub(super) fn is_task(&self, server: &Self) -> bool {
        let mut runs = self.cgroup_runs.iter();
        let mut ancestors = self.ancestry.iter();
        runs.any(|run| !server.cgroup_runs.contains(run))
            || (self.task_variable.is_some() && self.task_variable != server.task_variable)
            || ancestors.any(|one| !server.ancestry.contains(one) && may_be_supervisor(one.pid))
    }
}

/// All pids, the highest first: a client is usually a new process.
pub(super) fn newest_first() -> Option<Vec<i32>> {
    let mut pids = Vec::new();
    for entry in fs::read_dir("/proc").ok()? {
        let name = entry.ok()?.file_name();
        pids.extend(name.to_str().and_then(|name| name.parse::<i32>().ok()));
    }
    pids.reverse();
    Some(pids)
}

/// Whether the process is `stoa supervise`: a supervisor, its fork server, or the parent of an exec or a probe.
/// Every user can read a command line. None if the process has exited.
pub(super) fn is_supervisor(pid: i32) -> Option<bool> {
    let line = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    let mut words = line.split(|byte| *byte == 0).skip(1);
    let is_subcommand = words.next() == Some(b"supervise");
    Some(is_subcommand && matches!(words.next(), Some(b"--dir" | b"--nursery" | b"--enter")))
}

/// An ancestor that has just exited is no supervisor, which outlives its run. Any other failure denies.
fn may_be_supervisor(pid: i32) -> bool {
    is_supervisor(pid).unwrap_or_else(|| !is_absent(pid))
}

/// Whether the process has exited, or `hidepid` hides it.
pub(super) fn is_absent(pid: i32) -> bool {
    fs::read(format!("/proc/{pid}/stat")).is_err_and(|error| {
        super::is_over(&error) || error.kind() == std::io::ErrorKind::PermissionDenied
    })
}

pub(super) fn real_uid(pid: i32) -> Option<u32> {
    let status = fs::read(format!("/proc/{pid}/status")).ok()?;
    let status = String::from_utf8_lossy(&status);
    let uids = status.lines().find_map(|line| line.strip_prefix("Uid:"))?;
    uids.split_whitespace().next()?.parse().ok()
}

/// The process and its ancestors. None if one of them exited while they were read.
fn ancestry(pid: i32) -> Option<Vec<ProcessId>> {
    let mut found = Vec::new();
    let mut current = stat(pid)?;
    loop {
        let (process, parent_pid) = current;
        found.push(process);
        let parent = stat(parent_pid);
        let is_top = parent.is_none() && is_absent(parent_pid);
        // While the child names the same parent, that pid has not been reused.
        if stat(process.pid)? != current {
            return None;
        }
        if is_top {
            return Some(found);
        }
        current = parent?;
    }
}

/// The process and the pid of its parent.
fn stat(pid: i32) -> Option<(ProcessId, i32)> {
    let line = fs::read(format!("/proc/{pid}/stat")).ok()?;
    // The name in parentheses is any bytes.
    let rest = line.rsplit(|byte| *byte == b')').next()?;
    let mut fields = std::str::from_utf8(rest).ok()?.split_whitespace();
    let parent = fields.nth(1)?.parse().ok()?;
    let ticks = fields.nth(17)?.parse().ok()?;
    Some((ProcessId { pid, ticks }, parent))
}
