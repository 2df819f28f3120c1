//! Removes the work that quota admission has displaced, keeps its runs as rows, and records that in an
//! Event of the quota. All are part of the new work's transaction, so a refusal or a dry run removes nothing.
//!
//! What the controllers delete to bound ended work becomes rows in the same way.

mod histories;

use std::collections::BTreeMap;

use bytes::Bytes;
use k8s_openapi::api::core::v1::{Event, EventSource, ResourceQuota};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::Resource;
use serde_json::Value;
use stoa_manifests::codec;
use stoa_manifests::kinds::{GROUP, Task};
use stoa_objects::status::StatusError;
use stoa_objects::{keys, metadata};

use self::histories::HistoryWriter;
use super::{new_metadata, put, read, run_record};
use crate::admission::quota::displacement_plan::DisplacedWork;
use crate::admission::quota::task_rows::may_write_rows;
use crate::kinds::pod::pair::{read_task, task_key};
use crate::staged_txn::StagedTxn;
use crate::verbs::delete;
use crate::write::{ObjectWrite, WriteContext};

const REASON: &str = "HistoryDisplaced";

/// So many of the longest names fit the message of an Event.
const NAMES_MAX: usize = 3;

/// Has the runs of a Pod or Task that the write has just deleted kept as rows. `old` is that object.
///
/// # Errors
/// 403 for a user's request, for another kind, and until all servers are upgraded.
pub(in crate::verbs) fn keep_rows(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    old: &Value,
    context: &WriteContext<'_>,
) -> Result<(), StatusError> {
    if !context.user.is_system() || !(write.is_pod() || write.is_task()) {
        let text = "only the controllers may set keepRows, and only for a Pod or a Task";
        return Err(write.resource.forbidden(old, text));
    }
    if !may_write_rows(staged.view()) {
        let text = "its runs cannot be kept as rows until every server is upgraded";
        return Err(write.resource.forbidden(old, text));
    }
    // An earlier deletion has written the rows, or was a user's.
    if metadata::is_deleting(old) {
        return Ok(());
    }

    let task = if write.is_pod() {
        read_task(staged, old)
    } else {
        codec::from_value::<Task>(old).ok()
    };
    let has_ended = |task: &Task| {
        task.status
            .as_ref()
            .is_some_and(|run| run.state.is_terminal())
    };
    if let Some(task) = task.filter(has_ended) {
        let namespace = metadata::text(old, "namespace");
        // A Task that outlived its Pod would show the run twice.
        run_record::withdraw(staged, &task_key(namespace, &write.name));
        context.displacement.collect(namespace, task);
    }
    Ok(())
}

/// Completes a plan with the removal of its victims, and with their rows.
///
/// # Errors
/// 409 if a later operation of the transaction uses a victim of an earlier one.
pub(super) fn remove(
    staged: &mut StagedTxn,
    context: &mut WriteContext<'_>,
) -> Result<(), StatusError> {
    let mut removed = BTreeMap::<_, Vec<String>>::new();
    for (namespace, planned) in context.displacement.take() {
        let mut histories = HistoryWriter::new(&namespace);
        for task in &planned.collected {
            histories.add(staged, context, task);
        }
        for victim in &planned.victims {
            let name = display_name(victim).unwrap_or_default();
            let keys = || victim.pod.iter().chain([&victim.key]);
            let is_used = |key: &Bytes| {
                staged.exists(key) && (staged.is_written(key) || planned.needed.contains(key))
            };
            if keys().any(is_used) {
                return Err(StatusError::conflict_text(format!(
                    "the quota is full, and {name} would give way to an earlier operation than the \
                     one that uses it: put that one first"
                )));
            }
            keep_results(staged, context, &mut histories, &victim.key);
            keys().for_each(|key| delete::remove(staged, key));
            removed.entry(victim.quota.clone()).or_default().push(name);
        }
        histories.finish(staged);
    }

    for (quota, names) in removed {
        record_event(staged, context, &quota, &names);
    }
    Ok(())
}

/// Keeps what a victim knows of ended runs. It does nothing if the request itself has deleted the victim.
fn keep_results(
    staged: &mut StagedTxn,
    context: &mut WriteContext<'_>,
    histories: &mut HistoryWriter<'_>,
    key: &Bytes,
) -> Option<()> {
    let parts = keys::parse(key)?;
    match (parts.group, parts.plural) {
        (GROUP, "tasks") => {
            let task = read::<Task>(staged, key)?;
            histories.add(staged, context, &task);
        }
        ("batch", "jobs") => {
            let job = staged.read(key)?;
            histories.orphan(staged, parts.name, metadata::text(&job, "uid"));
        }
        _framework => {}
    }
    Some(())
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
    names: &[String],
) -> Option<()> {
    let quota = read::<ResourceQuota>(staged, quota)?.object_ref(&());
    let namespace = quota.namespace.as_deref();
    let name = format!("{}.{}", REASON.to_lowercase(), quota.uid.as_ref()?);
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
        reason: Some(REASON.to_owned()),
        message: Some(format!(
            "to admit new work, the full quota replaced the oldest ended runs by rows, which keep their \
             logs and files, most recently {last}"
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
mod row_tests;
#[cfg(test)]
mod tests;
