//! RBAC escalation prevention: a user cannot grant permissions that they do not hold, with any
//! verb.

use serde_json::{Value, json};
use stoa_objects::status::StatusError;
use stoa_objects::user::{MASTERS, User};
use stoa_registry::authorize::policy;

use super::rig::{EngineFixture, task};
use crate::engine::ApiEngine;

fn reading(resource: &str, verbs: &[&str]) -> Value {
    json!({"apiGroups": ["stoa.dev"], "resources": [resource], "verbs": verbs})
}

fn role(name: &str, rules: &[Value]) -> Value {
    json!({"metadata": {"name": name}, "rules": rules})
}

fn binding(name: &str, kind: &str, role: &str, user: &str) -> Value {
    json!({
        "metadata": {"name": name}, "roleRef": {"kind": kind, "name": role},
        "subjects": [{"kind": "User", "name": user}],
    })
}

fn code(response: &Result<Value, StatusError>) -> u16 {
    response.as_ref().map_or_else(StatusError::code, |_| 200)
}

/// Jane administers roles in `default` and reads tasks there; nothing else.
async fn fixture() -> EngineFixture {
    let mut fixture = EngineFixture::start().await;
    let roles = json!({
        "apiGroups": ["rbac.authorization.k8s.io"], "resources": ["roles", "rolebindings"], "verbs": ["*"],
        "resourceNames": [],
    });
    let mut verbs = roles.clone();
    verbs["verbs"] = json!(["create", "delete", "get", "patch", "update"]);
    let own = role("own", &[verbs, reading("tasks", &["get", "list"])]);
    fixture.create("roles", own).await.unwrap();
    fixture
        .create("roles", role("plain", &[reading("tasks", &["get"])]))
        .await
        .unwrap();
    fixture
        .create("roles", role("strong", &[reading("tasks", &["delete"])]))
        .await
        .unwrap();
    fixture
        .create("rolebindings", binding("jane", "Role", "own", "jane"))
        .await
        .unwrap();
    fixture.engine = ApiEngine::new(fixture.engine.store().clone(), policy());
    fixture.user = User::new("jane", "people");
    fixture
}

#[tokio::test]
async fn roles_are_written_within_ones_own_permissions() {
    let rig = fixture().await;
    let read = reading("tasks", &["get", "list"]);
    let write = reading("tasks", &["get", "delete"]);
    rig.create("roles", role("a", std::slice::from_ref(&read)))
        .await
        .unwrap();
    let failure = rig
        .create("roles", role("b", std::slice::from_ref(&write)))
        .await
        .unwrap_err();
    assert_eq!(
        (failure.code(), failure.message()),
        (
            403,
            "roles.rbac.authorization.k8s.io \"b\" is forbidden: user \"jane\" (groups=[\"people\"]) is \
             attempting to grant RBAC permissions not currently held:\n\
             {APIGroups:[\"stoa.dev\"], Resources:[\"tasks\"], Verbs:[\"delete\"]}"
        )
    );
    let stronger = json!({ "rules": [write] });
    let step = json!([{"op": "add", "path": "/rules/0/verbs/-", "value": "delete"}]);
    for response in [
        rig.update("roles", role("a", std::slice::from_ref(&write)))
            .await,
        // A PUT of a missing role creates it.
        rig.update("roles", role("new", std::slice::from_ref(&write)))
            .await,
        rig.merge("roles", "a", "", stronger.clone()).await,
        rig.patch("roles", "a", "strategic", &stronger).await,
        rig.patch("roles", "a", "json-patch", &step).await,
        // A role that already exceeds the user's permissions cannot be updated, except for its
        // label values.
        rig.merge(
            "roles",
            "strong",
            "",
            json!({"metadata": {"labels": {"a": "b"}}}),
        )
        .await,
        in_a_transaction(
            &rig,
            "create",
            "roles",
            &role("c", std::slice::from_ref(&write)),
        )
        .await,
        in_a_transaction(
            &rig,
            "apply",
            "roles",
            &role("a", std::slice::from_ref(&write)),
        )
        .await,
        in_a_transaction(
            &rig,
            "patch",
            "roles",
            &role("a", std::slice::from_ref(&write)),
        )
        .await,
        in_a_transaction(&rig, "update", "roles", &role("a", &[write])).await,
    ] {
        assert_eq!(code(&response), 403, "{response:?}");
    }
    let weaker = json!([{"op": "remove", "path": "/rules/0/verbs/1"}]);
    rig.patch("roles", "a", "json-patch", &weaker)
        .await
        .unwrap();
    let note = json!({"metadata": {"annotations": {"a": "b"}}});
    rig.merge("roles", "strong", "", note).await.unwrap();
    rig.delete("roles", "strong", json!({})).await.unwrap();
}

async fn in_a_transaction(
    fixture: &EngineFixture,
    verb: &str,
    resource: &str,
    object: &Value,
) -> Result<Value, StatusError> {
    fixture
        .transaction(json!({"operations": [operation(verb, resource, object)]}))
        .await
}

fn operation(verb: &str, resource: &str, object: &Value) -> Value {
    json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "resource": resource, "namespace": "default",
        "name": object["metadata"]["name"], "verb": verb, "body": object,
    })
}

