//! The static token file, which is reloaded when it changes.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};
use std::{fs, io};

use objects::user::User;
use tokio::time::Instant;

use crate::authn::static_tokens::{StaticTokens, TokenFileError};

/// The minimum interval between checks of the file. It is checked only when a client sends a token.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Larger files are refused.
const BYTES_MAX: u64 = 4 << 20;

/// Why the file cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TokenFileLoadError {
    /// It cannot be read.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// A line is malformed.
    #[error("{0}")]
    Line(#[from] TokenFileError),
}

/// Modification time and length, used to detect a change.
type FileStamp = (Option<SystemTime>, u64);

/// The file, and its last valid content.
#[derive(Debug)]
pub(crate) struct TokenFile {
    path: PathBuf,
    state: Mutex<TokenFileState>,
}

#[derive(Debug)]
struct TokenFileState {
    table: StaticTokens,
    stamp: FileStamp,
    checked_at: Instant,
    generation: u64,
}

impl TokenFile {
    /// Reads the file for the first time.
    ///
    /// # Errors
    /// It cannot be read, or a line is malformed.
    pub(crate) fn open(path: PathBuf) -> Result<Self, TokenFileLoadError> {
        let stamp = file_stamp(&path)?;
        let table = read(&path)?;
        let checked_at = Instant::now();
        Ok(Self {
            path,
            state: Mutex::new(TokenFileState {
                table,
                stamp,
                checked_at,
                generation: 0,
            }),
        })
    }

    /// The user of a token.
    pub(crate) fn user(&self, token: &str, now: Instant) -> Option<User> {
        self.lock_fresh(now).table.user(token).cloned()
    }

    /// A number that grows when the file changes.
    pub(crate) fn generation(&self, now: Instant) -> u64 {
        self.lock_fresh(now).generation
    }

    fn lock_fresh(&self, now: Instant) -> MutexGuard<'_, TokenFileState> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        if now.duration_since(state.checked_at) >= CHECK_INTERVAL {
            state.checked_at = now;
            self.refresh(&mut state);
        }
        state
    }

    /// Reads the file if it has changed. A malformed file, perhaps half-written, changes nothing.
    fn refresh(&self, state: &mut TokenFileState) {
        let changed = match file_stamp(&self.path) {
            Ok(mark) if mark == state.stamp => return,
            Ok(mark) => read(&self.path).map(|table| (mark, table)),
            Err(error) => Err(error.into()),
        };
        match changed {
            Ok((mark, table)) => {
                tracing::info!(path = %self.path.display(), "reloaded the static token file");
                (state.stamp, state.table) = (mark, table);
                state.generation += 1;
            }
            Err(error) => {
                tracing::warn!(path = %self.path.display(), %error, "cannot reload the static token file; keeping the previous tokens");
            }
        }
    }
}

fn file_stamp(path: &Path) -> io::Result<FileStamp> {
    let metadata = fs::metadata(path)?;
    if metadata.len() > BYTES_MAX {
        return Err(io::Error::other("larger than 4 MiB"));
    }
    Ok((metadata.modified().ok(), metadata.len()))
}

fn read(path: &Path) -> Result<StaticTokens, TokenFileLoadError> {
    Ok(StaticTokens::from_bytes(&fs::read(path)?)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_reloaded_but_malformed_files_are_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("tokens.csv");
        fs::write(&path, "t1,alice,1").unwrap();
        let file = TokenFile::open(path.clone()).unwrap();
        let now = Instant::now();
        let at = |pauses: u32, token: &str| {
            file.user(token, now + CHECK_INTERVAL * pauses)
                .map(|user| user.name)
        };
        assert_eq!(at(0, "t1").as_deref(), Some("alice"));
        fs::write(&path, "t2,bob-the-second,1").unwrap();
        assert_eq!(at(0, "t2"), None, "not looked at yet");
        assert_eq!(at(2, "t2").as_deref(), Some("bob-the-second"));
        assert_eq!(at(2, "t1"), None);
        fs::write(&path, "t2").unwrap();
        assert_eq!(
            at(4, "t2").as_deref(),
            Some("bob-the-second"),
            "stays as it was"
        );
        fs::remove_file(&path).unwrap();
        assert_eq!(at(6, "t2").as_deref(), Some("bob-the-second"));
        assert!(matches!(
            TokenFile::open(path),
            Err(TokenFileLoadError::Io(_))
        ));
    }
}
