//! `LazyFieldPath`: the path of a value, which is formatted only for an error.

use std::fmt;

/// A path has only the start of a longer name, because every error below it holds a copy. The longest
/// key of a label fits.
pub const PATH_NAME_CHARS_MAX: usize = 317;

/// The path of a value in an object, such as `spec.ports[0].name`.
#[derive(Clone, Copy, Debug)]
pub enum LazyFieldPath<'a> {
    /// A formatted path. It is empty for the whole object.
    Root(&'a str),
    /// A field of an object.
    Field(&'a Self, &'a str),
    /// An element of a list.
    Element(&'a Self, usize),
}

impl fmt::Display for LazyFieldPath<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Root(path) => f.write_str(path),
            Self::Field(Self::Root(""), name) => write!(f, "{name:.PATH_NAME_CHARS_MAX$}"),
            Self::Field(parent, name) => write!(f, "{parent}.{name:.PATH_NAME_CHARS_MAX$}"),
            Self::Element(parent, index) => write!(f, "{parent}[{index}]"),
        }
    }
}

impl From<LazyFieldPath<'_>> for String {
    fn from(path: LazyFieldPath<'_>) -> Self {
        path.to_string()
    }
}
