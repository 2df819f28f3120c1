//! `stoa cordon` and `stoa uncordon`.

use jiff::Timestamp;
use manifests::kinds::agent::{AgentSpec, Maintenance};
use serde_json::{Value, json};

use crate::ambient::now;
use crate::apply::MERGE_PATCH;
use crate::cluster::{CliRequest, decode};
use crate::connect::ConnectionFlags;
use crate::exit::CliResult;
use crate::kinds::Kinds;
use crate::output;

/// Flags of `cordon` and `uncordon`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Names of agents
    #[arg(required = true, value_name = "AGENT")]
    agents: Vec<String>,
    #[command(flatten)]
    connect: ConnectionFlags,
}

/// Runs `cordon` or `uncordon`.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags, cordoned: bool) -> CliResult {
    let cluster = args.connect.or(outer).cluster().await?;
    let kinds = Kinds::built_in();
    let kind = kinds.resolve("agents.stoa.dev")?;
    let done = if cordoned { "cordoned" } else { "uncordoned" };
    for agent in &args.agents {
        let name = agent_name(agent);
        let path = kind.object_path("", name);
        let before = cluster.fetch(CliRequest::get(&path)).await?;
        let spec: Option<AgentSpec> = decode(&before["spec"])?;
        let Some(patch) = cordon_patch(&spec.unwrap_or_default(), cordoned, now()) else {
            output::line(&format!("{}/{name} already {done}", kind.label()))?;
            continue;
        };
        cluster
            .fetch(CliRequest::patch(path, MERGE_PATCH, &patch))
            .await?;
        output::line(&format!("{}/{name} {done}", kind.label()))?;
    }
    Ok(())
}

/// Returns the NAME of `agent/NAME`, `node/NAME` or `NAME`.
pub(super) fn agent_name(word: &str) -> &str {
    let name = word.strip_prefix("agent/").or(word.strip_prefix("node/"));
    name.unwrap_or(word)
}

/// Returns the patch to send, if any. Uncordoning also cancels a drain and removes maintenance
/// windows that have started.
fn cordon_patch(spec: &AgentSpec, cordoned: bool, now: Timestamp) -> Option<Value> {
    let was = spec.unschedulable;
    if cordoned {
        return (!was).then(|| json!({"spec": {"unschedulable": true}}));
    }
    let windows = &spec.maintenance;
    let is_later = |window: &&Maintenance| window.from.as_ref().is_some_and(|from| from.0 > now);
    let later: Vec<_> = windows.iter().filter(is_later).collect();
    let is_drained = spec.drain.is_some();
    if !was && !is_drained && later.len() == windows.len() {
        return None;
    }
    let mut change = json!({"unschedulable": false});
    // Set these fields only if needed, because servers of releases before b5e13f8 do not know them.
    if is_drained {
        change["drain"] = Value::Null;
    }
    if later.len() < windows.len() {
        change["maintenance"] = json!(later);
    }
    Some(json!({"spec": change}))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uncordon_cancels_a_drain_and_started_maintenance() {
        let now: Timestamp = "2026-01-02T00:00:00Z".parse().unwrap();
        let begun = json!({"from": "2026-01-01T00:00:00Z"});
        let later = json!({"from": "2026-01-03T00:00:00Z"});
        for (spec, cordoned, expected) in [
            (json!({}), false, None),
            (json!({}), true, Some(json!({"unschedulable": true}))),
            (json!({"unschedulable": true}), true, None),
            (
                json!({"unschedulable": true}),
                false,
                Some(json!({"unschedulable": false})),
            ),
            (json!({"maintenance": [later]}), false, None),
            (
                json!({"unschedulable": true, "drain": {}, "maintenance": [begun, later]}),
                false,
                Some(json!({"unschedulable": false, "drain": null, "maintenance": [later]})),
            ),
        ] {
            let written = cordon_patch(&decode(&spec).unwrap(), cordoned, now);
            let expected = expected.map(|expected| json!({"spec": expected}));
            assert_eq!(written, expected, "{spec} {cordoned}");
        }
    }
}
