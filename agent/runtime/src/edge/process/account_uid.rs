//! Decides whether a job may run with the uid of its submitter's account.

use std::io;

use nix::unistd::User;

use super::steps::is_mapped;
use crate::edge::files::user_ids::UserIds;

/// Root and the system's accounts are below this.
const UID_MIN: u32 = 1_000;

/// `nobody`, and the values that mean "no uid" in 16 and in 32 bits.
const RESERVED_UIDS: [u32; 3] = [65_534, 65_535, u32::MAX];

/// The comment of an account that systemd has made up for a service.
const DYNAMIC_USER: &[u8] = b"Dynamic User";

/// Keeps tenants and user namespaces from getting the account's uid on this host.
///
/// # Errors
/// The account is the system's, or one of those has the uid already.
pub(super) fn claim(user: &User, user_ids: &UserIds) -> io::Result<()> {
    let uid = user.uid.as_raw();
    let problem = if is_system_account(uid, user.gecos.as_bytes()) {
        "belongs to the system; submit as a person's account, with a uid of at least 1000"
    } else if !user_ids.claim_account(uid)? {
        "is that of a namespace's user on this host; an administrator must give one of the two another"
    } else if is_mapped(uid)? {
        "is in the user namespace of another task on this host, until that task ends"
    } else {
        return Ok(());
    };
    let name = &user.name;
    Err(io::Error::other(format!(
        "no job runs as {name:?}: its uid {uid} {problem}"
    )))
}

fn is_system_account(uid: u32, comment: &[u8]) -> bool {
    uid < UID_MIN || RESERVED_UIDS.contains(&uid) || comment == DYNAMIC_USER
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_uid_of_a_directory_is_a_person() {
        for uid in [1_000, 62_000, 1_934_601_104, 0x7fff_0001, u32::MAX - 1] {
            assert!(!is_system_account(uid, b"Ann"), "{uid}");
        }
        for uid in [0, 999, 65_534, u32::MAX] {
            assert!(is_system_account(uid, b"Ann"), "{uid}");
        }
        assert!(is_system_account(62_000, DYNAMIC_USER));
    }
}
