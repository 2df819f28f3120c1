//! Runs a sample of the campaign in `e2e/kubectl_lines`.

use std::path::Path;

use stoa_harness::host;
use tokio::process::Command;

pub(crate) fn stoa_does_what_kubectl_does(dir: &Path) {
    host::run_test(async || {
        // The campaign has a timeout for each line. On a busy host, all lines together take longer
        // than the harness allows one command.
        let status = Command::new(dir.join("python"))
            .arg(host::repository_root().join("e2e/kubectl_lines"))
            .arg("--seeds=0..100")
            .arg(host::stoa_binary()?)
            .arg("--kubectl")
            .arg(dir.join("kubectl"))
            .status()
            .await?;
        assert!(status.success(), "the campaign failed: see its output");
        Ok(())
    });
}
