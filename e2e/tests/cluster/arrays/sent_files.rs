//! Each index of a tenant's array gets its item, and its own view of the sent files.

use std::fs;

use stoa_harness::{ClusterConfig, TestCluster, host};

use super::stoa;

#[test]
fn an_index_changes_sent_files_for_itself_and_only_that_is_fetched() {
    host::run_test(async || {
        let cluster = TestCluster::start(ClusterConfig::new(1, 1)).await?;
        stoa(&cluster, "create tenant lab --user ann --uid 20431").await?;
        let sent = cluster.root().join("sent");
        fs::create_dir(&sent)?;
        for name in ["changed", "deleted", "untouched"] {
            fs::write(sent.join(name), "sent\n")?;
        }
        fs::write(cluster.root().join("list"), "a b\n$(HOME) {}\n")?;

        let flags = "--as=ann -n lab run edit --each list --send sent --parallelism=1 --";
        let script = "rm deleted && echo \"$0\" >> changed";
        let args = Vec::from_iter(flags.split(' ').chain(["sh", "-c", script, "{}"]));
        cluster.stoa(&args).await?.ok()?;
        for (index, item) in [(1, "a b"), (2, "$(HOME) {}")] {
            let copy = format!("--as=ann -n lab cp edit_{index}:. copy-{index}");
            stoa(&cluster, &copy).await?;
            let copy = cluster.root().join(format!("copy-{index}"));
            assert_eq!(fs::read_dir(&copy)?.count(), 1);
            let changed = fs::read_to_string(copy.join("changed"))?;
            assert_eq!(changed, format!("sent\n{item}\n"));
        }
        cluster.finish();
        Ok(())
    });
}
