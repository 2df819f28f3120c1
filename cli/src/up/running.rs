//! Finds and stops the processes of a local cluster.
//!
//! No process id is read from a file, because it may have been reused. The kernel reports which
//! process holds the lock of `up`, and servers and agents are known by their command lines. Signals
//! go to a pidfd, which is opened before the process is identified a second time.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{FlockOperation, fcntl_lock};
use rustix::io::{Errno, retry_on_intr};
use rustix::process::{
    FlockType, Pid, PidfdFlags, Signal, fcntl_getlk, pidfd_open, pidfd_send_signal,
};

use super::child::STOP_TIMEOUT;
use super::layout::UpDataDir;
use super::rootless::{HolderRequest, RootlessNamespaces};
use super::termination::StopTimeout;
use crate::data_owner;
use crate::exit::{CliError, CliResult};

/// `up` stops its agents, then its servers, and then what the agents have left.
pub(super) const UP_STOP_TIMEOUT: Duration = STOP_TIMEOUT.saturating_mul(3);

/// How long a killed process may take to close its files on a busy host.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// Whether `up` runs in a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum UpState {
    /// It has no id here if it runs in another PID namespace.
    Running(Option<Pid>),
    /// It has exited without stopping the cluster.
    Killed,
    Stopped,
}

/// The lock on the file `pid`. The file is emptied once nothing is left of the cluster.
#[derive(Debug)]
pub(super) struct PidFile(File);

impl PidFile {
    /// Call it with the directory locked. Closing any other descriptor of the file would release this
    /// lock, so the process must not call [`state`] afterwards.
    pub(super) fn lock(layout: &UpDataDir) -> CliResult<Self> {
        let mut file = layout.open_lock(&layout.pid_file())?;
        fcntl_lock(&file, FlockOperation::NonBlockingLockExclusive).map_err(io::Error::from)?;
        file.set_len(0)?;
        // For the user's scripts.
        writeln!(file, "{}", std::process::id()).map_err(|e| layout.unusable().with_cause(e))?;
        Ok(Self(file))
    }

    /// Stops all that is left of the cluster, and records that. Blocks.
    pub(super) fn clean_up(self, layout: &UpDataDir) -> CliResult {
        clean_up(layout, &self.0)
    }
}

pub(super) fn state(layout: &UpDataDir) -> CliResult<UpState> {
    let file = match File::open(layout.pid_file()) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(UpState::Stopped),
        opened => opened.map_err(|error| layout.unusable().with_cause(error))?,
    };
    let holder = fcntl_getlk(&file, &FlockType::WriteLock.into()).map_err(io::Error::from)?;
    Ok(match holder {
        Some(lock) => UpState::Running(lock.pid),
        None if file.metadata()?.len() > 0 => UpState::Killed,
        None => UpState::Stopped,
    })
}

/// Locks the directory. An `up` that was killed releases the lock on `pid` before this one, so the
/// lock is waited for unless `up` runs. Blocks.
pub(super) fn lock_directory(layout: &UpDataDir) -> CliResult<File> {
    match state(layout)? {
        UpState::Running(_) => layout.lock(Duration::ZERO),
        UpState::Killed | UpState::Stopped => layout.lock(EXIT_TIMEOUT),
    }
}

/// Stops the process of `up` that has this id. Blocks.
pub(super) fn stop_up(layout: &UpDataDir, pid: Pid) -> io::Result<()> {
    let is_up = |pid| state(layout).is_ok_and(|now| now == UpState::Running(Some(pid)));
    terminate(layout, &[pid], is_up, UP_STOP_TIMEOUT)
}

/// Stops the agents and servers of an `up` that was killed. Call it with the directory locked. Blocks.
pub(super) fn stop_orphans(layout: &UpDataDir) -> CliResult {
    let entries = fs::read_dir("/proc")?.flatten();
    let all = entries.filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?));
    let all: Vec<_> = all.collect();
    for role in ["agent", "server"] {
        let is_own = |pid| is_child(pid, role, layout.root());
        let own: Vec<_> = all.iter().copied().filter(|pid| is_own(*pid)).collect();
        terminate(layout, &own, is_own, STOP_TIMEOUT)
            .map_err(|error| cannot_stop(layout, error))?;
    }
    Ok(())
}

/// Stops orphans and tasks, removes the agents' mounts, cgroups, links and rules, and empties
/// `pid_file`. Call it with the directory locked. Blocks.
pub(super) fn clean_up(layout: &UpDataDir, pid_file: &File) -> CliResult {
    stop_orphans(layout)?;
    stoa_agent::stop_all::kill_unrecorded_runs(layout.root())?;
    for dir in layout.agent_dirs() {
        if dir
            .join("lock")
            .try_exists()
            .map_err(|error| cannot_stop(layout, error))?
        {
            let reset = reset_agent(layout, &dir);
            let failure = CliError::new(format!("cannot stop the tasks of {}", dir.display()));
            reset.map_err(|cause| failure.with_cause(cause))?;
        }
    }
    Ok(pid_file.set_len(0)?)
}

