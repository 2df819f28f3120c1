//! The scenario command `budget NAME min=1 max=50% select=app:web`, which creates a disruption
//! budget.

use serde_json::{Value, json};

use super::fields::{CommandFields, invalid_value};
use super::problem::ScenarioProblem;

/// Builds the PodDisruptionBudget object.
pub(super) fn budget(
    namespace: &str,
    name: &str,
    from: &mut CommandFields<'_>,
) -> Result<Value, ScenarioProblem> {
    let amount = |text: &str| {
        let count: Option<i32> = text.parse().ok();
        count.map_or_else(|| json!(text), |count| json!(count))
    };
    let spec = json!({
        "minAvailable": from.text("min").map(amount),
        "maxUnavailable": from.text("max").map(amount),
        "selector": { "matchLabels": labels(from.text("select"))? },
    });
    Ok(json!({
        "apiVersion": "policy/v1", "kind": "PodDisruptionBudget",
        "metadata": { "name": name, "namespace": namespace }, "spec": spec,
    }))
}

/// Parses an optional `app:web` label.
fn labels(text: Option<&str>) -> Result<Value, ScenarioProblem> {
    let Some(text) = text else {
        return Ok(json!({}));
    };
    let pair = text.split_once(':');
    let (name, label) =
        pair.ok_or_else(|| invalid_value(text, "a label and its value, as in `app:web`"))?;
    Ok(json!({ name: label }))
}
