//! Removes the saved end of a task's log when the task is removed.

use std::borrow::Cow;

use bytes::Bytes;
use futures::FutureExt;
use manifests::kinds::GROUP;
use registry::staged_txn::StagedTxn;
use registry::write::WriteContext;
use store::StoreView;

use super::{ObservedChange, ReconcileFuture, StoreReconciler, internal_request};
use crate::leader_api::LeaderApi;
use crate::log_tails;

#[derive(Debug)]
pub(super) struct LogTailCollector;

impl StoreReconciler for LogTailCollector {
    fn name(&self) -> &'static str {
        "log tails"
    }

    fn key_for<'a>(&self, change: &ObservedChange<'a>) -> Option<Cow<'a, str>> {
        let parts = change.parts;
        let is_removed_task = change.is_removed && parts.group == GROUP && parts.plural == "tasks";
        if !is_removed_task {
            return None;
        }

        let key = log_tails::key(parts.namespace?, parts.name);
        String::from_utf8(key.into()).ok().map(Cow::Owned)
    }

    fn all_keys(&self, view: &StoreView) -> Vec<String> {
        let keys = view.keys(log_tails::PREFIX.as_bytes());
        keys.filter_map(|(key, _)| String::from_utf8(key.into()).ok())
            .collect()
    }

    fn reconcile<'a>(&'a self, engine: &'a dyn LeaderApi, key: &'a str) -> ReconcileFuture<'a> {
        let plan = move |staged: &mut StagedTxn, _: &mut WriteContext<'_>| {
            log_tails::remove_if_orphaned(staged, &Bytes::from(key.to_owned()));
            Ok(Vec::new())
        };
        async move {
            if engine.local_view().revision_of(key.as_bytes()).is_some() {
                engine.write(&internal_request(engine), &plan).await?;
            }
            Ok(())
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use manifests::wire::LogTail;
    use objects::keys;
    use serde_json::json;

    use super::*;
    use crate::engine::tests::rig::EngineFixture;

    #[tokio::test]
    async fn only_its_agent_saves_a_tail_and_it_goes_with_its_task() {
        let fixture = EngineFixture::start().await;
        let engine = &fixture.engine;
        let task_key = keys::object(GROUP, "tasks", Some("n"), "t");
        let tails = [LogTail {
            namespace: "n".into(),
            name: "t".into(),
            uid: "u".into(),
            ..LogTail::default()
        }];
        for (uid, sender, kept) in [("u", "a2", 0), ("u", "a1", 1), ("recreated", "a1", 0)] {
            let plan = |staged: &mut StagedTxn, _: &mut WriteContext<'_>| {
                staged.put(
                    &task_key,
                    json!({"metadata": {"uid": uid}, "spec": {"agent": "a1"}}),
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
            assert_eq!(LogTailCollector.all_keys(&engine.local_view()).len(), kept);
        }
    }
}
