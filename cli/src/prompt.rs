//! Prompts the user before a step that cannot be undone.

use std::io::{self, IsTerminal};

use crate::exit::{CliError, CliResult};
use crate::stdio::StdStream;

/// Returns true if a user can see a question, and respond.
pub(crate) fn is_possible() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Fails unless the user types `yes`.
pub(crate) fn confirm() -> CliResult {
    StdStream::Stderr.write_text("Type yes to continue: ")?;
    let mut response = String::new();
    io::stdin().read_line(&mut response)?;
    match response.trim() {
        "yes" => Ok(()),
        _ => Err(CliError::new("nothing was changed")),
    }
}
