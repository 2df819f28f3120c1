//! Writes that lose races against others are planned again.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use serde_json::json;
use stoa_objects::status::StatusError;
use stoa_objects::{keys, object};
use stoa_registry::staged_txn::StagedTxn;
use stoa_registry::write::WriteContext;
use stoa_store::{ReplicatedStore, Txn, TxnOp};

use super::rig::{EngineFixture, config_map, now};
use crate::engine::write::WriteRequest;

/// A number of races that lasts until the write gives up.
const ENDLESS: u32 = u32::MAX;

fn key(name: &str) -> Bytes {
    keys::object("", "configmaps", Some("default"), name)
}

/// Writes directly to the store, as another replica would.
async fn write_directly(store: &ReplicatedStore, name: &str, value: &str) {
    let value = object::encode(&config_map(name, value));
    let txn = Txn {
        request_id: 0,
        stamp_ms: 0,
        guards: Vec::new(),
        ops: vec![TxnOp::Put {
            key: key(name),
            value,
        }],
    };
    store.txn(txn).await.unwrap();
}

/// Copies the data of `a` into `b`, while another writer changes `a` during the first `races` plans. Returns
/// the number of plans.
async fn copy(
    fixture: &EngineFixture,
    request: &WriteRequest<'_>,
    races: u32,
) -> (u32, Result<(), StatusError>) {
    let plans = AtomicU32::new(0);
    let plan = |staged: &mut StagedTxn, _: &mut WriteContext<'_>| {
        let found = staged.read(&key("a")).unwrap();
        let n = plans.fetch_add(1, Ordering::Relaxed);
        if n < races {
            // Writing the same value again would change nothing.
            let value = format!("{n} of {races}");
            let meddled = write_directly(fixture.engine.store(), "a", &value);
            tokio::task::block_in_place(|| tokio::runtime::Handle::current().block_on(meddled));
        }
        staged.put(
            &key("b"),
            json!({"metadata": {"name": "b"}, "data": found["data"]}),
        );
        Ok(Vec::new())
    };
    let timeout = if races == ENDLESS {
        Duration::ZERO
    } else {
        Duration::MAX
    };
    let outcome = fixture.engine.write_within(request, &plan, timeout).await;
    (plans.into_inner(), outcome.map(|_committed| ()))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_that_lost_a_race_is_planned_again_but_not_for_ever() {
    let fixture = EngineFixture::start().await;
    write_directly(fixture.engine.store(), "a", "0").await;
    for races in [0, 1, 20] {
        let request = WriteRequest::internal(now(), fixture.seed());
        let (plans, outcome) = copy(&fixture, &request, races).await;
        outcome.unwrap();
        assert_eq!(plans, races + 1);
        let [a, b] = ["a", "b"].map(|name| fixture.get("configmaps", name));
        let (a, b) = (a.await.unwrap(), b.await.unwrap());
        assert_eq!(a["data"], b["data"], "after {races} races");
    }
    let before = fixture.get("configmaps", "b").await.unwrap();
    let request = WriteRequest::internal(now(), fixture.seed());
    let (_, outcome) = copy(&fixture, &request, ENDLESS).await;
    assert_eq!(outcome.unwrap_err().code(), 504);
    assert_eq!(fixture.get("configmaps", "b").await.unwrap(), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_finds_the_outcome_after_any_number_of_conflicts() {
    let fixture = EngineFixture::start().await;
    write_directly(fixture.engine.store(), "a", "0").await;
    let fails = |_: &mut StagedTxn, _: &mut WriteContext<'_>| Err(StatusError::bad_request("no"));
    let [applied, failed] = [7, 8].map(|seed| WriteRequest {
        has_request_id: true,
        ..WriteRequest::internal(now(), seed)
    });
    copy(&fixture, &applied, 12).await.1.unwrap();
    fixture.engine.write(&applied, &fails).await.unwrap();

    assert!(fixture.engine.write(&failed, &fails).await.is_err());
}

#[tokio::test]
async fn simultaneous_patches_all_apply() {
    let fixture = EngineFixture::start().await;
    fixture
        .create("configmaps", config_map("c", "1"))
        .await
        .unwrap();
    let patches = Vec::from_iter((0..30).map(|n| json!({"data": {format!("own{n}"): "1"}})));
    let sent = patches
        .iter()
        .map(|it| fixture.patch("configmaps", "c", "merge-patch", it));
    futures::future::try_join_all(sent).await.unwrap();
    let stored = fixture.get("configmaps", "c").await.unwrap();
    assert_eq!(stored["data"].as_object().unwrap().len(), 31);
}

/// The first attempt fails on a stale view and succeeds on the next. A retry after a lost response
/// finds its outcome.
#[tokio::test]
async fn a_retry_finds_an_attempt_that_was_planned_twice() {
    let fixture = EngineFixture::start().await;
    let plans = AtomicU32::new(0);
    let plan = |staged: &mut StagedTxn, _: &mut WriteContext<'_>| {
        let n = plans.fetch_add(1, Ordering::Relaxed);
        if n == 0 {
            return Err(StatusError::conflict_text("not on this view"));
        }
        let name = format!("made-by-{n}");
        staged.put(&key(&name), config_map(&name, "1"));
        Ok(Vec::new())
    };
    let request = WriteRequest {
        has_request_id: true,
        ..WriteRequest::internal(now(), 7)
    };
    for _ in 0..2 {
        fixture.engine.write(&request, &plan).await.unwrap();
        let made = fixture.list("configmaps", "").await.unwrap();
        assert_eq!(made.names(), ["made-by-1"]);
    }
    assert_eq!(plans.into_inner(), 3);
}
