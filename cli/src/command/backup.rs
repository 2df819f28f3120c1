//! `stoa backup`: saves a namespace in a directory, and restores it. Both are clients of the ordinary
//! API, so they can do only what their user may.

mod access;
mod claims;
mod contents;
mod create;
mod directory;
mod download;
pub(super) mod exclusions;
mod images;
mod migrations;
mod objects;
mod overwrite;
mod plan;
mod rehearsal;
mod restore;
mod results;
mod tenant;
mod uploads;
mod verify;
mod workloads;

use std::collections::BTreeMap;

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
    /// Save a namespace in a directory: objects, claims, loaded images, sent files and results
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
pub(super) fn warning_line(warning: &str, names: Vec<String>) -> String {
    format!("{warning}: {}", first_names(names))
}

/// Lists parts with the reason why each is missing.
pub(super) fn describe_missing<'a>(
    missing: impl IntoIterator<Item = (&'a String, &'a String)>,
) -> String {
    let mut by_cause = BTreeMap::<_, Vec<_>>::new();
    for (part, cause) in missing {
        by_cause.entry(cause).or_default().push(part.clone());
    }
    let groups = by_cause.into_iter();
    let groups = groups.map(|(cause, parts)| format!("{} ({cause})", first_names(parts)));
    first_names(groups.collect())
}

fn first_names(mut names: Vec<String>) -> String {
    if names.len() > NAMES_MAX {
        let more = names.drain(NAMES_MAX..).count();
        names.push(format!("and {more} more"));
    }
    names.join(", ")
}
