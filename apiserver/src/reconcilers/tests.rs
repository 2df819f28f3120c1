//! Each change reaches the right reconcilers, and they recover from failures and gaps in the history.

use std::sync::atomic::{AtomicU32, Ordering};

use futures::FutureExt;
use serde_json::json;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::*;
use crate::authn::jws::Signer;
use crate::engine::tests::rig::{EngineFixture, config_map};
use crate::pki::ClusterCa;

/// Runs the reconcilers that need no CA until nothing changes.
pub(crate) async fn reconcile_until_idle(engine: &ApiEngine) {
    let all: [Box<dyn StoreReconciler>; 4] = [
        Box::new(budgets::CustomScaleReconciler),
        Box::new(definitions::DefinitionFinalizer::default()),
        Box::new(names::DefinitionNamingReconciler),
        Box::new(roles::RoleAggregationReconciler),
    ];
    loop {
        let view = engine.store().view();
        for one in &all {
            for item in std::collections::BTreeSet::from_iter(one.all_keys(&view)) {
                one.reconcile(engine, &item).await.unwrap();
            }
        }
        if engine.store().view().revision() == view.revision() {
            return;
        }
    }
}

/// Counts quotas as a leader does, until the task is aborted.
pub(crate) fn spawn_quota_reconciler(engine: &ApiEngine) -> JoinHandle<()> {
    spawn_reconciler(engine, Box::new(quotas::QuotaReconciler::default()))
}

/// Moves Pods between frameworks as a leader does, until the task is aborted.
pub(crate) fn spawn_pod_framework_reconciler(engine: &ApiEngine) -> JoinHandle<()> {
    spawn_reconciler(
        engine,
        Box::new(pod_frameworks::PodFrameworkReconciler::default()),
    )
}

fn spawn_reconciler(engine: &ApiEngine, one: Box<dyn StoreReconciler>) -> JoinHandle<()> {
    let reconcilers = StoreReconcilers::with_reconcilers(engine.clone(), vec![one]);
    tokio::spawn(async move { reconcilers.run().await })
}

/// All of them, in the order of the columns below.
fn all() -> [Box<dyn StoreReconciler>; 7] {
    let cas = CaSet::from(ClusterCa::create(1_700_000_000).unwrap());
    let issuer = Arc::new(Issuer::new(
        "https://a".to_owned(),
        Signer::from_pkcs8(b"seed"),
    ));
    [
        Box::new(definitions::DefinitionFinalizer::default()),
        Box::new(names::DefinitionNamingReconciler),
        Box::new(roles::RoleAggregationReconciler),
        Box::new(quotas::QuotaReconciler::default()),
        Box::new(namespaces::NamespaceDefaultsReconciler(cas.clone())),
        Box::new(certificates::CsrSigner(cas.clone())),
        Box::new(tokens::TokenReconciler { cas, issuer }),
    ]
}

#[test]
fn changes_map_to_the_right_keys() {
    let all = all();
    let csr = "/certificates.k8s.io/certificatesigningrequests/-/r";
    for (key, change, expected) in [
        ("/core/namespaces/-/a", "new", ["", "", "", "", "a", "", ""]),
        ("/core/namespaces/-/a", "gone", [""; 7]),
        (
            "/core/serviceaccounts/a/default",
            "gone",
            ["", "", "", "a", "a", "", "a/"],
        ),
        ("/core/serviceaccounts/a/default", "other", [""; 7]),
        (
            "/core/serviceaccounts/a/other",
            "gone",
            ["", "", "", "a", "", "", "a/"],
        ),
        (
            "/core/services/default/kubernetes",
            "gone",
            ["", "", "", "default", "", "", ""],
        ),
        (
            "/core/secrets/a/x",
            "other",
            ["", "", "", "", "", "", "a/x"],
        ),
        (
            "/core/configmaps/a/kube-root-ca.crt",
            "other",
            ["", "", "", "", "a", "", ""],
        ),
        ("/core/configmaps/a/x", "other", [""; 7]),
        (
            "/stoa.dev/tasks/a/x",
            "other",
            ["", "", "", "a", "", "", ""],
        ),
        (
            "/core/resourcequotas/a/q",
            "other",
            ["", "", "", "a", "", "", ""],
        ),
        (csr, "other", ["", "", "", "", "", "r", ""]),
        (
            "/rbac.authorization.k8s.io/clusterroles/-/x",
            "other",
            ["", "", "*", "", "", "", ""],
        ),
        ("/rbac.authorization.k8s.io/roles/a/x", "other", [""; 7]),
        (
            "/apiextensions.k8s.io/customresourcedefinitions/-/d",
            "other",
            ["d", "*", "", "", "", "", ""],
        ),
    ] {
        let observed = ObservedChange {
            parts: keys::parse(key.as_bytes()).unwrap(),
            is_new: change == "new",
            is_removed: change == "gone",
            resized_bytes: 0,
        };
        let found = all.each_ref().map(|one| match one.key_for(&observed) {
            // Everything is reconciled together.
            Some(item) if item.is_empty() => "*".to_owned(),
            other => other.unwrap_or_default().into_owned(),
        });
        assert_eq!(found, expected, "{key} {change}");
    }
}

