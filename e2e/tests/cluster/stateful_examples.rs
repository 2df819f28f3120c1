//! The server accepts the examples of stateful systems, with each kind of distribution.
//! `stoa-e2e systems` runs them.

use stoa_harness::{ClusterConfig, TestCluster, host};

/// A distribution, and what it puts into the manifest.
const SOURCES: [(&str, &str); 4] = [
    ("/opt/a|b&c", r#"hostPath: {path: "/opt/a|b&c""#),
    ("image:/opt/x", r#"workingDir: "/opt/x""#),
    (
        "file:///x-1.tar.gz",
        r#"workingDir: "/mnt/stoa/sandbox/x-1""#,
    ),
    ("file:///x.tgz#y", r#"stoa.dev/uris: "file:///x.tgz"}"#),
];

#[test]
fn every_example_is_accepted_with_every_source() {
    host::run_test(async || {
        let cluster = TestCluster::start(ClusterConfig::new(1, 0)).await?;
        let dir = host::repository_root().join("manifests/examples/stateful");
        let render = dir.join("render.sh");
        let mut count = 0;
        for entry in std::fs::read_dir(&dir)? {
            let file = entry?.file_name().display().to_string();
            let Some(name) = file.strip_suffix(".yaml") else {
                continue;
            };
            for (source, expected) in SOURCES {
                let args = [name, source, "oci:/image"];
                let manifest = cluster.run_tool(&render, &args, "").await?.ok()?;
                let sets = manifest.matches("kind: StatefulSet").count();
                for text in [expected, r#"image: "oci:/image""#] {
                    assert_eq!(manifest.matches(text).count(), sets, "{text} in {manifest}");
                }
                let apply = ["apply", "--dry-run=server", "-f", "-"];
                cluster.stoa_with_stdin(&apply, &manifest).await?.ok()?;
            }
            count += 1;
        }
        assert!(count >= 3);
        let shared = dir.with_file_name("shared-cluster").join("cluster.yaml");
        let apply = ["apply", "--dry-run=client", "-f", shared.to_str().unwrap()];
        cluster.stoa(&apply).await?.ok()?;
        cluster.finish();
        Ok(())
    });
}
