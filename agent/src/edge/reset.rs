//! Removes a stopped agent's tasks, cgroups, links, rules and mounts from the host.
//!
//! The agent's own keys and the records of runs stay, so an agent that starts again reports how its runs ended,
//! and starts none of them twice.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::process::geteuid;
use stoa_runtime::edge::process::{cgroup, recover};

use super::migrations::{self, AgentMigrationError};
use super::runner::cgroup_suffix;
use super::service_network::listeners::remove_saved_ingress;
use super::shutdown::{GRACE_MAX_DEFAULT, stop_tasks};
use super::volume::teardown;

/// What an operator may put into a data directory before the agent's first start.
const PREPARED_ENTRIES: [&str; 5] = ["lost+found", "csi", "seccomp", "images", "persistent"];

/// What a reset does with the volumes on the agent's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResetVolumes {
    /// An agent that starts again uses them again.
    Keep,
    /// Their data is permanently deleted.
    Delete,
}

/// Why a reset was refused or is incomplete.
#[derive(Debug, thiserror::Error)]
pub enum AgentResetError {
    /// The directory has files, but not those of an agent.
    #[error("it is not the data directory of an agent; check --data-dir or --config")]
    ForeignDirectory,
    /// The agent has locked the directory.
    #[error("the agent is running; stop it first, e.g. with `systemctl stop stoa-agent`")]
    Running,
    /// The agent ran as the user with this UID, which could not read what another user writes.
    #[error("the agent ran as another user; run this command with `sudo -u '#{0}'`")]
    OtherUser(u32),
    /// The directory cannot be read.
    #[error("cannot open the directory, which only the agent's user may do")]
    Unreadable(#[from] io::Error),
    /// The directory cannot be brought to this release's version.
    #[error(transparent)]
    Migration(AgentMigrationError),
    /// These steps failed.
    #[error("{}. Correct this or reboot, then run the command again", .0.join("; "))]
    Incomplete(Vec<String>),
}

/// Returns whether an agent has ever started with this data directory.
///
/// # Errors
/// The directory is unreadable, or has another purpose.
pub fn has_agent_state(data_dir: &Path) -> Result<bool, AgentResetError> {
    if !fs::exists(data_dir)? {
        return Ok(false);
    }
    if ["lock", "tasks", "sandboxes"]
        .iter()
        .all(|name| data_dir.join(name).exists())
    {
        return Ok(true);
    }
    for entry in fs::read_dir(data_dir)? {
        let name = entry?.file_name();
        if !PREPARED_ENTRIES.iter().any(|prepared| name == *prepared) {
            return Err(AgentResetError::ForeignDirectory);
        }
    }
    Ok(false)
}

/// Resets the agent of a directory that [`has_agent_state`]. Blocking and idempotent.
///
/// # Errors
/// The agent is running, or a step failed. No volume is deleted after a failed step.
pub fn reset(data_dir: &Path, volumes: ResetVolumes) -> Result<(), AgentResetError> {
    let owner = fs::metadata(data_dir.join("lock"))?.uid();
    if owner != geteuid().as_raw() {
        return Err(AgentResetError::OtherUser(owner));
    }
    let data_dir = match migrations::open(data_dir) {
        Ok(data_dir) => data_dir,
        Err(AgentMigrationError::Locked) => return Err(AgentResetError::Running),
        Err(AgentMigrationError::Io(error)) => return Err(error.into()),
        Err(error) => return Err(AgentResetError::Migration(error)),
    };
    let root = data_dir.root();
    let stopped =
        stop_tasks(root, GRACE_MAX_DEFAULT).and_then(|()| recover::release_stopped_runs(&data_dir));
    let killed = cgroup::removal::remove_all(root, &cgroup_suffix(root));
    require([("stop the tasks", stopped), ("remove the cgroups", killed)])?;
    // A network file system may need the routes to write its last data.
    let unmounted = teardown::unmount_all(&data_dir);
    let disconnected = stoa_network::edge::host::remove_all(root);
    require([
        ("unmount the volumes", unmounted),
        ("remove the links and rules", disconnected),
        ("remove the Ingress's keys", remove_saved_ingress(root)),
    ])?;
    match volumes {
        ResetVolumes::Keep => Ok(()),
        ResetVolumes::Delete => require([("delete the volumes", teardown::delete_all(&data_dir))]),
    }
}

/// Makes the copy of an agent's directory forget the original's processes, cgroups and networks.
///
/// # Errors
/// The directory has a later version, or cannot be written.
pub fn detach_copy(data_dir: &Path) -> io::Result<()> {
    migrations::read_version(data_dir).map_err(io::Error::other)?;
    recover::detach_copy(data_dir)
}

/// Fails unless all of these steps have succeeded.
fn require<const N: usize>(steps: [(&str, io::Result<()>); N]) -> Result<(), AgentResetError> {
    let failures: Vec<String> = steps
        .into_iter()
        .filter_map(|(step, outcome)| Some(format!("cannot {step}: {}", outcome.err()?)))
        .collect();
    if failures.is_empty() {
        Ok(())
    } else {
        Err(AgentResetError::Incomplete(failures))
    }
}
