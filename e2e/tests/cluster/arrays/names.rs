//! Every command takes `NAME`, `NAME_7` and `NAME_1,5-9`.

use std::fs;

use stoa_harness::{TestCluster, TestResult};

use super::stoa;

/// Index 1 succeeds, 2 fails until it is mended, and 3 runs until then.
pub(super) async fn name_indexes(cluster: &TestCluster) -> TestResult<()> {
    let mended = cluster.root().join("mended");
    let script = format!(
        "echo note >&2; echo result $JOB_COMPLETION_INDEX; case $JOB_COMPLETION_INDEX in \
         2) test -e {file};; 3) until test -e {file}; do sleep 0.2; done;; esac",
        file = mended.display()
    );
    let array = [
        "run",
        "named",
        "-d",
        "--array=1-3",
        "--",
        "sh",
        "-c",
        &script,
    ];
    cluster.stoa(&array).await?.ok()?;
    stoa(cluster, "run after-one -d --after named_1 -- true").await?;
    stoa(
        cluster,
        "run after-two -d --array=1 --after named_1,2 -- true",
    )
    .await?;

    stoa(cluster, "wait named_1 after-one --timeout=90s").await?;
    for (line, code, words) in [
        ("wait named_1,2 --timeout=90s", 1, "index 2 failed"),
        (
            "wait after-two --timeout=90s",
            1,
            "job/named_[1,2] can no longer succeed",
        ),
        ("logs named --results", 1, "no success: named_2,3"),
        ("delete named_2", 2, "stoa cancel named_2"),
        ("delete taks named", 3, "taks"),
    ] {
        let output = cluster.stoa(&Vec::from_iter(line.split(' '))).await?;
        assert_eq!(output.code, Some(code), "{line}: {}", output.stderr);
        assert!(output.stderr.contains(words), "{line}: {}", output.stderr);
    }
    let why = stoa(cluster, "why named_1,2").await?;
    assert!(
        why.contains("Finished: named_1") && why.contains("Failed: named_2"),
        "{why}"
    );

    fs::write(mended, "")?;
    stoa(cluster, "rerun named").await?;
    stoa(cluster, "wait named after-two --timeout=90s").await?;
    let results = stoa(cluster, "logs named --results").await?;
    assert_eq!(results, "result 1\nresult 2\nresult 3\n");
    stoa(cluster, "delete named after-one after-two")
        .await
        .map(drop)
}
