//! `stoa man`.

use std::path::PathBuf;

use clap_mangen::Man;

use crate::exit::{CliError, CliResult};
use crate::output;

/// Flags of `man`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Directory to write one page per command to: stoa.1, stoa-server.1, ... If omitted, prints
    /// the main page: `stoa man | man -l -`
    #[arg(value_name = "DIR")]
    dir: Option<PathBuf>,
}

/// Runs `man`.
pub(crate) fn run(args: &Args, command: clap::Command) -> CliResult {
    let Some(dir) = &args.dir else {
        let mut page = Vec::new();
        Man::new(command).render(&mut page)?;
        return output::raw(&page);
    };
    let unusable = |error| {
        let what = format!("cannot write man pages to {}", dir.display());
        CliError::new(what).with_cause(error)
    };
    std::fs::create_dir_all(dir).map_err(unusable)?;
    clap_mangen::generate_to(command, dir).map_err(unusable)
}
