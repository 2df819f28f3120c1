//! Releases up to 0.2.0 stored a Pod's Task and a claim's Volume without their owners, so that tools
//! which prune by label could delete them.

use bytes::Bytes;
use serde_json::{Value, json};
use stoa_manifests::codec;
use stoa_manifests::kinds::GROUP;
use stoa_manifests::storage::VOLUME_NAMESPACE;
use stoa_objects::keys;
use stoa_objects::object::{self, ObjectText};
use stoa_store::{KvItem, StoreView};

use super::Step;
use crate::staged_txn::StagedTxn;
use crate::verbs::paired::derived::{mark_task, mark_volume};

pub(super) const STEP: Step = Step {
    name: "owners of derived objects",
    runs_on_copies: false,
    keys: unmarked,
    migrate: |staged, _, key| {
        mark(staged, key);
        Ok(())
    },
};

fn unmarked(view: &StoreView) -> Vec<Bytes> {
    let is_unmarked = |item: &KvItem| {
        let json = str::from_utf8(object::stored_json(item)).unwrap_or_default();
        let is_marked = json.contains("\"ownerReferences\"");
        !is_marked && ObjectText::split(item).is_some_and(|text| text.has_spec_field("pod"))
    };
    let tasks = keys::resource_prefix(GROUP, "tasks");
    let volumes = keys::object(GROUP, "volumes", Some(VOLUME_NAMESPACE), "");
    let tasks = view.prefix(&tasks).filter(is_unmarked);
    let all = tasks.chain(view.prefix(&volumes));
    all.map(|item| item.key).collect()
}

fn mark(staged: &mut StagedTxn, key: &Bytes) -> Option<()> {
    let parts = keys::parse(key)?;
    if parts.plural == "volumes" {
        return mark_volume(staged, parts.name);
    }

    let mut task = Value::clone(&*staged.read(key)?);
    let mut metadata = codec::from_value(&task["metadata"]).ok()?;
    mark_task(&mut metadata, task["spec"]["pod"]["uid"].as_str()?);
    task["metadata"] = json!(metadata);
    staged.put(key, task);
    Some(())
}
