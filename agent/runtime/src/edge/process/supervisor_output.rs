//! A supervisor's standard streams: stdout tells the agent of the start, and stderr is `supervisor.log`.

use std::fs::File;
use std::io;

use crate::Started;
use crate::edge::files::run::RunDir;

/// Records the run's start, and notifies a waiting agent by closing stdout.
pub(super) fn announce_start(dir: &RunDir, started: &Started) -> io::Result<()> {
    dir.write_pid(started)?;
    Ok(rustix::stdio::dup2_stdout(
        File::options().write(true).open("/dev/null")?,
    )?)
}

/// Writes a line about a run to `supervisor.log`.
pub(super) fn log_run_error(dir: &RunDir, message: &str) {
    log_error(&format!("{}: {message}", dir.path().display()));
}

/// Writes a line to stderr. It takes one write, because supervisors share that file.
pub(super) fn log_error(message: &str) {
    use io::Write;
    let line = format!("stoa supervise: {message}\n");
    let _nobody_listens = io::stderr().write_all(line.as_bytes());
}
