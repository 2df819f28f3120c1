//! `stoa completion`.

use clap_complete::Shell;

use crate::exit::CliResult;
use crate::output;

/// Flags of `completion`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Shell to generate the script for, e.g. `source <(stoa completion bash)`
    shell: Shell,
}

/// Runs `completion`.
pub(crate) fn run(args: &Args, mut command: clap::Command) -> CliResult {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut command, "stoa", &mut script);
    output::raw(&script)
}
