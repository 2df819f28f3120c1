//! Tests the hard-wired rules, and that roles extend them except for Stoa's own components.

use super::*;
use serde_json::json;

fn authorize(user: &User, attributes: &RequestAttributes) -> Result<(), StatusError> {
    Authorizer::default().authorize(user, attributes)
}

fn attributes(verb: &str, resource: &str, name: &str, field_selector: &str) -> RequestAttributes {
    let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
    let core = matches!(resource, "events" | "secrets" | "configmaps");
    RequestAttributes {
        verb: verb.into(),
        group: if core { "" } else { GROUP }.into(),
        version: "v1".into(),
        resource: resource.into(),
        subresource: subresource.into(),
        name: name.into(),
        field_selector: field_selector.into(),
        ..RequestAttributes::default()
    }
}

#[test]
fn agents() {
    let a1 = User::new("stoa:agent:a1", AGENTS);
    for (verb, resource, name, fields, allowed) in [
        ("get", "agents", "a1", "", true),
        ("get", "agents", "a2", "", false),
        ("patch", "agents/status", "a1", "", true),
        ("patch", "agents/status", "a2", "", false),
        ("create", "agents", "", "", true),
        ("create", "agents", "a2", "", false),
        ("delete", "agents", "a1", "", false),
        ("watch", "agents", "", "metadata.name=a1", true),
        ("watch", "agents", "", "", false),
        ("create", "agents/heartbeat", "a1", "", true),
        ("create", "agents/heartbeat", "a2", "", false),
        ("create", "agents/inventory", "a1", "", true),
        ("create", "agents/inventory", "a2", "", false),
        ("create", "agents/keptruns", "a1", "", true),
        ("create", "agents/keptruns", "a2", "", false),
        ("create", "agents/config", "a1", "", true),
        ("get", "agents/config", "a1", "", false),
        ("create", "agents/config", "a2", "", false),
        ("create", "agents/mesosaccess", "a1", "", true),
        ("create", "agents/mesosaccess", "a2", "", false),
        ("watch", "podblocks", "", "", true),
        ("create", "podblocks", "", "", false),
        ("patch", "podnetworks", "default", "", false),
        ("update", "peersets", "x", "", false),
        ("get", "runhistories", "x", "", false),
        ("get", "agents/line", "a1", "", true),
        ("get", "agents/line", "a2", "", false),
        ("list", "tasks", "", "spec.agent=a1", true),
        (
            "watch",
            "tasks",
            "",
            "status.state!=Lost,spec.agent==a1",
            true,
        ),
        ("list", "tasks", "", "spec.agent=a2", false),
        ("list", "tasks", "", "spec.agent!=a1", false),
        ("list", "tasks", "", "spec.agent=a11", false),
        (
            "list",
            "tasks",
            "",
            "metadata.name!=x\\,spec.agent=a1",
            false,
        ),
        ("list", "tasks", "", "", false),
        ("get", "tasks", "t", "", true),
        ("create", "tasks", "", "", false),
        ("patch", "tasks", "t", "", false),
        ("patch", "tasks/status", "t", "", true),
        ("delete", "tasks", "t", "", false),
        ("watch", "volumes", "", "spec.agent=a1", true),
        ("watch", "volumes", "", "spec.agent=a2", false),
        ("list", "volumes", "", "", false),
        ("patch", "volumes/status", "v", "", true),
        ("create", "volumes", "", "", false),
        ("update", "volumes", "v", "", false),
        ("delete", "volumes", "v", "", false),
        ("create", "events", "", "", true),
        ("get", "secrets", "s", "", false),
        ("create", "transactions", "", "", true),
        ("list", "members", "", "", false),
        ("create", "join", "", "", true),
        ("create", "offers/accept", "o", "", false),
    ] {
        let is_allowed = authorize(&a1, &attributes(verb, resource, name, fields)).is_ok();
        assert_eq!(is_allowed, allowed, "{verb} {resource} {name} {fields}");
    }
}

#[test]
fn others() {
    let everything = attributes("delete", "members", "s1", "");
    for (user, allowed) in [
        (User::new("admin", MASTERS), true),
        (User::new("stoa:server:s1", SERVERS), true),
        (User::controllers(), true),
        (User::new("stoa:agent:a1", AGENTS), false),
        (User::new("stoa:joiner:server", JOINERS), false),
        (User::new("system:masters", "people"), false),
    ] {
        assert_eq!(
            authorize(&user, &everything).is_ok(),
            allowed,
            "{}",
            user.name
        );
    }
    let joiner = User::new("stoa:joiner:agent", JOINERS);
    assert!(authorize(&joiner, &attributes("create", "join", "", "")).is_ok());
    assert!(authorize(&joiner, &attributes("list", "tasks", "", "")).is_err());
    let mallory = User::new("mallory", "people");
    let mut list = attributes("list", "tasks", "", "");
    list.namespace = "ns".into();
    assert_eq!(
        authorize(&mallory, &list).unwrap_err().message(),
        "tasks.stoa.dev is forbidden: User \"mallory\" cannot list resource \"tasks\" in API group \
         \"stoa.dev\" in the namespace \"ns\""
    );
}

