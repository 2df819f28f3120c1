//! Allocates a UID for each namespace's unprivileged user. The same number is the user's GID.
//!
//! The durable record is the symlink `<data-dir>/users/NAMESPACE`, whose target is the ID. Several
//! agents may share a host, so an agent also claims each ID that it uses. The claim is the symlink
//! `/run/stoa-users/ID`, whose target is the namespace.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use manifests::kinds::namespace_uid::{UID_ANNOTATION, UID_RULE, is_assignable};

use super::sync_dir;
use crate::edge::kernel::host::NAMESPACE_USER_IDS;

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

impl UserIds {
    pub(crate) fn new(data_dir: &Path) -> Self {
        Self {
            records: data_dir.join("users"),
            claims: "/run/stoa-users".into(),
            etc: "/etc".into(),
            range: NAMESPACE_USER_IDS,
            allocating: Mutex::default(),
        }
    }

    /// Returns a namespace's UID, allocating one if needed. The allocation is durable on return.
    ///
    /// # Errors
    /// The records cannot be read or written, or the range is exhausted.
    pub(crate) fn get_or_allocate(&self, namespace: &str) -> io::Result<u32> {
        if namespace.is_empty() || namespace.contains(['/', '.']) {
            return Err(io::Error::other(format!(
                "{namespace:?} is not a valid namespace name"
            )));
        }
        let _guard = self
            .allocating
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let record = self.records.join(namespace);
        if let Some(id) = self.read(&record)? {
            if self.claim(id, namespace)? {
                return Ok(id);
            }
            // Another agent has claimed the recorded UID since the host booted. No process of this
            // agent runs as that UID, so it is safe to allocate a new one.
            fs::remove_file(&record)?;
        }
        create_private_dir(&self.records)?;
        let id = self.allocate(namespace)?;
        symlink(id.to_string(), &record)?;
        self.records.ancestors().take(2).try_for_each(sync_dir)?;
        Ok(id)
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

    fn read(&self, record: &Path) -> io::Result<Option<u32>> {
        let target = match fs::read_link(record) {
            Err(e) if e.kind() == ErrorKind::NotFound => return Ok(None),
            Err(e) if e.kind() == ErrorKind::PermissionDenied => return Err(e),
            target => target.ok(),
        };
        let id = target.and_then(|target| target.to_str()?.parse().ok());
        let damaged = || io::Error::other(format!("{} is corrupt; remove it", record.display()));
        id.filter(|id| self.range.contains(id))
            .map(Some)
            .ok_or_else(damaged)
    }

    fn allocate(&self, namespace: &str) -> io::Result<u32> {
        let mut recorded = BTreeSet::new();
        for entry in fs::read_dir(&self.records)? {
            recorded.extend(self.read(&entry?.path())?);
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
            if self.claim(id, namespace)? {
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
        let id = |name, namespace| agent(host.path(), name, 10..17).get_or_allocate(namespace);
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
    fn an_id_that_another_agent_took_after_a_reboot_is_replaced() {
        let host = tempfile::tempdir().unwrap();
        assert_eq!(
            agent(host.path(), "a1", 1..2).get_or_allocate("a").unwrap(),
            1
        );
        fs::remove_dir_all(host.path().join("run")).unwrap();
        assert_eq!(
            agent(host.path(), "a2", 1..2).get_or_allocate("b").unwrap(),
            1
        );
        assert_eq!(
            agent(host.path(), "a1", 1..3).get_or_allocate("a").unwrap(),
            2
        );
    }
}
