//! Finds and stops what is left of a local cluster whose files were deleted, e.g. by `git clean -x`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use rustix::process::Pid;
use stoa_agent::{procs, stop_all};

use super::layout::UpDataDir;
use super::plan::AGENTS_MAX;
use super::running::{self, UP_STOP_TIMEOUT};
use crate::exit::CliResult;

/// The directories of an agent whose files may belong to the user's subordinate IDs.
const AGENT_ENTRIES: [&str; 5] = ["images", "persistent", "sandboxes", "tasks", "volumes"];

/// Returns the data directory of this server or agent of `up`, if that has no plan any more.
fn deleted_dir(pid: Pid) -> Option<PathBuf> {
    let (_, dir) = running::child_of_up(pid)?;
    let plan = running::path_of(pid, &UpDataDir::at(&dir).plan_file());
    let is_missing = fs::metadata(plan).is_err_and(|e| e.kind() == io::ErrorKind::NotFound);
    // The directory in /proc of a process that has just exited is missing too.
    (is_missing && running::path_of(pid, Path::new("/")).exists()).then_some(dir)
}

/// Returns the servers and agents of all such clusters, each with its directory.
fn processes() -> Vec<(Pid, PathBuf)> {
    let all = procs::list().unwrap_or_default();
    let pids = all.iter().filter_map(|process| Pid::from_raw(process.pid));
    pids.filter_map(|pid| Some((pid, deleted_dir(pid)?)))
        .collect()
}

/// Returns the data directories of all clusters that run without their files.
pub(super) fn running_dirs() -> BTreeSet<PathBuf> {
    processes().into_iter().map(|(_, dir)| dir).collect()
}

/// Returns the directories of agents that `rm -r` could not remove.
pub(super) fn agent_dirs(layout: &UpDataDir) -> Vec<PathBuf> {
    let is_known = |entry: fs::DirEntry| {
        let name = entry.file_name().to_string_lossy().into_owned();
        AGENT_ENTRIES.contains(&name.split('-').next().unwrap_or_default())
    };
    let all = (1..=AGENTS_MAX).map(|number| layout.data(&format!("a{number}")));
    all.filter(|dir| {
        fs::read_dir(dir)
            .into_iter()
            .flatten()
            .flatten()
            .any(is_known)
    })
    .collect()
}

/// Whether processes or files are left of a cluster in this directory.
pub(super) fn has_leftovers(layout: &UpDataDir) -> bool {
    !agent_dirs(layout).is_empty() || running_dirs().contains(layout.root())
}

/// Stops the cluster's processes if its plan is gone. Returns whether there were any. Blocks.
pub(super) fn stop(layout: &UpDataDir) -> CliResult<bool> {
    if layout.has_plan() {
        return Ok(false);
    }
    let is_child = |pid| deleted_dir(pid).is_some_and(|dir| dir == layout.root());
    let mut children: Vec<Pid> = processes().into_iter().map(|(pid, _)| pid).collect();
    children.retain(|pid| is_child(*pid));
    let parent = |pid: &Pid| Pid::from_raw(procs::stat(pid.as_raw_nonzero().get()).ok()?.parent);
    let program = |pid: Pid| fs::read_link(format!("/proc/{}/exe", pid.as_raw_nonzero())).ok();
    // The parent of an orphan runs another program.
    let is_up = |up| {
        let mut own = children.iter().filter(|it| parent(it) == Some(up));
        own.any(|child| program(up).is_some() && program(up) == program(*child))
    };
    let ups: Vec<Pid> = children
        .iter()
        .filter_map(parent)
        .find(|it| is_up(*it))
        .into_iter()
        .collect();
    let stop = || {
        // Without its records, an agent cannot stop them, and would wait for them.
        let had_runs = stop_all::kill_unrecorded_runs(layout.root())?;
        running::terminate(layout, &ups, is_up, UP_STOP_TIMEOUT)?;
        running::terminate(layout, &children, is_child, UP_STOP_TIMEOUT)?;
        stop_all::kill_unrecorded_runs(layout.root()).map(|more| had_runs || more)
    };
    let had_runs = stop().map_err(|error| running::cannot_stop(layout, error))?;
    Ok(had_runs || !children.is_empty())
}
