//! Tests server-side apply through kube-rs: several field managers, conflicts, and removal of
//! unowned fields.

use k8s_openapi::api::core::v1::Namespace;
use kube::api::{DeleteParams, Patch, PatchParams};
use kube::{Api, Client, ResourceExt};
use serde_json::{Value, json};
use stoa_harness::TestResult;

use super::Ship;

const NAME: &str = "victory";

/// Two managers apply through different replicas, until one releases a field and one forces a
/// conflict.
pub(super) async fn check_field_managers(client: &Client, other: &Client) -> TestResult<()> {
    let one: Api<Ship> = Api::default_namespaced(client.clone());
    let two: Api<Ship> = Api::default_namespaced(other.clone());
    let made = apply(&one, "one", &json!({"size": 1})).await?;
    assert_eq!((made.spec.size, managers(&made)), (1, vec!["one"]));
    let same = apply(&one, "one", &json!({"size": 1})).await?;
    assert_eq!(same.resource_version(), made.resource_version());

    // A replica that lags does not serve the new kind yet. This read waits for it.
    Api::<Namespace>::all(other.clone()).get("default").await?;
    let refused = apply(&two, "two", &json!({"size": 2})).await.unwrap_err();
    let kube::Error::Api(status) = &refused else {
        panic!("not an API error: {refused}");
    };
    assert_eq!((status.code, status.reason.as_str()), (409, "Conflict"));
    let text = "Apply failed with 1 conflict: conflict with \"one\": .spec.size";
    assert_eq!(status.message, text);
    let causes = &status.details.as_ref().unwrap().causes;
    assert_eq!(causes[0].reason, "FieldManagerConflict");
    assert_eq!(causes[0].field, ".spec.size");

    let shared = apply(&two, "two", &json!({"size": 1})).await?;
    assert_eq!(managers(&shared), ["one", "two"]);
    let force = PatchParams::apply("two").force();
    let taken = two
        .patch(NAME, &force, &Patch::Apply(ship(&json!({"size": 2}))))
        .await?;
    assert_eq!((taken.spec.size, managers(&taken)), (2, vec!["two"]));

    // The status subresource has separate managers, which do not affect those of the spec.
    let status =
        json!({"apiVersion": "kuberust.example.com/v1", "kind": "Ship", "status": {"aboard": 2}});
    let params = PatchParams::apply("bosun");
    let seen = one
        .patch_status(NAME, &params, &Patch::Apply(status))
        .await?;
    assert_eq!(managers(&seen), ["bosun", "two"]);
    assert_eq!((seen.spec.size, seen.status.unwrap().aboard), (2, 2));
    one.delete(NAME, &DeleteParams::default()).await?;
    Ok(())
}

async fn apply(api: &Api<Ship>, owner: &str, spec: &Value) -> kube::Result<Ship> {
    let params = PatchParams::apply(owner);
    api.patch(NAME, &params, &Patch::Apply(ship(spec))).await
}

fn ship(spec: &Value) -> Value {
    json!({"apiVersion": "kuberust.example.com/v1", "kind": "Ship", "metadata": {"name": NAME}, "spec": spec})
}

/// Returns the object's field managers, in order.
fn managers(ship: &Ship) -> Vec<&str> {
    let entries = ship.managed_fields().iter();
    let mut names: Vec<_> = entries.filter_map(|e| e.manager.as_deref()).collect();
    names.sort_unstable();
    names
}
