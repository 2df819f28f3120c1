//! Finds the RunHistory whose rows name a task as their source.
//!
//! A namespace can have thousands of chunks, so these searches read as few as they can, and look at
//! the stored text before they parse it. They may read from disk.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use stoa_manifests::kinds::GROUP;
use stoa_manifests::kinds::run_history::RunHistory;
use stoa_manifests::kinds::run_table::RunSource;
use stoa_manifests::wire::{DeletedTask, HistoryHead, KeptRunsRequest, KeptRunsResponse};
use stoa_objects::{keys, object};
use stoa_store::{KvItem, Revision, StoreView};

pub(crate) const PLURAL: &str = "runhistories";

/// Returns the name of the head of which `name` is a chunk, or else `name`.
pub(crate) fn head_name(name: &str) -> &str {
    match name.rsplit_once('.') {
        Some((head, number)) if number.parse::<usize>().is_ok() => head,
        Some(_) | None => name,
    }
}

/// Returns the sources with this uid in a head or chunk. The rows that a client has seen in a head may
/// have moved to a chunk since, so for a head that lacks the uid, its chunks are searched too.
pub(crate) fn find(view: &StoreView, namespace: &str, name: &str, uid: &str) -> Vec<RunSource> {
    let sources_in = |item: KvItem| {
        if !uids(&item).any(|other| other == uid) {
            return None;
        }
        let history: RunHistory = object::decode_as(&item.value)?;
        let mut sources = history.spec.runs.sources;
        sources.retain(|source| source.uid == uid);
        Some(sources)
    };
    let Some(named) = get(view, namespace, name) else {
        return Vec::new();
    };
    if let Some(sources) = sources_in(named.clone()) {
        return sources;
    }

    let head = object::decode_as::<RunHistory>(&named.value);
    let chunks = head.map_or(0, |head| head.spec.chunks.len());
    (0..chunks)
        .rev()
        .filter_map(|number| get(view, namespace, &format!("{name}.{number}")))
        .find_map(sources_in)
        .unwrap_or_default()
}

/// Tells an agent which of its runs have rows, and which of its heads exist.
pub(crate) fn kept_runs(view: &StoreView, request: &KeptRunsRequest) -> KeptRunsResponse {
    let mut by_namespace: BTreeMap<&str, Vec<&DeletedTask>> = BTreeMap::new();
    for task in &request.tasks {
        if task.pilot_head.is_none() {
            by_namespace.entry(&task.namespace).or_default().push(task);
        }
    }
    let mut found = BTreeMap::new();
    for (namespace, tasks) in by_namespace {
        found.extend(search(view, namespace, &tasks));
    }

    let task_heads = request.tasks.iter().map(|task| match &task.pilot_head {
        // A pilot is only deleted once its rows are recorded.
        Some(name) => read_head(view, &task.namespace, name).map(|(head, _)| head),
        None => found.get(&task.uid).cloned(),
    });
    let heads_exist = request.heads.iter().map(|head| {
        let item = get(view, &head.namespace, &head.name);
        item.is_some_and(|item| object::uid(&item) == Some(head.uid.as_str()))
    });
    KeptRunsResponse {
        task_heads: task_heads.collect(),
        heads_exist: heads_exist.collect(),
    }
}

/// Returns the heads of those tasks that have rows, by uid. Without a namespace, the agent does not
/// know whether they were pilots either, so all histories are searched.
fn search(
    view: &StoreView,
    namespace: &str,
    tasks: &[&DeletedTask],
) -> BTreeMap<String, HistoryHead> {
    let prefix = if namespace.is_empty() {
        keys::resource_prefix(GROUP, PLURAL)
    } else {
        keys::object(GROUP, PLURAL, Some(namespace), "")
    };
    let since: Revision = tasks
        .iter()
        .map(|task| task.live_version)
        .min()
        .unwrap_or(0);
    let mut newer = Vec::from_iter(view.keys(&prefix).filter(|(_, changed)| *changed > since));
    newer.sort_by_key(|(_, changed)| Reverse(*changed));

    let mut wanted = BTreeSet::from_iter(tasks.iter().map(|task| task.uid.as_str()));
    let mut heads = BTreeMap::new();
    let mut found = BTreeMap::new();
    for (key, _) in &newer {
        if wanted.is_empty() {
            break;
        }
        let Some(parts) = keys::parse(key) else {
            continue;
        };
        let place = (parts.namespace.unwrap_or_default(), head_name(parts.name));
        let known = heads.entry(place);
        let Some((head, is_array)) = known.or_insert_with(|| read_head(view, place.0, place.1))
        else {
            continue;
        };
        if *is_array && !namespace.is_empty() {
            continue;
        }
        let item = view.get(key);
        for uid in item.iter().flat_map(uids) {
            if wanted.remove(uid) {
                found.insert(uid.to_owned(), head.clone());
            }
        }
    }
    found
}

