//! The name of one object.

use std::fmt;
use std::ops::Deref;
use std::str::FromStr;

use stoa_why::url::path_segment;

use crate::exit::{CliError, CliResult};

/// A name that is exactly one segment of a path, so it cannot address a collection or another
/// object. The server checks the stricter rules of each kind.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TargetName(String);

impl TargetName {
    /// Checks a name from the command line. An invalid one is a usage error.
    pub(crate) fn new(text: &str) -> CliResult<Self> {
        text.parse().map_err(CliError::usage)
    }

    /// Returns the name, encoded for a path.
    pub(crate) fn segment(&self) -> String {
        path_segment(&self.0).to_string()
    }
}

impl FromStr for TargetName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "" => Err("a name cannot be empty; is a variable unset?".to_owned()),
            "." | ".." => Err(format!("a name cannot be {text:?}")),
            _ if text.contains('/') => Err(format!("a name cannot contain a slash: {text:?}")),
            _ => Ok(Self(text.to_owned())),
        }
    }
}

impl Deref for TargetName {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for TargetName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
