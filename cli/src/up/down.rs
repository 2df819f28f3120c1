//! `stoa down`: stops a local cluster and all that it runs, and deletes its data on request.

use std::fs;
use std::path::Path;

use super::layout::{UpDataDir, UpDataDirFlag};
use super::plan::LocalClusterPlan;
use super::rootless::{self, HolderRequest, RootlessNamespaces};
use super::running::{self, UpState};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult};
use crate::output;

/// Flags of `down`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    dir: UpDataDirFlag,
    /// Also delete the cluster permanently: its objects, volumes, images and logs
    #[arg(long)]
    delete_data: bool,
}

/// Runs `down`. It blocks.
pub(crate) fn run(args: &Args, outer: &ConnectionFlags) -> CliResult {
    let (layout, plan) = args.dir.open(outer)?;
    let root = layout.root().display();
    let found = running::state(&layout)?;
    if let UpState::Running(Some(pid)) = found {
        running::stop_up(&layout, pid).map_err(|error| running::cannot_stop(&layout, error))?;
    }
    // It fails if `up` runs in another PID namespace, or is of a release without the file `pid`.
    let _lock = running::lock_directory(&layout).map_err(|failure| {
        failure.hint("stop `stoa up` with Ctrl-C, or run this command where it runs, as its user")
    })?;
    if args.delete_data || running::state(&layout)? != UpState::Stopped {
        running::clean_up(&layout, &layout.open_lock(&layout.pid_file())?)?;
    }
    if args.delete_data {
        delete_data(&layout, &plan)?;
        return output::line(&format!("deleted the cluster in {root}"));
    }
    output::line(&match found {
        UpState::Stopped => format!("the cluster in {root} is not running"),
        UpState::Running(_) | UpState::Killed => {
            format!("stopped the cluster in {root}, and kept its data")
        }
    })
}

/// Deletes only what `up` has created. The plan goes last, so that the command can be repeated.
fn delete_data(layout: &UpDataDir, plan: &LocalClusterPlan) -> CliResult {
    let failed = |path: &Path| CliError::new(format!("cannot delete {}", path.display()));
    for dir in layout.agent_dirs() {
        let remove = HolderRequest::Remove(dir.clone().into());
        let removed = remove.perform().or_else(|_denied| {
            let mut namespaces = RootlessNamespaces::create(rootless::own_user())?;
            namespaces.call(&remove).map_err(|error| error.to_string())
        });
        removed.map_err(|cause| failed(&dir).with_cause(cause))?;
    }
    let servers = plan
        .replicas
        .iter()
        .map(|replica| layout.data(&replica.name));
    for dir in servers.chain([layout.pki(), layout.logs()]) {
        ::agent::remove_tree(&dir).map_err(|error| failed(&dir).with_cause(error))?;
    }
    for file in layout.files().iter().filter(|file| file.exists()) {
        fs::remove_file(file).map_err(|error| failed(file).with_cause(error))?;
    }
    let _has_other_files = fs::remove_dir(layout.root());
    Ok(())
}
