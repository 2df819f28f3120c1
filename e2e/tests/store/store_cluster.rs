//! Tests the store cluster harness: nodes form a cluster, serve clients, and recover from every
//! fault that the harness can inject.

use bytes::Bytes;
use stoa_harness::host::run_test;
use stoa_harness::node::CallError;
use stoa_harness::node::wire::NodeReadMode;
use stoa_harness::store_cluster::{StoreCluster, StoreClusterConfig};
use stoa_harness::{TestResult, error};
use stoa_store::{Txn, TxnOp, TxnOutcome};

fn put(key: &'static str, value: &'static str) -> Txn {
    Txn {
        request_id: 0,
        stamp_ms: 1,
        guards: vec![],
        ops: vec![TxnOp::Put {
            key: Bytes::from(key),
            value: Bytes::from(value),
        }],
    }
}

async fn value(stores: &StoreCluster, name: &str, key: &'static str) -> TestResult<Option<Bytes>> {
    let keys = vec![Bytes::from(key)];
    let read = stores
        .client(name)?
        .get(keys, NodeReadMode::Linearizable)
        .await?;
    Ok(read.items.into_iter().next().map(|item| item.value))
}

pub(crate) fn nodes_serve_and_recover() {
    run_test(async || {
        let root = tempfile::tempdir()?;
        let mut stores = StoreCluster::start(StoreClusterConfig::new(3, root.path())).await?;
        let mut watch = stores.client("b")?.watch(0).await?;
        let outcome = stores.client("a")?.txn(put("k", "1")).await?;
        error::ensure(
            matches!(outcome, TxnOutcome::Applied { revision: 1, .. }),
            || format!("{outcome:?}"),
        )?;
        let seen = watch.next().await?;
        assert_eq!((seen.len(), seen[0].revision), (1, 1));

        let leader = stores.leader().await?;
        stores.kill(&leader).await?;
        let error = stores
            .client(&leader)?
            .txn(put("k", "lost"))
            .await
            .unwrap_err();
        // The error may be `NotSent` or `Unknown`, depending on whether the client has noticed yet.
        // It must not be a response.
        let unacknowledged = matches!(error, CallError::NotSent(_) | CallError::Unknown(_));
        assert!(unacknowledged, "{error}");
        let other = stores.running_names()[0].clone();
        stores.client(&other)?.txn(put("k", "2")).await?;
        stores.restart(&leader)?;
        stores.wait_serving(&leader).await?;
        assert_eq!(value(&stores, &leader, "k").await?.unwrap(), "2");

        stores.stop(&other).await?;
        stores.wipe(&other)?;
        stores.rejoin(&other).await?;
        stores.wait_serving(&other).await?;
        assert_eq!(value(&stores, &other, "k").await?.unwrap(), "2");
        let status = stores.wait_converged().await?;
        assert_eq!(status.revision, 2);
        stores.wait_voter(&other).await?;

        let leader = stores.leader().await?;
        stores.freeze(&leader)?;
        let other = stores
            .running_names()
            .into_iter()
            .find(|name| *name != leader)
            .unwrap();
        stores.client(&other)?.txn(put("k", "3")).await?;
        stores.thaw(&leader)?;
        assert_eq!(value(&stores, &leader, "k").await?.unwrap(), "3");
        stores.kill_all().await
    });
}
