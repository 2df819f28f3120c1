//! What `stoa run` sends, and what a step takes from its parents.

use std::fs;

use stoa_harness::{ClusterConfig, TestCluster, TestResult, host};

use super::stoa;

/// Returns the exit code of a command of this tenant's user, and what it has printed.
async fn run_as(cluster: &TestCluster, user: &str, line: &str) -> TestResult<(i32, String)> {
    let line = format!("--as={user} -n lab {line}");
    let output = cluster.stoa(&Vec::from_iter(line.split(' '))).await?;
    Ok((output.code.unwrap(), output.stdout + &output.stderr))
}

#[test]
fn files_are_sent_once_and_only_their_senders_steps_inherit_them() {
    host::run_test(async || {
        let cluster = TestCluster::start(ClusterConfig::new(1, 1)).await?;
        let tenant = "create tenant lab --user ann --user bob --uid 20433";
        stoa(&cluster, tenant).await?;
        let root = cluster.root();
        fs::create_dir(root.join("sent"))?;
        fs::write(root.join("sent/a"), "content\n")?;
        fs::write(root.join("list"), "missing\r\na\r\n")?;
        fs::write(root.join("job.sh"), "cat a\n")?;

        let (_, printed) = run_as(&cluster, "ann", "run --dry-run --send sent -- true").await?;
        assert!(printed.contains("would send 1 file"), "{printed}");
        assert_eq!(stoa(&cluster, "get uploads -n lab -o name").await?, "");

        let flags = "--each list --send sent --parallelism 1 --max-failures 0";
        let (code, printed) = run_as(&cluster, "ann", &format!("run {flags} -- cat {{}}")).await?;
        assert_eq!(code, 1, "{printed}");
        let failure = printed.lines().find(|line| line.contains("CommandFailed"));
        assert!(
            failure.is_some_and(|row| row.ends_with(" missing")),
            "{printed}"
        );

        let (_, printed) = run_as(&cluster, "ann", "run first --send sent --script job.sh").await?;
        assert!(printed.starts_with("content\n"), "{printed}");
        assert!(printed.contains("nothing was new"), "{printed}");

        for (user, flags, has_files) in [
            ("ann", "--after first", true),
            ("ann", "--after first --sandbox", false),
            ("bob", "--after first", false),
        ] {
            let (code, printed) = run_as(&cluster, user, &format!("run {flags} -- ls")).await?;
            assert_eq!(code, 0, "{printed}");
            assert_eq!(printed.starts_with("a\n"), has_files, "{printed}");
        }
        let (_, printed) = run_as(&cluster, "ann", "run --after-each first -- ls").await?;
        assert!(printed.contains("task/first is no array"), "{printed}");
        cluster.finish();
        Ok(())
    });
}
