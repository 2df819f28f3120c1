//! Policies in CEL, with bindings, parameters and variables.

use serde_json::{Value, json};
use stoa_objects::user::User;

use super::rig::{EngineFixture, config_map, json_body, task};
use super::webhooks::{TestWebhookServer, two_versions};
use crate::call::Annotations;

fn policy(spec: Value) -> Value {
    let mut whole = json!({
        "matchConstraints": {"resourceRules": [{
            "operations": ["CREATE", "UPDATE"], "apiGroups": ["stoa.dev"], "apiVersions": ["v1"],
            "resources": ["tasks"],
        }]},
    });
    for (field, value) in spec.as_object().unwrap() {
        whole[field] = value.clone();
    }
    json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingAdmissionPolicy",
           "metadata": {"name": "p"}, "spec": whole})
}

fn binding(spec: Value) -> Value {
    let mut whole = json!({"policyName": "p", "validationActions": ["Deny"]});
    for (field, value) in spec.as_object().unwrap() {
        whole[field] = value.clone();
    }
    json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingAdmissionPolicyBinding",
           "metadata": {"name": "b"}, "spec": whole})
}

async fn set(fixture: &EngineFixture, own: Value, bound: Value) {
    fixture
        .create("validatingadmissionpolicies", policy(own))
        .await
        .unwrap();
    fixture
        .create("validatingadmissionpolicybindings", binding(bound))
        .await
        .unwrap();
}

/// Creates a task and returns the status code and message.
async fn create_task(fixture: &EngineFixture, priority: i64) -> (u16, String) {
    let mut requested = task("x");
    requested["spec"]["priority"] = json!(priority);
    match fixture.create_with("tasks", requested, "dryRun=All").await {
        Ok((_, warnings)) => (200, warnings.join("; ")),
        Err(failure) => (failure.code(), failure.message().to_owned()),
    }
}

const DENIED: &str = "tasks.stoa.dev \"x\" is forbidden: ValidatingAdmissionPolicy 'p' with binding 'b' denied request: ";

#[tokio::test]
async fn a_policy_denies_with_its_message() {
    for (validation, code, text) in [
        (
            json!({"expression": "object.spec.priority < 5", "message": "too important"}),
            422,
            "too important",
        ),
        (
            json!({"expression": "object.spec.priority < 5"}),
            422,
            "failed expression: object.spec.priority < 5",
        ),
        (
            json!({"expression": "object.spec.priority < 5", "reason": "Forbidden",
                   "messageExpression": "'at most 4, not ' + string(object.spec.priority)"}),
            403,
            "at most 4, not 9",
        ),
        (
            json!({"expression": "object.spec.nothing < 5"}),
            422,
            "expression 'object.spec.nothing < 5' resulted in error: ",
        ),
        (
            json!({"expression": "request.userInfo.username == 'ann'", "message": "ann only"}),
            422,
            "ann only",
        ),
        (
            json!({"expression": "namespaceObject.metadata.name != 'default'", "message": "elsewhere"}),
            422,
            "elsewhere",
        ),
    ] {
        let fixture = EngineFixture::start().await;
        let made = fixture
            .create(
                "validatingadmissionpolicies",
                policy(json!({"validations": [validation]})),
            )
            .await
            .unwrap();
        assert_eq!(made["spec"]["failurePolicy"], "Fail");
        assert_eq!(made["status"]["observedGeneration"], 1);
        assert_eq!(
            create_task(&fixture, 9).await.0,
            200,
            "a policy without a binding says nothing"
        );
        fixture
            .create("validatingadmissionpolicybindings", binding(json!({})))
            .await
            .unwrap();
        let found = create_task(&fixture, 9).await;
        assert_eq!(found.0, code, "{}", found.1);
        assert!(
            found.1.starts_with(&format!("{DENIED}{text}")),
            "{}",
            found.1
        );
    }
}

