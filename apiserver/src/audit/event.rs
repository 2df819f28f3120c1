//! One record of the audit log: a line of JSON in Kubernetes' format.

use bytes::Bytes;
use jiff::Timestamp;
use objects::user::{RequestAttributes, User};
use serde_json::{Map, Value, json};

use super::policy::{AuditDecision, AuditLevel, AuditStage};
use crate::call::Annotations;

/// Larger bodies are left out of records.
const BODY_BYTES_MAX: usize = 1 << 20;

/// The audit data of a request, collected while it is handled.
#[derive(Clone, Debug, Default)]
pub struct AuditData {
    /// The audit policy's decision; `None` until the policy has been evaluated.
    pub decision: Option<AuditDecision>,
    /// The user; none for an anonymous request.
    pub user: Option<User>,
    /// The user that it impersonates.
    pub impersonated: Option<User>,
    /// The attributes of a resource request; `None` for non-resource paths.
    pub attributes: Option<RequestAttributes>,
    /// The request's body.
    pub request_body: Option<Bytes>,
    /// The response body.
    pub response_body: Option<Bytes>,
    /// Annotations from admission.
    pub annotations: Annotations,
}

impl AuditData {
    /// Returns the audit level of the record.
    #[must_use]
    pub fn level(&self) -> AuditLevel {
        self.decision
            .map_or(AuditLevel::None, |decision| decision.level)
    }

    /// True for a watch, which is a long-running request.
    #[must_use]
    pub fn is_watch(&self) -> bool {
        self.attributes
            .as_ref()
            .is_some_and(|attributes| attributes.verb == "watch")
    }
}

/// The fields of an audit record that do not come from [`AuditData`].
#[derive(Clone, Debug)]
pub struct Event<'a> {
    /// The request's id.
    pub id: &'a str,
    /// The stage at which the record is written.
    pub stage: AuditStage,
    /// Path and query.
    pub uri: &'a str,
    /// The HTTP method, used as the verb for non-resource paths.
    pub method: &'a str,
    /// The client's address; empty for a request from inside this process.
    pub source: &'a str,
    /// `User-Agent`.
    pub user_agent: &'a str,
    /// The HTTP status code of the response.
    pub code: u16,
    /// When the request arrived.
    pub received: Timestamp,
    /// The stage timestamp.
    pub now: Timestamp,
}

impl Event<'_> {
    /// The record as a line of JSON, with its newline.
    #[must_use]
    pub fn to_line(&self, data: &AuditData) -> Vec<u8> {
        let mut line = Value::from(self.to_json(data)).to_string().into_bytes();
        line.push(b'\n');
        line
    }

    fn to_json(&self, data: &AuditData) -> Map<String, Value> {
        let verb = data.attributes.as_ref().map_or_else(
            || self.method.to_lowercase(),
            |attributes| attributes.verb.clone(),
        );
        let mut event = Map::new();
        let mut set = |key: &str, value: Value| event.insert(key.to_owned(), value);
        set("kind", "Event".into());
        set("apiVersion", "audit.k8s.io/v1".into());
        set("level", level_name(data.level()).into());
        set("auditID", self.id.into());
        set("stage", self.stage.as_str().into());
        set("requestURI", self.uri.into());
        set("verb", verb.into());
        set("user", user_json(data.user.as_ref()));
        if let Some(user) = &data.impersonated {
            set("impersonatedUser", user_json(Some(user)));
        }
        if !self.source.is_empty() {
            set("sourceIPs", json!([self.source]));
        }
        set("userAgent", self.user_agent.into());
        if let Some(attributes) = &data.attributes {
            set("objectRef", object_ref(attributes));
        }
        set("responseStatus", json!({"metadata": {}, "code": self.code}));
        let omits = data
            .decision
            .is_some_and(|decision| decision.omits_managed_fields);
        if data.level() >= AuditLevel::Request {
            set(
                "requestObject",
                body_json(data.request_body.as_ref(), omits),
            );
        }
        if data.level() >= AuditLevel::RequestResponse {
            set(
                "responseObject",
                body_json(data.response_body.as_ref(), omits),
            );
        }
        let annotations = data.annotations.get();
        if !annotations.is_empty() {
            set("annotations", json!(annotations));
        }
        set("requestReceivedTimestamp", micro_time(self.received).into());
        set("stageTimestamp", micro_time(self.now).into());
        event.retain(|_, value| !value.is_null() && value != "");
        event
    }
}

const fn level_name(level: AuditLevel) -> &'static str {
    match level {
        AuditLevel::None => "None",
        AuditLevel::Metadata => "Metadata",
        AuditLevel::Request => "Request",
        AuditLevel::RequestResponse => "RequestResponse",
    }
}

fn user_json(user: Option<&User>) -> Value {
    let Some(user) = user else {
        return json!({"username": "system:anonymous", "groups": ["system:unauthenticated"]});
    };
    let mut shown = json!({"username": user.name, "groups": user.groups});
    if !user.uid.is_empty() {
        shown["uid"] = user.uid.as_str().into();
    }
    if !user.extra.is_empty() {
        shown["extra"] = json!(user.extra);
    }
    shown
}