/// Removes the uids that a history of the namespace names.
pub(crate) fn remove_named(view: &StoreView, namespace: &str, wanted: &mut BTreeSet<String>) {
    let prefix = keys::object(GROUP, PLURAL, Some(namespace), "");
    let mut all = Vec::from_iter(view.keys(&prefix));
    all.sort_by_key(|(_, changed)| Reverse(*changed));
    for (key, _) in &all {
        if wanted.is_empty() {
            break;
        }
        for uid in view.get(key).iter().flat_map(uids) {
            wanted.remove(uid);
        }
    }
}

/// Returns a head, and whether it is an array's.
fn read_head(view: &StoreView, namespace: &str, name: &str) -> Option<(HistoryHead, bool)> {
    let item = get(view, namespace, name)?;
    let head = HistoryHead {
        namespace: namespace.to_owned(),
        name: name.to_owned(),
        uid: object::uid(&item)?.to_owned(),
    };
    Some((head, text(&item).contains(r#""progress":"#)))
}

pub(crate) fn get(view: &StoreView, namespace: &str, name: &str) -> Option<KvItem> {
    view.get(&keys::object(GROUP, PLURAL, Some(namespace), name))
}

/// Returns the value of each field `uid`. No string can imitate one, because its quotes are escaped.
fn uids(item: &KvItem) -> impl Iterator<Item = &str> {
    let rests = text(item).split(r#""uid":""#).skip(1);
    rests.filter_map(|rest| Some(rest.split_once('"')?.0))
}

fn text(item: &KvItem) -> &str {
    str::from_utf8(object::stored_json(item)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use stoa_registry::staged_txn::StagedTxn;
    use stoa_registry::write::WriteContext;

    use super::*;
    use crate::ambient;
    use crate::engine::tests::rig::EngineFixture;
    use crate::engine::write::WriteRequest;

    /// Returns a server with the head `tasks`, its chunk, and an array's head, all in namespace `n`.
    async fn histories() -> EngineFixture {
        let fixture = EngineFixture::start().await;
        let runs = |uid: &str| json!({"sources": [{"task": "t", "uid": uid}]});
        let specs: [(&str, Value); 3] = [
            ("tasks.0", json!({"runs": runs("old")})),
            ("tasks", json!({"chunks": [""], "runs": runs("new")})),
            ("sweep.a-b", json!({"progress": {}, "runs": runs("pilot")})),
        ];
        let plan = |staged: &mut StagedTxn, _: &mut WriteContext<'_>| {
            for (name, spec) in &specs {
                let metadata = json!({"name": name, "namespace": "n", "uid": format!("of-{name}")});
                let history = json!({
                    "apiVersion": "stoa.dev/v1", "kind": "RunHistory", "metadata": metadata, "spec": spec,
                });
                staged.put(&keys::object(GROUP, PLURAL, Some("n"), name), history);
            }
            Ok(Vec::new())
        };
        let request = WriteRequest::internal(ambient::now(), ambient::seed());
        fixture.engine.write(&request, &plan).await.unwrap();
        fixture
    }

    #[tokio::test]
    async fn a_deleted_task_gets_the_head_of_its_rows() {
        let fixture = histories().await;
        let view = fixture.engine.store().view();
        for (namespace, uid, pilot_head, live_version, expected) in [
            ("n", "old", None, 0, Some("tasks")),
            ("n", "new", None, 0, Some("tasks")),
            ("n", "new", None, view.revision(), None),
            ("n", "unknown", None, 0, None),
            ("other", "old", None, 0, None),
            ("n", "pilot", Some("sweep.a-b"), 0, Some("sweep.a-b")),
            ("n", "pilot", Some("sweep.c-d"), 0, None),
            ("n", "pilot", None, 0, None),
            ("", "pilot", None, 0, Some("sweep.a-b")),
        ] {
            let task = DeletedTask {
                namespace: namespace.to_owned(),
                uid: uid.to_owned(),
                pilot_head: pilot_head.map(str::to_owned),
                live_version,
            };
            let request = KeptRunsRequest {
                tasks: vec![task],
                ..KeptRunsRequest::default()
            };
            let head = kept_runs(&view, &request).task_heads.remove(0);
            let name = head.map(|head| head.name);
            assert_eq!(name.as_deref(), expected, "{request:?}");
        }
    }

    #[tokio::test]
    async fn a_head_with_another_uid_does_not_exist() {
        let head = |uid: &str| HistoryHead {
            namespace: "n".to_owned(),
            name: "tasks".to_owned(),
            uid: uid.to_owned(),
        };
        let request = KeptRunsRequest {
            heads: vec![head("of-tasks"), head("earlier")],
            ..KeptRunsRequest::default()
        };
        let fixture = histories().await;
        let response = kept_runs(&fixture.engine.store().view(), &request);
        assert_eq!(response.heads_exist, [true, false]);
    }

    #[tokio::test]
    async fn a_source_is_found_in_a_head_or_its_chunks() {
        let fixture = histories().await;
        let view = fixture.engine.store().view();
        for (name, uid, count) in [
            ("tasks", "new", 1),
            ("tasks", "old", 1),
            ("tasks.0", "old", 1),
            ("tasks.0", "new", 0),
            ("tasks", "pilot", 0),
            ("tasks", "of-tasks", 0),
        ] {
            assert_eq!(find(&view, "n", name, uid).len(), count, "{name} {uid}");
        }
    }
}