#[tokio::test]
async fn a_short_value_of_a_secret_is_redacted_only_in_the_policys_text() {
    let fixture = EngineFixture::start().await;
    let rule = json!({"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["secrets"]});
    let own = json!({
        "matchConstraints": {"resourceRules": [rule]},
        "validations": [{"expression": "object.metadata.name != 'x'", "message": "this pin=is, too short"}],
    });
    set(&fixture, own, json!({})).await;
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "x"}, "stringData": {"pin": "is"}});
    let failure = fixture.create("secrets", secret).await.unwrap_err();
    assert_eq!(
        failure.message(),
        "secrets \"x\" is forbidden: ValidatingAdmissionPolicy 'p' with binding 'b' denied request: \
         this pin=<hidden>, too short"
    );
}

#[tokio::test]
async fn actions_conditions_and_exemptions() {
    let fixture = EngineFixture::start().await;
    let own = json!({
        "validations": [{"expression": "object.spec.priority < 5", "message": "no"}],
        "matchConditions": [{"name": "not-me", "expression": "object.metadata.name != 'me'"}],
    });
    set(
        &fixture,
        own,
        json!({"validationActions": ["Warn", "Audit"]}),
    )
    .await;
    let warning = "Validation failed for ValidatingAdmissionPolicy 'p' with binding 'b': no";
    assert_eq!(create_task(&fixture, 9).await, (200, warning.to_owned()));
    assert_eq!(create_task(&fixture, 1).await, (200, String::new()));
    let deny = json!({"spec": {"validationActions": ["Deny"]}});
    fixture
        .merge("validatingadmissionpolicybindings", "b", "", deny)
        .await
        .unwrap();
    let mut mine = task("me");
    mine["spec"]["priority"] = json!(9);
    fixture.create("tasks", mine.clone()).await.unwrap();
    let failure = fixture
        .merge("tasks", "me", "", json!({"spec": {"priority": 8}}))
        .await;
    failure.unwrap();
    mine["metadata"]["name"] = json!("other");
    assert_eq!(
        fixture
            .create("tasks", mine.clone())
            .await
            .unwrap_err()
            .code(),
        422
    );
    // Policies apply to transactions, and leave other kinds alone.
    let op = json!({"apiVersion": "stoa.dev/v1", "resource": "tasks", "namespace": "default", "verb": "create", "body": mine});
    let failure = fixture
        .transaction(json!({"operations": [op]}))
        .await
        .unwrap_err();
    assert!(
        failure.message().contains("denied request: no"),
        "{failure}"
    );
    fixture
        .create("configmaps", config_map("c", "1"))
        .await
        .unwrap();
    let mut fixture = fixture;
    fixture.user = User::controllers();
    // Operations are exempt, not users.
    assert_eq!(fixture.create("tasks", mine).await.unwrap_err().code(), 403);
}

#[tokio::test]
async fn parameters_and_variables() {
    let fixture = EngineFixture::start().await;
    let own = json!({
        "paramKind": {"apiVersion": "v1", "kind": "ConfigMap"},
        "variables": [
            {"name": "most", "expression": "int(params.data.v)"},
            {"name": "over", "expression": "object.spec.priority > variables.most"},
        ],
        "validations": [{"expression": "!variables.over", "messageExpression": "'most is ' + string(variables.most)"}],
    });
    let named = json!({"paramRef": {"name": "limit", "parameterNotFoundAction": "Deny"}});
    set(&fixture, own, named).await;
    let missing = format!(
        "{DENIED}failed to configure binding: no params found for policy binding with `Deny` parameterNotFoundAction"
    );
    assert_eq!(create_task(&fixture, 1).await, (422, missing));
    let allow = json!({"spec": {"paramRef": {"parameterNotFoundAction": "Allow"}}});
    fixture
        .merge("validatingadmissionpolicybindings", "b", "", allow)
        .await
        .unwrap();
    assert_eq!(create_task(&fixture, 9).await.0, 200);
    fixture
        .create("configmaps", config_map("limit", "4"))
        .await
        .unwrap();
    assert_eq!(create_task(&fixture, 4).await.0, 200);
    assert_eq!(
        create_task(&fixture, 5).await,
        (422, format!("{DENIED}most is 4"))
    );
    fixture
        .merge("configmaps", "limit", "", json!({"data": {"v": "x"}}))
        .await
        .unwrap();
    let broken = "expression '!variables.over' resulted in error: composited variable \"over\" fails to evaluate: \
                  composited variable \"most\" fails to evaluate: type conversion error from 'string' to 'int'";
    assert_eq!(
        create_task(&fixture, 5).await,
        (422, format!("{DENIED}{broken}"))
    );
    let labelled = json!({"metadata": {"labels": {"kind": "limit"}}, "data": {"v": "7"}});
    fixture
        .merge("configmaps", "limit", "", labelled)
        .await
        .unwrap();
    let selected = json!({"spec": {"paramRef": {"name": null, "selector": {"matchLabels": {"kind": "limit"}}}}});
    fixture
        .merge("validatingadmissionpolicybindings", "b", "", selected)
        .await
        .unwrap();
    assert_eq!(create_task(&fixture, 7).await.0, 200);
    assert_eq!(
        create_task(&fixture, 8).await,
        (422, format!("{DENIED}most is 7"))
    );
}

