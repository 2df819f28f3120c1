//! Converts stored objects to the watch events that the core receives.

use controllers::event::Event;
use controllers::object_cache::{ListWatchEvent, RESOURCE_TYPES, WatchedEvent};
use serde_json::{Error, Value};

/// Returns the resource names of the kinds that the core watches.
pub fn resources() -> impl Iterator<Item = &'static str> {
    RESOURCE_TYPES
        .iter()
        .map(|resource_type| resource_type.plural.as_str())
}

/// Converts a watch event to an event for the controller core. Returns `None` for a kind that the
/// core does not watch.
///
/// # Errors
/// Fails if the object is not valid for its kind.
pub(super) fn event(resource: &str, seen: ListWatchEvent<&Value>) -> Option<Result<Event, Error>> {
    let watched = WatchedEvent::read(resource, seen)?;
    Some(watched.map(Event::Watched))
}
