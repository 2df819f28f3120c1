//! With one of three servers dead, the operator sees that no more may fail, cannot remove a living
//! one, and can read the leader's log.

use std::collections::BTreeSet;
use std::time::Duration;

use stoa_harness::problems::ProblemState::{Gone, Listed};
use stoa_harness::{ClusterConfig, TestCluster, TestResult, host, objects, problems, wait};

const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn a_removal_that_would_destroy_the_quorum_is_refused() {
    host::run_test(async || {
        let mut cluster = TestCluster::start(ClusterConfig::new(3, 0).with_stable_leader()).await?;
        let leader = cluster.leader().await?;
        let mut followers = cluster.server_names();
        followers.retain(|name| *name != leader);
        let [living, dead] = <[String; 2]>::try_from(followers).unwrap();
        check_list(&cluster, 3, "failures tolerated: 1").await?;

        cluster.kill(&dead).await?;
        let refused = cluster.stoa(&["member", "remove", &living]).await?;
        let refused = refused.expect_failure()?;
        let advice = format!("`stoa member remove {dead}`");
        assert!(refused.contains(&advice), "{refused}");
        assert!(!refused.contains("modified concurrently"), "{refused}");
        objects::create_pool(&cluster.client(&living).await?, "after", 1.0).await?;
        check_list(&cluster, 3, "failures tolerated: 0").await?;
        let client = cluster.client(&living).await?;
        problems::expect(&client, &format!("Unreachable: server {dead}"), Listed).await?;

        // The leader has missed some twenty heartbeats meanwhile.
        let log = std::fs::read_to_string(cluster.root().join(format!("logs/{leader}.log")))?;
        let warnings = log.lines().filter_map(|line| line.split_once(" WARN "));
        let warnings: Vec<&str> = warnings.map(|(_time, text)| text).collect();
        assert!(log.contains("failed to send a heartbeat"), "{log}");
        assert_eq!(
            warnings.len(),
            BTreeSet::from_iter(&warnings).len(),
            "{log}"
        );

        cluster.stoa(&["member", "remove", &dead]).await?.ok()?;
        check_list(&cluster, 2, "2 of 2 voters work").await?;
        problems::expect(&client, "Unreachable", Gone).await?;

        // Without a quorum, an empty list would describe the past.
        cluster.kill(&living).await?;
        wait::until("`why` to report the lost quorum", TIMEOUT, async || {
            let failure = cluster.stoa(&["why", "-A"]).await?.expect_failure()?;
            stoa_harness::error::ensure(failure.contains("quorum"), || failure.clone())
        })
        .await?;
        cluster.finish();
        Ok(())
    });
}

/// Waits until `member list` prints only a heading and the members, and this text on standard error.
async fn check_list(cluster: &TestCluster, members: usize, text: &str) -> TestResult<()> {
    wait::until(text, TIMEOUT, async || {
        let list = cluster.stoa(&["member", "list"]).await?;
        let is_right = list.stdout.lines().count() == members + 1 && list.stderr.contains(text);
        stoa_harness::error::ensure(is_right, || format!("{list:?}"))
    })
    .await
}
