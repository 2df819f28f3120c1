//! `stoa backup`: saves a namespace in a directory, and restores it. Both are clients of the ordinary
//! API, so they can do only what their user may.

mod claims;
mod create;
mod directory;
mod images;
mod objects;
mod restore;

use clap::Subcommand;

use crate::connect::ConnectionFlags;
use crate::exit::CliResult;

const CLAIMS: (&str, &str) = ("", "persistentvolumeclaims");

/// How many objects one warning names.
const NAMES_MAX: usize = 20;

/// Flags of `backup`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    action: BackupCommand,
}

#[derive(Debug, Subcommand)]
enum BackupCommand {
    /// Save a namespace's objects, the files of its claims and its loaded images in a directory
    Create(create::Args),
    /// Create what a namespace lacks of a backup, and fill its new and lost claims; overwrites nothing
    Restore(restore::Args),
}

/// Runs `backup`.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    match args.action {
        BackupCommand::Create(args) => Box::pin(create::run(args, outer)).await,
        BackupCommand::Restore(args) => Box::pin(restore::run(args, outer)).await,
    }
}

/// Returns a warning with the first objects that it concerns.
pub(super) fn warning_line(warning: &str, mut names: Vec<String>) -> String {
    if names.len() > NAMES_MAX {
        let more = names.drain(NAMES_MAX..).count();
        names.push(format!("and {more} more"));
    }
    format!("{warning}: {}", names.join(", "))
}
