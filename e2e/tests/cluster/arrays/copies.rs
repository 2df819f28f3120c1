//! `stoa cp` fetches each index's last success from all agents, and names the indexes that it cannot.

use std::fs;

use stoa_harness::{ClusterConfig, TestCluster, host};

use super::{expect_success, stoa};

/// Index 1 has more than a server keeps in memory. Indexes 3 and 4 fail while `GATE` is missing.
const SCRIPT: &str = "i=$JOB_COMPLETION_INDEX; mkdir out; echo $i >out/text; \
    [ $i != 1 ] || head -c 3000000 /dev/zero >out/large; \
    [ $i -lt 3 ] || [ -e GATE ] || { echo failed >out/text; exit 1; }";

#[test]
fn an_arrays_files_come_from_each_agent_that_can_be_reached() {
    host::run_test(async || {
        let mut cluster = TestCluster::start(ClusterConfig::new(1, 2)).await?;
        let root = cluster.root().to_owned();
        let text = |path: &str| fs::read_to_string(root.join(path));
        let gate = root.join("gate");
        let script = SCRIPT.replace("GATE", &gate.display().to_string());
        stoa(&cluster, "cordon a2").await?;
        let array = ["run", "scan", "--array=1-4", "--", "sh", "-c", &script];
        assert_eq!(cluster.stoa(&array).await?.code, Some(1));

        let some = cluster.stoa(&["cp", "scan:out", "all"]).await?;
        assert_eq!(
            (some.code, text("all/2/out/text")?),
            (Some(1), "2\n".into())
        );
        let allowed = ["cp", "scan:out", "all", "--allow-incomplete"];
        let some = cluster.stoa(&allowed).await?;
        assert!(some.stderr.contains("no run of scan_3,4"), "{some:?}");
        assert_eq!(some.ok()?, "copied 2 of 4 indexes to all\n");
        stoa(&cluster, "cp scan_3:out/text failed").await?;
        assert_eq!(text("failed")?, "failed\n");
        for from in ["scan_2,3:out", "scan:nothing", "scan:.."] {
            let refused = cluster.stoa(&["cp", from, "refused"]).await?;
            assert_eq!(refused.code, Some(1), "{refused:?}");
        }

        fs::write(&gate, "")?;
        for line in ["cordon a1", "uncordon a2", "rerun scan"] {
            stoa(&cluster, line).await?;
        }
        expect_success(&cluster, "job/scan").await?;
        stoa(&cluster, "cp job/scan:out all").await?;
        for index in 1..=4 {
            assert_eq!(
                text(&format!("all/{index}/out/text"))?,
                format!("{index}\n")
            );
        }
        assert_eq!(text("all/1/out/large")?.len(), 3_000_000);

        cluster.kill("a2").await?;
        let rest = cluster.stoa(&["cp", "scan:.", "rest"]).await?;
        assert_eq!(rest.code, Some(1), "{rest:?}");
        assert!(rest.stderr.contains("scan_3,4: agent \"a2\""), "{rest:?}");
        assert_eq!(text("rest/2/out/text")?, "2\n");
        cluster.finish();
        Ok(())
    });
}
