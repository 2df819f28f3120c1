//! Stateless validation of scheduler calls, in the same order as Mesos.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

/// The Mesos call types. The flag is true if the call must contain a field named after its type, in
/// lower case.
const CALLS: [(&str, bool); 17] = [
    ("SUBSCRIBE", true),
    ("TEARDOWN", false),
    ("ACCEPT", true),
    ("DECLINE", true),
    ("ACCEPT_INVERSE_OFFERS", true),
    ("DECLINE_INVERSE_OFFERS", true),
    ("REVIVE", false),
    ("SUPPRESS", false),
    ("KILL", true),
    ("SHUTDOWN", true),
    ("ACKNOWLEDGE", true),
    ("ACKNOWLEDGE_OPERATION_STATUS", true),
    ("RECONCILE", true),
    ("RECONCILE_OPERATIONS", true),
    ("MESSAGE", true),
    ("REQUEST", true),
    ("UPDATE_FRAMEWORK", true),
];

/// Returns the type of a call.
#[must_use]
pub(crate) fn kind(call: &Value) -> &str {
    call["type"].as_str().unwrap_or_default()
}

/// Returns the type-specific body of a call.
#[must_use]
pub(crate) fn body(call: &Value) -> &Value {
    &call[kind(call).to_ascii_lowercase()]
}

/// Returns the framework id of a call.
#[must_use]
pub(crate) fn framework_id(call: &Value) -> Option<&str> {
    id_value(&call["framework_id"])
}

/// Returns the string value of a Mesos id.
#[must_use]
pub(crate) fn id_value(id: &Value) -> Option<&str> {
    id["value"].as_str()
}

/// Returns the id of a subscribing framework, or `None` if it needs a new one. Mesos treats an
/// empty id as unset.
#[must_use]
pub(crate) fn non_empty_id(id: &Value) -> Option<&str> {
    id_value(id).filter(|id| !id.is_empty())
}

/// Returns true if two field values differ. As in Mesos, an unset field counts as equal to `false`
/// or an empty string, because some clients always send all fields.
#[must_use]
pub(crate) fn differs(one: &Value, other: &Value) -> bool {
    let is_unset = |value: &Value| value.is_null() || value == false || value == "";
    one != other && !(is_unset(one) && is_unset(other))
}

/// Returns true for a call type that Mesos does not define.
#[must_use]
pub(crate) fn is_unknown(call: &Value) -> bool {
    !CALLS.iter().any(|(own, _)| *own == kind(call))
}

/// Returns the validation error of a call, if any, without looking at cluster state. `principal` is
/// the authenticated sender.
#[must_use]
pub(crate) fn validation_error(call: &Value, principal: Option<&str>) -> Option<String> {
    let kind = kind(call);
    if kind.is_empty() {
        return Some("Expecting 'type' to be present".to_owned());
    }
    let (_, has_body) = CALLS.iter().find(|(own, _)| *own == kind)?;
    let field = kind.to_ascii_lowercase();
    if *has_body && !call[&field].is_object() {
        return Some(format!("Expecting '{field}' to be present"));
    }
    if kind == "SUBSCRIBE" {
        return subscribe_error(call, &call["subscribe"]["framework_info"], principal);
    }
    let Some(framework) = framework_id(call) else {
        return Some("Expecting 'framework_id' to be present".to_owned());
    };
    match kind {
        "UPDATE_FRAMEWORK" => {
            let info = &call["update_framework"]["framework_info"];
            (id_value(&info["id"]) != Some(framework)).then(|| {
                "'framework_id' differs from 'update_framework.framework_info.id'".to_owned()
            })
        }
        "ACKNOWLEDGE" => uuid_error(&call["acknowledge"]["uuid"]),
        "ACKNOWLEDGE_OPERATION_STATUS" => {
            let body = &call["acknowledge_operation_status"];
            if body.get("agent_id").is_none() {
                return Some("Expecting 'agent_id' to be present".to_owned());
            }
            uuid_error(&body["uuid"])
        }
        _ => None,
    }
}

fn subscribe_error(call: &Value, info: &Value, principal: Option<&str>) -> Option<String> {
    if non_empty_id(&call["framework_id"]) != non_empty_id(&info["id"]) {
        return Some("'framework_id' differs from 'subscribe.framework_info.id'".to_owned());
    }
    match (principal, info["principal"].as_str()) {
        (Some(own), Some(named)) if own != named => Some(format!(
            "Authenticated principal '{own}' does not match principal '{named}' set in `FrameworkInfo`"
        )),
        (_, _) => None,
    }
}

fn uuid_error(text: &Value) -> Option<String> {
    let bytes = text.as_str().and_then(|text| STANDARD.decode(text).ok());
    match bytes {
        Some(bytes) if bytes.len() == 16 => None,
        Some(_) | None => Some("Not a valid UUID: 16 bytes are expected".to_owned()),
    }
}

