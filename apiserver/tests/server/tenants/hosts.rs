//! A tenant's host access, as limited by permissions and by the namespace's Pod Security level.

use serde_json::{Value, json};

use super::{ADMIN, JANE, TASKS, TenantFixture, assert_refused};

fn task(name: &str, more: &Value) -> Value {
    let mut task =
        json!({"metadata": {"name": name}, "spec": {"framework": "f", "command": ["id"]}});
    json_patch::merge(&mut task["spec"], more);
    task
}

async fn dry_run(tenant: &TenantFixture, user: &str, more: &Value) -> (u16, Value) {
    let path = format!("{TASKS}?dryRun=All");
    tenant.send(user, "POST", &path, &task("t", more)).await
}

async fn label(tenant: &TenantFixture, mode: &str, level: &str) -> (u16, Value) {
    let labels = json!({format!("pod-security.kubernetes.io/{mode}"): level});
    let patch = json!({"metadata": {"labels": labels}});
    tenant
        .send(ADMIN, "PATCH", "/api/v1/namespaces/b", &patch)
        .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_runs_as_the_namespace_user_without_the_permission() {
    let tenant = TenantFixture::start().await;
    let confined = |task: &Value| task["spec"]["namespaceUser"].as_bool();
    let hers = tenant.create(JANE, TASKS, &task("hers", &json!({}))).await;
    let his = tenant.create(ADMIN, TASKS, &task("his", &json!({}))).await;
    assert_eq!([confined(&hers), confined(&his)], [Some(true), None]);
    for (user, name, spec, expected) in [
        (JANE, "hers", json!({"namespaceUser": null}), Some(true)),
        (
            ADMIN,
            "hers",
            json!({"namespaceUser": null, "command": ["ls"]}),
            Some(true),
        ),
        (ADMIN, "hers", json!({"namespaceUser": false}), Some(false)),
        (JANE, "his", json!({"priority": 3}), None),
        (
            JANE,
            "his",
            json!({"env": {"LD_PRELOAD": "/tmp/a.so"}}),
            Some(true),
        ),
    ] {
        let patch = json!({"spec": spec});
        let patched = tenant.patch(user, &format!("{TASKS}/{name}"), &patch).await;
        assert_eq!(confined(&patched), expected, "{user:?} {name} {spec}");
    }
    let contradiction = json!({"namespaceUser": true, "user": "nobody"});
    let response = dry_run(&tenant, ADMIN, &contradiction).await;
    assert_refused(&response, 422, "spec.user: Forbidden");
    let rule = json!({"apiGroups": ["stoa.dev"], "resources": ["agentusers"], "verbs": ["use"]});
    tenant.grant(JANE, "root", rule).await;
    assert_eq!(confined(&dry_run(&tenant, JANE, &json!({})).await.1), None);
    tenant.server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_undecodable_spec_does_not_escape_the_checks() {
    let tenant = TenantFixture::start().await;
    tenant.create(JANE, TASKS, &task("hers", &json!({}))).await;
    for (mut spec, field) in [
        (json!({"expectedDuration": -1}), "expectedDuration"),
        (json!({"retry": {"maxAttempts": 2.0}}), "retry.maxAttempts"),
    ] {
        spec["namespaceUser"] = false.into();
        assert_refused(&dry_run(&tenant, JANE, &spec).await, 422, field);
        let (path, patch) = (format!("{TASKS}/hers"), json!({"spec": spec}));
        assert_refused(&tenant.send(JANE, "PATCH", &path, &patch).await, 422, field);
    }
    tenant.server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn host_access_needs_a_permission() {
    let tenant = TenantFixture::start().await;
    let adds = |name: &str| json!({"capabilities": {"add": [name]}});
    for (spec, words) in [
        (
            json!({"namespaceUser": false}),
            "spec.namespaceUser needs agentusers",
        ),
        (json!({"user": "root"}), "spec.user needs agentusers"),
        (
            json!({"securityContext": adds("SETUID")}),
            "capabilities needs agentusers",
        ),
        (
            json!({"image": "app", "securityContext": adds("MKNOD")}),
            "needs capabilities",
        ),
        (
            json!({"uris": [{"value": "file:///etc/shadow"}]}),
            "spec.uris[0].value needs hostpaths",
        ),
        (
            json!({"image": "docker-archive:/a.tar"}),
            "spec.image needs hostpaths",
        ),
    ] {
        assert_refused(&dry_run(&tenant, JANE, &spec).await, 403, words);
        assert_eq!(dry_run(&tenant, ADMIN, &spec).await.0, 201, "{spec}");
    }
    tenant.server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_task_joins_only_an_executor_that_its_writer_could_start() {
    let tenant = TenantFixture::start().await;
    let executor = json!({"command": null, "mesos": {"executor": {"type": "DEFAULT"}}});
    tenant.create(JANE, TASKS, &task("hers", &executor)).await;
    tenant.create(ADMIN, TASKS, &task("his", &executor)).await;
    let member = |parent: &str| json!({"mesos": {"parent": parent}});
    assert_eq!(dry_run(&tenant, JANE, &member("hers")).await.0, 201);
    assert_eq!(dry_run(&tenant, ADMIN, &member("his")).await.0, 201);
    for parent in ["his", "absent"] {
        let response = dry_run(&tenant, JANE, &member(parent)).await;
        assert_refused(&response, 422, "spec.mesos.parent: Forbidden");
    }
    assert_eq!(label(&tenant, "enforce", "baseline").await.0, 200);
    let image = json!({"image": "app", "mesos": {"parent": "hers"}});
    let response = dry_run(&tenant, JANE, &image).await;
    assert_refused(&response, 403, "spec.mesos.parent must not");
    tenant.server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_enforced_level_applies_to_all_users() {
    let tenant = TenantFixture::start().await;
    let image = json!({"image": "app"});
    tenant.create(ADMIN, TASKS, &task("earlier", &image)).await;
    assert_refused(
        &label(&tenant, "enforce", "strict").await,
        422,
        "must be one of",
    );
    assert_eq!(label(&tenant, "enforce", "baseline").await.0, 200);
    let (_, command) = dry_run(&tenant, ADMIN, &json!({})).await;
    assert_eq!(command["spec"]["namespaceUser"], true);
    let (_, container) = dry_run(&tenant, JANE, &image).await;
    assert_eq!(container["spec"]["network"]["mode"], "Bridge");
    tenant.create(JANE, TASKS, &task("again", &image)).await;
    let left_out = json!({"spec": {"network": null}});
    let again = tenant
        .patch(JANE, &format!("{TASKS}/again"), &left_out)
        .await;
    assert_eq!(again["metadata"]["generation"], 1);
    for (spec, words) in [
        (
            json!({"namespaceUser": false}),
            "spec.namespaceUser must be true",
        ),
        (
            json!({"image": "app", "network": {"mode": "Host"}}),
            "spec.network.mode must not",
        ),
        (
            json!({"image": "app", "securityContext": {"privileged": true}}),
            "privileged must not",
        ),
        (
            json!({"image": "app", "ports": [{"containerPort": 80, "hostPort": 80}]}),
            "hostPort",
        ),
        (
            json!({"volumes": [{"name": "v", "hostPath": {"path": "/"}}]}),
            "hostPath must not",
        ),
        (
            json!({"image": "app", "initContainers": [{"name": "i", "command": ["id"]}]}),
            "spec.initContainers[0].image must be set",
        ),
    ] {
        let response = dry_run(&tenant, ADMIN, &spec).await;
        assert_refused(&response, 403, "violates PodSecurity \"baseline:latest\"");
        assert_refused(&response, 403, words);
    }
    label(&tenant, "enforce", "restricted").await;
    assert_refused(
        &dry_run(&tenant, JANE, &json!({})).await,
        403,
        "spec.image must be set",
    );
    let mut spec = json!({"image": "app", "securityContext": {
        "runAsNonRoot": true, "allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]},
    }});
    assert_eq!(dry_run(&tenant, JANE, &spec).await.0, 201);
    spec["initContainers"] =
        json!([{"name": "i", "image": "app", "securityContext": {"runAsUser": 0}}]);
    let words = "spec.initContainers[0].securityContext.runAsUser must not be root";
    assert_refused(&dry_run(&tenant, JANE, &spec).await, 403, words);
    let kill = json!({"spec": {"killed": true}});
    tenant.patch(JANE, &format!("{TASKS}/earlier"), &kill).await;
    tenant.server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_other_levels_warn_and_are_audited() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("audit.log");
    let tenant = TenantFixture::audited(dir, stoa_apiserver::audit::AuditPolicy::builtin()).await;
    label(&tenant, "warn", "baseline").await;
    label(&tenant, "audit", "restricted").await;
    let body = task("t", &json!({"image": "app"})).to_string().into_bytes();
    let request = http::Request::post(TASKS).body(body.into()).unwrap();
    let response = tenant.admin.send(request).await.unwrap();
    assert_eq!(response.status(), 201);
    let warning = response.headers()["warning"].to_str().unwrap().to_owned();
    assert!(
        warning.contains("would violate PodSecurity") && warning.contains("baseline"),
        "{warning}"
    );
    drop(response);
    let _dir = tenant.server.stop().await;
    let log = std::fs::read_to_string(path).unwrap();
    let annotation =
        r#""pod-security.kubernetes.io/audit-violations":"would violate PodSecurity \"restricted"#;
    assert!(log.contains(annotation), "{log}");
}
