//! ServiceAccount: the server stores only the names of its Secrets.

use serde_json::{Value, json};

/// Drops everything but the name from each reference to a Secret, as Kubernetes does.
pub(crate) fn complete(object: &mut Value) {
    let secrets = object.get_mut("secrets").and_then(Value::as_array_mut);
    for secret in secrets.into_iter().flatten() {
        *secret = json!({"name": secret["name"]});
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_are_names() {
        let mut account = json!({"secrets": [{"name": "a", "kind": "Secret", "uid": "u"}]});
        complete(&mut account);
        assert_eq!(account, json!({"secrets": [{"name": "a"}]}));
    }
}
