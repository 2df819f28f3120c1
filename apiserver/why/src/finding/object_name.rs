//! `ObjectName`: an object that a finding names. It keeps kind and name apart, so that it can
//! become a link.

use std::fmt;

use serde::Serialize;
use stoa_health::workload::WorkloadView;

/// The kind and name of an object, a server or a user.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) struct ObjectName {
    /// As on a command line, such as `pod` or `pvc`.
    pub(crate) kind: String,
    /// Whether it is shown as `pod/web`, and not as in `pool eng`.
    #[serde(skip)]
    pub(crate) has_slash: bool,
    pub(crate) name: String,
}

impl ObjectName {
    /// Names an object as `KIND/NAME`.
    pub(crate) fn new(kind: &str, name: &str) -> Self {
        Self {
            kind: kind.to_owned(),
            has_slash: true,
            name: name.to_owned(),
        }
    }

    pub(crate) fn of_workload(workload: &WorkloadView) -> Self {
        Self::new(&workload.kind.singular(), workload.name())
    }

    pub(crate) fn pool(name: &str) -> Self {
        Self::in_words("pool", name)
    }

    pub(crate) fn framework(name: &str) -> Self {
        Self::in_words("framework", name)
    }

    pub(crate) fn server(name: &str) -> Self {
        Self::in_words("server", name)
    }

    pub(crate) fn user(name: &str) -> Self {
        Self::in_words("user", name)
    }

    pub(crate) fn in_words(kind: &str, name: &str) -> Self {
        Self {
            has_slash: false,
            ..Self::new(kind, name)
        }
    }
}

impl fmt::Display for ObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.has_slash { '/' } else { ' ' };
        write!(f, "{}{separator}{}", self.kind, self.name)
    }
}
