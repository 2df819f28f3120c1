//! The one gate of rolling upgrades: the cluster's data version is the lowest among its servers.
//!
//! A server whose version is above the cluster's announces it in the store. So a server that is down
//! keeps its last word, and one that has announced nothing holds the cluster where it is.

use serde::{Deserialize, Serialize};
use serde_json::json;
use stoa_manifests::codec;
use stoa_manifests::data_version::DataVersion;
use stoa_objects::{keys, object};
use stoa_store::{KvItem, StoreView};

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

/// Whether the cluster has objects from before data versions, and no step has finished.
pub(crate) fn is_unmigrated(staged: &StagedTxn) -> bool {
    has_objects(staged) && VersionRecord::stored(staged.view()).finished_step == 0
}

/// Stores the first record of a cluster that has stored nothing yet.
pub fn initialize(staged: &mut StagedTxn, record: VersionRecord) {
    if !has_objects(staged) && VersionRecord::read(staged) == VersionRecord::default() {
        record.put(staged);
    }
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
