//! The scenario commands `agentgroup` and `provision`.

use serde_json::{Value, json};
use stoa_controllers::effect::WriteRejection;
use stoa_controllers::model::ObjectKey;
use stoa_controllers::txn;

use super::fields::CommandFields;
use super::placement_rules::taints;
use super::problem::ScenarioProblem;
use super::script::parse_unix_time;
use super::server::{ScenarioServer, key_of};

pub(super) fn agent_group(from: &mut CommandFields<'_>) -> Result<Value, ScenarioProblem> {
    let mut resources = from.resources()?;
    if resources["mem"].is_null() {
        resources["mem"] = "8Gi".into();
    }
    let pools = from
        .text("pools")
        .into_iter()
        .flat_map(|all| all.split(','));
    let startup = from
        .text("startup")
        .map(|key| json!({"key": key, "effect": "NoSchedule"}));
    Ok(json!({
        "min": from.number("min", 0_u32)?,
        "max": from.number("max", 10_u32)?,
        "idleAfter": from.text("idle").unwrap_or("10s"),
        "startTimeout": from.text("timeout"),
        "priority": from.number("priority", 0)?,
        "borrowed": from.flag("borrowed"),
        "pools": pools.collect::<Vec<_>>(),
        "consolidateAfter": from.text("consolidate"),
        "template": {
            "resources": resources,
            "taints": taints(from),
            "startupTaints": startup.as_slice(),
            "attributes": from.take_remaining(),
        },
    }))
}

/// What the provisioner of a group does in one line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProvisionCommand {
    group: String,
    registers: bool,
    fails: bool,
    untaints: bool,
    ends_at: Option<String>,
}

impl ProvisionCommand {
    pub(super) fn new(group: &str, from: &mut CommandFields<'_>) -> Result<Self, ScenarioProblem> {
        Ok(Self {
            group: group.to_owned(),
            registers: from.flag("ready"),
            fails: from.flag("fail"),
            untaints: from.flag("untaint"),
            ends_at: from.text("ends").map(parse_unix_time).transpose()?,
        })
    }

    pub(super) fn apply(&self, server: &mut ScenarioServer) -> Result<(), WriteRejection> {
        let lease = json!({"holder": "p", "renewedAt": txn::format_micro_time(server.now_ms)});
        server.patch(
            "agentgroups",
            &ObjectKey::new("", &self.group),
            &json!({"status": {"provisioner": lease}}),
        )?;
        let members: Vec<_> = members(server, &self.group).cloned().collect();
        for (at, agent) in members.into_iter().enumerate() {
            let has_status = !agent["status"].is_null();
            let patch = if !agent["metadata"]["deletionTimestamp"].is_null() {
                json!({"metadata": {"finalizers": []}})
            } else if !has_status && self.fails {
                json!({"status": {"provisioning": {"state": "Failed", "message": "sold out"}}})
            } else if !has_status && self.registers {
                registration(&agent)
            } else if has_status && self.untaints {
                json!({"spec": {"taints": []}})
            } else if has_status && self.ends_at.is_some() && at == 0 {
                // The real server sets `noticedAt` itself, but the model does not.
                let now = txn::format_time(server.now_ms);
                let host = json!({"state": "Started", "endsAt": self.ends_at, "noticedAt": now});
                json!({"status": {"provisioning": host}})
            } else {
                continue;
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
    json!({"status": {
        "phase": "Ready",
        "bootId": "1",
        "allocatable": agent["spec"]["group"]["resources"],
        "abilities": ["Images", "Mounts", "Users", "Seccomp"],
    }})
}
