//! Writes `status.portsInUse` of the Agent, by which load balancers omit this host's address or
//! mark a port.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use kube::api::{Patch, PatchParams};
use serde_json::json;
use stoa_client::Api;
use stoa_manifests::kinds::Agent;
use stoa_network::edge::service_table::ServiceTable;
use stoa_services::ServicePortId;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::{ServiceNetwork, lock};

/// The rules check the host's ports just as often.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Each registration clears the field, and one may follow a restore or the Agent's deletion.
const REWRITE_INTERVAL: Duration = Duration::from_secs(60);

impl ServiceNetwork {
    /// Runs forever.
    pub(super) async fn report_ports_in_use(
        self: Arc<Self>,
        client: kube::Client,
        agent: String,
        is_proxy: bool,
    ) {
        let agents = Api::<Agent>::all(client);
        let params = PatchParams::default();
        // `None` after a failed write, which may still be applied.
        let mut written = Some(BTreeSet::new());
        let mut written_at = Instant::now();
        loop {
            sleep(CHECK_INTERVAL).await;
            let this = Arc::clone(&self);
            let ports = spawn_blocking(move || this.ports_in_use(is_proxy))
                .await
                .unwrap_or_default();
            let is_due = !ports.is_empty() && written_at.elapsed() > REWRITE_INTERVAL;
            if is_due || written.as_ref() != Some(&ports) {
                let patch = Patch::Merge(json!({"status": {"portsInUse": ports}}));
                let is_stored = agents.patch_status(&agent, &params, &patch).await.is_ok();
                written = is_stored.then_some(ports);
                written_at = Instant::now();
            }
        }
    }

    fn ports_in_use(&self, is_proxy: bool) -> BTreeSet<String> {
        let ports = if is_proxy {
            self.routes.proxy_ports_in_use()
        } else {
            lock(&self.table)
                .as_ref()
                .map_or_else(Vec::new, ServiceTable::ports_in_use)
        };
        let text = |id: &ServicePortId| format!("{}/{}", id.port, id.protocol.as_str());
        ports.iter().map(text).collect()
    }
}
