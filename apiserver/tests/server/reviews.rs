//! Review resources are evaluated and listed in discovery, but never stored.

use serde_json::{Value, json};
use stoa_apiserver::pki::CertSubject;

use crate::rig::{TestApiServer, raw};

const OWN: &str = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
const LOCAL: &str = "/apis/authorization.k8s.io/v1/namespaces/default/localsubjectaccessreviews";

fn review(spec: &Value) -> String {
    json!({
        "kind": "SelfSubjectAccessReview", "apiVersion": "authorization.k8s.io/v1",
        "metadata": {"creationTimestamp": null}, "spec": spec,
        "status": {"allowed": true},
    })
    .to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn reviews_are_evaluated_and_not_stored() {
    let server = TestApiServer::start().await;
    let admin = server.admin().await;
    let secrets =
        json!({"resourceAttributes": {"verb": "get", "resource": "secrets", "name": "x"}});
    let (code, response) = raw(&admin, "POST", OWN, &[], review(&secrets)).await;
    assert_eq!((code, &response["status"]["allowed"]), (201, &json!(true)));
    assert_eq!(response["spec"], secrets);
    let local = json!({
        "spec": {"user": "x", "resourceAttributes": {"namespace": "default", "verb": "get", "resource": "secrets"}},
    });
    let (code, response) = raw(&admin, "POST", LOCAL, &[], local.to_string()).await;
    assert_eq!(
        (code, &response["status"]),
        (201, &json!({"allowed": false}))
    );
    assert_eq!(response["metadata"]["namespace"], "default");
    refusals(&admin, &review(&secrets)).await;
    let (_, list) = raw(&admin, "GET", "/apis/authorization.k8s.io/v1", &[], "").await;
    let all = list["resources"].as_array().unwrap();
    let own = all
        .iter()
        .find(|one| one["name"] == "selfsubjectaccessreviews");
    assert_eq!(own.unwrap()["verbs"], json!(["create"]));
    anonymous_and_agents_are_refused(&server, &review(&secrets)).await;
    server.stop().await;
}

async fn refusals(admin: &kube::Client, question: &str) {
    let table = ("accept", "application/json;as=Table;v=v1;g=meta.k8s.io");
    let bundle = json!({
        "apiVersion": "stoa.dev/v1", "kind": "Transaction",
        "operations": [{
            "apiVersion": "authorization.k8s.io/v1", "resource": "selfsubjectaccessreviews",
            "name": "x", "verb": "create", "body": {"spec": {}},
        }],
    });
    let transactions = "/apis/stoa.dev/v1/transactions";
    for (method, path, headers, body, code) in [
        ("POST", OWN, &[table][..], question, 406),
        ("POST", OWN, &[], "{\"spec\":{}}", 422),
        (
            "POST",
            OWN,
            &[],
            "{\"spec\":{\"resourceAttributes\":7}}",
            422,
        ),
        ("POST", OWN, &[], "{\"spec\"", 400),
        ("POST", OWN, &[], "", 400),
        ("GET", OWN, &[], "", 405),
        ("DELETE", OWN, &[], "", 405),
        ("GET", &format!("{OWN}/x"), &[], "", 405),
        ("POST", transactions, &[], &bundle.to_string(), 405),
    ] {
        let (found, response) = raw(admin, method, path, headers, body).await;
        assert_eq!(found, code, "{method} {path} {body} {response}");
    }
}

async fn anonymous_and_agents_are_refused(server: &TestApiServer, question: &str) {
    let anonymous = server.anonymous().await;
    let agent = server.as_subject(&CertSubject::Agent("a1".into())).await;
    for (client, code, reason) in [(anonymous, 401, "Unauthorized"), (agent, 403, "Forbidden")] {
        let (found, response) = raw(&client, "POST", OWN, &[], question).await;
        assert_eq!(found, code, "{response}");
        assert_eq!(response["reason"], reason);
    }
}
