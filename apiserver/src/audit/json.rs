//! The JSON of an `audit.k8s.io/v1` Event. Fields are in sorted order, and empty ones are omitted.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::{Map, Value};
use stoa_objects::user::{RequestAttributes, User};

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct AuditEventJson<'a> {
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) annotations: BTreeMap<String, String>,
    pub(super) api_version: &'a str,
    #[serde(rename = "auditID", skip_serializing_if = "str::is_empty")]
    pub(super) audit_id: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) impersonated_user: Option<AuditUserJson<'a>>,
    pub(super) kind: &'a str,
    pub(super) level: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) object_ref: Option<AuditObjectJson<'a>>,
    #[serde(skip_serializing_if = "Value::is_null")]
    pub(super) request_object: Value,
    pub(super) request_received_timestamp: String,
    #[serde(rename = "requestURI", skip_serializing_if = "str::is_empty")]
    pub(super) request_uri: &'a str,
    #[serde(skip_serializing_if = "Value::is_null")]
    pub(super) response_object: Value,
    pub(super) response_status: AuditStatusJson,
    #[serde(rename = "sourceIPs", skip_serializing_if = "Option::is_none")]
    pub(super) source_ips: Option<[&'a str; 1]>,
    pub(super) stage: &'a str,
    pub(super) stage_timestamp: String,
    pub(super) user: AuditUserJson<'a>,
    #[serde(skip_serializing_if = "str::is_empty")]
    pub(super) user_agent: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    pub(super) verb: String,
}

#[derive(Serialize)]
pub(super) struct AuditStatusJson {
    pub(super) code: u16,
    pub(super) metadata: Map<String, Value>,
}

#[derive(Serialize)]
pub(super) struct AuditUserJson<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    extra: Option<&'a BTreeMap<String, Vec<String>>>,
    groups: Vec<&'a str>,
    #[serde(skip_serializing_if = "str::is_empty")]
    uid: &'a str,
    username: &'a str,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct AuditObjectJson<'a> {
    #[serde(skip_serializing_if = "str::is_empty")]
    api_group: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    api_version: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    name: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    namespace: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    resource: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    subresource: &'a str,
}

impl AuditUserJson<'_> {
    pub(super) fn anonymous() -> Self {
        Self {
            extra: None,
            groups: vec!["system:unauthenticated"],
            uid: "",
            username: "system:anonymous",
        }
    }
}

impl<'a> From<&'a User> for AuditUserJson<'a> {
    fn from(user: &'a User) -> Self {
        Self {
            extra: Some(&user.extra).filter(|extra| !extra.is_empty()),
            groups: user.groups.iter().map(String::as_str).collect(),
            uid: &user.uid,
            username: &user.name,
        }
    }
}

impl<'a> From<&'a RequestAttributes> for AuditObjectJson<'a> {
    fn from(request: &'a RequestAttributes) -> Self {
        Self {
            api_group: &request.group,
            api_version: &request.version,
            name: &request.name,
            namespace: &request.namespace,
            resource: &request.resource,
            subresource: &request.subresource,
        }
    }
}
