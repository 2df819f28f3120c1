//! Runs samples of the two campaigns in `e2e/kubectl_lines`.

use std::path::Path;

use harness::host;
use tokio::process::Command;

pub(crate) fn stoa_does_what_kubectl_does(dir: &Path) {
    run_campaign(dir, "e2e/kubectl_lines", &["--seeds=0..100"]);
}

pub(crate) fn stoa_does_what_the_last_release_did(dir: &Path) {
    run_campaign(
        dir,
        "e2e/kubectl_lines/release.py",
        &["--every=25", "compare"],
    );
}

fn run_campaign(dir: &Path, script: &str, args: &[&str]) {
    host::run_test(async || {
        // The campaign has a timeout for each line. On a busy host, all lines together take longer
        // than the harness allows one command.
        let status = Command::new(dir.join("python"))
            .arg(host::repository_root().join(script))
            .args(args)
            .arg(host::stoa_binary()?)
            .arg("--kubectl")
            .arg(dir.join("kubectl"))
            .status()
            .await?;
        assert!(status.success(), "the campaign failed: see its output");
        Ok(())
    });
}
