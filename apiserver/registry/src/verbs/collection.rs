//! DELETE of a collection: deletes one batch of the selected objects in one transaction.

use std::sync::Arc;

use serde_json::Value;
use stoa_objects::body::ParsedBody;
use stoa_objects::keys;
use stoa_objects::params::FieldValidation;
use stoa_objects::registry::ResourceDescriptor;
use stoa_objects::selector::Selector;
use stoa_objects::status::StatusError;
use stoa_store::KvItem;

use super::{PlannedResult, ResultBody, delete, versions};
use crate::read;
use crate::staged_txn::StagedTxn;
use crate::write::{ObjectWrite, Options, WriteAction, WriteContext};

/// The objects to delete.
#[derive(Clone, Debug)]
pub struct DeleteCollectionRequest {
    /// The resource.
    pub resource: Arc<ResourceDescriptor>,
    /// The selectors.
    pub selector: Selector,
    /// How each is deleted.
    pub options: Options,
}

/// Deletes the objects with the keys of this batch, if the selector still matches them.
///
/// # Errors
/// Any error from deleting one of the objects.
pub fn run(
    staged: &mut StagedTxn,
    wanted: &DeleteCollectionRequest,
    batch: &[KvItem],
    context: &WriteContext<'_>,
) -> Result<Vec<PlannedResult>, StatusError> {
    let mut selector = wanted.selector.clone();
    let versioned = selector.take_versioned(&wanted.resource);
    let found = batch.iter().filter_map(|item| staged.view().get(&item.key));
    let names: Vec<(Option<String>, String)> = found
        .map(|item| staged.vault().open(item))
        .filter(|item| read::matches(item, &selector))
        .filter_map(|item| {
            let parts = keys::parse(&item.key)?;
            Some((parts.namespace.map(String::from), parts.name.to_owned()))
        })
        .collect();
    let mut results = Vec::with_capacity(names.len());
    let mut undecided = None;
    for (namespace, name) in names {
        let write = ObjectWrite {
            action: WriteAction::Delete(wanted.options.clone()),
            resource: Arc::clone(&wanted.resource),
            namespace,
            name,
            subresource: String::new(),
            input: ParsedBody::default(),
            validation: FieldValidation::Ignore,
        };
        let old = staged.read(&write.key());
        let is_selected = if !versioned.is_everything()
            && let Some(old) = old.clone()
        {
            versions::open(&write, context, old).map(|old| versioned.matches(&old))
        } else {
            Ok(true)
        };
        let deleted = is_selected.and_then(|is_selected| {
            let run = || delete::run(staged, &write, &wanted.options, context);
            is_selected.then(run).transpose()
        });
        match deleted {
            Ok(result) => results.extend(result.map(|result| with_object(result, &write, old))),
            // Continue, so that the webhooks for all objects are called concurrently.
            Err(failure) if failure.is_webhook_pending() => undecided = Some(failure),
            Err(failure) => return Err(undecided.unwrap_or(failure)),
        }
    }
    undecided.map_or(Ok(results), Err)
}

/// Makes the result contain the object, even where a single delete would return a `Status`.
fn with_object(
    result: PlannedResult,
    write: &ObjectWrite,
    old: Option<Arc<Value>>,
) -> PlannedResult {
    let body = match (result.body, old) {
        (ResultBody::Value(_), Some(old)) => ResultBody::Versioned(write.key(), Value::clone(&old)),
        (body, _) => body,
    };
    PlannedResult { body, ..result }
}
