//! Exit codes, the CLI's error type, and error printing.

use std::error::Error;
use std::fmt;
use std::process::ExitCode;

use crate::stdio;

/// The exit codes. `docs/reference/cli.md` documents them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CliExitCode {
    /// The command failed.
    Failure = 1,
    /// Invalid command line. clap uses the same code.
    Usage = 2,
    /// A named object does not exist.
    NotFound = 3,
    /// A server no longer belongs to its cluster: it was removed, or the cluster was abandoned by a
    /// recovery.
    LeftCluster = 4,
    /// A wait reached its `--timeout`. timeout(1) uses the same code.
    Timeout = 124,
}

/// A command's error: the message, its cause, and a hint on what to do.
#[derive(Debug)]
pub(crate) struct CliError {
    code: CliExitCode,
    message: String,
    cause: Option<Box<dyn Error + Send + Sync>>,
    hint: Option<String>,
    quiet: bool,
    /// Overrides the numeric value of `code`.
    status: Option<u8>,
    /// The code of the response that it reports.
    http_code: Option<u16>,
}

impl CliError {
    /// Creates an error with exit code 1.
    pub(crate) fn new(message: impl Into<String>) -> Self {
        Self {
            code: CliExitCode::Failure,
            message: message.into(),
            cause: None,
            hint: None,
            quiet: false,
            status: None,
            http_code: None,
        }
    }

    /// Exits silently with the exit code of a remote command, which has printed its own output.
    pub(crate) fn exit(status: u8) -> Self {
        Self {
            status: Some(status),
            ..Self::silent(CliExitCode::Failure)
        }
    }

    /// Creates a usage error, with exit code 2.
    pub(crate) fn usage(message: impl Into<String>) -> Self {
        Self::new(message).with_code(CliExitCode::Usage)
    }

    /// Exits with this code and prints nothing, because the command has already reported the error.
    pub(crate) fn silent(code: CliExitCode) -> Self {
        Self {
            quiet: true,
            ..Self::new("").with_code(code)
        }
    }

    /// Sets the exit code.
    pub(crate) const fn with_code(mut self, code: CliExitCode) -> Self {
        self.code = code;
        self
    }

    /// Sets the code of the response that it reports.
    pub(crate) const fn with_http_code(mut self, code: u16) -> Self {
        self.http_code = Some(code);
        self
    }

    /// Returns the code with which a server reports this error.
    #[cfg(feature = "server")]
    pub(crate) fn http_code(&self) -> u16 {
        self.http_code.unwrap_or(match self.code {
            CliExitCode::Usage => 400,
            CliExitCode::NotFound => 404,
            CliExitCode::Failure | CliExitCode::LeftCluster | CliExitCode::Timeout => 422,
        })
    }

    /// Sets the underlying cause.
    pub(crate) fn with_cause(mut self, cause: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        self.cause = Some(cause.into());
        self
    }

    /// Adds a hint on what the user can do.
    pub(crate) fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    /// Puts the place of the error, such as a document of a file, before the message.
    pub(crate) fn at(mut self, location: &str) -> Self {
        self.message = format!("{location}: {}", self.message);
        self
    }

    /// Returns the exit code.
    pub(crate) const fn code(&self) -> CliExitCode {
        self.code
    }

    /// Whether it prints nothing, as when the reader of our output has gone.
    pub(crate) const fn is_quiet(&self) -> bool {
        self.quiet
    }

    /// Prints the chain and the hint on standard error and returns the exit code.
    pub(crate) fn report(&self) -> ExitCode {
        if !self.quiet {
            stdio::note(&format!("error: {}", self.text()));
        }
        ExitCode::from(self.status.unwrap_or(self.code as u8))
    }

    /// Returns the message, its causes without duplicates, and the hint.
    pub(crate) fn text(&self) -> String {
        let mut text = self.message.clone();
        let mut next: Option<&dyn Error> = self.cause.as_ref().map(|c| c.as_ref() as &dyn Error);
        while let Some(cause) = next {
            let words = cause.to_string();
            // Many libraries repeat their source in their own text.
            if !text.contains(&words) {
                text.push_str(": ");
                text.push_str(&words);
            }
            next = cause.source();
        }
        if let Some(hint) = &self.hint {
            text.push_str("\n  ");
            text.push_str(&hint.replace('\n', "\n  "));
        }
        text
    }
}

impl fmt::Display for CliError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text())
    }
}

impl From<std::io::Error> for CliError {
    fn from(error: std::io::Error) -> Self {
        // The reader closed the pipe, as in `stoa get ... | head`.
        let quiet = error.kind() == std::io::ErrorKind::BrokenPipe;
        Self {
            quiet,
            ..Self::new("I/O error").with_cause(error)
        }
    }
}

/// The exit code of a command that goes on after an error.
#[derive(Debug, Default)]
pub(crate) struct PartialFailure(Option<CliExitCode>);

impl PartialFailure {
    /// Returns the value, or prints the error and remembers its code.
    pub(crate) fn check<T>(&mut self, result: CliResult<T>) -> Option<T> {
        if let Err(error) = &result {
            let _own_code = error.report();
            // A script may tolerate a missing object or a timeout. Neither must hide a worse error.
            let codes = self.0.into_iter().chain([error.code]);
            self.0 = codes.min_by_key(|code| *code as u8);
        }
        result.ok()
    }

    /// Fails without a further message if there was an error.
    pub(crate) fn result(&self) -> CliResult {
        self.0.map_or(Ok(()), |code| Err(CliError::silent(code)))
    }
}

/// The result of every command.
pub(crate) type CliResult<T = ()> = Result<T, CliError>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_prints_each_cause_once_and_the_hint() {
        let io = std::io::Error::other("disk on fire");
        let failure = CliError::new("cannot write x")
            .with_cause(io)
            .hint("use another disk");
        assert_eq!(
            failure.text(),
            "cannot write x: disk on fire\n  use another disk"
        );
        let repeated = CliError::new("a: b").with_cause("b");
        assert_eq!(repeated.text(), "a: b");
    }
}
