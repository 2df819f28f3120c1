//! Whose usage a series holds, and which series a query may see.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// Ends each field of a key. No name or uid contains it.
const END: char = '\0';

/// The replica's series for the time in which it has recorded users. The one without a name is for the
/// other kinds, which a history may have from an earlier time.
pub(crate) const USERS_RECORDED: &str = "users";

/// The kinds of subjects. The order is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum UsageKind {
    /// The replica itself. Its series show when it was recording.
    Replica,
    /// A ResourcePool.
    Pool,
    /// An Agent or Node.
    Agent,
    /// A Task or Pod.
    Task,
    /// The tasks of one user in one namespace.
    User,
}

impl UsageKind {
    pub(crate) const ALL: [Self; 5] = [
        Self::Replica,
        Self::Pool,
        Self::Agent,
        Self::Task,
        Self::User,
    ];

    /// Returns true for what a bill is made of. It is kept longest, and dropped last.
    pub(crate) fn is_billed(self) -> bool {
        matches!(self, Self::Replica | Self::Pool | Self::User)
    }

    /// Returns true for a kind whose series only administrators can add. A tenant can have any number of
    /// ServiceAccounts, which must not displace the bill of pools.
    pub(crate) fn is_bounded(self) -> bool {
        matches!(self, Self::Replica | Self::Pool)
    }
}

/// The identity of a series. Cloning is cheap.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct UsageSubject {
    pub(crate) kind: UsageKind,
    pub(crate) key: Arc<str>,
}

impl UsageSubject {
    /// A pool or an agent. One that is created again under its name continues the series.
    #[must_use]
    pub fn named(kind: UsageKind, name: &str) -> Self {
        let key = join(&[name]).into();
        Self { kind, key }
    }

    /// A task. The uids keep it apart from earlier tasks and namespaces of the same name.
    #[must_use]
    pub fn task((namespace, namespace_uid): (&str, &str), name: &str, uid: &str) -> Self {
        let key = join(&[namespace, namespace_uid, name, uid]).into();
        let kind = UsageKind::Task;
        Self { kind, key }
    }

    /// A user in a namespace. The name is empty if the user is not known.
    #[must_use]
    pub fn user((namespace, namespace_uid): (&str, &str), name: &str) -> Self {
        // Identity providers choose these names.
        let key = join(&[namespace, namespace_uid, &name.replace(END, " ")]).into();
        let kind = UsageKind::User;
        Self { kind, key }
    }
}

/// The series of one kind whose keys have a prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UsageScope {
    pub(crate) kind: UsageKind,
    pub(crate) prefix: String,
}

impl UsageScope {
    /// Selects by the name and uid of a namespace, if given, and then by name.
    #[must_use]
    pub fn new(kind: UsageKind, namespace: Option<(&str, &str)>, name: Option<&str>) -> Self {
        let namespace = namespace.into_iter().flat_map(|(name, uid)| [name, uid]);
        let prefix = join(&namespace.chain(name).collect::<Vec<_>>());
        Self { kind, prefix }
    }

    /// If this is one pool, returns the pools below it.
    pub(crate) fn descendants(&self) -> Option<Self> {
        if self.kind != UsageKind::Pool {
            return None;
        }

        let pool = self.prefix.strip_suffix(END)?;
        let kind = self.kind;
        let prefix = format!("{pool}.");
        Some(Self { kind, prefix })
    }
}

fn join(fields: &[&str]) -> String {
    let mut key = String::with_capacity(fields.iter().map(|field| field.len() + 1).sum());
    for field in fields {
        key.push_str(field);
        key.push(END);
    }
    key
}

/// Returns the namespace, name and uid in a key.
pub(crate) fn parse_key(key: &str) -> (Option<&str>, &str, Option<&str>) {
    match key.split_terminator(END).collect::<Vec<_>>()[..] {
        [namespace, _, name, uid] => (Some(namespace), name, Some(uid)),
        [namespace, _, user] => (Some(namespace), user, None),
        _ => (None, key.trim_end_matches(END), None),
    }
}