#[test]
fn paths() {
    let joiner = User::new("stoa:joiner:agent", JOINERS);
    let admin = User::new("admin", MASTERS);
    let agent = User::new("stoa:agent:a1", AGENTS);
    for (user, path, code) in [
        (None, "/version", 200),
        (None, "/readyz/ping", 200),
        (None, "/apis", 401),
        (None, "/", 401),
        (Some(&joiner), "/healthz", 200),
        (Some(&joiner), "/openapi/v3", 403),
        (Some(&admin), "/openapi/v3", 200),
        (None, "/metrics", 401),
        (Some(&joiner), "/metrics", 403),
        (Some(&agent), "/metrics", 403),
        (Some(&agent), "/stoa/v1/snapshot", 403),
        (Some(&agent), "/openapi/v3", 200),
        (Some(&admin), "/metrics", 200),
        (Some(&admin), "/stoa/v1/snapshot", 200),
    ] {
        let authorizer = Authorizer::default();
        let response = authorizer
            .authorize_path(user, "get", path)
            .map_or_else(|f| f.code(), |()| 200);
        assert_eq!(response, code, "{path}");
    }
}

#[test]
fn an_agent_only_gets_the_leases_of_nodes() {
    let agent = User::new("stoa:agent:a1", AGENTS);
    for (verb, namespace, is_allowed) in [
        ("get", "kube-node-lease", true),
        ("update", "kube-node-lease", false),
        ("get", "kube-system", false),
    ] {
        let request = RequestAttributes {
            group: "coordination.k8s.io".to_owned(),
            namespace: namespace.to_owned(),
            ..attributes(verb, "leases", "", "")
        };
        assert_eq!(
            authorize(&agent, &request).is_ok(),
            is_allowed,
            "{verb} {namespace}"
        );
    }
}

#[test]
fn ownership() {
    let a1 = User::new("stoa:agent:a1", AGENTS);
    for (object, owned) in [
        (json!({"kind": "Task", "spec": {"agent": "a1"}}), true),
        (json!({"kind": "Task", "spec": {"agent": "a2"}}), false),
        (json!({"kind": "Task", "spec": {}}), false),
        (json!({"kind": "Agent", "metadata": {"name": "a1"}}), true),
        (json!({"kind": "Agent", "metadata": {"name": "a2"}}), false),
        (json!({"kind": "Secret"}), false),
    ] {
        assert_eq!(owns(&a1, &object), owned, "{object}");
        assert!(owns(&User::new("admin", MASTERS), &object));
    }
}

/// One role that grants everything to all authenticated users and to agents.
fn everything() -> Authorizer {
    granting(&json!([
        PolicyRule::all_resources(),
        PolicyRule::all_paths()
    ]))
}

fn granting(rules: &Value) -> Authorizer {
    let piece = |plural: &str, object: &Value| {
        let parts = stoa_objects::keys::ObjectKeyParts {
            group: crate::rbac::GROUP,
            plural,
            namespace: None,
            name: "all",
        };
        Arc::new(crate::rbac::parse::RbacObject::parse(&parts, object).unwrap())
    };
    let groups =
        [AUTHENTICATED, AGENTS, JOINERS].map(|name| json!({"kind": "Group", "name": name}));
    Authorizer::with_roles(Arc::new(RbacIndex::from_objects(&[
        piece("clusterroles", &json!({ "rules": rules })),
        piece(
            "clusterrolebindings",
            &json!({"metadata": {"name": "all"}, "roleRef": {"kind": "ClusterRole", "name": "all"}, "subjects": groups}),
        ),
    ])))
}

#[test]
fn whoever_may_accept_offers_may_choose_agents() {
    let jane = User::new("jane", "people").authenticated();
    let choice = attributes("create", "tasks/choice", "t", "");
    for (resource, is_allowed) in [
        ("offers/accept", true),
        ("tasks/choice", true),
        ("offers/decline", false),
        ("tasks", false),
    ] {
        let rules = json!([{"apiGroups": [GROUP], "resources": [resource], "verbs": ["create"]}]);
        let response = granting(&rules).authorize(&jane, &choice);
        assert_eq!(response.is_ok(), is_allowed, "{resource}");
    }
}

#[test]
fn roles_do_not_extend_stoa_components() {
    let authorizer = everything();
    let delete = attributes("delete", "members", "s1", "");
    for (user, allowed) in [
        (User::new("jane", "people").authenticated(), true),
        (User::new("jane", "people"), false),
        (User::new("stoa:agent:a1", AGENTS).authenticated(), false),
        (User::new("jane", AGENTS).authenticated(), false),
        (
            User::new("stoa:joiner:agent", JOINERS).authenticated(),
            false,
        ),
    ] {
        let response = authorizer.authorize(&user, &delete);
        assert_eq!(response.is_ok(), allowed, "{user:?}");
        let response = authorizer.authorize_path(Some(&user), "get", "/stoa/v1/snapshot");
        assert_eq!(response.is_ok(), allowed, "{user:?}");
    }
    let jane = User::new("jane", "people").authenticated();
    assert_eq!(
        authorizer.allow_reason(&jane, &delete).unwrap(),
        "RBAC: allowed by ClusterRoleBinding \"all\" of ClusterRole \"all\" to Group \"system:authenticated\""
    );
}

#[test]
fn everybody_may_discover() {
    let authorizer = Authorizer::default();
    let jane = User::new("jane", "people").authenticated();
    for (verb, path, allowed) in [
        ("get", "/api", true),
        ("get", "/apis/stoa.dev/v1", true),
        ("get", "/openapi/v3", true),
        ("post", "/apis", false),
        ("get", "/", false),
        ("get", "/apisx", false),
        ("get", "/metrics", false),
        ("get", "/etc/passwd", false),
    ] {
        let response = authorizer.authorize_path(Some(&jane), verb, path);
        assert_eq!(response.is_ok(), allowed, "{verb} {path}");
    }
}
