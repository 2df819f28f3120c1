//! The objects of a request in the version that the rules of a webhook or policy name.

use std::sync::Arc;

use serde_json::Value;
use stoa_objects::conversion::PendingConversion;
use stoa_objects::metadata;
use stoa_objects::registry::ResourceDescriptor;
use stoa_objects::status::StatusError;

use super::matching::AdmissionRequest;
use super::webhook_calls::WebhookCalls;

/// Given the present object and its versioned form, applies a JSON patch for that form. Returns the new
/// object in the form of the present one.
pub(crate) type PatchApplier<'a> =
    &'a dyn Fn(&Value, &VersionedObjects, &Value) -> Result<Value, StatusError>;

/// What one webhook or policy sees.
#[derive(Debug)]
pub struct VersionedObjects {
    /// The resource that its rules have matched.
    pub(crate) resource: Arc<ResourceDescriptor>,
    /// The kind of the objects, if the subresource has its own, such as Scale.
    pub(crate) own_kind: Option<ResourceDescriptor>,
    /// Null for a deletion.
    pub(crate) object: Value,
    /// Null for a creation.
    pub(crate) old: Value,
}

impl AdmissionRequest<'_> {
    /// Converts the objects.
    ///
    /// # Errors
    /// Undecided until a webhook has converted them; the webhook's failure.
    pub(crate) fn in_version(
        &self,
        resource: Arc<ResourceDescriptor>,
    ) -> Result<VersionedObjects, StatusError> {
        let own_kind = self.own_kind();
        let convert = |object: Option<&Value>| {
            let Some(mut object) = object.cloned() else {
                return Ok(Value::Null);
            };
            if own_kind.is_some() {
                return Ok(object);
            }
            if self.generated_name == Some(metadata::text(&object, "name")) {
                metadata::map_mut(&mut object).remove("name");
            }
            resource.to_view(&mut object);
            convert_by_webhook(&resource, self.calls, &resource.api_version(), object)
        };
        // Both are queued before either is waited for.
        let [object, old] = [self.object, self.old].map(convert);
        Ok(VersionedObjects {
            resource,
            own_kind,
            object: object?,
            old: old?,
        })
    }

    /// Converts an object of the `matched` version to the one that the client uses.
    ///
    /// # Errors
    /// As for [`Self::in_version`].
    pub(crate) fn convert_back(
        &self,
        matched: &ResourceDescriptor,
        mut object: Value,
    ) -> Result<Value, StatusError> {
        if matched.api_version() != self.resource.api_version() {
            matched.to_stored(&mut object);
            self.resource.to_view(&mut object);
        }
        convert_by_webhook(
            self.resource,
            self.calls,
            &self.resource.api_version(),
            object,
        )
    }

    fn own_kind(&self) -> Option<ResourceDescriptor> {
        let object = self.object?;
        let kind = object["kind"]
            .as_str()
            .filter(|it| *it != self.resource.kind)?;
        let api_version = object["apiVersion"].as_str()?;
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        Some(ResourceDescriptor {
            group: group.to_owned(),
            version: version.to_owned(),
            kind: kind.to_owned(),
            ..ResourceDescriptor::default()
        })
    }
}

impl VersionedObjects {
    /// Describes the kind of the objects.
    pub(crate) fn kind(&self) -> &ResourceDescriptor {
        self.own_kind.as_ref().unwrap_or(&self.resource)
    }
}

/// Converts an object with its kind's webhook. Without one, only the `apiVersion` changes.
///
/// # Errors
/// Undecided until the webhook has responded; its failure.
pub(crate) fn convert_by_webhook(
    resource: &Arc<ResourceDescriptor>,
    calls: Option<&WebhookCalls>,
    to: &str,
    mut object: Value,
) -> Result<Value, StatusError> {
    if resource.webhook().is_none() || object["apiVersion"] == *to {
        object["apiVersion"] = to.into();
        return Ok(object);
    }
    let calls =
        calls.ok_or_else(|| StatusError::internal("no conversion webhook can be called here"))?;
    let known = calls.get_or_queue_conversion(PendingConversion::new(resource, to, &object));
    known.ok_or_else(StatusError::webhook_pending)?
}
