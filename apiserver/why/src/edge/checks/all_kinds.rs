//! Lists every kind that the cluster serves, within a limit of time and size.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kube::{Client, ResourceExt};
use stoa_health::Health;
use tokio::time::{Instant, timeout_at};

use super::add_explained;
use crate::edge::diagnose::Diagnosis;
use crate::edge::lister::ScopedLister;
use crate::edge::read::{self, ReadResult, error_text};
use crate::explain::{count, first_names, webhook};
use crate::finding::{Finding, ObjectName};
use crate::problems::kinds::{DISCOVERY_TYPE, ScannedGroupList, ScannedKind};
use crate::problems::{ProblemExample, ProblemGroups};

/// A third of the time that the server allows for the whole response.
const SCAN_TIMEOUT: Duration = Duration::from_secs(10);

/// One conversion webhook or aggregated API that hangs must not hide the other kinds.
const KIND_TIMEOUT: Duration = Duration::from_secs(4);

/// The JSON that is read of one kind: about 10,000 Agents.
const KIND_BYTES_MAX: usize = 32 << 20;

/// The pending claims whose class or Events are read.
const CLAIMS_MAX: usize = 100;

/// The webhooks whose Services are read.
const WEBHOOKS_MAX: usize = 200;

/// Returns the kinds that can have problems. Agents are first and custom kinds last.
pub(in crate::edge) async fn discover(client: &Client) -> ReadResult<Vec<ScannedKind>> {
    let mut kinds = Vec::new();
    for path in ["/api", "/apis"] {
        let list: ScannedGroupList = read::get_as(client, path, DISCOVERY_TYPE).await?;
        kinds.extend(list.into_kinds());
    }
    kinds.sort_by_key(|kind| (!kind.is_agent(), kind.is_custom()));
    Ok(kinds)
}

/// Adds the objects of these kinds, and records what it could not read.
pub(in crate::edge) async fn add_all_kinds(
    lister: &mut ScopedLister<'_>,
    kinds: &[ScannedKind],
    groups: &mut ProblemGroups,
) {
    let end = Instant::now() + SCAN_TIMEOUT;
    let mut skipped = BTreeMap::<String, BTreeSet<String>>::new();
    let mut is_tenant = false;
    for (index, kind) in kinds.iter().enumerate() {
        // A user who may not list Agents would get a 403 for each of some thirty kinds.
        if is_tenant && (!kind.is_namespaced() || kind.is_hidden_from_tenants()) {
            continue;
        }
        let deadline = end.min(Instant::now() + KIND_TIMEOUT);
        // An earlier list has brought the server up to date.
        let first_page = if index > 0 { read::LOCAL_READ } else { &[] };
        let reason = match add_kind(lister, kind, first_page, groups, deadline).await {
            Ok(true) => None,
            Ok(false) => Some("too large or too slow to list; choose a namespace".to_owned()),
            Err(error) => Some(error_text(&error)),
        };
        if let Some(reason) = reason {
            skipped
                .entry(reason)
                .or_default()
                .insert(kind.plural.clone());
        }
        is_tenant |= kind.is_agent() && lister.forbidden.contains_key(&kind.plural);
    }

    if is_tenant {
        let note = "other objects outside namespaces: they need the permission to list agents";
        groups.unchecked.insert(note.to_owned());
    }
    for (reason, plurals) in skipped {
        let plurals = first_names(&Vec::from_iter(plurals));
        groups.unchecked.insert(format!("{plurals}: {reason}"));
    }
    add_deferred(lister.client, groups).await;
}

/// Judges the claims and webhooks that `add_object` has set aside, because they need further reads.
pub(super) async fn add_deferred(client: &Client, groups: &mut ProblemGroups) {
    Box::pin(add_pending_claims(client, groups)).await;
    Box::pin(add_webhooks(client, groups)).await;
}

/// Returns false if a limit has ended the list.
async fn add_kind(
    lister: &mut ScopedLister<'_>,
    kind: &ScannedKind,
    first_page: &[(&str, &str)],
    groups: &mut ProblemGroups,
    deadline: Instant,
) -> ReadResult<bool> {
    let scopes = if kind.is_namespaced() {
        lister.scopes.clone()
    } else {
        vec![String::new()]
    };
    let mut bytes_left = KIND_BYTES_MAX;
    for scope in scopes {
        // A timeout does not stop a request that returns without waiting.
        if Instant::now() >= deadline {
            return Ok(false);
        }
        let path = kind.list_path(&scope) + kind.query();
        let add = |json: &str| groups.add_object(kind, json);
        let list = read::for_each_text(lister.client, &path, first_page, &mut bytes_left, add);
        match timeout_at(deadline, list).await {
            Ok(Ok(true)) => {}
            Ok(Ok(false)) | Err(_) => return Ok(false),
            Ok(Err(error)) if error.code() == Some(403) => {
                lister.forbidden.insert(kind.plural.clone(), error);
            }
            Ok(Err(error)) => return Err(error),
        }
    }
    Ok(true)
}

/// Adds the claims that wait for more than their first task.
async fn add_pending_claims(client: &Client, groups: &mut ProblemGroups) {
    let claims = std::mem::take(&mut groups.pending_claims);
    let mut unknown = claims.len().saturating_sub(CLAIMS_MAX);
    for claim in claims.into_iter().take(CLAIMS_MAX) {
        let namespace = claim.namespace().unwrap_or_default();
        match Diagnosis::new(client, &namespace).is_stuck(&claim).await {
            None => unknown += 1,
            Some(false) => {}
            Some(true) => {
                let name = claim.name_any();
                let path = format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims/{name}");
                let cause = format!("class {}", stoa_manifests::storage::class_name(&claim));
                groups.add(
                    (namespace, cause),
                    ObjectName::new("pvc", &name),
                    Health::problem("Pending"),
                    ProblemExample::Object(path),
                );
            }
        }
    }

    if unknown > 0 {
        let claims = count(unknown, "pending claim");
        groups
            .unchecked
            .insert(format!("{claims}; see `stoa why pvc/NAME`"));
    }
}

/// Adds the configurations whose webhooks reject requests because they cannot be called.
async fn add_webhooks(client: &Client, groups: &mut ProblemGroups) {
    let webhooks = std::mem::take(&mut groups.required_webhooks);
    let mut unknown = webhooks.len().saturating_sub(WEBHOOKS_MAX);
    let mut faults = BTreeMap::<ObjectName, Vec<Finding>>::new();

    for (subject, webhook) in webhooks.into_iter().take(WEBHOOKS_MAX) {
        let Some(to) = &webhook.client_config.service else {
            groups.url_webhooks.insert(subject);
            continue;
        };
        match Diagnosis::new(client, "").webhook_fault(to).await {
            Ok(None) => {}
            Ok(Some(fault)) => {
                let line = webhook::fault_line(&webhook, &fault);
                faults.entry(subject).or_default().push(line);
            }
            Err(_) => unknown += 1,
        }
    }

    for (subject, findings) in faults {
        add_explained(groups, subject, webhook::UNAVAILABLE, findings);
    }

    if unknown > 0 {
        let note = format!("the Services of {}", count(unknown, "webhook"));
        groups.unchecked.insert(note);
    }
}
