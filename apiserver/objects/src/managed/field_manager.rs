//! The field manager of a request.

use crate::params::Params;
use crate::user::{AGENTS, JOINERS, User};

/// Maximum length of a manager name, as in Kubernetes.
pub(crate) const NAME_BYTES_MAX: usize = 128;

/// The owner of the fields that a request writes.
#[derive(Clone, Copy, Debug)]
pub struct FieldManager<'a> {
    /// The manager's name.
    pub name: &'a str,
    /// False for the cluster's own components, whose writes are not tracked (decision 015).
    pub tracked: bool,
    /// Whether apply takes over fields that other managers own.
    pub force: bool,
}

impl<'a> FieldManager<'a> {
    /// Returns the field manager of a request.
    #[must_use]
    pub fn for_request(user: &User, params: &'a Params) -> Self {
        let own = user.is_system() || user.is_in(AGENTS) || user.is_in(JOINERS);
        let names = [params.field_manager.as_str(), params.client_name.as_str()];
        Self {
            name: names
                .into_iter()
                .find(|name| !name.is_empty())
                .unwrap_or("unknown"),
            tracked: !own,
            force: params.force == Some(true),
        }
    }

    /// Returns the untracked manager for the cluster's own writes.
    #[must_use]
    pub fn untracked() -> Self {
        FieldManager {
            name: "",
            tracked: false,
            force: false,
        }
    }
}

/// Returns the program name from a `User-Agent`: the text before the first slash, without control
/// characters.
#[must_use]
pub fn program_name(header: &str) -> String {
    let mut name = String::new();
    let first = header.split('/').next().unwrap_or_default();
    for c in first.chars().filter(|c| !c.is_control()) {
        if name.len() + c.len_utf8() > NAME_BYTES_MAX {
            break;
        }
        name.push(c);
    }
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names() {
        for (query, header, name) in [
            ("", "", "unknown"),
            ("", "kubectl/v1.32.4 (linux/amd64)", "kubectl"),
            ("", "curl", "curl"),
            ("fieldManager=me", "kubectl/v1", "me"),
        ] {
            let mut params = Params::parse(query).unwrap();
            params.client_name = program_name(header);
            assert_eq!(
                FieldManager::for_request(&User::new("u", "g"), &params).name,
                name
            );
        }
        assert_eq!(program_name("a\u{7}b/c"), "ab");
        assert_eq!(program_name(&"é".repeat(100)).len(), 128);
    }

    #[test]
    fn cluster_components_are_not_tracked() {
        let params = Params::default();
        for (user, tracked) in [
            (User::controllers(), false),
            (User::new("a1", AGENTS), false),
            (User::new("j", JOINERS), false),
            (User::new("ann", "system:masters"), true),
        ] {
            assert_eq!(
                FieldManager::for_request(&user, &params).tracked,
                tracked,
                "{user:?}"
            );
        }
    }
}
