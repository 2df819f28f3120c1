//! Sends a patch without `--type`. As with kubectl, it is a strategic merge patch, which merges lists
//! by key. Other kinds than Kubernetes' own take only a merge patch, which replaces lists. For those,
//! a dry run shows whether anything would be lost.

use client::ApiRequestError;
use serde_json::Value;

use super::PatchTypeArg;
use crate::cluster::{CliRequest, ClusterConnection, with_query};
use crate::exit::{CliError, CliResult};
use crate::header::ObjectIdentity;
use crate::output;

/// Maximum attempts when other clients write the object between the check and the patch.
const ATTEMPTS_MAX: usize = 20;

/// Lists that are one value, so that a new one can only replace the old.
const COMMAND_LINES: [&str; 2] = ["command", "args"];

/// Patches the object at `path`, and returns it. `query` is for the write.
pub(super) async fn send(
    cluster: &ClusterConnection,
    path: &str,
    query: &[(&str, &str)],
    patch: &Value,
) -> CliResult<Value> {
    let write_path = with_query(path, query);
    match try_patch(cluster, &write_path, PatchTypeArg::Strategic, patch).await {
        Err(error) if error.code() == Some(415) => {}
        result => return result.map_err(|error| cluster.to_cli_error(error)),
    }
    let merge = PatchTypeArg::Merge.media_type();
    if !patch.is_object() || !has_list(patch) {
        return cluster
            .write(CliRequest::patch(write_path, merge, patch))
            .await;
    }

    let has_precondition = ObjectIdentity::of(patch).resource_version.is_some();
    let dry_run_path = with_query(&write_path, &[("dryRun", "All")]);
    let mut attempts = 1..ATTEMPTS_MAX;
    loop {
        let live = cluster.fetch(CliRequest::get(path)).await?;
        let patched = cluster
            .fetch(CliRequest::patch(&dry_run_path, merge, patch))
            .await?;
        refuse_losses(&lossy_lists("", patch, &live, &patched))?;

        // An item that another client adds after the check must not be lost either.
        let mut guarded = patch.clone();
        if !has_precondition && (patch["metadata"].is_object() || patch.get("metadata").is_none()) {
            guarded["metadata"]["resourceVersion"] = live["metadata"]["resourceVersion"].clone();
        }
        match try_patch(cluster, &write_path, PatchTypeArg::Merge, &guarded).await {
            Err(error) if error.is_conflict() && attempts.next().is_some() => {}
            result => return result.map_err(|error| cluster.to_cli_error(error)),
        }
    }
}

async fn try_patch(
    cluster: &ClusterConnection,
    path: &str,
    form: PatchTypeArg,
    patch: &Value,
) -> Result<Value, ApiRequestError> {
    let response = cluster
        .send(CliRequest::patch(path, form.media_type(), patch))
        .await?;
    output::warn(&response.warnings);
    Ok(response.value)
}

fn refuse_losses(lists: &[String]) -> CliResult {
    if lists.is_empty() {
        return Ok(());
    }
    let lists = lists.join(", ");
    let text = format!("this patch would remove what it does not repeat from {lists}");
    Err(CliError::usage(text).hint(
        "this kind cannot merge lists: use --type json to change one item, or --type merge to replace the list",
    ))
}

fn has_list(patch: &Value) -> bool {
    let mut fields = patch.as_object().into_iter().flatten();
    patch.is_array() || fields.any(|(_, value)| has_list(value))
}

/// Returns the paths of the patch's lists from which something is gone. An empty list asks for that.
fn lossy_lists(path: &str, patch: &Value, live: &Value, patched: &Value) -> Vec<String> {
    if patch.as_array().is_some_and(|items| !items.is_empty()) && !keeps(live, patched) {
        return vec![path.to_owned()];
    }
    let fields = patch.as_object().into_iter().flatten();
    fields
        .filter(|(name, _)| !COMMAND_LINES.contains(&name.as_str()))
        .flat_map(|(name, value)| {
            lossy_lists(
                &format!("{path}.{name}"),
                value,
                &live[name],
                &patched[name],
            )
        })
        .collect()
}

/// Whether `new` has every field and list item of `old`. Values may differ.
fn keeps(old: &Value, new: &Value) -> bool {
    match old {
        Value::Null => true,
        Value::Object(fields) => fields.iter().all(|(name, value)| {
            if COMMAND_LINES.contains(&name.as_str()) {
                !new[name].is_null()
            } else {
                keeps(value, &new[name])
            }
        }),
        Value::Array(items) => items.iter().all(|item| {
            let mut candidates = new.as_array().into_iter().flatten();
            candidates.any(|other| is_same_item(item, other) && keeps(item, other))
        }),
        Value::Bool(_) | Value::Number(_) | Value::String(_) => !new.is_null(),
    }
}

/// An item is known by its name, or else by all of its values.
fn is_same_item(old: &Value, new: &Value) -> bool {
    match (old.get("name"), old.as_object()) {
        (Some(name), _) => new["name"] == *name,
        (None, Some(fields)) => fields.iter().all(|(name, value)| new[name] == *value),
        (None, None) => old == new,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_list_may_grow_and_change_but_not_shrink() {
        let live = json!({
            "users": ["a"], "command": ["a", "b"], "windows": [{"from": 1}],
            "ports": [{"name": "a", "port": 1, "protocol": "TCP"}],
        });
        for (patch, is_lossy) in [
            (
                json!({"users": ["b", "a"], "command": ["c"], "new": [1]}),
                false,
            ),
            (json!({"users": []}), false),
            (json!({"users": ["b"]}), true),
            (
                json!({"windows": [{"from": 1, "until": 2}, {"from": 3}]}),
                false,
            ),
            (json!({"windows": [{"from": 3}]}), true),
            (
                json!({"ports": [{"name": "a", "port": 2, "protocol": "TCP"}]}),
                false,
            ),
            (json!({"ports": [{"name": "a", "port": 2}]}), true),
            (
                json!({"ports": [{"name": "b", "port": 1, "protocol": "TCP"}]}),
                true,
            ),
        ] {
            let lists = lossy_lists("", &patch, &live, &patch);
            assert_eq!(!lists.is_empty(), is_lossy, "{patch}");
        }
    }
}
