//! `stoa cordon` and `stoa uncordon`.

use jiff::Timestamp;
use serde_json::{Value, json};
use stoa_manifests::kinds::agent::{Agent, AgentSpec, Maintenance};

use crate::ambient::now;
use crate::apply::MERGE_PATCH;
use crate::cluster::{CliRequest, ClusterConnection, decode};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult, PartialFailure};
use crate::kinds::Kinds;
use crate::name::TargetName;
use crate::output;
use crate::selection::{read_all, write_all, write_order};
use crate::target::{TargetObject, split_kind_and_name};

/// The spellings of Agent, and of Node, which is a view of it.
const AGENT_KINDS: [&str; 7] = [
    "agent",
    "agents",
    "ag",
    "agent.stoa.dev",
    "node",
    "nodes",
    "no",
];

/// Flags of `cordon` and `uncordon`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Names of agents
    #[arg(required = true, value_name = "AGENT")]
    agents: Vec<String>,
    /// Only this GPU of the agent, by its UUID or its name in `stoa top gpus`; may be repeated
    #[arg(long = "gpu", value_name = "NAME")]
    gpus: Vec<String>,
    #[command(flatten)]
    connect: ConnectionFlags,
}

/// Runs `cordon` or `uncordon`.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags, cordoned: bool) -> CliResult {
    let cluster = args.connect.or(outer).cluster().await?;
    let done = if cordoned { "cordoned" } else { "uncordoned" };
    let change = async |agent: &TargetObject, spec: &AgentSpec| {
        let label = agent.label();
        if !args.gpus.is_empty() {
            set_gpus(&cluster, agent, &args.gpus, cordoned).await?;
            return output::line(&format!("{} of {label} {done}", args.gpus.join(", ")));
        }
        let Some(patch) = cordon_patch(spec, cordoned, now()) else {
            return output::line(&format!("{label} already {done}"));
        };
        let request = CliRequest::patch(agent.path(), MERGE_PATCH, &patch);
        cluster.write(request).await?;
        output::line(&format!("{label} {done}"))
    };

    let agents = read_agents(&cluster, &args.agents).await?;
    let mut failure = PartialFailure::default();
    let writes = agents.iter();
    let writes = writes.map(|(agent, spec)| (write_order(agent), change(agent, spec)));
    write_all(writes, &mut failure).await;
    failure.result()
}

/// Disables or enables GPUs of one agent.
async fn set_gpus(
    cluster: &ClusterConnection,
    target: &TargetObject,
    names: &[String],
    is_disabled: bool,
) -> CliResult {
    let agent: Agent = decode(&cluster.fetch(CliRequest::get(target.path())).await?)?;
    let cards = agent.gpu_cards();
    let mut disabled = agent.spec.disabled_gpus;
    for name in names {
        let Some(card) = cards.iter().find(|card| card.is_called(name)) else {
            // A card that has been removed from the host can still be listed.
            if !disabled.contains(name) {
                let error = CliError::usage(format!("{} has no GPU {name}", target.label()));
                return Err(error.hint("`stoa top gpus` lists their names"));
            }
            disabled.retain(|listed| is_disabled || listed != name);
            continue;
        };
        disabled.retain(|listed| !card.is_called(listed));
        if is_disabled {
            // The cards can swap their names at the next boot, so store the UUID.
            disabled.push(card.id().to_owned());
        }
    }
    let patch = json!({"spec": {"disabledGpus": Some(disabled).filter(|all| !all.is_empty())}});
    cluster
        .write(CliRequest::patch(target.path(), MERGE_PATCH, &patch))
        .await
        .map(drop)
}

/// Reads all named agents, so that none is changed if one name is wrong.
pub(super) async fn read_agents(
    cluster: &ClusterConnection,
    words: &[String],
) -> CliResult<Vec<(TargetObject, AgentSpec)>> {
    let names = words.iter().map(|word| agent_name(word));
    let names = names.collect::<CliResult<Vec<_>>>()?;
    let kinds = Kinds::built_in();
    let reads = names.into_iter().map(async |name| {
        let target = TargetObject {
            kind: kinds.resolve("agents.stoa.dev")?.clone(),
            namespace: String::new(),
            name,
        };
        let object = cluster.fetch(CliRequest::get(target.path())).await?;
        let spec: Option<AgentSpec> = decode(&object["spec"])?;
        Ok((target, spec.unwrap_or_default()))
    });
    read_all(reads).await
}

/// Returns the NAME of `agent/NAME`, `node/NAME` or `NAME`.
fn agent_name(word: &str) -> CliResult<TargetName> {
    if !word.contains('/') {
        return TargetName::new(word);
    }
    match split_kind_and_name(word)? {
        (kind, name) if AGENT_KINDS.contains(&kind) => Ok(name),
        _ => Err(CliError::usage(format!("{word} is not an agent"))
            .hint("use NAME, agent/NAME or node/NAME")),
    }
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
    let mut change = json!({"unschedulable": false, "drain": null});
    // A merge patch replaces the whole list, which would drop a window that was just added.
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
                Some(json!({"unschedulable": false, "drain": null})),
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
