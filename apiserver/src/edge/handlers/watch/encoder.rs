//! Encodes the events of one watch as lines, in the representation that the client requested.

use std::sync::Arc;

use bytes::Bytes;
use serde_json::{Value, json};
use stoa_objects::object::{self, ResponseObject};
use stoa_objects::order;
use stoa_objects::registry::ResourceDescriptor;
use stoa_objects::status::StatusError;
use stoa_store::{KvItem, Revision};

use crate::edge::transport::negotiate::Representation;
use crate::hub::event::frame;
use crate::hub::{Event, WatchEventType};
use crate::table::{self, IncludeObject};
use crate::{ambient, render};

/// The type of a line that only the converter reads.
pub(super) const PREVIOUS: &str = "PREVIOUS";

/// Whether the objects that reach the encoder need conversion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WatchInput {
    /// They are stored in the requested version.
    Stored,
    /// They are passed on as stored, and a converter processes the lines.
    Raw,
    /// Like `Raw`, and a line of type [`PREVIOUS`] with the old object precedes each modification.
    RawWithPrevious,
    /// They have already been converted.
    Converted,
}

/// Encodes the events of one watch.
pub(super) struct WatchEncoder {
    pub(super) resource: Arc<ResourceDescriptor>,
    representation: Representation,
    include: IncludeObject,
    input: WatchInput,
    /// True until the first Table is sent, which contains the columns.
    first: bool,
}

impl WatchEncoder {
    pub(super) fn new(
        resource: Arc<ResourceDescriptor>,
        representation: Representation,
        include: IncludeObject,
        input: WatchInput,
    ) -> Self {
        Self {
            resource,
            representation,
            include,
            input,
            first: true,
        }
    }

    /// The line for an event. Watches share it where possible.
    pub(super) fn event(&mut self, event: &Event, kind: WatchEventType) -> Bytes {
        if self.input == WatchInput::RawWithPrevious
            && kind == WatchEventType::Modified
            && let Some(old) = event.item(WatchEventType::Deleted)
        {
            let previous = frame(PREVIOUS, |out| object::append_to(out, old));
            return [previous, event.frame(kind)].concat().into();
        }
        match event.item(kind) {
            Some(item)
                if self.representation == Representation::Full
                    && self.can_send_as_stored(kind, item) =>
            {
                event.frame(kind)
            }
            Some(item) => self.encode(kind, item),
            None => Bytes::new(),
        }
    }

    /// The line for a stored object.
    pub(super) fn encode(&mut self, kind: WatchEventType, item: &KvItem) -> Bytes {
        let form = if self.resource.crd_versions.is_none() || self.can_send_as_stored(kind, item) {
            ResponseObject::Stored(item.clone())
        } else {
            ResponseObject::Stored(render::normalized(&self.resource, item))
        };
        match self.representation {
            Representation::Full
                if matches!(self.input, WatchInput::Raw | WatchInput::RawWithPrevious) =>
            {
                frame(kind.as_str(), |out| object::append_to(out, item))
            }
            Representation::Full | Representation::Discovery => frame(kind.as_str(), |out| {
                render::append(out, &self.resource, &form)
            }),
            Representation::Partial => {
                frame(kind.as_str(), |out| object::append_partial(out, item))
            }
            Representation::Table | Representation::BetaTable => {
                let first = std::mem::take(&mut self.first);
                let now = ambient::now();
                let row = table::single(&self.resource, form.to_value(), self.include, first, now);
                frame(kind.as_str(), |out| order::append(out, &row))
            }
        }
    }

    /// Returns true if the object can be sent as stored. A deleted object's last revision is that
    /// of its deletion; it was last written earlier, at the earliest when it was created.
    fn can_send_as_stored(&self, kind: WatchEventType, item: &KvItem) -> bool {
        let written = match kind {
            WatchEventType::Added | WatchEventType::Modified => item.mod_revision,
            WatchEventType::Deleted => item.create_revision,
        };
        match self.input {
            WatchInput::Raw | WatchInput::RawWithPrevious | WatchInput::Converted => true,
            WatchInput::Stored => self.resource.can_serve_unchanged(item, written),
        }
    }

    /// The bookmark for a revision.
    pub(super) fn bookmark(&self, revision: Revision, ends_initial: bool) -> Bytes {
        let (kind, version) = match self.representation {
            Representation::Table | Representation::BetaTable => {
                ("Table".to_owned(), "meta.k8s.io/v1".to_owned())
            }
            Representation::Partial => (
                "PartialObjectMetadata".to_owned(),
                "meta.k8s.io/v1".to_owned(),
            ),
            Representation::Full | Representation::Discovery => {
                (self.resource.kind.clone(), self.resource.api_version())
            }
        };
        let mut metadata = json!({
            "resourceVersion": revision.to_string(), "creationTimestamp": Value::Null,
        });
        if ends_initial {
            metadata["annotations"] = json!({"k8s.io/initial-events-end": "true"});
        }
        let mut object = json!({"kind": kind, "apiVersion": version, "metadata": metadata});
        if self.representation == Representation::Table {
            // Go's type of a Table has no annotations, so clients read them from a row.
            let row = json!({"cells": [], "object": render::partial_value(&object)});
            object["rows"] = json!([row]);
        }
        frame("BOOKMARK", |out| order::append(out, &object))
    }
}

/// The line for a failure.
pub(crate) fn error(failure: &StatusError) -> Bytes {
    frame("ERROR", |out| order::append(out, &failure.to_status()))
}
