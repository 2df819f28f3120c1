//! After the permanent loss of two of three servers, one command recovers a cluster from the third.
//! The others return with a write that it lacks, and stop only when the administrator has decided.

use std::time::Duration;

use kube::Api;
use stoa_harness::command::{self, CommandOutput};
use stoa_harness::problems::{self, ProblemState::Listed};
use stoa_harness::{ClusterConfig, TestCluster, TestResult, error, host, members, objects, wait};
use stoa_manifests::kinds::ResourcePool;

const TIMEOUT: Duration = Duration::from_secs(60);
/// Exit code of a server that has been removed from its cluster.
const REMOVED_EXIT_CODE: i32 = 4;

#[test]
fn cluster_is_recovered_from_one_surviving_server() {
    host::run_test(async || {
        let mut cluster = TestCluster::start(ClusterConfig::new(3, 0)).await?;
        let client = cluster.client("s1").await?;
        cluster.wait_all_voters().await?;
        for n in 0..20 {
            objects::create_pool(&client, &format!("pool-{n}"), 1.0).await?;
        }
        // A server may respond before its own sync, but not stop before it.
        cluster.stop("s1").await?;
        let other = cluster.client("s2").await?;
        wait::until("a write that s1 lacks", TIMEOUT, async || {
            objects::create_pool(&other, "lacked", 1.0).await
        })
        .await?;
        for name in ["s2", "s3"] {
            cluster.kill(name).await?;
        }

        let data = cluster.data_dir("s1").display().to_string();
        let recover = ["member", "recover", "--data-dir", &data];
        let requested = stoa(&cluster, &recover).await?.expect_failure()?;
        assert!(
            requested.contains("--yes") && requested.contains("s2"),
            "{requested}"
        );
        let sure = [&recover[..], &["--yes"]].concat();
        stoa(&cluster, &sure).await?.ok()?;
        cluster.restart("s1")?;
        cluster.wait_servers_ready().await?;
        let client = cluster.client("s1").await?;
        let pools: Api<ResourcePool> = Api::all(client.clone());
        for n in 0..20 {
            pools.get(&format!("pool-{n}")).await?;
        }
        objects::create_pool(&client, "later", 1.0).await?;

        // Together these two would be a majority of the old cluster.
        for name in ["s2", "s3"] {
            cluster.restart(name)?;
        }
        problems::expect(&client, "ClusterSplit", Listed).await?;
        let kubeconfig = cluster.data_dir("s1").join("kubeconfig");
        let kubeconfig = format!("--kubeconfig={}", kubeconfig.display());
        let listed = stoa(&cluster, &["member", "list", &kubeconfig]).await?;
        assert!(listed.stderr.contains("member resolve"), "{listed:?}");
        let keep = ["member", "resolve", "--keep=recovered", &kubeconfig];
        stoa(&cluster, &keep).await?.ok()?;
        for name in ["s2", "s3"] {
            check_exits_as_removed(&cluster, name).await?;
            assert_eq!(cluster.stop(name).await?, Some(REMOVED_EXIT_CODE), "{name}");
        }
        // A join token is single-use. The next one is written shortly after.
        let token = cluster.data_dir("s1").join("tokens/server");
        for name in ["s2", "s3"] {
            let used = std::fs::read_to_string(&token)?;
            cluster.rejoin_wiped(name)?;
            wait::until("another token for servers", TIMEOUT, async || {
                let next = std::fs::read_to_string(&token)?;
                error::ensure(next != used, || format!("{name} has not joined"))
            })
            .await?;
        }
        wait::until("three servers with a vote", TIMEOUT, async || {
            members::check_all_voters(&client, 3).await
        })
        .await?;
        cluster.finish();
        Ok(())
    });
}

/// Runs `stoa` without a kubeconfig.
async fn stoa(cluster: &TestCluster, args: &[&str]) -> TestResult<CommandOutput> {
    let env = [("HOME", cluster.root().to_owned())];
    command::run(&host::stoa_binary()?, args, &env, cluster.root(), "").await
}

async fn check_exits_as_removed(cluster: &TestCluster, name: &str) -> TestResult<()> {
    let log = cluster.root().join("logs").join(format!("{name}.log"));
    wait::until("the reason in its log", TIMEOUT, async || {
        let text = std::fs::read_to_string(&log)?;
        error::ensure(text.contains("cannot run"), || text.clone())
    })
    .await
}
