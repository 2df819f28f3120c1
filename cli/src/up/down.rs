//! `stoa down`: stops a local cluster and all that it runs. The data stays.

use super::layout::UpDataDirFlag;
use super::running::{self, UpState};
use crate::connect::ConnectionFlags;
use crate::exit::CliResult;
use crate::output;

/// Flags of `down`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    dir: UpDataDirFlag,
}

/// Runs `down`. It blocks.
pub(crate) fn run(args: &Args, outer: &ConnectionFlags) -> CliResult {
    let (layout, _plan) = args.dir.open(outer)?;
    let root = layout.root().display();
    let found = running::state(&layout)?;
    if let UpState::Running(Some(pid)) = found {
        running::stop_up(&layout, pid).map_err(|error| running::cannot_stop(&layout, error))?;
    }
    // It fails if `up` runs in another PID namespace, or is of a release without the file `pid`.
    let _lock = layout.lock().map_err(|failure| {
        failure.hint("stop `stoa up` with Ctrl-C, or run this command where it runs, as its user")
    })?;
    if running::state(&layout)? != UpState::Stopped {
        running::clean_up(&layout, &layout.open_lock(&layout.pid_file())?)?;
    }
    output::line(&match found {
        UpState::Stopped => format!("the cluster in {root} is not running"),
        UpState::Running(_) | UpState::Killed => {
            format!("stopped the cluster in {root}, and kept its data")
        }
    })
}