#[tokio::test]
async fn bindings_grant_only_their_creators_permissions() {
    let rig = fixture().await;
    rig.create("rolebindings", binding("a", "Role", "plain", "joe"))
        .await
        .unwrap();
    for (object, expected) in [
        (binding("b", "Role", "strong", "joe"), 403),
        (binding("b", "ClusterRole", "edit", "jane"), 403),
        (binding("b", "ClusterRole", "cluster-admin", "jane"), 403),
        (binding("b", "Role", "nowhere", "jane"), 404),
        (binding("b", "Robot", "plain", "jane"), 422),
    ] {
        let response = rig.create("rolebindings", object.clone()).await;
        assert_eq!(code(&response), expected, "{response:?}");
        let response = in_a_transaction(&rig, "apply", "rolebindings", &object).await;
        assert_eq!(code(&response), expected, "{response:?}");
    }
    let other = binding("a", "Role", "strong", "joe");
    let failure = rig.update("rolebindings", other).await.unwrap_err();
    let text = failure.message();
    assert!(
        text.ends_with("roleRef: Invalid value: {\"apiGroup\":\"rbac.authorization.k8s.io\",\"kind\":\"Role\",\"name\":\"strong\"}: cannot change roleRef"),
        "{text}"
    );
    assert!(
        rig.create(
            "clusterrolebindings",
            binding("c", "ClusterRole", "view", "jane")
        )
        .await
        .is_err()
    );
}

/// A transaction creates a role and binds it: the binding is checked against the role as planned,
/// not as stored.
#[tokio::test]
async fn a_transaction_sees_its_own_roles() {
    let rig = fixture().await;
    let weak = role("w", &[reading("tasks", &["get"])]);
    let bind = binding("w", "Role", "w", "joe");
    let both = |verb: &str| {
        json!({"operations": [
            operation("apply", "roles", &weak), operation(verb, "rolebindings", &bind),
        ]})
    };
    rig.transaction(both("create")).await.unwrap();
    let strong = role("w", &[reading("tasks", &["get", "patch"])]);
    let refused = json!({"operations": [
        operation("update", "roles", &strong), operation("apply", "rolebindings", &bind),
    ]});
    let failure = rig.transaction(refused).await.unwrap_err();
    assert_eq!(failure.code(), 403, "{failure}");
    assert!(
        failure.message().starts_with("operations[0]: "),
        "{failure}"
    );
}

#[tokio::test]
async fn bind_and_escalate_are_separate_permissions() {
    let mut rig = fixture().await;
    let jane = std::mem::replace(&mut rig.user, User::new("admin", MASTERS));
    let special = json!({
        "metadata": {"name": "special"},
        "rules": [
            {"apiGroups": ["rbac.authorization.k8s.io"], "resources": ["clusterroles"],
             "resourceNames": ["edit"], "verbs": ["bind"]},
            {"apiGroups": ["rbac.authorization.k8s.io"], "resources": ["roles"],
             "resourceNames": ["own"], "verbs": ["escalate"]},
        ],
    });
    rig.create("roles", special).await.unwrap();
    rig.create(
        "rolebindings",
        binding("special", "Role", "special", "jane"),
    )
    .await
    .unwrap();
    rig.user = jane;
    for (object, expected) in [
        (binding("b", "ClusterRole", "edit", "joe"), 200),
        (binding("c", "ClusterRole", "admin", "joe"), 403),
    ] {
        let response = rig.create("rolebindings", object).await;
        assert_eq!(code(&response), expected, "{response:?}");
    }
    let more = json!({"rules": [reading("*", &["*"])]});
    assert_eq!(
        code(&rig.merge("roles", "plain", "", more.clone()).await),
        403
    );
    rig.merge("roles", "own", "", more).await.unwrap();
}

#[tokio::test]
async fn aggregated_roles_track_the_roles_they_select() {
    let fixture = EngineFixture::start().await;
    let shown = async |name: &str| -> String {
        let role = fixture.get("clusterroles", name).await.unwrap();
        role["rules"].to_string()
    };
    assert!(shown("edit").await.contains("\"offers/accept\""));
    assert!(shown("view").await.contains("\"tasks\"") && !shown("view").await.contains("secrets"));
    let mut more = role("more", &[reading("widgets", &["get"])]);
    more["metadata"]["labels"] = json!({"rbac.authorization.k8s.io/aggregate-to-view": "true"});
    fixture.create("clusterroles", more).await.unwrap();
    fixture.reconcile().await;
    for name in ["view", "edit", "admin"] {
        assert!(shown(name).await.contains("widgets"), "{name}");
    }
    // Aggregated rules cannot be written by hand.
    let stray = json!({"rules": [reading("strays", &["get"])]});
    fixture
        .merge("clusterroles", "view", "", stray)
        .await
        .unwrap();
    fixture.reconcile().await;
    assert!(!shown("view").await.contains("strays"));
    fixture
        .delete("clusterroles", "more", json!({}))
        .await
        .unwrap();
    fixture.reconcile().await;
    for name in ["view", "edit", "admin"] {
        assert!(!shown(name).await.contains("widgets"), "{name}");
    }
}

