//! The scenario commands `agentgroup` and `provision`.

use controllers::effect::WriteRejection;
use controllers::model::ObjectKey;
use controllers::ops;
use serde_json::{Value, json};

use super::fields::CommandFields;
use super::placement_rules::taints;
use super::problem::ScenarioProblem;
use super::server::{ScenarioServer, key_of};

pub(super) fn agent_group(from: &mut CommandFields<'_>) -> Result<Value, ScenarioProblem> {
    let mut resources = from.resources()?;
    if resources["mem"].is_null() {
        resources["mem"] = "8Gi".into();
    }
    Ok(json!({
        "min": from.number("min", 0_u32)?,
        "max": from.number("max", 10_u32)?,
        "idleAfter": from.text("idle").unwrap_or("10s"),
        "startTimeout": from.text("timeout"),
        "priority": from.number("priority", 0)?,
        "borrowed": from.flag("borrowed"),
        "template": {"resources": resources, "taints": taints(from), "attributes": from.take_remaining()},
    }))
}

/// What the provisioner of a group does in one line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProvisionCommand {
    group: String,
    registers: bool,
    fails: bool,
}

impl ProvisionCommand {
    pub(super) fn new(group: &str, from: &mut CommandFields<'_>) -> Self {
        Self {
            group: group.to_owned(),
            registers: from.flag("ready"),
            fails: from.flag("fail"),
        }
    }

    pub(super) fn apply(&self, server: &mut ScenarioServer) -> Result<(), WriteRejection> {
        let lease = json!({"holder": "p", "renewedAt": ops::format_micro_time(server.now_ms)});
        server.patch(
            "agentgroups",
            &ObjectKey::new("", &self.group),
            &json!({"status": {"provisioner": lease}}),
        )?;
        let members: Vec<_> = members(server, &self.group).cloned().collect();
        for agent in members {
            let patch = match agent["status"].is_null() {
                _ if !agent["metadata"]["deletionTimestamp"].is_null() => {
                    json!({"metadata": {"finalizers": []}})
                }
                true if self.fails => {
                    json!({"status": {"provisioning": {"state": "Failed", "message": "sold out"}}})
                }
                true if self.registers => registration(&agent),
                _ => continue,
            };
            server.patch("agents", &key_of(&agent), &patch)?;
        }
        Ok(())
    }
}

/// Returns the Agents of a group.
pub(super) fn members<'a>(
    server: &'a ScenarioServer,
    group: &'a str,
) -> impl Iterator<Item = &'a Value> {
    server
        .all("agents")
        .filter(move |agent| agent["spec"]["group"]["name"] == group)
}

/// Returns the patch with which the agent of a group registers.
pub(super) fn registration(agent: &Value) -> Value {
    json!({"status": {"phase": "Ready", "bootId": "1", "allocatable": agent["spec"]["group"]["resources"]}})
}
