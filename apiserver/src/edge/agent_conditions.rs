//! Writes the conditions of an Agent that only a server can know, such as why it is refused.

use bytes::Bytes;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde_json::{Value, json};
use stoa_manifests::codec;
use stoa_manifests::condition::{self, Condition};
use stoa_manifests::kinds::GROUP;
use stoa_objects::keys;
use stoa_objects::status::StatusError;
use stoa_registry::staged_txn::StagedTxn;
use stoa_registry::write::WriteContext;

use crate::ambient;
use crate::engine::ApiEngine;
use crate::engine::write::WriteRequest;

/// Sets a condition to True with this reason and message, or else to False. The caller's next
/// occasion repeats a write that has failed.
pub(crate) async fn write(
    engine: &ApiEngine,
    agent: &str,
    kind: &str,
    problem: Option<(&str, String)>,
) {
    let (reason, message) = problem.unzip();
    let wanted = Condition {
        kind: kind.to_owned(),
        status: if reason.is_some() { "True" } else { "False" }.to_owned(),
        reason: Some(reason.unwrap_or("Resolved").to_owned()),
        message,
        last_transition_time: Some(Time(ambient::now())),
    };
    let key = agent_key(agent);
    let plan = |staged: &mut StagedTxn, _: &mut WriteContext<'_>| {
        let Some(stored) = staged.read(&key) else {
            return Ok(Vec::new());
        };
        let conditions: Option<Vec<Condition>> =
            codec::from_value(&stored["status"]["conditions"]).map_err(StatusError::internal)?;
        let mut conditions = conditions.unwrap_or_default();
        if condition::set(&mut conditions, wanted.clone()) {
            let mut stored = Value::clone(&stored);
            stored["status"]["conditions"] = json!(conditions);
            staged.put(&key, stored);
        }
        Ok(Vec::new())
    };
    let request = WriteRequest::internal(ambient::now(), ambient::seed());
    let _is_repeated = Box::pin(engine.write(&request, &plan)).await;
}

pub(crate) fn agent_key(agent: &str) -> Bytes {
    keys::object(GROUP, "agents", None, agent)
}