/// An aggregated role can come to hold any rule, so creating one requires all permissions.
#[tokio::test]
async fn aggregation_requires_all_permissions() {
    let mut fixture = EngineFixture::start().await;
    let author = json!({
        "metadata": {"name": "author"},
        "rules": [{"apiGroups": ["rbac.authorization.k8s.io"], "resources": ["clusterroles"],
                   "verbs": ["create", "update"]}],
    });
    fixture.create("clusterroles", author).await.unwrap();
    fixture
        .create(
            "clusterrolebindings",
            binding("author", "ClusterRole", "author", "jane"),
        )
        .await
        .unwrap();
    fixture.engine = ApiEngine::new(fixture.engine.store().clone(), policy());
    fixture.user = User::new("jane", "people");
    fixture
        .create("clusterroles", role("empty", &[]))
        .await
        .unwrap();
    let aggregated = json!({
        "metadata": {"name": "g"},
        "aggregationRule": {"clusterRoleSelectors": [{"matchLabels": {"a": "b"}}]},
    });
    let failure = fixture
        .create("clusterroles", aggregated)
        .await
        .unwrap_err();
    assert_eq!(
        failure.message(),
        "clusterroles.rbac.authorization.k8s.io \"g\" is forbidden: must have cluster-admin privileges to use \
         the aggregationRule"
    );
}

/// An update that would create the object needs the `create` permission.
#[tokio::test]
async fn create_on_update_needs_create() {
    let mut fixture = EngineFixture::start().await;
    let update =
        json!({"apiGroups": ["coordination.k8s.io"], "resources": ["leases"], "verbs": ["update"]});
    fixture.create("roles", role("u", &[update])).await.unwrap();
    fixture
        .create("rolebindings", binding("u", "Role", "u", "jane"))
        .await
        .unwrap();
    let lease = json!({"metadata": {"name": "l"}, "spec": {}});
    fixture.create("leases", lease.clone()).await.unwrap();
    fixture.engine = ApiEngine::new(fixture.engine.store().clone(), policy());
    fixture.user = User::new("jane", "people");
    let mut held = fixture.get("leases", "l").await.unwrap();
    held["spec"]["holderIdentity"] = json!("jane");
    fixture.update("leases", held).await.unwrap();
    let other = json!({"metadata": {"name": "other"}, "spec": {}});
    assert_eq!(code(&fixture.update("leases", other).await), 403);
}

/// Each kind of host access needs its own permission. What an administrator has allowed stays when
/// others change the rest.
#[tokio::test]
async fn a_task_gets_only_the_host_access_that_its_creator_may_use() {
    let mut fixture = EngineFixture::start().await;
    let writes = ["create", "patch", "update"];
    let rules = [
        reading("tasks", &writes),
        reading("taskgroups", &writes),
        reading("hostnetworks", &["use"]),
    ];
    fixture
        .create("roles", role("maker", &rules))
        .await
        .unwrap();
    fixture
        .create("rolebindings", binding("m", "Role", "maker", "jane"))
        .await
        .unwrap();
    let volumes = json!([{"name": "v", "hostPath": {"path": "/srv"}}]);
    let with = |name: &str, more: &Value| {
        let mut task = task(name);
        let fields = more.as_object().cloned().unwrap();
        task["spec"].as_object_mut().unwrap().extend(fields);
        task
    };
    let mounting = json!({ "volumes": volumes });
    fixture
        .create("tasks", with("theirs", &mounting))
        .await
        .unwrap();
    fixture.engine = ApiEngine::new(fixture.engine.store().clone(), policy());
    fixture.user = User::new("jane", "people");
    for (name, more, expected) in [
        ("plain", json!({}), 200),
        ("other", json!({"user": "nobody"}), 403),
        ("networked", json!({"image": "busybox"}), 200),
        ("mounting", mounting.clone(), 403),
        (
            "strong",
            json!({"securityContext": {"privileged": true}}),
            403,
        ),
    ] {
        let response = fixture.create("tasks", with(name, &more)).await;
        assert_eq!(code(&response), expected, "{name}: {response:?}");
    }
    let member = json!({"name": "m", "spec": {"command": ["true"], "volumes": volumes}});
    let group = json!({"apiVersion": "stoa.dev/v1", "kind": "TaskGroup", "metadata": {"name": "g"},
                       "spec": {"framework": "f", "tasks": [member]}});
    let failure = fixture.create("taskgroups", group).await.unwrap_err();
    let reported =
        "spec.tasks[0].spec.volumes[0].hostPath needs hostpaths, which user \"jane\" may not use";
    assert!(failure.message().contains(reported), "{failure}");
    for (name, change, expected) in [
        ("theirs", json!({"priority": 3, "killed": true}), 200),
        ("theirs", json!({"command": ["cat", "/srv/secret"]}), 403),
        ("plain", mounting, 403),
    ] {
        let response = fixture
            .merge("tasks", name, "", json!({ "spec": change }))
            .await;
        assert_eq!(code(&response), expected, "{name}: {response:?}");
    }
}
