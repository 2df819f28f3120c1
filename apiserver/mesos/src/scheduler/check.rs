//! Stateless validation of scheduler calls, in the same order as Mesos.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use stoa_mesos_types::message::{AcknowledgeCall, FrameworkInfo, SchedulerCall, SubscribeCall};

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

/// Returns the id of a subscribing framework, or `None` if it needs a new one. Mesos treats an
/// empty id as unset.
#[must_use]
pub(crate) fn known_id(call: &SchedulerCall) -> Option<&str> {
    call.framework_id.as_deref().filter(|id| !id.is_empty())
}

/// Returns true for a call type that Mesos does not define.
#[must_use]
pub(crate) fn is_unknown(call: &SchedulerCall) -> bool {
    !CALLS.iter().any(|(own, _)| *own == call.type_)
}

/// Returns the validation error of a call, if any, without looking at cluster state. `principal` is
/// the authenticated sender.
#[must_use]
pub(crate) fn validation_error(call: &SchedulerCall, principal: Option<&str>) -> Option<String> {
    let kind = call.type_.as_str();
    if kind.is_empty() {
        return Some("Expecting 'type' to be present".to_owned());
    }
    let (_, has_body) = CALLS.iter().find(|(own, _)| *own == kind)?;
    let field = kind.to_ascii_lowercase();
    if *has_body && call.body().is_none() {
        return Some(format!("Expecting '{field}' to be present"));
    }
    let body = || call.body().cloned().unwrap_or_default();
    let info = || SubscribeCall::from(body()).framework_info;
    if kind == "SUBSCRIBE" {
        return subscribe_error(call, &info(), principal);
    }
    let Some(framework) = call.framework_id.as_deref() else {
        return Some("Expecting 'framework_id' to be present".to_owned());
    };
    match kind {
        "UPDATE_FRAMEWORK" => (info().id.as_deref() != Some(framework))
            .then(|| "'framework_id' differs from 'update_framework.framework_info.id'".to_owned()),
        "ACKNOWLEDGE" => uuid_error(&AcknowledgeCall::from(body()).uuid),
        "ACKNOWLEDGE_OPERATION_STATUS" => {
            let body = AcknowledgeCall::from(body());
            if body.agent_id.is_none() {
                return Some("Expecting 'agent_id' to be present".to_owned());
            }
            uuid_error(&body.uuid)
        }
        _ => None,
    }
}

fn subscribe_error(
    call: &SchedulerCall,
    info: &FrameworkInfo,
    principal: Option<&str>,
) -> Option<String> {
    if known_id(call) != info.known_id() {
        return Some("'framework_id' differs from 'subscribe.framework_info.id'".to_owned());
    }
    match (principal, info.principal.as_deref()) {
        (Some(own), Some(named)) if own != named => Some(format!(
            "Authenticated principal '{own}' does not match principal '{named}' set in `FrameworkInfo`"
        )),
        (_, _) => None,
    }
}

fn uuid_error(text: &str) -> Option<String> {
    match STANDARD.decode(text).ok() {
        Some(bytes) if bytes.len() == 16 => None,
        Some(_) | None => Some("Not a valid UUID: 16 bytes are expected".to_owned()),
    }
}

/// Returns the validation error of a `FrameworkInfo`, if any. Mesos reports it as an ERROR event.
#[must_use]
pub(crate) fn framework_info_error(info: &FrameworkInfo) -> Option<String> {
    if let Some(reason) = stoa_mesos_types::fields::rejection("FrameworkInfo", &info.clone().into())
    {
        return Some(reason);
    }
    let capabilities = stoa_mesos_types::status::FrameworkCapabilities::from_info(info);
    if capabilities.multi_role && info.role.is_some() {
        return Some(
            "'FrameworkInfo.role' must not be set when the framework is MULTI_ROLE capable"
                .to_owned(),
        );
    }
    if !capabilities.multi_role && !info.roles.is_empty() {
        return Some(
            "'FrameworkInfo.roles' must not be set when the framework is not MULTI_ROLE capable"
                .to_owned(),
        );
    }
    if let Some(reason) = info
        .known_id()
        .and_then(stoa_mesos_types::names::id_problem)
    {
        return Some(format!("'FrameworkInfo.id' {reason}"));
    }
    let timeout = info.failover_timeout;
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
        if let Err(reason) = stoa_mesos_types::names::pool(role) {
            return Some(format!("'FrameworkInfo' has an invalid role: {reason}"));
        }
    }
    None
}

/// Completes the `FrameworkInfo` of an UPDATE_FRAMEWORK with the immutable fields that it omits. As
/// in Mesos, an unset field equals `false` or an empty string.
///
/// # Errors
/// It changes such a field.
pub(crate) fn updated_info(
    old: FrameworkInfo,
    new: &FrameworkInfo,
) -> Result<FrameworkInfo, String> {
    let mut new = new.clone();
    let changed = if new.principal.is_some() && new.known_principal() != old.known_principal() {
        "principal"
    } else if new.user != old.user {
        "user"
    } else if new.checkpoint == Some(!old.checkpoint.unwrap_or(false)) {
        "checkpoint"
    } else {
        new.principal = new.principal.or(old.principal);
        new.checkpoint = new.checkpoint.or(old.checkpoint);
        return Ok(new);
    };
    Err(format!("Updating 'FrameworkInfo.{changed}' is unsupported"))
}

/// Returns the roles of a framework. A single-role framework defaults to `*`.
#[must_use]
pub(crate) fn roles(info: &FrameworkInfo) -> Vec<String> {
    if !info.roles.is_empty()
        || stoa_mesos_types::status::FrameworkCapabilities::from_info(info).multi_role
    {
        return info.roles.clone();
    }
    vec![info.role.as_deref().unwrap_or("*").to_owned()]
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
            let problem = validation_error(&call.clone().into(), None);
            match words {
                Some(words) => assert!(
                    problem.as_ref().is_some_and(|p| p.contains(words)),
                    "{call}: {problem:?}"
                ),
                None => assert_eq!(problem, None, "{call}"),
            }
        }
        assert!(is_unknown(&json!({"type": "UNKNOWN"}).into()));
    }

    #[test]
    fn unset_fields_equal_their_defaults() {
        for (field, old, new, kept) in [
            ("checkpoint", json!(null), json!(false), Some(json!(false))),
            ("checkpoint", json!(true), json!(null), Some(json!(true))),
            ("checkpoint", json!(null), json!(true), None),
            ("principal", json!(null), json!(""), Some(json!(""))),
            ("principal", json!("a"), json!(null), Some(json!("a"))),
            ("principal", json!("a"), json!(""), None),
            ("user", json!("a"), json!("b"), None),
            ("user", json!("a"), json!("a"), Some(json!("a"))),
        ] {
            let updated = updated_info(json!({field: old}).into(), &json!({field: new}).into());
            let kept = kept.map(|kept| json!({field: kept}));
            assert_eq!(
                updated.ok().map(serde_json::Value::from),
                kept,
                "{field} {old} {new}"
            );
        }
    }

    #[test]
    fn the_principal_must_match_the_authenticated_one() {
        let call =
            json!({"type": "SUBSCRIBE", "subscribe": {"framework_info": {"principal": "p"}}})
                .into();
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
            assert_eq!(
                framework_info_error(&info.clone().into()).is_none(),
                good,
                "{info}"
            );
        }
        assert_eq!(roles(&json!({}).into()), ["*"]);
        assert!(roles(&json!({"capabilities": multi}).into()).is_empty());
    }
}
