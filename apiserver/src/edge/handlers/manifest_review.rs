//! `POST /apis/stoa.dev/v1/manifestreviews`: decodes and checks a file of manifests as `stoa apply`
//! does, for a client that has no YAML parser. It reads and stores no object.

use axum::extract::{Request, State};
use axum::response::Response;
use kube::core::TypeMeta;
use serde_json::{Value, json};
use stoa_manifests::decode::{self, ManifestDocument};
use stoa_manifests::value_budget::{VALUES_MAX, ValueBudget};
use stoa_objects::partial;
use stoa_objects::registry::ResourceRegistry;
use stoa_objects::status::StatusError;
use stoa_registry::apply_order::{self, ApplyObject, ApplyResource};

use crate::edge::extract::ApiState;
use crate::edge::transport::response;

/// The most documents that get an order. The work can grow with their square, and any user may send
/// a file.
const ORDERED_MAX: usize = 5_000;

pub(crate) async fn handle(
    State(context): ApiState,
    request: Request,
) -> Result<Response, StatusError> {
    if request.uri().query().is_some_and(|query| !query.is_empty()) {
        return Err(StatusError::bad_request(
            "manifestreviews take no parameters",
        ));
    }
    let limit = context.limits.body_bytes;
    let file = context.body_reader.read(request.into_body(), limit).await?;
    let review = review(&file, &context.engine.registry())?;
    // The file may contain Secrets.
    Ok(response::confidential(response::value(200, &review)))
}

fn review(file: &[u8], registry: &ResourceRegistry) -> Result<Value, StatusError> {
    let decoded =
        decode::decode_within(file, ValueBudget::for_yaml(file, VALUES_MAX)).map_err(|error| {
            StatusError::too_many_values("the file, with its aliases expanded,", error)
        })?;
    let problems = decoded.problems.iter().map(|one| {
        json!({"line": one.line, "path": one.path, "message": one.message, "warning": one.warning})
    });
    let is_ordered = decoded.documents.len() <= ORDERED_MAX;
    let mut review = json!({
        "problems": Value::from_iter(problems),
        "order": is_ordered.then(|| order(&decoded.documents, registry)),
    });
    // `json!` would copy the objects.
    let entry = |one: ManifestDocument| {
        Value::from_iter([("line", one.line.into()), ("object", one.object)])
    };
    review["documents"] = decoded.documents.into_iter().map(entry).collect();
    Ok(review)
}

/// Returns the indexes of the documents in the order in which to apply them.
fn order(documents: &[ManifestDocument], registry: &ResourceRegistry) -> Vec<usize> {
    let objects = documents.iter().map(|document| {
        let types: TypeMeta = partial::read(&document.object);
        let found = registry
            .iter()
            .find(|it| it.kind == types.kind && it.api_version() == types.api_version);
        ApplyObject {
            manifest: &document.object,
            resource: found.map(|it| ApplyResource {
                id: it.id(),
                namespaced: it.namespaced,
            }),
        }
    });
    apply_order::batches(&Vec::from_iter(objects), None).concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_and_problems_have_their_lines() {
        let file = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a}\n---\n\
                    apiVersion: stoa.dev/v1\nkind: ResourcePool\nmetadata: {name: b}\nspec: {wieght: 1}\n";
        let registry = stoa_objects::served::initial();
        let found = review(file.as_bytes(), &registry).unwrap();
        assert_eq!(found["order"], json!([0, 1]));
        assert_eq!(found["documents"][0]["object"]["metadata"]["name"], "a");
        assert_eq!(found["documents"][1]["line"], 5);
        assert_eq!(found["problems"][0]["line"], 8);
        let broken = review(b"a: [\xff", &registry).unwrap();
        assert_eq!(broken["documents"], json!([]));
        assert_eq!(broken["problems"][0]["warning"], false);
    }
}
