//! The static token file, which is reloaded when it changes.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{fs, io};

use stoa_objects::user::User;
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

/// Detects a change. The modification time would not, because tools such as `rsync` preserve it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FileStamp {
    inode: u64,
    changed: (i64, i64),
    bytes: u64,
}

/// The file, and its tokens.
#[derive(Debug)]
pub(crate) struct TokenFile {
    path: PathBuf,
    state: Mutex<TokenFileState>,
}

#[derive(Debug)]
struct TokenFileState {
    table: StaticTokens,
    /// Unset while the file cannot be read.
    stamp: Option<FileStamp>,
    problem: Option<String>,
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
        let table = StaticTokens::from_bytes(&fs::read(&path)?)?;
        let checked_at = Instant::now();
        Ok(Self {
            path,
            state: Mutex::new(TokenFileState {
                table,
                stamp: Some(stamp),
                problem: None,
                checked_at,
                generation: 0,
            }),
        })
    }

    /// The user of a token.
    pub(crate) fn user(&self, token: &str, now: Instant) -> Option<User> {
        self.lock_fresh(now).table.user(token).cloned()
    }

    /// Says why the file is not in effect as it is written.
    pub(crate) fn problem(&self, now: Instant) -> Option<String> {
        self.lock_fresh(now).problem.clone()
    }

    /// A number that grows when the tokens change.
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

    /// Reads the file if it has changed, or could not be read. Its owner may have removed a token, so only
    /// those stay valid that it is known to list.
    fn refresh(&self, state: &mut TokenFileState) {
        let read = match file_stamp(&self.path) {
            Ok(stamp) if Some(stamp) == state.stamp => return,
            Ok(stamp) => fs::read(&self.path).map(|bytes| (stamp, bytes)),
            Err(error) => Err(error),
        };
        let path = self.path.display();
        let mut table = StaticTokens::default();
        state.stamp = read.as_ref().ok().map(|(stamp, _)| *stamp);
        let problem = match read.map(|(_, bytes)| (StaticTokens::from_bytes(&bytes), bytes)) {
            Ok((Ok(valid), _)) => {
                tracing::info!(%path, "reloaded the static token file");
                table = valid;
                None
            }
            Ok((Err(error), bytes)) => {
                table = state.table.clone();
                table.retain_listed(&bytes);
                Some(format!(
                    "the token file {path} is invalid, so only the tokens of its unchanged lines work: {error}"
                ))
            }
            Err(error) => Some(format!(
                "the token file {path} cannot be read, so none of its tokens work: {error}"
            )),
        };

        if problem != state.problem
            && let Some(problem) = &problem
        {
            tracing::warn!("{problem}");
        }
        state.problem = problem;
        if table != state.table {
            state.table = table;
            state.generation += 1;
        }
    }
}

fn file_stamp(path: &Path) -> io::Result<FileStamp> {
    let metadata = fs::metadata(path)?;
    if metadata.len() > BYTES_MAX {
        return Err(io::Error::other("larger than 4 MiB"));
    }
    Ok(FileStamp {
        inode: metadata.ino(),
        changed: (metadata.ctime(), metadata.ctime_nsec()),
        bytes: metadata.len(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_removed_token_outlives_a_change_of_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("tokens.csv");
        fs::write(&path, "t1,ann,1\nt2,bob,2\nt3,eve,3,admins").unwrap();
        let file = TokenFile::open(path.clone()).unwrap();
        let mut now = Instant::now();
        for (content, valid, problem) in [
            (Some("t1,ann,1\nt3,eve,3\nt4,joe,4\nt5"), "t1", "line 4"),
            (Some("t1,ann,1\nt4,joe,4"), "t1 t4", ""),
            (None, "", "tokens.csv cannot be read"),
            (Some("t4,joe,4"), "t4", ""),
        ] {
            let generation = file.generation(now);
            match content {
                Some(text) => fs::write(&path, text).unwrap(),
                None => fs::remove_file(&path).unwrap(),
            }
            now += CHECK_INTERVAL;

            let mut tokens = vec!["t1", "t2", "t3", "t4"];
            tokens.retain(|token| file.user(token, now).is_some());
            assert_eq!(tokens.join(" "), valid, "{content:?}");
            assert!(file.generation(now) > generation, "{content:?}");
            let found = file.problem(now).unwrap_or_default();
            assert!(found.contains(problem), "{found}");
            assert_eq!(found.is_empty(), problem.is_empty(), "{found}");
        }
        assert!(matches!(
            TokenFile::open(dir.path().join("missing")),
            Err(TokenFileLoadError::Io(_))
        ));
    }
}