#[tokio::test]
async fn errors_in_a_fail_open_policy_do_not_deny() {
    let fixture = EngineFixture::start().await;
    let own = json!({"failurePolicy": "Ignore", "validations": [{"expression": "object.spec.nothing < 5"}]});
    set(&fixture, own, json!({})).await;
    assert_eq!(create_task(&fixture, 1).await, (200, String::new()));
}

#[tokio::test]
async fn a_policy_can_always_be_undone() {
    let fixture = EngineFixture::start().await;
    let everything = json!({"resourceRules": [{"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*"]}]});
    set(
        &fixture,
        json!({"matchConstraints": everything, "validations": [{"expression": "false"}]}),
        json!({}),
    )
    .await;
    fixture
        .create("configmaps", config_map("c", "1"))
        .await
        .unwrap_err();
    fixture
        .delete("validatingadmissionpolicybindings", "b", json!({}))
        .await
        .unwrap();
    fixture
        .create("configmaps", config_map("c", "1"))
        .await
        .unwrap();
}

#[tokio::test]
async fn invalid_policies_are_rejected() {
    let fixture = EngineFixture::start().await;
    let failure = fixture
        .create("validatingadmissionpolicies", policy(json!({
            "variables": [{"name": "in", "expression": "1"}],
            "validations": [{"expression": "object.("}, {"expression": "params.x", "message": "a\nb"}],
        })))
        .await
        .unwrap_err();
    for text in [
        "spec.variables[0].name: Invalid value: \"in\": name is not a valid CEL identifier",
        "spec.validations[0].expression: Invalid value: \"object.(\": compilation failed: ",
        "spec.validations[1].expression: Invalid value: \"params.x\": compilation failed: ERROR: <input>:1:1: undeclared reference to 'params'",
        "spec.validations[1].message: Invalid value: \"a\\nb\": message must not contain line breaks",
    ] {
        assert!(failure.message().contains(text), "{text}\n{failure}");
    }
    let failure = fixture
        .create("validatingadmissionpolicybindings", binding(json!({
            "validationActions": ["Deny", "Warn"], "paramRef": {"parameterNotFoundAction": "Eat"},
        })))
        .await
        .unwrap_err();
    for text in [
        "spec.paramRef: Required value: one of name or selector must be specified",
        "spec.paramRef.parameterNotFoundAction: Unsupported value: \"Eat\": supported values: \"Deny\", \"Allow\"",
        "must not contain both Deny and Warn",
    ] {
        assert!(failure.message().contains(text), "{text}\n{failure}");
    }
}

#[tokio::test]
async fn variables_keep_their_types_and_are_composed_once() {
    let fixture = EngineFixture::start().await;
    // A chain too long for recursion, and values that JSON cannot represent.
    let mut variables =
        vec![json!({"name": "v0", "expression": "quantity(object.spec.resources.cpus)"})];
    for n in 1..3_000 {
        let expression = format!("variables.v{}", n - 1);
        variables.push(json!({"name": format!("v{n}"), "expression": expression}));
    }
    variables.push(json!({"name": "later", "expression": "timestamp('2026-01-01T00:00:00Z') + duration('1h')"}));
    variables.push(json!({"name": "unread", "expression": "1 / 0"}));
    let own = json!({
        "variables": variables,
        "validations": [
            {"expression": "variables.v2999.isLessThan(quantity('1'))"},
            {"expression": "variables.later.getHours() == 1 && has(variables.unread)"},
            {"expression": "variables.unread == 1 || true"},
        ],
    });
    set(&fixture, own, json!({})).await;
    assert_eq!(create_task(&fixture, 1).await, (200, String::new()));
}

