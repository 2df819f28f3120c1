//! `stoa backup verify`.

use std::path::PathBuf;

use super::directory::BackupDirectory;
use crate::exit::{CliError, CliResult, PartialFailure};
use crate::output;

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The directory of `backup create`
    #[arg(value_name = "DIR")]
    dir: PathBuf,
    /// The key that the backup was created with
    #[arg(long, value_name = "FILE")]
    key_file: PathBuf,
}

pub(super) fn run(args: &Args) -> CliResult {
    let dir = BackupDirectory::new(&args.dir, &args.key_file)?;
    let index = dir.read_parts()?;
    let mut failures = PartialFailure::default();
    for (file, checksum) in dir.files(&index)? {
        failures.check(checksum.verify(&file));
    }
    if let Some(incomplete) = index.incompleteness() {
        return Err(CliError::new(incomplete));
    }
    failures.result()?;
    output::line(&format!(
        "the backup of namespace {} is complete",
        index.namespace
    ))
}