/// Returns the validation error of a `FrameworkInfo`, if any. Mesos reports it as an ERROR event.
#[must_use]
pub(crate) fn framework_info_error(info: &Value) -> Option<String> {
    if let Some(reason) = mesos::fields::rejection("FrameworkInfo", info) {
        return Some(reason);
    }
    let capabilities = mesos::status::FrameworkCapabilities::from_info(info);
    let has_roles = info["roles"]
        .as_array()
        .is_some_and(|roles| !roles.is_empty());
    if capabilities.multi_role && info.get("role").is_some() {
        return Some(
            "'FrameworkInfo.role' must not be set when the framework is MULTI_ROLE capable"
                .to_owned(),
        );
    }
    if !capabilities.multi_role && has_roles {
        return Some(
            "'FrameworkInfo.roles' must not be set when the framework is not MULTI_ROLE capable"
                .to_owned(),
        );
    }
    if let Some(reason) = non_empty_id(&info["id"]).and_then(mesos::names::id_problem) {
        return Some(format!("'FrameworkInfo.id' {reason}"));
    }
    let timeout = info["failover_timeout"].as_f64().unwrap_or(0.0);
    if !(0.0..=9.0e9).contains(&timeout) {
        return Some(format!(
            "The framework failover_timeout ({timeout} seconds) is invalid"
        ));
    }
    let roles = roles(info);
    for (n, role) in roles.iter().enumerate() {
        if roles[..n].contains(role) {
            return Some(format!(
                "'FrameworkInfo.roles' contains duplicate items: {role}"
            ));
        }
        if let Err(reason) = mesos::names::pool(role) {
            return Some(format!("'FrameworkInfo' has an invalid role: {reason}"));
        }
    }
    None
}

/// Returns the roles of a framework. A single-role framework defaults to `*`.
#[must_use]
pub(crate) fn roles(info: &Value) -> Vec<String> {
    let several = info["roles"].as_array().into_iter().flatten();
    let several: Vec<String> = several
        .filter_map(Value::as_str)
        .map(str::to_owned)
        .collect();
    if !several.is_empty() {
        return several;
    }
    if mesos::status::FrameworkCapabilities::from_info(info).multi_role {
        return Vec::new();
    }
    vec![info["role"].as_str().unwrap_or("*").to_owned()]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn calls_are_validated_without_cluster_state() {
        let id = json!({"value": "f"});
        let uuid = "QUJDREVGR0hJSktMTU5PUA==";
        for (call, words) in [
            (json!({}), Some("'type'")),
            (json!({"type": "SUBSCRIBE"}), Some("'subscribe'")),
            (
                json!({"type": "SUBSCRIBE", "subscribe": {"framework_info": {}}}),
                None,
            ),
            (
                json!({"type": "SUBSCRIBE", "framework_id": id, "subscribe": {"framework_info": {}}}),
                Some("differs"),
            ),
            (
                json!({"type": "SUBSCRIBE", "subscribe": {"framework_info": {"id": {"value": ""}}}}),
                None,
            ),
            (json!({"type": "TEARDOWN"}), Some("'framework_id'")),
            (json!({"type": "TEARDOWN", "framework_id": id}), None),
            (json!({"type": "REVIVE", "framework_id": id}), None),
            (json!({"type": "KILL", "framework_id": id}), Some("'kill'")),
            (
                json!({"type": "ACKNOWLEDGE", "framework_id": id, "acknowledge": {"uuid": "QQ=="}}),
                Some("UUID"),
            ),
            (
                json!({"type": "ACKNOWLEDGE", "framework_id": id, "acknowledge": {"uuid": uuid}}),
                None,
            ),
            (
                json!({"type": "ACKNOWLEDGE_OPERATION_STATUS", "framework_id": id,
                "acknowledge_operation_status": {"uuid": uuid}}),
                Some("'agent_id'"),
            ),
            (
                json!({"type": "UPDATE_FRAMEWORK", "framework_id": id, "update_framework": {"framework_info": {}}}),
                Some("differs"),
            ),
        ] {
            let problem = validation_error(&call, None);
            match words {
                Some(words) => assert!(
                    problem.as_ref().is_some_and(|p| p.contains(words)),
                    "{call}: {problem:?}"
                ),
                None => assert_eq!(problem, None, "{call}"),
            }
        }
        assert!(is_unknown(&json!({"type": "UNKNOWN"})));
    }

    #[test]
    fn unset_fields_equal_their_defaults() {
        for (one, other, differ) in [
            (json!(null), json!(false), false),
            (json!(""), json!(null), false),
            (json!(true), json!(null), true),
            (json!("a"), json!("b"), true),
            (json!("a"), json!("a"), false),
        ] {
            assert_eq!(differs(&one, &other), differ, "{one} {other}");
        }
    }

    #[test]
    fn the_principal_must_match_the_authenticated_one() {
        let call =
            json!({"type": "SUBSCRIBE", "subscribe": {"framework_info": {"principal": "p"}}});
        assert!(validation_error(&call, Some("q")).is_some());
        assert!(validation_error(&call, Some("p")).is_none());
        assert!(validation_error(&call, None).is_none());
    }

    #[test]
    fn framework_info_is_validated() {
        let multi = json!([{"type": "MULTI_ROLE"}]);
        for (info, good) in [
            (json!({}), true),
            (json!({"role": "a/b"}), true),
            (json!({"roles": ["a"]}), false),
            (json!({"roles": ["a", "b"], "capabilities": multi}), true),
            (json!({"roles": ["a", "a"], "capabilities": multi}), false),
            (json!({"role": "a", "capabilities": multi}), false),
            (json!({"role": "/a"}), false),
            (json!({"id": {"value": "A b"}}), true),
            (json!({"id": {"value": "a/b"}}), false),
            (json!({"failover_timeout": -1.0}), false),
        ] {
            assert_eq!(framework_info_error(&info).is_none(), good, "{info}");
        }
        assert_eq!(roles(&json!({})), ["*"]);
        assert!(roles(&json!({"capabilities": multi})).is_empty());
    }
}
