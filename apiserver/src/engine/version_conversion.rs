//! Converts stored objects to the requested version of their definition: adds defaults that are
//! newer than the object, prunes fields that are no longer in the schema, and converts between
//! versions. Objects written after the last such change are not parsed.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use serde_json::Value;
use stoa_objects::conversion::{ConversionKey, PendingConversion};
use stoa_objects::object::ResponseObject;
use stoa_objects::registry::ResourceDescriptor;
use stoa_objects::status::StatusError;
use stoa_store::KvItem;

use super::ApiEngine;
use super::results::{CommittedResult, CommittedResults};

/// Maximum number of objects in one ConversionReview.
const REVIEW_OBJECTS_MAX: usize = 500;

/// Approximate size of one ConversionReview. The webhook's response must stay below the response
/// size limit.
const REVIEW_BYTES_MAX: usize = 2 << 20;

/// Concurrent reviews for one list.
const CONCURRENT_REVIEWS: usize = 4;

impl ApiEngine {
    /// Returns stored items in this resource's version.
    ///
    /// # Errors
    /// 500 if the conversion webhook fails.
    pub(crate) async fn convert_items(
        &self,
        resource: &Arc<ResourceDescriptor>,
        mut items: Vec<KvItem>,
    ) -> Result<Vec<KvItem>, StatusError> {
        if resource.crd_versions.is_none() {
            return Ok(items);
        }
        let own = resource.api_version();
        let mut indices = Vec::new();
        let mut waiting = Vec::new();
        for (n, item) in items.iter_mut().enumerate() {
            if resource.can_serve_unchanged(item, item.mod_revision) {
                continue;
            }
            let value = resource.decode_normalized(item);
            if value["apiVersion"] == *own {
                *item = resource.item_with_value(item, &value);
            } else {
                indices.push(n);
                waiting.push(value);
            }
        }
        let converted = self.convert(resource, &own, waiting).await?;
        for (n, value) in indices.into_iter().zip(&converted) {
            items[n] = resource.item_with_value(&items[n], value);
        }
        Ok(items)
    }

    /// Converts objects of any version into this one. A long list takes several reviews.
    async fn convert(
        &self,
        resource: &ResourceDescriptor,
        to: &str,
        objects: Vec<Value>,
    ) -> Result<Vec<Value>, StatusError> {
        let Some(webhook) = resource.webhook() else {
            return Ok(objects);
        };
        let Some(family) = &resource.crd_versions else {
            return Ok(objects);
        };

        let reviews = stream::iter(batches(objects));
        let reviews = reviews.map(|batch| async move {
            let mut converted = self.webhooks.convert(webhook, &batch, to).await?;
            converted.iter_mut().for_each(|object| family.prune(object));
            Ok::<_, StatusError>(converted)
        });
        let all: Vec<Vec<Value>> = reviews.buffered(CONCURRENT_REVIEWS).try_collect().await?;
        Ok(all.into_iter().flatten().collect())
    }

    /// Performs the conversions that a plan has queued.
    pub(super) async fn convert_pending(
        &self,
        wanted: Vec<PendingConversion>,
    ) -> Vec<(ConversionKey, Result<Value, StatusError>)> {
        let mut groups: BTreeMap<(String, String), Vec<PendingConversion>> = BTreeMap::new();
        for one in wanted {
            let key = (one.resource.plural.clone(), one.to.clone());
            groups.entry(key).or_default().push(one);
        }
        let mut outcomes = Vec::new();
        for ((_, to), group) in groups {
            let resource = Arc::clone(&group[0].resource);
            let objects = group.iter().map(|one| one.object.clone()).collect();
            let keys = group.iter().map(|one| one.key);
            match self.convert(&resource, &to, objects).await {
                Ok(converted) => outcomes.extend(keys.zip(converted.into_iter().map(Ok))),
                Err(failure) => outcomes.extend(keys.map(|key| (key, Err(failure.clone())))),
            }
        }
        outcomes
    }

    /// Converts the results to the versions that the client wrote in. Objects of one resource are
    /// converted together.
    pub(super) async fn convert_results(
        &self,
        mut committed: CommittedResults,
    ) -> Result<CommittedResults, StatusError> {
        let mut waiting: BTreeMap<(String, String), Vec<(usize, Value)>> = BTreeMap::new();
        for (n, result) in committed.results.iter_mut().enumerate() {
            let Some(value) = object_to_convert(result.resource(), result.object()) else {
                continue;
            };
            let plural = &result.resource().plural;
            let own = result.resource().api_version();
            if value["apiVersion"] == *own {
                result.set_object(with_object(result, value));
            } else {
                waiting
                    .entry((plural.clone(), own))
                    .or_default()
                    .push((n, value));
            }
        }
        for ((_, to), group) in waiting {
            let (indices, values): (Vec<usize>, Vec<Value>) = group.into_iter().unzip();
            let resource = committed.results[indices[0]].shared_resource();
            let converted = self.convert(&resource, &to, values).await?;
            for (n, value) in indices.into_iter().zip(converted) {
                let form = with_object(&committed.results[n], value);
                committed.results[n].set_object(form);
            }
        }
        Ok(committed)
    }
}

/// Returns a result as an element of a list, with all changes for its version that need no webhook.
pub(super) fn normalized_item(mut result: CommittedResult) -> KvItem {
    if let Some(value) = object_to_convert(result.resource(), result.object()) {
        let object = with_object(&result, value);
        result.set_object(object);
    }
    result.into_item()
}

/// Returns a result's object if it needs defaulting or conversion.
fn object_to_convert(resource: &ResourceDescriptor, form: &ResponseObject) -> Option<Value> {
    let _several = resource.crd_versions.as_ref()?;
    match form {
        ResponseObject::Stored(item) => (!resource.can_serve_unchanged(item, item.mod_revision))
            .then(|| resource.decode_normalized(item)),
        ResponseObject::Value(value) if value["kind"] == *resource.kind => {
            let mut value = value.clone();
            resource.normalize(&mut value);
            Some(value)
        }
        ResponseObject::Value(_) => None,
    }
}

/// Returns the result's response object with its content replaced.
fn with_object(result: &CommittedResult, object: Value) -> ResponseObject {
    match result.object() {
        ResponseObject::Stored(item) => {
            ResponseObject::Stored(result.resource().item_with_value(item, &object))
        }
        ResponseObject::Value(_) => ResponseObject::Value(object),
    }
}

/// Splits objects into reviews.
fn batches(objects: Vec<Value>) -> Vec<Vec<Value>> {
    let mut batches: Vec<Vec<Value>> = Vec::new();
    let mut bytes = 0;
    for object in objects {
        let size = object.to_string().len();
        match batches.last_mut() {
            Some(batch) if batch.len() < REVIEW_OBJECTS_MAX && bytes + size <= REVIEW_BYTES_MAX => {
                batch.push(object);
                bytes += size;
            }
            Some(_) | None => {
                batches.push(vec![object]);
                bytes = size;
            }
        }
    }
    batches
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_keep_everything_in_order() {
        let objects: Vec<Value> = (0..1_200).map(|n| n.into()).collect();
        let found = batches(objects.clone());
        assert_eq!(
            found.iter().map(Vec::len).collect::<Vec<_>>(),
            [500, 500, 200]
        );
        assert_eq!(found.concat(), objects);
        let large: Vec<Value> = (0..3)
            .map(|_| "x".repeat(REVIEW_BYTES_MAX / 2).into())
            .collect();
        assert_eq!(batches(large).len(), 3);
        assert_eq!(batches(Vec::new()), [[Value::Null; 0]; 0]);
    }
}
