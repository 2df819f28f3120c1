//! Allocates a UID for each namespace's unprivileged user. The same number is the user's GID.
//!
//! The durable record is the symlink `<data-dir>/users/NAMESPACE`. Its target is the ID, followed by the
//! Namespace's `metadata.uid` once a task has named that. The record of a deleted namespace becomes
//! `NAMESPACE.ID`, so that nobody gets the files which it may have left on the host.
//!
//! Several agents may share a host, so an agent also claims each ID that it uses. The claim is the
//! symlink `/run/stoa-users/ID`, whose target is the namespace.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use stoa_manifests::kinds::namespace_uid::{
    NamespaceIdentity, UID_ANNOTATION, UID_RULE, is_assignable,
};

use super::{remove_if_present, sync_dir};
use crate::edge::kernel::host::NAMESPACE_USER_IDS;

const CLAIMS_DIR: &str = "/run/stoa-users";

/// The target of the claim of an account's uid. No namespace has this name.
const ACCOUNT: &str = ".account";

/// Returns the IDs that any agent of this host has claimed.
pub(crate) fn claimed_ids() -> impl Iterator<Item = u32> {
    let entries = fs::read_dir(CLAIMS_DIR).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// An agent's UID allocator.
#[derive(Debug)]
pub(crate) struct UserIds {
    records: PathBuf,
    claims: PathBuf,
    /// The host's `/etc`.
    etc: PathBuf,
    range: Range<u32>,
    allocating: Mutex<()>,
}

/// The target of a record.
struct UserRecord {
    id: u32,
    /// The Namespace's `metadata.uid`.
    owner: Option<String>,
}

impl UserIds {
    pub(crate) fn new(data_dir: &Path) -> Self {
        Self {
            records: data_dir.join("users"),
            claims: CLAIMS_DIR.into(),
            etc: "/etc".into(),
            range: NAMESPACE_USER_IDS,
            allocating: Mutex::default(),
        }
    }

    /// Returns a namespace's UID, allocating one if needed. The allocation is durable on return.
    /// Without `identity`, the latest namespace of that name is meant.
    ///
    /// # Errors
    /// The records cannot be read or written, or the range is exhausted.
    pub(crate) fn get_or_allocate(
        &self,
        namespace: &str,
        identity: Option<&NamespaceIdentity>,
    ) -> io::Result<u32> {
        if namespace.is_empty() || namespace.contains(['/', '.']) {
            return Err(io::Error::other(format!(
                "{namespace:?} is not a valid namespace name"
            )));
        }
        let _guard = self
            .allocating
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let path = self.records.join(namespace);
        let owner = identity.map(|identity| identity.uid.as_str());
        if let Some(record) = self.read(&path)? {
            // Another agent may have claimed the UID since the host booted. No process of this
            // agent runs as that UID then, so it is safe to allocate a new one.
            if is_current(&record, &path, identity)? && self.claim(record.id, namespace)? {
                if record.owner.is_none() && owner.is_some() {
                    self.write(&path, record.id, owner)?;
                }
                return Ok(record.id);
            }
            fs::rename(&path, path.with_extension(record.id.to_string()))?;
        }
        create_private_dir(&self.records)?;
        let id = self.allocate(namespace)?;
        self.write(&path, id, owner).map(|()| id)
    }

    fn write(&self, path: &Path, id: u32, owner: Option<&str>) -> io::Result<()> {
        let target = match owner {
            Some(owner) => format!("{id} {owner}"),
            None => id.to_string(),
        };
        let draft = path.with_extension("draft");
        remove_if_present(&draft)?;
        symlink(target, &draft)?;
        fs::rename(&draft, path)?;
        self.records.ancestors().take(2).try_for_each(sync_dir)
    }

    /// Claims the UID that an administrator has given the namespace, and returns it.
    ///
    /// # Errors
    /// The UID or the equal GID has another owner on this host, whose files the run would reach.
    pub(crate) fn claim_assigned(&self, id: u32, namespace: &str) -> io::Result<u32> {
        let accounts = host_accounts(&self.etc);
        let problem = if !is_assignable(id) {
            UID_RULE.to_owned()
        } else if accounts.iter().any(|ids| ids.contains(&u64::from(id))) {
            format!(
                "is in this host's /etc/passwd, group, subuid or subgid; an administrator must \
                 choose another in the namespace's annotation {UID_ANNOTATION}"
            )
        } else if self.claim(id, namespace)? {
            return Ok(id);
        } else {
            format!(
                "was used by another namespace on this host; an administrator must remove that \
                 user's files, and then {}/{id}",
                self.claims.display()
            )
        };
        Err(io::Error::other(format!("the uid {id} {problem}")))
    }

    /// Claims the uid of a submitter's account, so that no namespace gets it. Returns false if one has it.
    pub(crate) fn claim_account(&self, id: u32) -> io::Result<bool> {
        self.claim(id, ACCOUNT)
    }

    fn read(&self, record: &Path) -> io::Result<Option<UserRecord>> {
        let target = match fs::read_link(record) {
            Err(e) if e.kind() == ErrorKind::NotFound => return Ok(None),
            Err(e) if e.kind() == ErrorKind::PermissionDenied => return Err(e),
            target => target.ok(),
        };
        let parsed = target.and_then(|target| {
            let mut words = target.to_str()?.splitn(2, ' ');
            let id = words.next()?.parse().ok()?;
            let owner = words.next().map(str::to_owned);
            Some(UserRecord { id, owner })
        });
        let damaged = || io::Error::other(format!("{} is corrupt; remove it", record.display()));
        parsed
            .filter(|parsed| self.range.contains(&parsed.id))
            .map(Some)
            .ok_or_else(damaged)
    }

    fn allocate(&self, namespace: &str) -> io::Result<u32> {
        let mut recorded = BTreeSet::new();
        for entry in fs::read_dir(&self.records)? {
            recorded.extend(self.read(&entry?.path())?.map(|record| record.id));
        }
        let accounts = host_accounts(&self.etc);
        let is_free = |id: &u32| {
            !recorded.contains(id) && !accounts.iter().any(|ids| ids.contains(&u64::from(*id)))
        };
        // The UID claims in `/run` are lost on reboot. Starting the search at a random ID makes it
        // unlikely that two agents' UIDs collide after a reboot.
        let Range { start, end } = self.range;
        let offset = RandomState::new().hash_one(namespace) % u64::from(end - start);
        let first = start + u32::try_from(offset).unwrap_or(0);
        for id in (first..end).chain(start..first).filter(is_free) {
            // A claim under this name may be another agent's, for an earlier namespace.
            let is_claimed = self.claims.join(id.to_string()).is_symlink();
            if !is_claimed && self.claim(id, namespace)? {
                return Ok(id);
            }
        }
        Err(io::Error::other(format!(
            "all ids from {start} to {} are in use",
            end - 1
        )))
    }

    /// Claims a UID for `namespace` on this host. Returns false if another namespace has already
    /// claimed the UID.
    fn claim(&self, id: u32, namespace: &str) -> io::Result<bool> {
        let path = self.claims.join(id.to_string());
        match create_private_dir(&self.claims).and_then(|()| symlink(namespace, &path)) {
            Ok(()) => Ok(true),
            Err(e) if e.kind() == ErrorKind::AlreadyExists => {
                Ok(fs::read_link(&path)? == Path::new(namespace))
            }
            Err(e) => Err(io::Error::new(
                e.kind(),
                format!("cannot write {}: {e}", path.display()),
            )),
        }
    }
}

/// Whether the record at `path` is that of this namespace, and not of an earlier one of its name.
fn is_current(
    record: &UserRecord,
    path: &Path,
    identity: Option<&NamespaceIdentity>,
) -> io::Result<bool> {
    let Some(identity) = identity else {
        return Ok(true);
    };
    match &record.owner {
        Some(owner) => Ok(*owner == identity.uid),
        // The namespace may have been recreated since 0.5.0 wrote the record.
        None => {
            Ok(fs::symlink_metadata(path)?.mtime() >= identity.creation_timestamp.0.as_second())
        }
    }
}

fn create_private_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Returns the ID ranges used by the host's users and groups, including subuid and subgid ranges.
fn host_accounts(etc: &Path) -> Vec<Range<u64>> {
    let mut found = Vec::new();
    for file in ["passwd", "group", "subuid", "subgid"] {
        let bytes = fs::read(etc.join(file)).unwrap_or_default();
        for line in String::from_utf8_lossy(&bytes).lines() {
            let number = |field| {
                line.split(':')
                    .nth(field)?
                    .parse::<u32>()
                    .ok()
                    .map(u64::from)
            };
            if file.starts_with("sub") {
                found.extend(
                    number(1)
                        .zip(number(2))
                        .map(|(first, count)| first..first + count),
                );
            } else {
                found.extend(
                    [number(2), number(3)]
                        .into_iter()
                        .flatten()
                        .map(|id| id..id + 1),
                );
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn agent(host: &Path, name: &str, range: Range<u32>) -> UserIds {
        UserIds {
            claims: host.join("run"),
            etc: host.to_path_buf(),
            range,
            ..UserIds::new(&host.join(name))
        }
    }

    #[test]
    fn ids_are_stable_and_never_shared_on_a_host() {
        let host = tempfile::tempdir().unwrap();
        fs::write(host.path().join("passwd"), "web:x:10:11::/:\n").unwrap();
        fs::write(host.path().join("subuid"), "web:12:2\n").unwrap();
        let id =
            |name, namespace| agent(host.path(), name, 10..17).get_or_allocate(namespace, None);
        let all = [("a1", "a"), ("a1", "b"), ("a2", "c")];
        let ids = all.map(|(name, namespace)| id(name, namespace).unwrap());
        assert_eq!(BTreeSet::from(ids), BTreeSet::from([14, 15, 16]));
        assert!(id("a2", "d").unwrap_err().to_string().contains("in use"));
        assert!(id("a1", "../a").is_err());
        // Simulate a reboot.
        fs::remove_dir_all(host.path().join("run")).unwrap();
        assert_eq!(
            all.map(|(name, namespace)| id(name, namespace).unwrap()),
            ids
        );
    }

    #[test]
    fn a_recreated_namespace_gets_an_id_that_nobody_had() {
        let host = tempfile::tempdir().unwrap();
        let ids = agent(host.path(), "a1", 1..5);
        let id = |name: &str, uid: &str, year: u32| {
            let created = format!("{year}-01-01T00:00:00Z");
            let identity = serde_json::json!({"uid": uid, "creationTimestamp": created});
            ids.get_or_allocate(name, Some(&serde_json::from_value(identity).unwrap()))
        };
        // Both have run tasks before the upgrade, and `b` has been recreated since.
        let [old_a, old_b] = ["a", "b"].map(|name| ids.get_or_allocate(name, None).unwrap());
        assert_eq!(id("a", "first", 2000).unwrap(), old_a);
        let new_b = id("b", "second", 3000).unwrap();

        // Simulate a reboot, and a server whose clock is behind.
        fs::remove_dir_all(host.path().join("run")).unwrap();
        let new_a = id("a", "second", 2000).unwrap();
        assert_eq!(BTreeSet::from([old_a, old_b, new_a, new_b]).len(), 4);
        assert_eq!(id("a", "second", 2000).unwrap(), new_a);
        assert_eq!(ids.get_or_allocate("a", None).unwrap(), new_a);
        assert!(id("c", "first", 2000).is_err());
    }

    #[test]
    fn an_assigned_id_is_shared_only_within_its_namespace() {
        let host = tempfile::tempdir().unwrap();
        fs::write(host.path().join("group"), "docker:x:1001:\n").unwrap();
        for (name, namespace, id, expected) in [
            ("a1", "a", 2_000, "Ok(2000)"),
            ("a2", "a", 2_000, "Ok(2000)"),
            ("a2", "b", 2_000, "another namespace"),
            ("a1", "b", 1_001, "/etc/passwd, group"),
            ("a1", "b", 0, "must be a number from"),
            ("a1", "b", NAMESPACE_USER_IDS.start, "must be a number from"),
        ] {
            let claimed = agent(host.path(), name, 1..2).claim_assigned(id, namespace);
            assert!(format!("{claimed:?}").contains(expected), "{claimed:?}");
        }
    }

    #[test]
    fn an_account_and_a_namespace_never_share_an_id() {
        let host = tempfile::tempdir().unwrap();
        let ids = agent(host.path(), "a1", 1..3);
        assert!(ids.claim_account(1).unwrap() && ids.claim_account(1).unwrap());
        assert_eq!(ids.get_or_allocate("a", None).unwrap(), 2);
        assert!(!ids.claim_account(2).unwrap());
    }

    #[test]
    fn an_id_that_another_agent_took_after_a_reboot_is_replaced() {
        let host = tempfile::tempdir().unwrap();
        assert_eq!(
            agent(host.path(), "a1", 1..2)
                .get_or_allocate("a", None)
                .unwrap(),
            1
        );
        fs::remove_dir_all(host.path().join("run")).unwrap();
        assert_eq!(
            agent(host.path(), "a2", 1..2)
                .get_or_allocate("b", None)
                .unwrap(),
            1
        );
        assert_eq!(
            agent(host.path(), "a1", 1..3)
                .get_or_allocate("a", None)
                .unwrap(),
            2
        );
    }
}
