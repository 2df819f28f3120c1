//! The version of what the servers store. `docs/decisions/099-migrations.md` has the design.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A form of the stored data. A server reads and writes every version up to its own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct DataVersion(pub u32);

impl DataVersion {
    /// The version of a server that reports none. No lower one takes part in a rolling upgrade.
    pub const BASELINE: Self = Self(3);

    /// The version of this program.
    pub const CURRENT: Self = Self(4);
}

impl fmt::Display for DataVersion {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}
