//! Decoding errors, with the path of the offending field.

use std::fmt;

/// Maximum sizes in bytes for the parts of an error message. They are limited because the message
/// may quote untrusted input.
const MESSAGE_MAX: usize = 300;
const PATH_MAX: usize = 300;
const NAME_MAX: usize = 60;

/// The path of the field that caused an error. Each enclosing decoder prepends its own field name
/// as the error propagates: `.user`, then `.framework_info.user`.
#[derive(Debug, Default)]
pub struct ProtoErrorPath(String);

impl ProtoErrorPath {
    /// Prepends a field name or map key.
    pub fn prepend_field(&mut self, name: &str) {
        // For a very long path, keep the inner names, which are the most useful.
        if self.0.len() < PATH_MAX {
            self.0.insert_str(0, truncate(name, NAME_MAX));
            self.0.insert(0, '.');
        }
    }

    /// Prepends a list index.
    pub fn prepend_index(&mut self, index: usize) {
        self.0.insert_str(0, &format!("[{index}]"));
    }
}

/// A decoding error at a path.
#[derive(Debug)]
pub struct ProtoDecodeError {
    /// The field that cannot be decoded.
    pub path: ProtoErrorPath,
    /// What is wrong with it.
    pub message: String,
}

impl ProtoDecodeError {
    /// Creates an error with an empty path.
    pub fn new(what: impl Into<String>) -> Self {
        Self {
            path: ProtoErrorPath::default(),
            message: what.into(),
        }
    }

    /// Prepends a field name or map key to the path.
    #[must_use]
    pub fn in_field(mut self, name: &str) -> Self {
        self.path.prepend_field(name);
        self
    }

    pub(crate) fn at_index(mut self, index: usize) -> Self {
        self.path.prepend_index(index);
        self
    }
}

impl fmt::Display for ProtoDecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let message = truncate(&self.message, MESSAGE_MAX);
        match self.path.0.trim_start_matches('.') {
            "" => f.write_str(message),
            path => write!(f, "{path}: {message}"),
        }
    }
}

/// Truncates text to at most `max` bytes, at a character boundary.
fn truncate(text: &str, max: usize) -> &str {
    text.split_at_checked(text.floor_char_boundary(max))
        .map_or(text, |(head, _rest)| head)
}
