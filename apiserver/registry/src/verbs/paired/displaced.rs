//! Removes the work that quota admission has displaced, and records that in an Event of the quota. Both
//! are part of the new work's transaction, so a refusal or a dry run removes nothing.

use std::collections::BTreeMap;

use bytes::Bytes;
use k8s_openapi::api::core::v1::{Event, EventSource, ResourceQuota};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::Resource;
use objects::keys;
use objects::status::StatusError;

use super::{new_metadata, put, read};
use crate::admission::quota::displacement_plan::DisplacedWork;
use crate::staged_txn::StagedTxn;
use crate::verbs::delete;
use crate::write::WriteContext;

/// So many of the longest names fit the message of an Event.
const NAMES_MAX: usize = 3;

/// Completes a plan with the removal of its victims.
///
/// # Errors
/// 409 if a later operation of the transaction uses a victim of an earlier one.
pub(super) fn remove(
    staged: &mut StagedTxn,
    context: &mut WriteContext<'_>,
) -> Result<(), StatusError> {
    let mut removed = BTreeMap::<_, Vec<String>>::new();
    for planned in context.displacement.take().into_values() {
        for victim in &planned.victims {
            let name = display_name(victim).unwrap_or_default();
            for key in victim.pod.iter().chain([&victim.key]) {
                if staged.exists(key) && (staged.is_written(key) || planned.needed.contains(key)) {
                    return Err(StatusError::conflict_text(format!(
                        "the quota is full, and {name} would give way to an earlier operation than the \
                         one that uses it: put that one first"
                    )));
                }
                delete::remove(staged, key);
            }
            let names = removed.entry((victim.quota.clone(), victim.has_ended));
            names.or_default().push(name);
        }
    }

    for ((quota, has_ended), names) in removed {
        let (reason, action) = if has_ended {
            ("HistoryDisplaced", "deleted the oldest ended runs")
        } else {
            (
                "IndexesDeferred",
                "returned waiting indexes to their arrays",
            )
        };
        record_event(staged, context, &quota, reason, action, &names);
    }
    Ok(())
}

fn display_name(victim: &DisplacedWork) -> Option<String> {
    let parts = keys::parse(victim.pod.as_ref().unwrap_or(&victim.key))?;
    Some(format!(
        "{}/{}",
        parts.plural.strip_suffix('s')?,
        parts.name
    ))
}

/// A full namespace displaces a run for each new one. An Event for each would take the space that was
/// freed, so one Event counts them all and names the last.
fn record_event(
    staged: &mut StagedTxn,
    context: &mut WriteContext<'_>,
    quota: &Bytes,
    reason: &str,
    action: &str,
    names: &[String],
) -> Option<()> {
    let quota = read::<ResourceQuota>(staged, quota)?.object_ref(&());
    let namespace = quota.namespace.as_deref();
    let name = format!("{}.{}", reason.to_lowercase(), quota.uid.as_ref()?);
    let key = keys::object("", "events", namespace, &name);
    let earlier = read::<Event>(staged, &key).unwrap_or_else(|| Event {
        metadata: new_metadata(context, namespace, &name),
        first_timestamp: Some(Time(context.now)),
        ..Event::default()
    });

    let last = names[names.len().saturating_sub(NAMES_MAX)..].join(", ");
    let added = i32::try_from(names.len()).ok()?;
    let event = Event {
        involved_object: quota,
        type_: Some("Normal".to_owned()),
        reason: Some(reason.to_owned()),
        message: Some(format!(
            "to admit new work, the full quota {action}, most recently {last}"
        )),
        source: Some(EventSource {
            component: Some("stoa-apiserver".to_owned()),
            host: None,
        }),
        count: Some(earlier.count.unwrap_or(0).saturating_add(added)),
        last_timestamp: Some(Time(context.now)),
        ..earlier
    };
    put(staged, &key, &event);
    Some(())
}

#[cfg(test)]
mod bound_tests;
#[cfg(test)]
mod fixture;
#[cfg(test)]
mod tests;
