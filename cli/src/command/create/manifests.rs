//! `stoa create -f`.

use serde_json::{Value, json};
use stoa_client::transaction::PATH;
use stoa_manifests::bundle::{
    Transaction, TransactionOperation, TransactionResult, TransactionTarget, TransactionVerb,
};

use crate::apply::BATCH_MAX;
use crate::cluster::{CliRequest, ClusterConnection, decode, with_query};
use crate::command::write::WriteFlags;
use crate::exit::{CliResult, PartialFailure};
use crate::header::{ObjectHeader, ObjectIdentity};
use crate::kinds::Kinds;
use crate::output;
use crate::selection::{WriteOrder, manifest_order, write_all};
use crate::source::{FieldValidationArg, ManifestObject};
use crate::target::collection_of;

/// Well within the server's limit for a transaction.
const BATCH_BYTES_MAX: usize = 4 << 20;

/// Creates the objects of manifests.
pub(super) struct ManifestCreator<'a> {
    pub(super) cluster: &'a ClusterConnection,
    pub(super) kinds: &'a Kinds,
    pub(super) write: &'a WriteFlags,
    pub(super) validation: FieldValidationArg,
}

impl ManifestCreator<'_> {
    /// Creates all that it can. Work enters its queue in the order of the file, and may depend on the work
    /// before it. So its requests cannot overlap, and neighbours share a transaction instead.
    pub(super) async fn create_all(
        &self,
        manifests: &[ManifestObject],
        failure: &mut PartialFailure,
    ) {
        let runs = manifests.chunk_by(|one, next| is_work(one) && is_work(next));
        let writes = runs.flat_map(|run| run.chunks(BATCH_MAX)).map(|batch| {
            let order = match batch {
                [one] if !is_work(one) => manifest_order(self.cluster, self.kinds, one),
                _ => WriteOrder::ALONE,
            };
            (order, self.create_batch(batch))
        });
        write_all(writes, failure).await;
    }

    async fn create_batch(&self, batch: &[ManifestObject]) -> CliResult {
        if let Some(created) = self.create_together(batch).await? {
            let mut objects = created.iter();
            return objects.try_for_each(|object| self.write.print(object, "created"));
        }

        let mut failure = PartialFailure::default();
        for given in batch {
            let created = self.create_one(&given.object).await;
            failure.check(created.map_err(|error| error.at(&given.location)));
        }
        failure.result()
    }

    /// Returns `None` if nothing was created. Separate requests then find the objects that are valid.
    async fn create_together(&self, batch: &[ManifestObject]) -> CliResult<Option<Vec<Value>>> {
        if batch.len() == 1 {
            return Ok(None);
        }
        let operations = batch.iter().map(|given| self.operation(&given.object));
        let Ok(operations) = operations.collect::<CliResult<Vec<_>>>() else {
            return Ok(None);
        };
        let body = json!(Transaction::new(Vec::new(), operations));
        if body.to_string().len() > BATCH_BYTES_MAX {
            return Ok(None);
        }

        let request = CliRequest::post(self.with_params(PATH), &body);
        match self.cluster.send(request).await {
            Ok(response) => {
                let result: TransactionResult = decode(&response.value)?;
                output::warn(&result.warnings);
                Ok(Some(result.results))
            }
            Err(error) if error.code().is_some_and(|code| code < 500) => Ok(None),
            // It may have been written, so another attempt could create a `generateName` twice.
            Err(error) => {
                let place = format!("{} and the next {}", batch[0].location, batch.len() - 1);
                Err(self.cluster.to_cli_error(error).at(&place))
            }
        }
    }

    fn operation(&self, object: &Value) -> CliResult<TransactionOperation> {
        let (kind, namespace) = collection_of(self.cluster, self.kinds, object)?;
        let target = TransactionTarget {
            api_version: kind.api_version(),
            resource: kind.plural.clone(),
            namespace: kind.namespaced.then_some(namespace),
            name: ObjectIdentity::of(object).name.to_owned(),
        };
        Ok(TransactionOperation {
            target,
            subresource: None,
            verb: TransactionVerb::Create,
            body: object.clone(),
        })
    }

    async fn create_one(&self, object: &Value) -> CliResult {
        let (kind, namespace) = collection_of(self.cluster, self.kinds, object)?;
        let path = self.with_params(&kind.collection_path(Some(&namespace)));
        let created = self.cluster.write(CliRequest::post(path, object)).await?;
        self.write.print(&created, "created")
    }

    fn with_params(&self, path: &str) -> String {
        let path = self.write.with_params(path, "stoa-create");
        with_query(&path, &[("fieldValidation", self.validation.as_str())])
    }
}

fn is_work(given: &ManifestObject) -> bool {
    let kind = ObjectHeader::of(&given.object).kind;
    matches!(kind, "Task" | "TaskGroup" | "Pod" | "Job" | "Reservation")
}
