//! One record of the audit log: a line of JSON in Kubernetes' format.

use bytes::Bytes;
use jiff::Timestamp;
use serde_json::{Map, Value, json};
use stoa_manifests::codec;
use stoa_manifests::value_budget::{VALUES_MAX, check_json};
use stoa_objects::user::{RequestAttributes, User};

use super::json::{AuditEventJson, AuditStatusJson, AuditUserJson};
use super::policy::{AuditDecision, AuditLevel, AuditStage};
use crate::call::Annotations;

/// A record without bodies fits.
const TYPICAL_LINE_BYTES: usize = 1_024;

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
        let mut line = Vec::with_capacity(TYPICAL_LINE_BYTES);
        serde_json::to_writer(&mut line, &self.to_json(data)).expect("all keys are strings");
        line.push(b'\n');
        line
    }

    fn to_json<'a>(&'a self, data: &'a AuditData) -> AuditEventJson<'a> {
        let omits = data
            .decision
            .is_some_and(|decision| decision.omits_managed_fields);
        let body = |bytes: &Option<Bytes>, level| {
            if data.level() >= level {
                body_json(bytes.as_ref(), omits)
            } else {
                Value::Null
            }
        };
        let attributes = data.attributes.as_ref();
        AuditEventJson {
            annotations: data.annotations.get(),
            api_version: "audit.k8s.io/v1",
            audit_id: self.id,
            impersonated_user: data.impersonated.as_ref().map(Into::into),
            kind: "Event",
            level: level_name(data.level()),
            object_ref: attributes.map(Into::into),
            request_object: body(&data.request_body, AuditLevel::Request),
            request_received_timestamp: micro_time(self.received),
            request_uri: self.uri,
            response_object: body(&data.response_body, AuditLevel::RequestResponse),
            response_status: AuditStatusJson {
                code: self.code,
                metadata: Map::new(),
            },
            source_ips: (!self.source.is_empty()).then_some([self.source]),
            stage: self.stage.as_str(),
            stage_timestamp: micro_time(self.now),
            user: data
                .user
                .as_ref()
                .map_or_else(AuditUserJson::anonymous, Into::into),
            user_agent: self.user_agent,
            verb: attributes.map_or_else(|| self.method.to_lowercase(), |it| it.verb.clone()),
        }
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

/// A body as JSON. Other text and large bodies are replaced by their length.
fn body_json(bytes: Option<&Bytes>, omits_managed_fields: bool) -> Value {
    let Some(bytes) = bytes.filter(|bytes| !bytes.is_empty()) else {
        return Value::Null;
    };
    if bytes.len() > BODY_BYTES_MAX || check_json(bytes, VALUES_MAX).is_err() {
        return json!({"omittedBytes": bytes.len()});
    }
    match codec::from_slice::<Value>(bytes) {
        Ok(mut value) => {
            if omits_managed_fields
                && let Some(metadata) = value.get_mut("metadata").and_then(Value::as_object_mut)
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
