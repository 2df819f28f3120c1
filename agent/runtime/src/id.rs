//! `RunId`: identifies one run of one task.

use std::fmt;
use std::str::FromStr;

/// Identifies a run by task uid and attempt. The agent never starts the same run twice.
///
/// Ordered by uid first, so that the runs of one task are adjacent.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RunId {
    uid: String,
    attempt: u32,
}

/// Maximum uid length. A UUID has 36 characters.
const UID_MAX: usize = 64;

impl RunId {
    /// Returns `None` if the uid is not a safe directory name. Uids become paths, and a server must
    /// not be able to make the agent write outside its data directory.
    #[must_use]
    pub fn new(uid: &str, attempt: u32) -> Option<Self> {
        let plain = |b: u8| b.is_ascii_alphanumeric() || b == b'-' || b == b'_';
        let fits = !uid.is_empty() && uid.len() <= UID_MAX && uid.bytes().all(plain);
        fits.then(|| Self {
            uid: uid.to_owned(),
            attempt,
        })
    }

    /// `metadata.uid` of the task.
    #[must_use]
    pub fn uid(&self) -> &str {
        &self.uid
    }

    /// The number of earlier runs of the task.
    #[must_use]
    pub const fn attempt(&self) -> u32 {
        self.attempt
    }
}

/// `<uid>.<attempt>`: the name of the run's directories, and the end of that of its cgroups.
impl fmt::Display for RunId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.uid, self.attempt)
    }
}

/// The error for an invalid run ID string.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a run; its form is <uid>.<attempt>")]
pub struct InvalidRunId(String);

impl FromStr for RunId {
    type Err = InvalidRunId;

    fn from_str(text: &str) -> Result<Self, InvalidRunId> {
        let invalid = || InvalidRunId(text.to_owned());
        let (uid, attempt) = text.rsplit_once('.').ok_or_else(invalid)?;
        let attempt = attempt.parse().map_err(|_not_a_number| invalid())?;
        Self::new(uid, attempt).ok_or_else(invalid)
    }
}
