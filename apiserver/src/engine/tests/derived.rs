//! A cached value equals the computed one, for random histories, old and new views, and concurrent callers.

use std::sync::Arc;

use bytes::Bytes;
use stoa_objects::derived::{Derive, Derived, KeyRevision};
use stoa_store::{KvItem, StoreView, Txn, TxnOp};

use super::field_indexes::IndexTestRng;
use super::rig::EngineFixture;

/// All texts under one prefix.
#[derive(Debug, PartialEq)]
struct TextsByKey(Vec<(Bytes, Bytes)>);

impl Derive for TextsByKey {
    type Part = Bytes;

    fn prefix() -> Bytes {
        Bytes::from_static(b"/texts/")
    }

    fn part(item: &KvItem) -> Bytes {
        item.value.clone()
    }

    fn whole(parts: &[(KeyRevision, Arc<Bytes>)]) -> Self {
        let texts = parts
            .iter()
            .map(|((key, _), text)| (key.clone(), Bytes::clone(text)));
        Self(texts.collect())
    }
}

fn assert_matches_view(derived: &Derived<TextsByKey>, view: &StoreView) {
    let seen = view.prefix(b"/texts/").map(|item| (item.key, item.value));
    let seen = TextsByKey(seen.collect());
    assert_eq!(*derived.at(view), seen, "at {}", view.revision());
}

#[tokio::test]
async fn cached_values_match_the_view() {
    let fixture = EngineFixture::start().await;
    let store = fixture.engine.store();
    let derived = Arc::new(Derived::<TextsByKey>::default());
    let mut dice = IndexTestRng(11);
    let mut views = vec![store.view()];
    for _ in 0..300 {
        let place = ["texts", "other"][dice.roll(2) as usize];
        let key = Bytes::from(format!("/{place}/{}", dice.roll(9)));
        let value = dice.roll(4).to_string().into();
        let op = match dice.roll(3) {
            0 => TxnOp::Delete { key },
            _ => TxnOp::Put { key, value },
        };
        let txn = Txn {
            request_id: 0,
            stamp_ms: 0,
            guards: Vec::new(),
            ops: vec![op],
        };
        store.txn(txn).await.unwrap();
        views.push(store.view());
        // The newest view, and any other.
        assert_matches_view(&derived, &views[views.len() - 1]);
        assert_matches_view(&derived, &views[dice.roll(views.len() as u64) as usize]);
    }
    let views = Arc::new(views);
    let threads = (0..4).map(|seed| {
        let (derived, views) = (Arc::clone(&derived), Arc::clone(&views));
        std::thread::spawn(move || {
            let mut dice = IndexTestRng(seed);
            for _ in 0..2_000 {
                assert_matches_view(&derived, &views[dice.roll(views.len() as u64) as usize]);
            }
        })
    });
    for thread in threads.collect::<Vec<_>>() {
        thread.join().unwrap();
    }
}
