//! Values as users write them: base64 with line breaks, megabytes without a unit. No error about a
//! Secret contains its data.

use serde_json::{Value, json};
use stoa_objects::body::{BodyMediaType, RawBody};
use stoa_objects::params::Params;

use super::rig::{EngineFixture, task};
use crate::call::RequestVerb;

fn secret(name: &str, data: Value) -> Value {
    json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "data": data})
}

#[tokio::test]
async fn base64_may_have_line_breaks() {
    let fixture = EngineFixture::start().await;
    let pasted = secret("s", json!({"k": "c2VjcmV0\nIHZhbHVl\r\n"}));
    let made = fixture.create("secrets", pasted.clone()).await.unwrap();
    assert_eq!(made["data"], json!({"k": "c2VjcmV0IHZhbHVl"}));
    let again = fixture.update("secrets", pasted).await.unwrap();
    assert_eq!(again, made, "it is the same value");
}

#[tokio::test]
async fn errors_never_contain_secret_values() {
    const VALUE: &str = "xq7Jw9vK2";
    let fixture = EngineFixture::start().await;
    fixture
        .create("secrets", secret("old", json!({"k": "eHE3Snc5dksy"})))
        .await
        .unwrap();
    let applied = |text: String| {
        fixture.object("secrets", |call| {
            call.verb = RequestVerb::Patch;
            call.name = Some("old".into());
            call.params = Params::parse("fieldManager=me").unwrap();
            call.body = RawBody {
                bytes: text.into(),
                media: BodyMediaType::Apply,
            };
        })
    };
    let typed = |k: &str| {
        format!("apiVersion: v1\nkind: Secret\nmetadata: {{name: old}}\nstringData:\n  k: {k}\n")
    };
    let test = json!([{"op": "test", "path": "/data/k", "value": VALUE}]);
    let odd = json!([{"op": VALUE, "path": "/data/k", "value": VALUE}]);
    let refusals = [
        fixture
            .create("secrets", secret("a", json!({"k": format!("{VALUE}!")})))
            .await,
        fixture
            .create("secrets", secret("a", json!({"k": [VALUE]})))
            .await,
        fixture.create("secrets", secret("a", json!(VALUE))).await,
        fixture
            .merge("secrets", "old", "", json!({"stringData": {"k": [VALUE]}}))
            .await,
        fixture.patch("secrets", "old", "json-patch", &test).await,
        fixture.patch("secrets", "old", "json-patch", &odd).await,
        applied(typed(&format!("[{VALUE}]"))).await,
        applied(typed(&format!("*{VALUE}"))).await,
        applied(typed(&format!("\"{VALUE}"))).await,
        applied(typed("").replace("\n  k: ", &format!(" {VALUE}"))).await,
    ];
    for (number, refusal) in refusals.into_iter().enumerate() {
        let status = refusal.unwrap_err().to_status().to_string();
        assert!(!status.contains("xq7J"), "{number}: {status}");
    }
}

#[tokio::test]
async fn megabytes_without_a_unit_are_flagged() {
    let fixture = EngineFixture::start().await;
    let mut small = task("x");
    small["spec"]["resources"]["mem"] = json!(128);
    let (made, warnings) = fixture.create_warned("tasks", small).await;
    assert_eq!(
        warnings,
        ["spec.resources.mem: 128 is 128 bytes; if megabytes are meant, write 128Mi"]
    );
    assert_eq!(made["spec"]["resources"]["mem"], 128, "it is kept as typed");
    let mut wrong = task("y");
    wrong["spec"]["resources"]["mem"] = json!("512m");
    let refusal = fixture.create("tasks", wrong).await.unwrap_err();
    assert!(refusal.message().contains("write \"512Mi\""), "{refusal}");
}

#[tokio::test]
async fn fractions_of_a_byte_get_the_warning_of_kubernetes() {
    let fixture = EngineFixture::start().await;
    let pod = |resources: Value, size: &str| {
        json!({
            "containers": [{"name": "c", "image": "i", "resources": resources}],
            "volumes": [{"name": "v", "emptyDir": {"sizeLimit": size}}],
        })
    };
    let fraction = |path: &str, text: &str| {
        format!("{path}: fractional byte value \"{text}\" is invalid, must be an integer")
    };
    let small = |path: &str, bytes: &str| {
        let advice = "the suffix for megabytes is Mi, and m means thousandths";
        format!("{path}: this is {bytes} bytes; {advice}")
    };
    let labels = json!({"a": "b"});
    let deployment = |spec: Value| {
        let template = json!({"metadata": {"labels": labels}, "spec": spec});
        json!({"selector": {"matchLabels": labels}, "template": template})
    };
    let limit = "spec.template.spec.containers[0].resources.limits[memory]";
    let storage = json!({"requests": {"storage": "1288490188800m"}});
    let cases = [
        (
            ("apps/v1", "Deployment", "deployments"),
            deployment(pod(
                json!({"limits": {"cpu": "1m", "memory": "512m"}}),
                "1Gi",
            )),
            vec![fraction(limit, "512m"), small(limit, "0.512")],
        ),
        (
            ("apps/v1", "Deployment", "deployments"),
            deployment(pod(json!({"limits": {"memory": "64Mi"}}), "0")),
            vec![],
        ),
        (
            ("v1", "Pod", "pods"),
            pod(json!({}), "2000m"),
            vec![small("spec.volumes[0].emptyDir.sizeLimit", "2")],
        ),
        (
            ("v1", "PersistentVolumeClaim", "persistentvolumeclaims"),
            json!({"accessModes": ["ReadWriteOnce"], "resources": storage}),
            vec![fraction(
                "spec.resources.requests[storage]",
                "1288490188800m",
            )],
        ),
    ];
    for (n, ((version, kind, plural), spec, expected)) in cases.into_iter().enumerate() {
        let metadata = json!({"name": format!("x{n}")});
        let object =
            json!({"apiVersion": version, "kind": kind, "metadata": metadata, "spec": spec});
        assert_eq!(fixture.create_warned(plural, object).await.1, expected);
    }
}

#[test]
fn a_timeout_is_a_duration() {
    for (query, is_valid) in [
        ("timeout=1m30s", true),
        ("timeout=", true),
        ("timeout=soon", false),
    ] {
        assert_eq!(
            stoa_objects::params::Params::parse(query).is_ok(),
            is_valid,
            "{query}"
        );
    }
}
