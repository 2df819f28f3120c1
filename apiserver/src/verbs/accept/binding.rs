//! `POST .../tasks/NAME/binding`: the scheduler of built-in frameworks binds a task to an agent. It needs no offer,
//! because it keeps the agents' books itself, and its epoch fences the write.

use manifests::kinds::{TaskSpec, TaskStatus};
use manifests::ports;
use manifests::resources::Ranges;
use objects::body::shaped;
use objects::metadata;
use objects::status::{Cause, Failure};
use serde::Deserialize;
use serde_json::Value;

use super::bind::check_waits;
use super::refuse;
use super::seat::Seat;
use crate::verbs::{Answer, versions};
use crate::world::World;
use crate::write::{Context, Write};

/// The body.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Binding {
    /// `stoa.dev/v1`; may be left out.
    #[serde(default, rename = "apiVersion")]
    _api_version: Option<String>,
    /// `TaskBinding`; may be left out.
    #[serde(default, rename = "kind")]
    _kind: Option<String>,
    /// Where the task is to run.
    agent: Value,
    /// The pool that is charged; without it, the framework's first.
    #[serde(default)]
    pool: Option<Value>,
    /// The reservation whose resources it uses.
    #[serde(default)]
    reservation: Option<Value>,
    /// The ports of the agent that it gets.
    #[serde(default)]
    ports: Option<String>,
    /// Refused unless the task is at this version.
    #[serde(default)]
    resource_version: Option<String>,
}

/// Binds the task.
///
/// # Errors
/// 403 for anybody but the controllers, 404, 409 if the task has changed or does not wait, 422 if its ports are not
/// among those named.
pub fn bind(world: &mut World, write: &Write, context: &Context<'_>) -> Result<Answer, Failure> {
    let resource = &write.resource;
    if !context.user.is_system() {
        let text = "tasks are bound by accepting an offer; only the scheduler binds without one";
        return Err(Failure::forbidden(&resource.gr(), &write.name, text));
    }
    let task = versions::existing(world, write, context)?;
    let binding: Binding = shaped(write.input.value.clone(), "the body")?;
    let version = metadata::text(&task, "resourceVersion");
    if binding
        .resource_version
        .is_some_and(|judged| judged != version)
    {
        return Err(Failure::modified(&resource.gr(), &write.name));
    }
    let invalid = |field: &str, text: String| {
        let causes = vec![Cause::of(field, text)];
        Failure::invalid(&resource.group, &resource.kind, &write.name, causes)
    };
    let spec = TaskSpec::deserialize(&task["spec"])
        .map_err(|error| invalid("spec", format!("Invalid value: {error}")))?;
    let before = Option::<TaskStatus>::deserialize(&task["status"]);
    let before = before.unwrap_or_default().unwrap_or_default();
    check_waits(&task, &spec, &before, context.now).map_err(|refusal| refuse(write, refusal))?;
    let asked = spec.resources.exact().map_err(|problems| {
        let first = problems.first().map(ToString::to_string);
        invalid("spec.resources", first.unwrap_or_default())
    })?;
    let mut room = asked.clone();
    if let Some(text) = &binding.ports {
        let ports = text.parse::<Ranges>();
        let ports = ports.map_err(|e| invalid("ports", format!("Invalid value: {text:?}: {e}")))?;
        room.set_ports(ports);
    }
    let kept = ports::named([&spec]);
    let taken = ports::take(&spec, asked, &room, &kept).map_err(|shorts| {
        let shorts: Vec<String> = shorts.iter().map(ToString::to_string).collect();
        invalid("ports", format!("Invalid value: {}", shorts.join("; ")))
    })?;
    let seat = Seat {
        agent: &binding.agent,
        reservation: binding.reservation.as_ref(),
        pool: binding.pool.as_ref(),
        reason: "Scheduled",
        taken: &taken,
    };
    let bound = seat.take((*task).clone(), &spec, &before, context.now);
    let key = write.key();
    world.put(&key, bound);
    Ok(Answer::stored(write, 200, key, Vec::new()))
}