#[tokio::test]
async fn policy_cost_is_bounded() {
    // Each authorizer check is costly: an expression may have two, and a policy as many as in
    // Kubernetes.
    let check = "authorizer.requestResource.check('get').allowed()";
    let pair = format!("{check} && {check}");
    let many = |n: usize| vec![json!({"expression": pair}); n];
    let spent = "validation failed due to running out of cost budget, no further validation rules will be run";
    let dear = format!("{check} && {pair}");
    let text = format!(
        "expression '{dear}' resulted in error: operation cancelled: actual cost limit exceeded"
    );
    for (validations, expected) in [
        (many(14), (200, String::new())),
        (many(15), (422, format!("{DENIED}{spent}"))),
        (
            vec![json!({"expression": dear})],
            (422, format!("{DENIED}{text}")),
        ),
    ] {
        let fixture = EngineFixture::start().await;
        set(&fixture, json!({"validations": validations}), json!({})).await;
        assert_eq!(create_task(&fixture, 1).await, expected);
    }
}

#[tokio::test]
async fn a_failing_match_condition_follows_the_validation_actions() {
    let fixture = EngineFixture::start().await;
    let own = json!({
        "validations": [{"expression": "false"}],
        "matchConditions": [{"name": "a", "expression": "object.spec.nothing == 1"},
                            {"name": "b", "expression": "object.spec.neither == 1"}],
    });
    set(&fixture, own, json!({"validationActions": ["Warn"]})).await;
    let (code, warning) = create_task(&fixture, 1).await;
    let failed = |field: &str| {
        format!("expression 'object.spec.{field} == 1' resulted in error: no such key: {field}")
    };
    let both = format!("[{}, {}]", failed("nothing"), failed("neither"));
    assert_eq!(code, 200);
    assert!(
        warning.ends_with(&format!("with binding 'b': {both}")),
        "{warning}"
    );
}

/// Creates a task and returns the status code and its audit annotations.
async fn audit_annotations(fixture: &EngineFixture, priority: i64) -> (u16, Vec<(String, String)>) {
    let mut requested = task("x");
    requested["spec"]["priority"] = json!(priority);
    let annotations = Annotations::default();
    let reply = fixture.call("tasks", Some("default"), |call| {
        call.body = json_body(&requested);
        call.params.dry_run = true;
        call.annotations = annotations.clone();
    });
    let code = reply.await.map_or_else(|failure| failure.code(), |_| 201);
    (code, annotations.get().into_iter().collect())
}

#[tokio::test]
async fn policies_add_audit_annotations() {
    let fixture = EngineFixture::start().await;
    let own = json!({
        "validations": [
            {"expression": "object.spec.priority < 5", "message": "too <important>"},
            {"expression": "object.spec.priority < 7", "message": "far too important"},
        ],
        "auditAnnotations": [
            {"key": "priority", "valueExpression": "' it is ' + string(object.spec.priority) + ' '"},
            {"key": "nothing", "valueExpression": "null"},
            {"key": "blank", "valueExpression": "'  '"},
        ],
    });
    set(
        &fixture,
        own,
        json!({"validationActions": ["Deny", "Audit"]}),
    )
    .await;
    let priority = |text: &str| ("p/priority".to_owned(), text.to_owned());
    assert_eq!(
        audit_annotations(&fixture, 1).await,
        (201, vec![priority("it is 1")])
    );
    let failure = |message: &str, index: usize| {
        let actions = r#"["Deny","Audit"]"#;
        format!(
            r#"{{"message":"{message}","policy":"p","binding":"b","expressionIndex":{index},"validationActions":{actions}}}"#
        )
    };
    let key = "validation.policy.admission.k8s.io/validation_failure".to_owned();
    let one = format!("[{}]", failure("too <important>", 0));
    // A denied request is annotated too, and every policy is evaluated.
    assert_eq!(
        audit_annotations(&fixture, 5).await,
        (422, vec![priority("it is 5"), (key.clone(), one)])
    );
    let both = format!(
        "[{},{}]",
        failure("too <important>", 0),
        failure("far too important", 1)
    );
    assert_eq!(
        audit_annotations(&fixture, 9).await,
        (422, vec![priority("it is 9"), (key, both)])
    );
}

