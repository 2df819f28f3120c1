//! When the data version rises, and which steps a cluster needs.

use serde_json::json;
use stoa_manifests::data_version::DataVersion;
use stoa_objects::keys;

use super::testing::TestStore;
use super::{current_record, steps_up_to};
use crate::data_version::{VersionRecord, announce, initialize, raise, stored_version};

fn unversioned_cluster() -> TestStore {
    TestStore::with(&[json!({"kind": "Namespace", "metadata": {"name": "default"}})])
}

#[test]
fn a_new_cluster_has_the_current_version_and_nothing_to_migrate() {
    let mut store = TestStore::default();
    store.commit(|staged, _| initialize(staged, current_record()));

    let record = VersionRecord::stored(store.view());
    assert_eq!(record.version, DataVersion::CURRENT);
    let mut steps = steps_up_to(DataVersion::CURRENT);
    assert!(steps.all(|(number, _)| number <= record.finished_step));
}

#[test]
fn stored_objects_without_a_version_need_every_step() {
    let mut store = unversioned_cluster();
    store.commit(|staged, _| initialize(staged, current_record()));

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
