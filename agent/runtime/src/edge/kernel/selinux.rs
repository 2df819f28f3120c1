//! The state of SELinux on this host.

use std::{fs, io};

/// What SELinux does with an access that its policy denies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SelinuxMode {
    /// The host has no policy.
    Disabled,
    /// It logs the access, and allows it.
    Permissive,
    /// It refuses the access.
    Enforcing,
}

impl SelinuxMode {
    /// Reads the present mode, which `setenforce` can change at any time.
    #[must_use]
    pub fn of_host() -> Self {
        Self::parse(fs::read_to_string("/sys/fs/selinux/enforce"))
    }

    fn parse(state: io::Result<String>) -> Self {
        match state {
            Ok(text) if text.trim() == "0" => Self::Permissive,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Self::Disabled,
            // The policy itself may forbid reading the file.
            Ok(_) | Err(_) => Self::Enforcing,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unreadable_state_counts_as_enforcing() {
        for (state, wanted) in [
            (Ok("0".to_owned()), SelinuxMode::Permissive),
            (Ok("1".to_owned()), SelinuxMode::Enforcing),
            (Err(io::ErrorKind::NotFound.into()), SelinuxMode::Disabled),
            (
                Err(io::ErrorKind::PermissionDenied.into()),
                SelinuxMode::Enforcing,
            ),
        ] {
            assert_eq!(SelinuxMode::parse(state), wanted);
        }
    }
}
