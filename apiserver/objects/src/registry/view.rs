//! Resources that serve another resource's objects with different field names: events.k8s.io/v1
//! Event is a view of core/v1 Event. Objects are stored in one form, and the view converts them.

use std::borrow::Cow;
use std::sync::Arc;

use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Event;
use serde_json::Value;

use super::ResourceDescriptor;

/// Stands for the path of an Event's selectable field `source`, whose value is that of the first of
/// [`EVENT_SOURCE_PATHS`] that is set. No field has this path.
pub(crate) const EVENT_SOURCE: &str = "[source]";

/// Older clients set only the first of these fields, and newer ones only the second.
pub(crate) const EVENT_SOURCE_PATHS: [&str; 2] = ["source.component", "reportingComponent"];

/// How a view differs from the stored resource.
#[derive(Clone, Debug)]
pub struct ResourceView {
    /// The resource that stores the objects.
    pub stored: Arc<ResourceDescriptor>,
    /// How its objects are converted.
    pub conversion: ViewConversion,
}

/// How a view converts objects.
#[derive(Clone, Copy, Debug)]
pub enum ViewConversion {
    /// Field names in this view, and their stored names.
    Renames(&'static [(&'static str, &'static str)]),
    /// For a view whose fields have another structure.
    Functions {
        /// Converts an object of the view.
        to_stored: fn(&mut Value),
        /// Converts a stored object.
        to_view: fn(&mut Value),
    },
}

impl ResourceDescriptor {
    /// Returns the resource that stores the objects, which is this one unless it is a view.
    #[must_use]
    pub fn stored(&self) -> &Self {
        self.view.as_ref().map_or(self, |view| &view.stored)
    }

    /// Returns true if stored bytes can be served unchanged.
    #[must_use]
    pub fn is_as_stored(&self) -> bool {
        self.version == self.storage_version && self.view.is_none()
    }

    /// Converts an object of this view to its stored form.
    pub fn to_stored(&self, object: &mut Value) {
        if let Some(view) = &self.view {
            match view.conversion {
                ViewConversion::Renames(names) => rename(object, names.iter().copied()),
                ViewConversion::Functions { to_stored, .. } => to_stored(object),
            }
            object["apiVersion"] = view.stored.api_version().into();
        }
    }

    /// Converts a stored object to this view. Other values stay unchanged.
    pub fn to_view(&self, object: &mut Value) {
        if let Some(view) = &self.view
            && object["kind"] == *self.kind
        {
            match view.conversion {
                ViewConversion::Renames(names) => {
                    rename(
                        object,
                        names.iter().map(|(shown, stored)| (*stored, *shown)),
                    );
                }
                ViewConversion::Functions { to_view, .. } => to_view(object),
            }
            object["apiVersion"] = self.api_version().into();
        }
    }

    /// Translates a field path in this view to the path in the stored object.
    #[must_use]
    pub(crate) fn stored_path<'a>(&self, path: &'a str) -> Cow<'a, str> {
        if self.is::<Event>() && path == "source" {
            return Cow::Borrowed(EVENT_SOURCE);
        }
        if self.is::<Job>() && path == "status.successful" {
            return Cow::Borrowed("status.succeeded");
        }
        let Some(ViewConversion::Renames(names)) = self.view.as_ref().map(|view| view.conversion)
        else {
            return Cow::Borrowed(path);
        };
        let (first, rest) = path.split_at(path.find('.').unwrap_or(path.len()));
        let renamed = names.iter().find(|(shown, _)| *shown == first);
        renamed.map_or(Cow::Borrowed(path), |(_, stored)| {
            format!("{stored}{rest}").into()
        })
    }
}

/// Renames several fields at once.
fn rename<'a>(object: &mut Value, renames: impl Iterator<Item = (&'a str, &'a str)>) {
    let Some(map) = object.as_object_mut() else {
        return;
    };
    let moved: Vec<_> = renames
        .filter_map(|(from, to)| Some((to, map.remove(from)?)))
        .collect();
    map.extend(moved.into_iter().map(|(to, value)| (to.to_owned(), value)));
}
