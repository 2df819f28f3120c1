//! Deletes a collection in batches, because a plan decodes all its objects. As in Kubernetes, a failure
//! does not undo earlier deletions.

use std::sync::Arc;

use stoa_objects::selector::Selector;
use stoa_objects::status::StatusError;
use stoa_registry::read::{DeletedObjects, ListPage, ListRest, ReadRevision};
use stoa_registry::staged_txn::StagedTxn;
use stoa_registry::verbs::collection::{self, DeleteCollectionRequest};
use stoa_registry::write::{Options, WriteContext};

use super::ApiEngine;
use super::list::loaded_bytes_max;
use super::parse::{BODY_BYTES_MAX, parse_body};
use super::version_conversion::normalized_item;
use super::write::{CONFLICT_TIMEOUT, WriteRequest};
use crate::ambient;
use crate::call::{EngineReply, ResourceCall};
use crate::flow_control::current;

impl ApiEngine {
    pub(super) async fn delete_collection(
        &self,
        call: &ResourceCall,
    ) -> Result<EngineReply, StatusError> {
        let ResourceCall {
            resource, params, ..
        } = call;
        if !resource.serves("deletecollection") {
            return Err(resource.not_allowed("deletecollection"));
        }
        let mut selector =
            Selector::parse(&params.label_selector, &params.field_selector, resource)?;
        let wanted = DeleteCollectionRequest {
            resource: Arc::clone(resource),
            selector: selector.clone(),
            options: Options::parse(&parse_body(&call.body, BODY_BYTES_MAX)?.value, params)?,
        };
        let _checked_by_plan = selector.take_versioned(resource);
        let open = |view| self.cursor(view, (resource, call.namespace.as_deref()), &selector);
        if open(self.view(ReadRevision::Latest).await?).is_large() {
            current::start_list(true).await?;
        }
        let mut request = WriteRequest {
            dry_run: params.dry_run || wanted.options.is_dry_run(),
            ..WriteRequest::from_call(call)
        };
        let view = self.store.view();
        let mut deleted = ListPage {
            revision: view.revision(),
            ..ListPage::default()
        };
        // The response starts only after the last batch. So its status code reports any failed
        // deletion, and a client that does not read it stops none.
        let mut rest = DeletedObjects::new(view.clone(), Arc::clone(&self.vault));
        let mut loaded_bytes = 0;
        for batch in open(view) {
            current::end_turn().await;
            if batch.is_empty() {
                continue;
            }
            current::charge_held_list(loaded_bytes + rest.pushed_bytes())?;
            let bytes: usize = batch.iter().map(|item| item.value.len()).sum();
            current::reserve_decoding(bytes).await?;
            let plan = |staged: &mut StagedTxn, context: &mut WriteContext<'_>| {
                collection::run(staged, &wanted, &batch, context)
            };
            let committed = self.write_within(&request, &plan, CONFLICT_TIMEOUT).await?;
            deleted.revision = committed.revision;
            for result in committed.results {
                let item = normalized_item(result);
                if loaded_bytes < loaded_bytes_max(resource) {
                    loaded_bytes += item.value.len();
                    deleted.items.push(item);
                } else {
                    rest.push(item);
                }
            }
            // With the same request id, the store would take the next batch for a retry.
            request.seed = ambient::seed();
        }

        if resource.webhook().is_some() {
            deleted.items = self.convert_items(resource, deleted.items).await?;
        }
        if rest.pushed_bytes() > 0 {
            deleted.rest = Some(Box::new(ListRest::Deleted(rest)));
        }
        Ok(EngineReply::List(deleted))
    }
}
