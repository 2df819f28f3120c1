//! Removes the saved end of a task's log once the task and its rows are removed.
//!
//! It reconciles prefixes of keys: that of a removed task's name, or of a removed history's namespace.

use std::borrow::Cow;
use std::collections::BTreeSet;

use futures::FutureExt;
use stoa_manifests::kinds::GROUP;
use stoa_manifests::wire::LogTail;
use stoa_registry::staged_txn::StagedTxn;
use stoa_registry::write::WriteContext;
use stoa_store::StoreView;

use super::{ObservedChange, ReconcileFuture, StoreReconciler, internal_request};
use crate::leader_api::LeaderApi;
use crate::{log_tails, run_sources};

#[derive(Debug)]
pub(super) struct LogTailCollector;

impl StoreReconciler for LogTailCollector {
    fn name(&self) -> &'static str {
        "log tails"
    }

    fn key_for<'a>(&self, change: &ObservedChange<'a>) -> Option<Cow<'a, str>> {
        let parts = change.parts;
        if !change.is_removed || parts.group != GROUP {
            return None;
        }

        let name = match parts.plural {
            "tasks" => parts.name,
            run_sources::PLURAL => "",
            _ => return None,
        };
        let key = log_tails::key(parts.namespace?, name);
        String::from_utf8(key.into()).ok().map(Cow::Owned)
    }

    fn all_keys(&self, view: &StoreView) -> Vec<String> {
        let keys = view.keys(log_tails::PREFIX.as_bytes());
        let namespaces = keys.filter_map(|(key, _)| {
            let (start, _) = str::from_utf8(&key).ok()?.split_once(':')?;
            Some(format!("{start}:"))
        });
        Vec::from_iter(BTreeSet::from_iter(namespaces))
    }

    fn reconcile<'a>(&'a self, engine: &'a dyn LeaderApi, key: &'a str) -> ReconcileFuture<'a> {
        async move {
            let orphans = log_tails::orphans(&engine.local_view(), engine.vault(), key);
            for batch in orphans.chunks(LogTail::BATCH_MAX) {
                let plan = |staged: &mut StagedTxn, _: &mut WriteContext<'_>| {
                    for (key, revision) in batch {
                        if staged.is_at(key, Some(*revision)) {
                            staged.remove(key);
                        }
                    }
                    Ok(Vec::new())
                };
                engine.write(&internal_request(engine), &plan).await?;
            }
            Ok(())
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use stoa_objects::keys;

    use super::*;
    use crate::engine::tests::rig::EngineFixture;

    #[tokio::test]
    async fn only_its_agent_saves_a_tail_and_it_goes_with_its_task_and_rows() {
        let fixture = EngineFixture::start().await;
        let engine = &fixture.engine;
        let task_key = keys::object(GROUP, "tasks", Some("n"), "t");
        let tails = [LogTail {
            namespace: "n".into(),
            name: "t".into(),
            uid: "u".into(),
            ..LogTail::default()
        }];
        let history_key = keys::object(GROUP, run_sources::PLURAL, Some("n"), "tasks");
        for (uid, sender, row_uid, kept) in [
            ("u", "a2", "other", 0),
            ("u", "a1", "other", 1),
            ("recreated", "a1", "u", 1),
            ("recreated", "a1", "other", 0),
        ] {
            let plan = |staged: &mut StagedTxn, _: &mut WriteContext<'_>| {
                staged.put(
                    &task_key,
                    json!({"metadata": {"uid": uid}, "spec": {"agent": "a1"}}),
                );
                let runs = json!({"sources": [{"task": "t", "uid": row_uid}]});
                staged.put(
                    &history_key,
                    json!({"metadata": {"uid": "h"}, "spec": {"runs": runs}}),
                );
                log_tails::save(staged, sender, &tails).map(|()| Vec::new())
            };
            engine
                .write(&internal_request(engine), &plan)
                .await
                .unwrap();
            LogTailCollector
                .reconcile(engine, "/log-tails/n:t")
                .await
                .unwrap();
            let view = engine.local_view();
            assert_eq!(LogTailCollector.all_keys(&view).len(), kept);
            assert_eq!(
                log_tails::get(&view, engine.vault(), "n", "t", "u")
                    .iter()
                    .len(),
                kept
            );
            assert_eq!(
                log_tails::get(&view, engine.vault(), "n", "t", "recreated"),
                None
            );
        }
    }
}