/// Resets the agent of `dir` with the privileges that it has had.
fn reset_agent(layout: &UpDataDir, dir: &Path) -> Result<(), String> {
    let request = HolderRequest::Reset(dir.into());
    let lock = dir.join("lock");
    let is_rootless = layout
        .load_plan()
        .is_ok_and(|plan| plan.is_some_and(|plan| plan.is_rootless));
    let owner = fs::metadata(&lock).map(|found| (found.uid(), found.gid()));
    let owner = owner.ok().filter(|(uid, _)| is_rootless && *uid != 0);
    if let Some(mut namespaces) = owner.and_then(|owner| RootlessNamespaces::create(owner).ok()) {
        return namespaces.call(&request).map_err(|error| error.to_string());
    }
    // Root becomes the agent's user, which lasts as long as the thread.
    let perform = || {
        data_owner::act_as_owner(&lock).map_err(|failure| failure.text())?;
        request.perform()
    };
    let outcome = std::thread::scope(|scope| scope.spawn(perform).join());
    outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

pub(super) fn cannot_stop(layout: &UpDataDir, error: io::Error) -> CliError {
    let text = format!("cannot stop the cluster in {}", layout.root().display());
    if error.kind() == io::ErrorKind::PermissionDenied {
        let hint = format!(
            "another user has started it; run `sudo {}`",
            layout.command("down")
        );
        return CliError::new(text).with_cause(error).hint(hint);
    }
    CliError::new(text).with_cause(error)
}

/// Returns the role of a process that `up` has started, and the data directory of its cluster.
pub(super) fn child_of_up(pid: Pid) -> Option<(OsString, PathBuf)> {
    let line = fs::read(format!("/proc/{}/cmdline", pid.as_raw_nonzero())).ok()?;
    let words: Vec<_> = line
        .split(|byte| *byte == 0)
        .map(OsStr::from_bytes)
        .collect();
    if *words.get(2)? != "--exit-with-parent" {
        return None;
    }

    let role = words.get(1)?;
    let dir = words.windows(2).find(|pair| pair[0] == "--data-dir")?;
    Some((role.into(), Path::new(dir[1]).parent()?.to_owned()))
}

/// Returns where this process finds the `path` of another one. In a container, that is another file.
pub(super) fn path_of(pid: Pid, path: &Path) -> PathBuf {
    let root = PathBuf::from(format!("/proc/{}/root", pid.as_raw_nonzero()));
    root.join(path.strip_prefix("/").unwrap_or(path))
}

/// Returns true if `up` has started the process in this role for the directory `root`.
fn is_child(pid: Pid, role: &str, root: &Path) -> bool {
    if child_of_up(pid).is_none_or(|(own, dir)| own != role || dir != root) {
        return false;
    }
    let identity = |dir: &Path| fs::metadata(dir).map(|found| (found.dev(), found.ino()));
    match identity(&path_of(pid, root)) {
        Ok(theirs) => identity(root).is_ok_and(|ours| ours == theirs),
        Err(error) => error.kind() == io::ErrorKind::PermissionDenied,
    }
}

/// Sends SIGTERM to the processes for which `is_own` holds, and SIGKILL to one that outlasts `timeout`
/// and the grace periods of the cluster's tasks.
pub(super) fn terminate(
    layout: &UpDataDir,
    pids: &[Pid],
    is_own: impl Fn(Pid) -> bool,
    timeout: Duration,
) -> io::Result<()> {
    let mut processes = Vec::new();
    for &pid in pids {
        match pidfd_open(pid, PidfdFlags::empty()) {
            Ok(process) if is_own(pid) => processes.push(process),
            Ok(_) | Err(Errno::SRCH) => {}
            Err(error) => return Err(error.into()),
        }
    }
    for process in &processes {
        send(process, Signal::TERM)?;
        // Ctrl-Z may have suspended it.
        send(process, Signal::CONT)?;
    }
    for process in &processes {
        let mut extended = StopTimeout::new(timeout, layout.agent_dirs());
        while !has_exited(process, StopTimeout::STEP)? {
            if extended.has_expired() {
                send(process, Signal::KILL)?;
                break;
            }
        }
        if !has_exited(process, timeout)? {
            return Err(io::Error::other("a process does not exit after SIGKILL"));
        }
    }
    Ok(())
}

fn send(process: &OwnedFd, signal: Signal) -> io::Result<()> {
    match pidfd_send_signal(process, signal) {
        Ok(()) | Err(Errno::SRCH) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

fn has_exited(process: &OwnedFd, timeout: Duration) -> io::Result<bool> {
    let timeout = Timespec::try_from(timeout).map_err(io::Error::other)?;
    let ready = retry_on_intr(|| poll(&mut [PollFd::new(process, PollFlags::IN)], Some(&timeout)));
    Ok(ready? > 0)
}
