//! The one gate of rolling upgrades: the cluster's data version is the lowest among its servers.
//!
//! A server whose version is above the cluster's announces it in the store. So a server that is down
//! keeps its last word, and one that has announced nothing holds the cluster where it is.

use manifests::codec;
use manifests::data_version::DataVersion;
use objects::{keys, object};
use serde::{Deserialize, Serialize};
use serde_json::json;
use store::{KvItem, StoreView};

use super::steps_up_to;
use crate::staged_txn::StagedTxn;

/// The stored record. Data from before versions has none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct VersionRecord {
    /// All servers support it, and write its formats. It never falls.
    pub version: DataVersion,
    /// The number of the last step that has finished.
    pub finished_step: usize,
}

#[derive(Debug, Serialize, Deserialize)]
struct Announcement {
    version: DataVersion,
}

impl VersionRecord {
    /// Returns the record of data that this program has nothing to migrate in.
    #[must_use]
    pub fn current() -> Self {
        Self {
            version: DataVersion::CURRENT,
            finished_step: steps_up_to(DataVersion::CURRENT).count(),
        }
    }

    /// Returns the record in a view.
    #[must_use]
    pub fn stored(view: &StoreView) -> Self {
        let item = view.get(&keys::data_version());
        item.as_ref().map(Self::decode).unwrap_or_default()
    }

    /// Returns the record in the item with its key.
    #[must_use]
    pub fn decode(item: &KvItem) -> Self {
        object::decode_as(&item.value).unwrap_or_default()
    }

    fn read(staged: &mut StagedTxn) -> Self {
        let stored = staged.read(&keys::data_version());
        let record = stored.and_then(|stored| codec::from_value(&stored).ok());
        record.unwrap_or_default()
    }

    fn put(self, staged: &mut StagedTxn) {
        staged.put(&keys::data_version(), json!(self));
    }
}

/// Returns the cluster's data version. A format of a higher version must not be written yet.
#[must_use]
pub fn stored_version(view: &StoreView) -> DataVersion {
    VersionRecord::stored(view).version
}

/// Gives a cluster that has stored nothing yet the current version, with nothing to migrate.
pub fn initialize(staged: &mut StagedTxn) {
    if has_objects(staged) || VersionRecord::read(staged) != VersionRecord::default() {
        return;
    }

    VersionRecord::current().put(staged);
}

/// Whether steps of [`DataVersion::BASELINE`] may still have objects to migrate.
pub(crate) fn is_before_baseline(staged: &StagedTxn) -> bool {
    let finished_step = VersionRecord::stored(staged.view()).finished_step;
    has_objects(staged) && finished_step < steps_up_to(DataVersion::BASELINE).count()
}

fn has_objects(staged: &StagedTxn) -> bool {
    staged.exists(&keys::object("", "namespaces", None, "default"))
}

/// Records that the member with this id runs this program, unless the cluster has its version already.
pub fn announce(staged: &mut StagedTxn, member: u64) {
    let version = DataVersion::CURRENT;
    if VersionRecord::read(staged).version < version && announced(staged, member) != version {
        staged.put(
            &keys::server_version(member),
            json!(Announcement { version }),
        );
    }
}

/// Returns the version that a member is known to support.
fn announced(staged: &mut StagedTxn, member: u64) -> DataVersion {
    let stored = staged.read(&keys::server_version(member));
    let announcement = stored.and_then(|stored| codec::from_value::<Announcement>(&stored).ok());
    announcement.map_or(DataVersion::BASELINE, |announcement| announcement.version)
}

/// Raises the cluster's version to the lowest among this program and these members.
pub fn raise(staged: &mut StagedTxn, members: &[u64]) {
    let versions = members.iter().map(|member| announced(staged, *member));
    let lowest = versions.fold(DataVersion::CURRENT, DataVersion::min);
    let mut record = VersionRecord::read(staged);
    if lowest <= record.version {
        return;
    }

    record.version = lowest;
    record.put(staged);
    for key in staged.keys(keys::SERVER_VERSIONS) {
        let announcement = staged.peek::<Announcement>(&key);
        if announcement.is_none_or(|announcement| announcement.version <= lowest) {
            staged.remove(&key);
        }
    }
}

/// Records that the step with this number has finished.
pub fn finish_step(staged: &mut StagedTxn, number: usize) {
    let mut record = VersionRecord::read(staged);
    if record.finished_step < number {
        record.finished_step = number;
        record.put(staged);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::migrations::testing::TestStore;

    fn unversioned_cluster() -> TestStore {
        TestStore::with(&[json!({"kind": "Namespace", "metadata": {"name": "default"}})])
    }

    #[test]
    fn a_new_cluster_has_the_current_version_and_nothing_to_migrate() {
        let mut store = TestStore::default();
        store.commit(|staged, _| initialize(staged));

        let record = VersionRecord::stored(store.view());
        assert_eq!(record.version, DataVersion::CURRENT);
        let mut steps = steps_up_to(DataVersion::CURRENT);
        assert!(steps.all(|(number, _)| number <= record.finished_step));
    }

    #[test]
    fn stored_objects_without_a_version_need_every_step() {
        let mut store = unversioned_cluster();
        store.commit(|staged, _| initialize(staged));

        let record = VersionRecord::stored(store.view());
        assert_eq!(record, VersionRecord::default());
    }

    #[test]
    fn the_version_rises_with_the_last_server() {
        let mut store = unversioned_cluster();
        let members = [1, 2, 3];
        for member in members {
            store.commit(|staged, _| raise(staged, &members));
            assert_eq!(stored_version(store.view()), DataVersion::BASELINE);
            store.commit(|staged, _| announce(staged, member));
        }

        store.commit(|staged, _| raise(staged, &members));
        assert_eq!(stored_version(store.view()), DataVersion::CURRENT);
        assert_eq!(store.view().keys(keys::SERVER_VERSIONS).count(), 0);
    }

    #[test]
    fn a_removed_server_holds_nothing_back_and_a_new_one_lowers_nothing() {
        let mut store = unversioned_cluster();
        store.commit(|staged, _| announce(staged, 1));
        store.commit(|staged, _| raise(staged, &[1, 2]));
        assert_eq!(stored_version(store.view()), DataVersion::BASELINE);

        store.commit(|staged, _| raise(staged, &[1]));
        assert_eq!(stored_version(store.view()), DataVersion::CURRENT);

        store.commit(|staged, _| raise(staged, &[1, 3]));
        assert_eq!(stored_version(store.view()), DataVersion::CURRENT);
    }
}