/// Creates one ConfigMap, but fails the first time.
#[derive(Debug, Default)]
struct FailsOnce(Arc<AtomicU32>);

impl StoreReconciler for FailsOnce {
    fn name(&self) -> &'static str {
        "a test"
    }

    fn key_for<'a>(&self, change: &ObservedChange<'a>) -> Option<Cow<'a, str>> {
        (change.parts.name == "seen").then_some("x".into())
    }

    fn all_keys(&self, _: &StoreView) -> Vec<String> {
        vec!["x".to_owned()]
    }

    fn reconcile<'a>(&'a self, engine: &'a dyn LeaderApi, item: &'a str) -> ReconcileFuture<'a> {
        let look = async move {
            let looks = self.0.fetch_add(1, Ordering::Relaxed);
            if looks == 0 {
                return Err(StatusError::internal("clumsy"));
            }
            let object = json!({"metadata": {"name": item}, "data": {"looks": looks.to_string()}});
            let maps = ("", "configmaps", None);
            put(engine, RequestVerb::Create, maps, Some("default"), &object).await
        };
        look.boxed()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_key_is_retried() {
    let rig = EngineFixture::start().await;
    let store = rig.engine.store();
    let mut changes = store.changes(store.view().revision()).unwrap();
    let looks = Arc::new(AtomicU32::new(0));
    let leading = spawn_reconciler(&rig.engine, Box::new(FailsOnce(Arc::clone(&looks))));
    let key = keys::object("", "configmaps", Some("default"), "x");
    let made = async {
        while store.view().get(&key).is_none() {
            changes.next().await.unwrap();
        }
    };
    let waited = tokio::time::timeout(Duration::from_secs(30), made).await;
    assert!(waited.is_ok());
    assert_eq!(looks.load(Ordering::Relaxed), 2);
    leading.abort();
}

/// Always fails for one key, and counts how often it reconciles another.
#[derive(Debug)]
struct AlwaysFailsOneKey {
    failures: Arc<AtomicU32>,
    looks: watch::Sender<u32>,
}

impl StoreReconciler for AlwaysFailsOneKey {
    fn name(&self) -> &'static str {
        "a test"
    }

    fn key_for<'a>(&self, change: &ObservedChange<'a>) -> Option<Cow<'a, str>> {
        (change.parts.name == "seen").then_some("good".into())
    }

    fn all_keys(&self, _: &StoreView) -> Vec<String> {
        vec!["bad".to_owned(), "good".to_owned()]
    }

    fn reconcile<'a>(&'a self, _: &'a dyn LeaderApi, item: &'a str) -> ReconcileFuture<'a> {
        let outcome = if item == "bad" {
            self.failures.fetch_add(1, Ordering::Relaxed);
            Err(StatusError::internal("stubborn"))
        } else {
            self.looks.send_modify(|looks| *looks += 1);
            Ok(())
        };
        std::future::ready(outcome).boxed()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failing_key_does_not_delay_others() {
    let rig = EngineFixture::start().await;
    let failures = Arc::new(AtomicU32::new(0));
    let (looks, mut looked) = watch::channel(0);
    let stubborn = AlwaysFailsOneKey {
        failures: Arc::clone(&failures),
        looks,
    };
    let leading = spawn_reconciler(&rig.engine, Box::new(stubborn));
    for n in 1..=8 {
        let look = looked.wait_for(|looks| *looks >= n);
        let waited = tokio::time::timeout(Duration::from_secs(30), look).await;
        assert!(waited.is_ok_and(|look| look.is_ok()));
        let changed = match n % 2 {
            1 => rig.create("configmaps", config_map("seen", "1")).await,
            _ => rig.delete("configmaps", "seen", json!({})).await,
        };
        changed.unwrap();
    }
    assert!(failures.load(Ordering::Relaxed) < 8);
    leading.abort();
}

/// The store keeps no history, so the reconciler misses nearly every change.
#[tokio::test(flavor = "multi_thread")]
async fn missed_changes_are_found_by_resync() {
    let limits = stoa_store::StoreLimits {
        history_bytes: 0,
        ..stoa_store::StoreLimits::default()
    };
    let rig = EngineFixture::start_with(limits).await;
    let quota = json!({"metadata": {"name": "q"}, "spec": {"hard": {"configmaps": "100"}}});
    rig.create("resourcequotas", quota).await.unwrap();
    let leading = spawn_quota_reconciler(&rig.engine);
    for n in 0..40 {
        let name = format!("c{n}");
        let made = rig.create("configmaps", config_map(&name, "1"));
        made.await.unwrap();
        if n % 2 == 0 {
            let gone = rig.delete("configmaps", &name, json!({}));
            gone.await.unwrap();
        }
    }
    let right = async {
        loop {
            let quota = rig.get("resourcequotas", "q").await.unwrap();
            if quota["status"]["used"]["configmaps"] == "20" {
                return;
            }
            tokio::time::sleep(INTERVAL).await;
        }
    };
    let waited = tokio::time::timeout(Duration::from_secs(30), right).await;
    assert!(waited.is_ok());
    leading.abort();
}
