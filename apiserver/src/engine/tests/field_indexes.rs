//! Lists by field value through an index: after any history and under concurrent writes, they
//! return the same as a full scan.

use bytes::Bytes;
use serde_json::json;
use stoa_objects::params::Params;
use stoa_objects::selector::Selector;
use stoa_objects::{keys, object};
use stoa_registry::read;
use stoa_store::{StoreView, Txn, TxnOp};

use super::rig::EngineFixture;

/// A deterministic random number generator.
pub(super) struct IndexTestRng(pub(super) u64);

impl IndexTestRng {
    pub(super) fn roll(&mut self, sides: u64) -> u64 {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % sides
    }
}

fn put(n: u64, agent: u64) -> TxnOp<Bytes> {
    let (namespace, name) = (format!("n{}", n % 3), format!("t{n}"));
    let key = keys::object("stoa.dev", "tasks", Some(&namespace), &name);
    let mut task = json!({
        "kind": "Task", "apiVersion": "stoa.dev/v1",
        "metadata": {"name": name, "namespace": namespace}, "spec": {"agent": format!("a{agent}")},
    });
    if agent == 0 {
        task["spec"] = json!({});
    }
    let value = object::encode(&task);
    TxnOp::Put { key, value }
}

pub(super) async fn write(fixture: &EngineFixture, ops: Vec<TxnOp<Bytes>>) {
    let txn = Txn {
        request_id: 0,
        stamp_ms: 0,
        guards: Vec::new(),
        ops,
    };
    fixture.engine.store().txn(txn).await.unwrap();
}

/// Asserts that the index and a full scan agree. Returns the number of candidates from the index.
fn assert_matches_scan(
    fixture: &EngineFixture,
    view: &StoreView,
    query: (&str, Option<&str>),
    page: u64,
) -> Option<usize> {
    let (fields, namespace) = query;
    let engine = &fixture.engine;
    let resource = engine.registry().by_plural("stoa.dev", "tasks").unwrap();
    let selector = Selector::parse("", fields, &resource).unwrap();
    let mut wanted = read::list_request(&Params::parse(&format!("limit={page}")).unwrap()).unwrap();
    let place = (&*resource, namespace);
    let candidates = engine.candidates(view, place, &selector);
    loop {
        let list = |candidates, bytes_max| {
            let opened = (view.clone(), std::sync::Arc::clone(engine.vault()));
            let prefix = stoa_objects::keys::list_prefix(&resource, namespace);
            let cursor = read::ListCursor::new(opened, prefix, selector.clone(), candidates);
            let mut scan = read::PageScan::new(cursor, &wanted, bytes_max);
            std::iter::repeat_with(|| scan.step())
                .flatten()
                .next()
                .unwrap()
        };
        let all = list(None, usize::MAX);
        let some = list(candidates.clone(), 1);
        let names = |list: &stoa_registry::read::ListPage| {
            let keys = list.clone().into_items().map(|item| item.key);
            keys.collect::<Vec<_>>()
        };
        assert_eq!(
            names(&all),
            names(&some),
            "{query:?} at {}",
            view.revision()
        );
        assert_eq!(all.continue_, some.continue_);
        let Some(token) = all.continue_ else { break };
        let next = Params::parse(&format!("limit={page}&continue={token}")).unwrap();
        wanted = read::list_request(&next).unwrap();
    }
    candidates.map(|keys| keys.len())
}

#[tokio::test]
async fn an_index_returns_the_same_as_a_full_scan() {
    let fixture = EngineFixture::start().await;
    let mut dice = IndexTestRng(7);
    assert_eq!(
        assert_matches_scan(
            &fixture,
            &fixture.engine.store().view(),
            ("spec.agent=a1", None),
            0
        ),
        None
    );
    for chunk in 0..6 {
        let ops = (0..100).map(|n| put(chunk * 100 + n, dice.roll(40)));
        write(&fixture, ops.collect()).await;
    }
    let mut views = vec![fixture.engine.store().view()];
    for _ in 0..300 {
        let n = dice.roll(600);
        let op = match dice.roll(4) {
            0 => match put(n, 0) {
                TxnOp::Put { key, .. } => TxnOp::Delete { key },
                other => other,
            },
            _ => put(n, dice.roll(40)),
        };
        write(&fixture, vec![op]).await;
        views.push(fixture.engine.store().view());
        // Mostly the latest view, sometimes an older one.
        let back = match dice.roll(3) {
            0 => dice.roll(views.len() as u64) as usize,
            _ => 0,
        };
        let view = &views[views.len() - 1 - back];
        let fields = match dice.roll(8) {
            0 => "spec.agent=".to_owned(),
            1 => format!("metadata.name=t{n},spec.agent=a1"),
            2 => format!("metadata.name=t{n}"),
            3 => format!("metadata.name=t{n},metadata.namespace=n1"),
            _ => format!("spec.agent=a{}", dice.roll(45)),
        };
        let namespaces = [None, None, Some("n0"), Some("n1"), Some("none")];
        let namespace = namespaces[dice.roll(5) as usize];
        let named = assert_matches_scan(&fixture, view, (&fields, namespace), dice.roll(3) * 5);
        if fields.starts_with("spec.agent=a") {
            let few = 60 + back;
            assert!(
                named.is_some_and(|named| named < few),
                "{fields}: {named:?}"
            );
        }
    }
}
