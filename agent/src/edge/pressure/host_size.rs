//! Follows the host's memory and CPUs, which a hypervisor can add or remove while the agent runs.

use std::time::Duration;

use kube::api::{Patch, PatchParams};
use serde_json::json;
use stoa_client::{Api, error_chain};
use stoa_manifests::kinds::Agent;
use stoa_manifests::resources::{CPUS, MEM, Resources};
use stoa_runtime::detect::offered_resources;
use stoa_runtime::edge::kernel::host;
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::{debug, info};

/// A change is reported again at this interval, because a new registration has the first amounts.
const REPEAT_INTERVAL: Duration = Duration::from_secs(30);

/// The memory and the CPUs that the agent offers.
#[derive(Debug)]
pub(crate) struct HostSize {
    /// The agent's `--resources`.
    configured: Option<Resources>,
    offered: watch::Sender<Resources>,
}

impl HostSize {
    pub(crate) fn new(configured: Option<Resources>, registered: &Resources) -> Self {
        Self {
            configured,
            offered: watch::Sender::new(memory_and_cpus(registered)),
        }
    }

    /// Measures the host, and returns the memory to offer in bytes.
    pub(super) fn refresh(&self) -> u64 {
        let found = host::measure_size();
        let now = memory_and_cpus(&offered_resources(found, 0, self.configured.as_ref()));
        // The amount is 0 while `/proc` cannot be read.
        if found.memory_bytes > 0 && differs(&self.offered.borrow(), &now) {
            info!("the host has changed its size: offering {now}");
            self.offered.send_replace(now);
        }
        self.offered.borrow().get(MEM).floor()
    }

    /// Returns a future that writes each change to the Agent, forever.
    pub(super) fn report<'a>(
        &self,
        client: &kube::Client,
        agent: &'a str,
    ) -> impl Future<Output = ()> + use<'a> {
        let agents: Api<Agent> = Api::all(client.clone());
        let mut offered = self.offered.subscribe();
        async move {
            let mut is_open = offered.changed().await.is_ok();
            while is_open {
                let amounts = offered.borrow_and_update().to_list();
                let status = json!({"status": {"capacity": amounts, "allocatable": amounts}});
                let params = PatchParams::default();
                let patch = Patch::Merge(status);
                if let Err(error) = agents.patch_status(agent, &params, &patch).await {
                    debug!(error = %error_chain(&error), "cannot update the offered memory and CPUs yet");
                }
                let next = timeout(REPEAT_INTERVAL, offered.changed()).await;
                is_open = !matches!(next, Ok(Err(_)));
            }
        }
    }
}

fn memory_and_cpus(all: &Resources) -> Resources {
    Resources::new([CPUS, MEM].map(|name| (name, all.get(name))))
}

/// A balloon driver changes the memory in small steps, and each decrease rescinds the agent's offers.
/// So only more than 2 % counts.
fn differs(before: &Resources, now: &Resources) -> bool {
    let bytes_before = before.get(MEM).floor();
    before.get(CPUS) != now.get(CPUS)
        || bytes_before.abs_diff(now.get(MEM).floor()) > bytes_before / 50
}

#[cfg(test)]
mod tests {
    use stoa_manifests::resources::ResourceList;

    use super::*;

    #[test]
    fn only_an_amount_that_was_detected_follows_the_host() {
        let small: ResourceList = "cpus=1;mem=1Ki".parse().unwrap();
        let small = small.exact().unwrap();
        let refresh = |configured| HostSize::new(configured, &small).refresh();
        assert!(refresh(None) > 1 << 20);
        assert_eq!(refresh(Some(small.clone())), 1_024);
    }
}