fn object_ref(request: &RequestAttributes) -> Value {
    let mut reference = json!({
        "resource": request.resource, "namespace": request.namespace, "name": request.name,
        "apiGroup": request.group, "apiVersion": request.version, "subresource": request.subresource,
    });
    if let Some(map) = reference.as_object_mut() {
        map.retain(|_, value| value != "");
    }
    reference
}

/// A body as JSON. Other text and large bodies are replaced by their length.
fn body_json(bytes: Option<&Bytes>, omits_managed_fields: bool) -> Value {
    let Some(bytes) = bytes.filter(|bytes| !bytes.is_empty()) else {
        return Value::Null;
    };
    if bytes.len() > BODY_BYTES_MAX {
        return json!({"omittedBytes": bytes.len()});
    }
    match serde_json::from_slice::<Value>(bytes) {
        Ok(mut value) => {
            if let Some(metadata) = value
                .get_mut("metadata")
                .and_then(Value::as_object_mut)
                .filter(|_| omits_managed_fields)
            {
                metadata.remove("managedFields");
            }
            value
        }
        Err(_other_media) => match std::str::from_utf8(bytes) {
            Ok(text) => text.into(),
            Err(_binary) => json!({"omittedBytes": bytes.len()}),
        },
    }
}

/// RFC 3339 with six digits, as Kubernetes' MicroTime.
fn micro_time(at: Timestamp) -> String {
    format!("{at:.6}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_has_the_kubernetes_format() {
        let annotations = Annotations::default();
        annotations.set([("p/k".to_owned(), "v".to_owned())].into());
        let noted = AuditData {
            decision: Some(AuditDecision {
                level: AuditLevel::RequestResponse,
                omits_managed_fields: true,
                ..AuditDecision::default()
            }),
            user: Some(User::new("eve", "people")),
            impersonated: Some(User::new("bob", "people")),
            attributes: Some(RequestAttributes {
                verb: "update".into(),
                group: "stoa.dev".into(),
                version: "v1".into(),
                resource: "tasks".into(),
                namespace: "a".into(),
                name: "x".into(),
                ..RequestAttributes::default()
            }),
            request_body: Some(Bytes::from_static(
                br#"{"metadata":{"name":"x","managedFields":[]}}"#,
            )),
            response_body: Some(Bytes::from_static(b"a: b")),
            annotations,
        };
        let event = Event {
            id: "i",
            stage: AuditStage::ResponseComplete,
            uri: "/apis/stoa.dev/v1/namespaces/a/tasks/x?dryRun=All",
            method: "PUT",
            source: "10.0.0.1",
            user_agent: "kubectl/1",
            code: 200,
            received: Timestamp::UNIX_EPOCH,
            now: Timestamp::UNIX_EPOCH,
        };
        let line = event.to_line(&noted);
        assert_eq!(line.iter().filter(|&&byte| byte == b'\n').count(), 1);
        let shown: Value = serde_json::from_slice(&line).unwrap();
        assert_eq!(
            shown,
            json!({
                "kind": "Event", "apiVersion": "audit.k8s.io/v1", "level": "RequestResponse",
                "auditID": "i", "stage": "ResponseComplete",
                "requestURI": "/apis/stoa.dev/v1/namespaces/a/tasks/x?dryRun=All", "verb": "update",
                "user": {"username": "eve", "groups": ["people"]},
                "impersonatedUser": {"username": "bob", "groups": ["people"]},
                "sourceIPs": ["10.0.0.1"], "userAgent": "kubectl/1",
                "objectRef": {
                    "apiGroup": "stoa.dev", "apiVersion": "v1", "resource": "tasks",
                    "namespace": "a", "name": "x",
                },
                "responseStatus": {"metadata": {}, "code": 200},
                "requestObject": {"metadata": {"name": "x"}}, "responseObject": "a: b",
                "annotations": {"p/k": "v"},
                "requestReceivedTimestamp": "1970-01-01T00:00:00.000000Z",
                "stageTimestamp": "1970-01-01T00:00:00.000000Z",
            })
        );
    }

    #[test]
    fn anonymous_request_for_a_path() {
        let event = Event {
            id: "i",
            stage: AuditStage::ResponseComplete,
            uri: "/version",
            method: "GET",
            source: "",
            user_agent: "",
            code: 200,
            received: Timestamp::UNIX_EPOCH,
            now: Timestamp::UNIX_EPOCH,
        };
        let shown: Value = serde_json::from_slice(&event.to_line(&AuditData::default())).unwrap();
        assert_eq!(shown["verb"], "get");
        assert_eq!(shown["user"]["username"], "system:anonymous");
        assert!(shown.get("objectRef").is_none() && shown.get("requestObject").is_none());
    }
}
