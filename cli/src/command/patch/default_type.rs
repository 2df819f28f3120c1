//! Sends a patch without `--type`. As with kubectl, it is a strategic merge patch, which merges most
//! lists by key. Other kinds than Kubernetes' own take only a merge patch, which replaces all lists.
//! A dry run shows whether a list that is replaced would lose anything.

use serde_json::Value;
use stoa_client::ApiRequestError;
use stoa_objects::strategic::MergeRules;

use super::PatchTypeArg;
use crate::cluster::{CliRequest, CliResponse, ClusterConnection, with_query};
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
    if !patch.is_object() || !has_list(patch) {
        let written = try_patch(cluster, &write_path, patch).await;
        let (_, response) = written.map_err(|error| cluster.to_cli_error(error))?;
        output::warn(&response.warnings);
        return Ok(response.value);
    }

    let has_precondition = ObjectIdentity::of(patch).resource_version.is_some();
    let dry_run_path = with_query(&write_path, &[("dryRun", "All")]);
    let mut attempts = 1..ATTEMPTS_MAX;
    loop {
        let live = cluster.fetch(CliRequest::get(path)).await?;
        let tried = try_patch(cluster, &dry_run_path, patch).await;
        let (form, patched) = tried.map_err(|error| cluster.to_cli_error(error))?;
        let rules = if form == PatchTypeArg::Strategic {
            let text = |field: &str| live[field].as_str().unwrap_or_default();
            MergeRules::of_kind(text("apiVersion"), text("kind"))
        } else {
            MergeRules::default()
        };
        let lists = lossy_lists("", rules, patch, &live, &patched.value);
        refuse_losses(&lists, form)?;

        // An item that another client adds after the check must not be lost either.
        let mut guarded = patch.clone();
        if !has_precondition && (patch["metadata"].is_object() || patch.get("metadata").is_none()) {
            guarded["metadata"]["resourceVersion"] = live["metadata"]["resourceVersion"].clone();
        }
        let request = CliRequest::patch(&write_path, form.media_type(), &guarded);
        match cluster.send(request).await {
            Err(error) if error.is_conflict() && attempts.next().is_some() => {}
            Err(error) => return Err(cluster.to_cli_error(error)),
            Ok(response) => {
                output::warn(&response.warnings);
                return Ok(response.value);
            }
        }
    }
}

/// Sends a strategic merge patch, or a merge patch if the kind takes none.
async fn try_patch(
    cluster: &ClusterConnection,
    path: &str,
    patch: &Value,
) -> Result<(PatchTypeArg, CliResponse), ApiRequestError> {
    let send = async |form: PatchTypeArg| {
        let request = CliRequest::patch(path, form.media_type(), patch);
        Ok::<_, ApiRequestError>((form, cluster.send(request).await?))
    };
    match send(PatchTypeArg::Strategic).await {
        Err(error) if error.code() == Some(415) => send(PatchTypeArg::Merge).await,
        result => result,
    }
}

fn refuse_losses(lists: &[String], form: PatchTypeArg) -> CliResult {
    if lists.is_empty() {
        return Ok(());
    }
    let lists = lists.join(", ");
    let text = format!("this patch would remove what it does not repeat from {lists}");
    let replacing = if form == PatchTypeArg::Strategic {
        "strategic"
    } else {
        "merge"
    };
    Err(CliError::usage(text).hint(format!(
        "such a list cannot be merged: use --type json to change one item, or --type {replacing} to replace the list"
    )))
}

fn has_list(patch: &Value) -> bool {
    let mut fields = patch.as_object().into_iter().flatten();
    patch.is_array() || fields.any(|(_, value)| has_list(value))
}

/// Returns the paths of the patch's lists from which something is gone. An empty list asks for that, and
/// so does the directive `$patch`.
fn lossy_lists(
    path: &str,
    rules: MergeRules,
    patch: &Value,
    live: &Value,
    patched: &Value,
) -> Vec<String> {
    let has_directive = |value: &Value| value.get("$patch").is_some();
    match (patch, rules.merge_key()) {
        (Value::Array(items), Some(key)) => {
            let path = format!("{path}[]");
            let within = |item: &Value| {
                let old = item_with_key(live, key, item)?;
                let new = item_with_key(patched, key, item)?;
                Some(lossy_lists(&path, rules, item, old, new))
            };
            items.iter().filter_map(within).flatten().collect()
        }
        (Value::Array(items), None) => {
            if items.is_empty() || items.iter().any(has_directive) || keeps(live, patched) {
                return Vec::new();
            }
            vec![path.to_owned()]
        }
        (Value::Object(fields), _) if !has_directive(patch) => fields
            .iter()
            .filter(|(name, _)| !COMMAND_LINES.contains(&name.as_str()))
            .flat_map(|(name, value)| {
                let path = format!("{path}.{name}");
                lossy_lists(&path, rules.field(name), value, &live[name], &patched[name])
            })
            .collect(),
        _ => Vec::new(),
    }
}

fn item_with_key<'a>(list: &'a Value, key: &str, like: &Value) -> Option<&'a Value> {
    let wanted = like.get(key)?;
    list.as_array()?.iter().find(|item| item[key] == *wanted)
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
    fn a_list_without_a_merge_key_is_checked_inside_merged_ones() {
        let from = |name: &str| json!([{"secretRef": {"name": name}}]);
        let pod = |containers: Value| json!({"spec": {"containers": containers}});
        let live = pod(json!([{"name": "a", "image": "i", "envFrom": from("old")}, {"name": "b"}]));
        for (containers, expected) in [
            (json!([{"name": "a", "image": null}]), None),
            (json!([{"name": "b", "$patch": "delete"}]), None),
            (json!([{"name": "b", "envFrom": from("new")}]), None),
            (
                json!([{"name": "a", "envFrom": from("new")}]),
                Some(".spec.containers[].envFrom"),
            ),
        ] {
            let patch = pod(containers);
            let mut patched = live.clone();
            stoa_objects::strategic::merge("v1", "Pod", &mut patched, &patch).unwrap();
            let rules = MergeRules::of_kind("v1", "Pod");
            let lists = lossy_lists("", rules, &patch, &live, &patched);
            assert_eq!(lists, Vec::from_iter(expected), "{patch}");
        }
    }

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
            let lists = lossy_lists("", MergeRules::default(), &patch, &live, &patch);
            assert_eq!(!lists.is_empty(), is_lossy, "{patch}");
        }
    }
}
