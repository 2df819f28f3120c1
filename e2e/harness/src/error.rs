//! The error type of all tests: a message with its chain of causes.

use std::fmt;

/// Result of a test step.
pub type TestResult<T> = Result<T, TestError>;

/// A failed test step, as a message.
pub struct TestError(String);

impl TestError {
    /// Creates an error with this message.
    pub fn new(what: impl Into<String>) -> Self {
        Self(what.into())
    }

    /// Prefixes the message with the operation that failed.
    #[must_use]
    pub fn context(self, what: &str) -> Self {
        Self(format!("{what}: {}", self.0))
    }
}

impl fmt::Display for TestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Prints the plain message, because tests print errors with `{:?}`.
impl fmt::Debug for TestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Converts any error to a message that includes its causes.
impl<E: std::error::Error> From<E> for TestError {
    fn from(error: E) -> Self {
        let mut text = error.to_string();
        let mut cause = error.source();
        while let Some(inner) = cause {
            let inner_text = inner.to_string();
            if !text.contains(&inner_text) {
                text.push_str(": ");
                text.push_str(&inner_text);
            }
            cause = inner.source();
        }
        Self(text)
    }
}

/// Checks a condition.
///
/// # Errors
/// Fails with the message from `what` if `holds` is false.
pub fn ensure(holds: bool, what: impl FnOnce() -> String) -> TestResult<()> {
    if holds {
        Ok(())
    } else {
        Err(TestError(what()))
    }
}
