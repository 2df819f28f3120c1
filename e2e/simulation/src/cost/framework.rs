//! A Mesos framework, as the writes that a server makes for it.

use std::collections::{BTreeMap, VecDeque};

use serde_json::{Value, json};
use stoa_manifests::bundle::{TransactionOperation, TransactionVerb};
use stoa_manifests::kinds::{Offer, OfferPhase};

use super::agents::SeenTask;
use super::{BATCH, NAME};
use crate::server::{operation, status_patch};

#[derive(Debug, Default)]
pub(super) struct ModelledFramework {
    /// The tasks that it has yet to launch.
    waiting: VecDeque<String>,
    /// The name and the agent of each offer that it has not used.
    offers: BTreeMap<String, String>,
    /// The newest revision of a task with updates, unless it has recorded that it acknowledges them.
    unacknowledged: Option<u64>,
}

impl ModelledFramework {
    pub(super) fn launch(&mut self, names: &[String]) {
        self.waiting.extend(names.iter().cloned());
    }

    pub(super) fn on_offer(&mut self, offer: Offer, is_removed: bool) {
        let name = offer.metadata.name.unwrap_or_default();
        if is_removed || offer.status.is_some_and(|it| it.phase != OfferPhase::Open) {
            self.offers.remove(&name);
        } else {
            self.offers.insert(name, offer.spec.agent);
        }
    }

    pub(super) fn on_task(&mut self, task: &SeenTask<'_>) {
        if !task.status.updates.is_empty() {
            self.unacknowledged = task.metadata.resource_version.parse().ok();
        }
    }

    /// Returns the transactions that are due.
    pub(super) fn take_writes(&mut self) -> Vec<Vec<TransactionOperation>> {
        let mut all = Vec::new();
        while !self.waiting.is_empty()
            && let Some((offer, agent)) = self.offers.pop_first()
        {
            let names = self.waiting.drain(..self.waiting.len().min(BATCH));
            let tasks = Vec::from_iter(names.map(|name| task(&name, &agent)));
            let target = ("stoa.dev/v1", "offers", offer.as_str());
            all.push(vec![TransactionOperation {
                subresource: Some("accept".to_owned()),
                ..operation(TransactionVerb::Create, target, json!({ "tasks": tasks }))
            }]);
        }
        if let Some(revision) = self.unacknowledged.take() {
            let patch = json!({ "status": { "acknowledgedRevision": revision } });
            all.push(vec![status_patch(
                ("stoa.dev/v1", "frameworks", NAME),
                patch,
            )]);
        }
        all
    }
}

fn task(name: &str, agent: &str) -> Value {
    let scalar =
        |name, value| json!({ "name": name, "type": "SCALAR", "scalar": { "value": value } });
    let info = json!({
        "name": name, "task_id": { "value": name }, "agent_id": { "value": agent },
        "command": { "value": "true" }, "resources": [scalar("cpus", 0.01), scalar("mem", 16.0)],
    });
    let spec = json!({
        "command": ["sh", "-c", "true"], "resources": { "cpus": "0.01", "mem": "16Mi" },
        "mesos": { "task": info },
    });
    json!({ "metadata": { "name": name }, "spec": spec })
}
