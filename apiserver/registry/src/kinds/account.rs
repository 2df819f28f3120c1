//! ServiceAccount: the server stores only the names of its Secrets.

use k8s_openapi::api::core::v1::{ObjectReference, ServiceAccount};

use crate::kinds::{ResourceStrategy, id_of};

pub(super) const SERVICE_ACCOUNT: ResourceStrategy = ResourceStrategy {
    prepare: |_, object| object.edit(complete),
    ..ResourceStrategy::new(id_of::<ServiceAccount>())
};

/// Drops empty lists, and everything but the name from each reference to a Secret, as Kubernetes does.
fn complete(account: &mut ServiceAccount) {
    account.secrets.take_if(|list| list.is_empty());
    account.image_pull_secrets.take_if(|list| list.is_empty());
    for secret in account.secrets.iter_mut().flatten() {
        *secret = ObjectReference {
            name: secret.name.take(),
            ..ObjectReference::default()
        };
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    #[test]
    fn references_are_names() {
        let account = json!({"secrets": [{"name": "a", "kind": "Secret", "uid": "u"}]});
        let account = crate::testing::prepared("ServiceAccount", account, None).unwrap();
        assert_eq!(account["secrets"], json!([{"name": "a"}]));
    }
}
