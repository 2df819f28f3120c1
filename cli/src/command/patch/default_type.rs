//! Checks a patch without `--type`. It is a merge patch, which replaces whole lists, whereas
//! kubectl's default merges their entries by key. Dry runs of both show what would be lost.

use manifests::kinds::GROUP;
use objects::strategic;
use serde_json::Value;

use super::PatchTypeArg;
use crate::cluster::{CliRequest, ClusterConnection, with_query};
use crate::exit::{CliError, CliResult};
use crate::output;
use crate::target::TargetObject;

const CONTAINER_LISTS: [&str; 3] = [".containers", ".initContainers", ".ephemeralContainers"];

const CHOICES: &str =
    "use --type strategic to merge lists as kubectl does, or --type merge to replace them";

const TASK_CHOICES: &str = "use --type json to change one field, or --type merge to replace the list; a Task has no --type strategic";

/// Refuses a patch that would drop containers or their fields, and warns of other losses.
pub(super) async fn check(
    cluster: &ClusterConnection,
    target: &TargetObject,
    path: &str,
    live: &Value,
    patch: &Value,
) -> CliResult {
    if !patch.is_object() || !depends_on_type(patch) {
        return Ok(());
    }
    let path = with_query(path, &[("dryRun", "All")]);
    let dry_run = async |form: PatchTypeArg| {
        let request = CliRequest::patch(&path, form.media_type(), patch);
        cluster.send(request).await.map(|response| response.value)
    };
    let label = target.label();
    let is_task = target.kind.id() == (GROUP, "tasks");
    let by_key = dry_run(PatchTypeArg::Strategic).await;
    // Custom resources have no merge keys, so kubectl would not keep anything either.
    if !is_task && by_key.as_ref().is_err_and(|e| e.code() == Some(415)) {
        return Ok(());
    }
    let replaced = match dry_run(PatchTypeArg::Merge).await {
        Ok(object) => object,
        Err(error) if by_key.is_ok() && matches!(error.code(), Some(400 | 422)) => {
            let text = format!("without --type, this patch would make {label} invalid");
            let cause = cluster.to_cli_error(error).text();
            return Err(CliError::usage(text).with_cause(cause).hint(CHOICES));
        }
        Err(error) => return Err(cluster.to_cli_error(error)),
    };
    let by_key = by_key.unwrap_or_else(|_rejected| merge_locally(target, is_task, live, patch));
    let lists = lossy_lists("", patch, &by_key, &replaced);
    let has_containers = |list: &&String| CONTAINER_LISTS.iter().any(|name| list.ends_with(name));
    if let Some(list) = lists.iter().find(has_containers) {
        let text = format!(
            "without --type, this patch would remove the containers or fields in {list} of {label} \
             that it does not mention"
        );
        return Err(CliError::usage(text).hint(if is_task { TASK_CHOICES } else { CHOICES }));
    }
    if !lists.is_empty() && !is_task {
        let lists = lists.join(", ");
        output::warn(&[format!(
            "the patch replaces all of {lists} in {label}; {CHOICES}"
        )]);
    }
    Ok(())
}

/// Returns true if a patch has a list, or a directive such as `$patch`.
fn depends_on_type(patch: &Value) -> bool {
    let mut fields = patch.as_object().into_iter().flatten();
    patch.is_array() || fields.any(|(name, value)| name.starts_with('$') || depends_on_type(value))
}

/// Merges by key where the server will not. A Task has its containers where a Pod has them.
fn merge_locally(target: &TargetObject, is_task: bool, live: &Value, patch: &Value) -> Value {
    let mut object = live.clone();
    let merged = if is_task {
        strategic::merge("v1", "Pod", &mut object, patch)
    } else {
        strategic::merge(
            &target.kind.api_version(),
            &target.kind.kind,
            &mut object,
            patch,
        )
    };
    merged.map_or_else(|_invalid| live.clone(), |_warnings| object)
}

/// Returns the paths of the patch's lists in which `replaced` lacks something that `by_key` has.
fn lossy_lists(path: &str, patch: &Value, by_key: &Value, replaced: &Value) -> Vec<String> {
    if patch.is_array() && !contains(replaced, by_key) {
        return vec![path.to_owned()];
    }
    let fields = patch.as_object().into_iter().flatten();
    let lists = fields.flat_map(|(name, value)| {
        lossy_lists(
            &format!("{path}.{name}"),
            value,
            &by_key[name],
            &replaced[name],
        )
    });
    lists.collect()
}

fn contains(whole: &Value, part: &Value) -> bool {
    match part {
        Value::Null => true,
        Value::Object(fields) => fields.iter().all(|(name, it)| contains(&whole[name], it)),
        Value::Array(entries) => entries
            .iter()
            .enumerate()
            .all(|(n, it)| contains(&whole[n], it)),
        Value::Bool(_) | Value::Number(_) | Value::String(_) => whole == part,
    }
}
