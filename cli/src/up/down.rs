//! `stoa down`: stops a local cluster and all that it runs, and deletes its data on request.

use std::fs;
use std::path::{Path, PathBuf};

use rustix::process::geteuid;

use super::flags::UpDataDirFlags;
use super::layout::UpDataDir;
use super::plan::LocalClusterPlan;
use super::rootless::{HolderRequest, RootlessNamespaces};
use super::running::{self, UpState};
use super::status::no_cluster;
use super::{deleted, ownership, termination};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult};
use crate::{output, runtime};

/// Flags of `down`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    dir: UpDataDirFlags,
    /// Also delete the cluster permanently: its objects, volumes, images and logs
    #[arg(long)]
    delete_data: bool,
}

/// Runs `down`.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let layout = if args.delete_data {
        args.dir.find_to_delete(outer)?
    } else {
        args.dir.find(outer)?
    };
    let [interrupted, forced] = runtime::signal_tokens()?;
    let first = interrupted.clone().cancelled_owned();
    tokio::spawn(async move {
        first.await;
        output::note("still stopping; press Ctrl-C again to kill the tasks");
    });
    let own = layout.clone();
    let stopping = tokio::task::spawn_blocking(move || match own.load_plan()? {
        Some(plan) => stop(&own, &plan, args.delete_data),
        None => stop_deleted(&own, args.delete_data),
    });
    let stopped = termination::watch(&layout, &[interrupted, forced], stopping).await;
    output::line(&stopped.map_err(std::io::Error::other)??)
}

/// Returns the message to print. Blocks.
fn stop(layout: &UpDataDir, plan: &LocalClusterPlan, deletes: bool) -> CliResult<String> {
    let root = layout.root().display();
    let found = running::state(layout)?;
    if let UpState::Running(Some(pid)) = found {
        running::stop_up(layout, pid).map_err(|error| running::cannot_stop(layout, error))?;
    }
    // It fails if `up` runs in another PID namespace.
    let _lock = running::lock_directory(layout).map_err(|failure| {
        failure.hint("stop `stoa up` with Ctrl-C, or run this command where it runs, as its user")
    })?;
    // If the directory was moved while `up` ran, that has cleaned up in the wrong place.
    let has_moved = plan.dir.as_ref().is_some_and(|dir| dir != layout.root());
    if deletes || has_moved || running::state(layout)? != UpState::Stopped {
        layout.detach_copy()?;
        running::clean_up(layout, &layout.open_lock(&layout.pid_file())?)?;
    }
    if deletes {
        remove_agent_dirs(&layout.agent_dirs())?;
        delete_other_data(layout, plan)?;
        return Ok(format!("deleted the cluster in {root}"));
    }
    Ok(match found {
        UpState::Stopped => format!("the cluster in {root} is not running"),
        UpState::Running(_) | UpState::Killed => {
            format!("stopped the cluster in {root}, and kept its data")
        }
    })
}

/// Like [`stop`], for a cluster whose plan has been deleted.
fn stop_deleted(layout: &UpDataDir, deletes: bool) -> CliResult<String> {
    let root = layout.root().display();
    let was_running = deleted::stop(layout)?;
    let leftovers = deleted::agent_dirs(layout);
    // The mounts of a rootless agent have ended with its namespace.
    if (was_running || deletes) && geteuid().is_root() {
        for dir in &leftovers {
            layout.open_lock(&dir.join("lock"))?;
            ownership::take_agents(std::slice::from_ref(dir));
            let reset = HolderRequest::Reset(dir.into()).perform();
            reset.map_err(|cause| {
                CliError::new(format!("cannot reset {}", dir.display())).with_cause(cause)
            })?;
        }
    }
    if deletes && !leftovers.is_empty() {
        remove_agent_dirs(&leftovers)?;
        let _has_other_files = fs::remove_dir(layout.root());
        return Ok(format!("deleted the rest of the cluster in {root}"));
    }
    if was_running {
        Ok(format!(
            "stopped the cluster whose files were deleted from {root}"
        ))
    } else {
        Err(no_cluster(layout))
    }
}

fn cannot_delete(path: &Path) -> CliError {
    CliError::new(format!("cannot delete {}", path.display()))
}

fn remove_agent_dirs(dirs: &[PathBuf]) -> CliResult {
    for dir in dirs {
        let remove = HolderRequest::Remove(dir.into());
        let removed = remove.perform().or_else(|_denied| {
            let mut namespaces = RootlessNamespaces::create(ownership::own_user())?;
            namespaces.call(&remove).map_err(|error| error.to_string())
        });
        removed.map_err(|cause| cannot_delete(dir).with_cause(cause))?;
    }
    Ok(())
}

/// Deletes only what `up` has created. The plan goes last, so that the command can be repeated.
fn delete_other_data(layout: &UpDataDir, plan: &LocalClusterPlan) -> CliResult {
    let servers = plan
        .replicas
        .iter()
        .map(|replica| layout.data(&replica.name));
    for dir in servers.chain([layout.pki(), layout.logs()]) {
        stoa_agent::remove_tree(&dir).map_err(|error| cannot_delete(&dir).with_cause(error))?;
    }
    for file in layout.files().iter().filter(|file| file.exists()) {
        fs::remove_file(file).map_err(|error| cannot_delete(file).with_cause(error))?;
    }
    let _has_other_files = fs::remove_dir(layout.root());
    Ok(())
}
