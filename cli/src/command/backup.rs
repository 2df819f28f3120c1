//! `stoa backup`: saves a namespace in a directory, and restores it. Both are clients of the ordinary
//! API, so they can do only what their user may.

mod claims;
mod create;
mod directory;
mod images;
mod migrations;
mod objects;
mod overwrite;
mod plan;
mod rehearsal;
mod restore;
mod tenant;
mod verify;
mod workloads;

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
    /// Restore what a namespace lacks of a backup, take it back to a backup, or rehearse one
    Restore(restore::Args),
    /// Check a backup's files without a cluster; fails if a part is missing or damaged
    Verify(verify::Args),
}

/// Runs `backup`.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    match args.action {
        BackupCommand::Create(args) => Box::pin(create::run(args, outer)).await,
        BackupCommand::Restore(args) => Box::pin(restore::run(args, outer)).await,
        BackupCommand::Verify(args) => verify::run(&args),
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
