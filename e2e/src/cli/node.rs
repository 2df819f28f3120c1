//! `stoa-e2e node`: runs one bare store replica. The fault tests start it; it is not meant for
//! interactive use.

use std::process::ExitCode;

use stoa_harness::TestResult;
use stoa_harness::node::{self, Options};

/// Runs the node until SIGTERM.
///
/// # Errors
/// Fails if the node cannot start or the store stops unexpectedly.
pub(crate) fn run(options: &Options) -> TestResult<ExitCode> {
    tracing_subscriber::fmt().with_ansi(false).init();
    node::run(options)?;
    Ok(ExitCode::SUCCESS)
}
