//! Runs external commands with a timeout and captures their output.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::process::Command;

use crate::{TestError, TestResult, wait};

/// Ends a command that hangs. Some are whole scenarios, which take over two minutes on a busy host.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(300);

/// The output and exit code of a command.
#[derive(Clone, Debug)]
pub struct CommandOutput {
    /// The command line, for messages.
    pub command_line: String,
    /// Exit code, or `None` if the command was killed by a signal.
    pub code: Option<i32>,
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
}

impl CommandOutput {
    /// Returns stdout if the command succeeded.
    ///
    /// # Errors
    /// Otherwise fails with the command's full output.
    pub fn ok(self) -> TestResult<String> {
        if self.code == Some(0) {
            Ok(self.stdout)
        } else {
            Err(self.unexpected_exit("succeed"))
        }
    }

    /// Returns stdout and stderr if the command exited with a non-zero code.
    ///
    /// # Errors
    /// Fails if it succeeded or was killed by a signal.
    pub fn expect_failure(self) -> TestResult<String> {
        match self.code {
            Some(code) if code != 0 => Ok(self.stdout + &self.stderr),
            Some(_) | None => Err(self.unexpected_exit("fail with a message")),
        }
    }

    fn unexpected_exit(&self, expected: &str) -> TestError {
        TestError::new(format!(
            "`{}` was expected to {expected}, but exited with {:?}\nstdout: {}\nstderr: {}",
            self.command_line, self.code, self.stdout, self.stderr
        ))
    }
}

/// Runs a command to completion.
///
/// # Errors
/// Fails if it cannot be started or times out.
pub async fn run(
    program: &Path,
    args: &[&str],
    env: &[(&str, std::path::PathBuf)],
    dir: &Path,
    input: &str,
) -> TestResult<CommandOutput> {
    let command_line = format!("{} {}", program.display(), args.join(" "));
    let mut child = Command::new(program)
        .args(args)
        // It would take precedence over the KUBECONFIG of a test.
        .env_remove("STOA_KUBECONFIG")
        // kubectl would spend a quarter of its short life collecting garbage.
        .env("GOGC", "400")
        .envs(env.iter().map(|(k, v)| (k, v)))
        .current_dir(dir)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .map_err(|e| TestError::new(format!("`{command_line}`: {e}")))?;
    if let Some(mut stdin) = child.stdin.take() {
        let input = input.to_owned();
        // The write fails if the command closes stdin. Its output shows whether that matters.
        tokio::spawn(async move { stdin.write_all(input.as_bytes()).await });
    }
    let output = wait::timeout(&command_line, COMMAND_TIMEOUT, child.wait_with_output()).await??;
    Ok(CommandOutput {
        command_line,
        code: output.status.code(),
        stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    })
}

/// Returns true if the program is in `PATH`.
#[must_use]
pub fn is_installed(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|dir| dir.join(program).is_file())
}
