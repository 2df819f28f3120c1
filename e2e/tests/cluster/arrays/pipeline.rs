//! Passes items through three steps and a final one, with a failure, its rerun and the redo of a success.

use std::fs;

use stoa_harness::{ClusterConfig, TestCluster, TestResult, host};

use super::{expect_output, expect_success, stoa};

/// Submits a step that writes `NAME-INDEX` from `INPUT-INDEX`, and fails if that is missing.
async fn submit(cluster: &TestCluster, name: &str, input: &str, flag: &str) -> TestResult<()> {
    let root = cluster.root().display();
    let script = format!(
        "cd {root} && i=$JOB_COMPLETION_INDEX && text=$(cat {input}-$i) && echo $text | tee $STOA_SANDBOX/out > {name}-$i"
    );
    let args = ["run", name, "-d", flag, "--", "sh", "-c", &script];
    cluster.stoa(&args).await?.ok().map(drop)
}

#[test]
fn one_item_blocks_only_itself_and_its_rerun_reaches_the_later_steps() {
    host::run_test(async || {
        let cluster =
            TestCluster::start(ClusterConfig::new(1, 1).resources("cpus=4;mem=4Gi")).await?;
        let path = |name: &str| cluster.root().join(name);
        fs::write(path("input-1"), "one")?;
        fs::write(path("input-3"), "three")?;
        submit(&cluster, "align", "input", "--array=1-3").await?;
        submit(&cluster, "call", "align", "--after-each=align").await?;
        submit(&cluster, "score", "call", "--after-each=call").await?;
        stoa(&cluster, "run merge -d --after score -- true").await?;

        for work in ["job/score", "task/merge"] {
            let error = expect_success(&cluster, work)
                .await
                .unwrap_err()
                .to_string();
            assert!(error.contains("can no longer succeed"), "{error}");
            assert!(error.contains("index 2 failed in job/align"), "{error}");
        }
        assert_eq!(fs::read_to_string(path("score-3"))?, "three\n");
        expect_output(&cluster, "get tasks -o name", "task.stoa.dev/merge").await?;

        fs::write(path("input-2"), "two")?;
        stoa(&cluster, "rerun align").await?;
        expect_success(&cluster, "task/merge").await?;

        fs::write(path("input-1"), "new")?;
        fs::write(path("input-3"), "unused")?;
        assert_eq!(stoa(&cluster, "rerun align_1").await?.lines().count(), 3);
        expect_success(&cluster, "job/score").await?;
        assert_eq!(fs::read_to_string(path("score-1"))?, "new\n");
        assert_eq!(fs::read_to_string(path("score-3"))?, "three\n");

        // The redo fails, so the last step has only the result for the old input.
        fs::remove_file(path("input-1"))?;
        stoa(&cluster, "rerun align_1").await?;
        for (line, words) in [
            ("logs score --results", "no success: score_1"),
            ("cp score:out fetched", "the rerun of score_1"),
        ] {
            let output = cluster.stoa(&Vec::from_iter(line.split(' '))).await?;
            assert_eq!(output.code, Some(1), "{line}: {}", output.stderr);
            assert!(output.stderr.contains(words), "{line}: {}", output.stderr);
        }
        cluster.finish();
        Ok(())
    });
}