#[tokio::test]
async fn a_failing_audit_annotation_denies_unless_the_policy_fails_open() {
    let text = "expression 'string(object.spec.nothing)' resulted in error: no such key: nothing";
    for (failure_policy, expected) in [
        ("Fail", (422, format!("{DENIED}{text}"))),
        ("Ignore", (200, String::new())),
    ] {
        let fixture = EngineFixture::start().await;
        let own = json!({"failurePolicy": failure_policy, "auditAnnotations": [
            {"key": "k", "valueExpression": "string(object.spec.nothing)"},
        ]});
        set(&fixture, own, json!({"validationActions": ["Audit"]})).await;
        assert_eq!(create_task(&fixture, 1).await, expected);
    }
}

#[tokio::test]
async fn invalid_audit_annotations_and_param_kinds_are_rejected() {
    let fixture = EngineFixture::start().await;
    let long = format!("'{}'", "x".repeat(6_000));
    let failure = fixture
        .create(
            "validatingadmissionpolicies",
            policy(json!({
                "paramKind": {"apiVersion": "A_b/V1", "kind": "1x"},
                "auditAnnotations": [
                    {"key": "a b", "valueExpression": "'x'"}, {"key": "ok", "valueExpression": " "},
                    {"key": "ok", "valueExpression": "1"}, {"key": "long", "valueExpression": long},
                ],
            })),
        )
        .await
        .unwrap_err();
    for text in [
        "spec.paramKind.apiVersion: Invalid value: \"A_b\": a lowercase RFC 1123 subdomain must consist of",
        "spec.paramKind.apiVersion: Invalid value: \"V1\": a DNS-1035 label must consist of",
        "spec.paramKind.kind: Invalid value: \"1x\": may have mixed case, but should otherwise match: a DNS-1035 label",
        "spec.auditAnnotations[0].key: Invalid value: \"p/a b\": name part must consist of",
        "spec.auditAnnotations[1].valueExpression: Required value: valueExpression is not specified",
        "spec.auditAnnotations[2].key: Duplicate value: \"ok\"",
        "spec.auditAnnotations[2].valueExpression: Invalid value: \"1\": must evaluate to one of [string null_type] but got int",
        "spec.auditAnnotations[3].valueExpression: Required value: must not exceed 5120 bytes in length",
    ] {
        assert!(failure.message().contains(text), "{text}\n{failure}");
    }
}

#[tokio::test]
async fn parameters_get_new_defaults_and_are_converted() {
    const DEFINITIONS: &str = "customresourcedefinitions";
    let fixture = EngineFixture::start().await;
    let hooks = TestWebhookServer::start().await;
    let mut definition = two_versions(&hooks);
    fixture
        .create(DEFINITIONS, definition.clone())
        .await
        .unwrap();
    let v1 = fixture
        .engine
        .registry()
        .lookup("example.com", "v1", "gates");
    let gate = json!({"apiVersion": "example.com/v1", "kind": "Gate", "metadata": {"name": "g"}});
    let created = fixture.object("gates", |call| {
        call.resource = v1.unwrap();
        call.body = json_body(&gate);
    });
    created.await.unwrap();

    definition["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"] =
        json!({"most": {"type": "integer", "default": 5}});
    let patch = json!({"spec": definition["spec"]});
    fixture
        .merge(DEFINITIONS, "gates.example.com", "", patch)
        .await
        .unwrap();
    let own = json!({
        "paramKind": {"apiVersion": "example.com/v2", "kind": "Gate"}, "failurePolicy": "Ignore",
        "validations": [{"expression": "object.spec.priority <= params.most", "message": "too important"}],
    });
    let bound = json!({"paramRef": {"name": "g", "parameterNotFoundAction": "Deny"}});
    set(&fixture, own, bound).await;

    let denied = (422, format!("{DENIED}too important"));
    assert_eq!(create_task(&fixture, 9).await, denied);
    assert_eq!(hooks.received()[0]["desiredAPIVersion"], "example.com/v2");
    assert_eq!(create_task(&fixture, 5).await.0, 200);
}
