//! A Mesos framework, as the writes that a server makes for it.

use std::collections::{BTreeMap, VecDeque};

use manifests::bundle::{TransactionOperation, TransactionVerb};
use manifests::kinds::{Offer, OfferPhase};
use serde_json::{Value, json};

use super::BATCH;
use super::agents::SeenTask;
use crate::server::{operation, status_patch};

#[derive(Debug, Default)]
pub(super) struct ModelledFramework {
    /// The tasks that it has yet to launch.
    waiting: VecDeque<String>,
    /// The name and the agent of each offer that it has not used.
    offers: BTreeMap<String, String>,
    /// The update of each task that it has acknowledged last.
    acknowledged: BTreeMap<String, String>,
    acknowledgements: Vec<TransactionOperation>,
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
        let name = task.metadata.name;
        let Some(update) = task.status.updates.first() else {
            return;
        };
        let last = self
            .acknowledged
            .insert(name.to_owned(), update.uuid.to_owned());
        if last.as_deref() != Some(update.uuid) {
            let patch = json!([
                { "op": "test", "path": "/status/updates/0/uuid", "value": update.uuid },
                { "op": "remove", "path": "/status/updates/0" },
            ]);
            let target = ("stoa.dev/v1", "tasks", name);
            self.acknowledgements.push(status_patch(target, patch));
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
        let acknowledgements = std::mem::take(&mut self.acknowledgements);
        all.extend(acknowledgements.chunks(BATCH).map(<[_]>::to_vec));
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
