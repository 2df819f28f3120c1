//! Reports to systemd whether the server is ready, or what it waits for.

use std::time::Duration;

use stoa_apiserver::{Handle, ServerBootstrap};

use crate::systemd;

/// `systemctl start` returns this soon after the server is ready.
const UNREADY_INTERVAL: Duration = Duration::from_millis(200);

/// Each check is a linearizable read, which is a round trip to the other servers.
const READY_INTERVAL: Duration = Duration::from_secs(5);

/// Reports what the server needs before it can serve.
pub(super) fn report_starting(bootstrap: &ServerBootstrap) {
    let peers = match bootstrap {
        ServerBootstrap::Standalone => return systemd::report_status("opening the store"),
        ServerBootstrap::Initial(members) => {
            let names: Vec<&str> = members.iter().map(|(name, _)| name.as_str()).collect();
            format!("all of {}", names.join(", "))
        }
        ServerBootstrap::Join { url, .. } => url.clone(),
    };
    systemd::report_status(&format!(
        "opening the store; a first start waits for {peers}"
    ));
}

/// Reports each change of the server's readiness.
pub(super) async fn report_changes(server: Handle) {
    let mut reported = None;
    while systemd::is_listening() {
        let failure = server.readiness_failure().await;
        if reported.as_ref() != Some(&failure) {
            match &failure {
                Some(reason) => systemd::report_status(&format!("not ready: {reason}")),
                None => systemd::report_ready(&format!("serving at {}", server.url())),
            }
        }
        let interval = failure
            .as_ref()
            .map_or(READY_INTERVAL, |_| UNREADY_INTERVAL);
        reported = Some(failure);
        tokio::time::sleep(interval).await;
    }
}
