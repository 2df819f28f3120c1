//! Emits Events for certificates that expire soon: those of servers, agents and CAs.
//!
//! Each server reports the certificates that it knows. An event is named after its certificate, so
//! several servers write the same event, and it stays for as long as its cause does.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::ObjectReference;
use serde_json::{Value, json};
use stoa_manifests::kinds::{API_VERSION, GROUP};
use stoa_objects::{keys, metadata, object, partial};
use stoa_registry::event_fields::EventFields;
use stoa_registry::service_ranges::API_SERVICE;

use crate::ambient;
use crate::call::RequestVerb;
use crate::credential_expiry::{CredentialOwner, EndingCredential};
use crate::edge::auth::expiries;
use crate::edge::context::ApiContext;
use crate::engine::ApiEngine;
use crate::reconcilers::put;

/// Delay before each check. By the first one, agents have presented their certificates.
const CHECK_INTERVAL: Duration = Duration::from_secs(300);

/// How often an event is refreshed. Events are kept for an hour.
const REFRESH_INTERVAL: SignedDuration = SignedDuration::from_mins(30);

/// Runs the periodic check forever.
pub(super) async fn run(context: Arc<ApiContext>) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let ending = expiries::ending(&context.authenticator, ambient::now_s());
        emit(&context.engine, &ending, ambient::now()).await;
    }
}

/// Writes an event for each of these certificates, unless it was written recently.
async fn emit(engine: &ApiEngine, ending: &[EndingCredential], now: Timestamp) {
    for credential in ending {
        let Some(about) = CertExpiryEvent::of(credential, now) else {
            continue;
        };
        let view = engine.store().view();
        let read = |key: Bytes| view.get(&key).map(|item| object::decode(&item));
        let old = read(keys::object("", "events", Some("default"), &about.event));
        let (verb, event) = if let Some(old) = old {
            if !is_due(&old, now) {
                continue;
            }
            (RequestVerb::Update, about.refreshed_event(old, now))
        } else {
            let involved = match about.kind {
                "Agent" => read(keys::object(GROUP, "agents", None, &about.name)),
                _ => read(keys::object("", "services", Some("default"), &about.name)),
            };
            let uid = involved.map(|object| metadata::text(&object, "uid").to_owned());
            (RequestVerb::Create, about.new_event(uid, now))
        };
        let events = ("", "events", None);
        match put(engine, verb, events, Some("default"), &event).await {
            Ok(()) => {}
            // Another server has written it, or it has just expired.
            Err(failure) if [404, 409].contains(&failure.code()) => {}
            Err(failure) => {
                tracing::warn!(%failure, about.message, "cannot write the certificate expiry event");
            }
        }
    }
}

fn is_due(event: &Value, now: Timestamp) -> bool {
    let event: EventFields<'_> = partial::read(event);
    let last = event.last_timestamp.parse::<Timestamp>().ok();
    last.is_none_or(|last| now.duration_since(last).abs() >= REFRESH_INTERVAL)
}

/// The contents of a certificate expiry event.
#[derive(Clone, Debug, PartialEq, Eq)]
struct CertExpiryEvent {
    event: String,
    /// The kind of the event's involved object. Servers have no object of their own, so the Service
    /// `kubernetes` represents all of them.
    kind: &'static str,
    name: String,
    message: String,
}

impl CertExpiryEvent {
    /// Returns `None` for a user's credential: all who may read events would see the user's name.
    fn of(credential: &EndingCredential, now: Timestamp) -> Option<Self> {
        let servers = ("Service", API_SERVICE.1);
        let (owner, (kind, name)) = match &credential.owner {
            CredentialOwner::Ca => ("ca".to_owned(), servers),
            CredentialOwner::OutgoingCa => ("other-ca".to_owned(), servers),
            CredentialOwner::Server(name) => {
                (format!("server-{}", name.to_ascii_lowercase()), servers)
            }
            CredentialOwner::ServerFiles(name) => {
                (format!("files-{}", name.to_ascii_lowercase()), servers)
            }
            CredentialOwner::Agent(name) => (format!("agent-{name}"), ("Agent", name.as_str())),
            CredentialOwner::User(_) | CredentialOwner::Token(_) => return None,
        };
        let warning = credential.warning(now.as_second().unsigned_abs());
        Some(Self {
            event: format!("certificate-of-{owner}"),
            kind,
            name: name.to_owned(),
            message: format!("{}; {}", warning.message, warning.advice),
        })
    }

    fn new_event(&self, uid: Option<String>, now: Timestamp) -> Value {
        let now = metadata::format_time(now);
        let is_agent = self.kind == "Agent";
        let involved = ObjectReference {
            api_version: Some(if is_agent { API_VERSION } else { "v1" }.to_owned()),
            namespace: (!is_agent).then(|| "default".to_owned()),
            kind: Some(self.kind.to_owned()),
            name: Some(self.name.clone()),
            uid,
            ..ObjectReference::default()
        };
        json!({
            "apiVersion": "v1", "kind": "Event",
            "metadata": {"name": self.event, "namespace": "default"},
            "involvedObject": involved,
            "reason": "CertificateExpiring", "message": self.message, "type": "Warning",
            "source": {"component": "stoa-server"},
            "count": 1, "firstTimestamp": now, "lastTimestamp": now,
        })
    }

    fn refreshed_event(&self, mut event: Value, now: Timestamp) -> Value {
        let EventFields { count, .. } = partial::read(&event);
        event["count"] = count.saturating_add(1).into();
        event["message"] = self.message.as_str().into();
        event["lastTimestamp"] = metadata::format_time(now).into();
        event
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::tests::rig::EngineFixture;

    #[tokio::test(flavor = "multi_thread")]
    async fn each_certificate_has_one_event_that_is_refreshed() {
        let rig = EngineFixture::start().await;
        let owners = [
            CredentialOwner::Ca,
            CredentialOwner::Server("S1".to_owned()),
            CredentialOwner::Agent("a1".to_owned()),
            CredentialOwner::User("jane".to_owned()),
        ];
        let ending = owners.map(|owner| EndingCredential {
            owner,
            ends_s: 1_768_000_000,
            used_s: None,
        });
        let first: Timestamp = "2026-01-01T00:00:00Z".parse().unwrap();
        for (minutes, count) in [(0, 1), (29, 1), (30, 2), (45, 2), (61, 3)] {
            let now = first + SignedDuration::from_mins(minutes);
            emit(&rig.engine, &ending, now).await;
            let view = rig.engine.store().view();
            let prefix = keys::resource_prefix("", "events");
            let events = view.keys(&prefix).filter_map(|(key, _)| view.get(&key));
            let events: Vec<Value> = events.map(|item| object::decode(&item)).collect();
            let reported = events.iter().map(|event| {
                let about = &event["involvedObject"];
                assert_eq!(event["reason"], "CertificateExpiring");
                assert_eq!(event["count"], count, "after {minutes} minutes");
                let words = [&event["metadata"]["name"], &about["kind"], &about["name"]];
                words.map(|word| word.as_str().unwrap()).join(" ")
            });
            let expected = [
                "certificate-of-agent-a1 Agent a1",
                "certificate-of-ca Service kubernetes",
                "certificate-of-server-s1 Service kubernetes",
            ];
            assert_eq!(reported.collect::<Vec<_>>(), expected);
        }
    }
}
