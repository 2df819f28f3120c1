//! Fencing: each controller run writes a Lease before it reads anything, and makes every
//! transaction conditional on that Lease's resourceVersion.
//!
//! The epoch separates runs under different leaders. Within one epoch, the controllers may fail and
//! restart while a transaction of the previous run is still in flight. If that transaction is
//! applied before the Lease is written, the new run's lists include its changes. If it arrives
//! later, the Lease version no longer matches and the server rejects the transaction.

use kube::Client;
use serde_json::json;
use stoa_manifests::bundle::{
    TransactionGuard, TransactionOperation, TransactionTarget, TransactionVerb,
};
use stoa_manifests::wire::CONTROLLERS_LEASE;

use super::send::{Deposed, submit};
use crate::effect::BatchResponse;
use crate::write_operation::WriteOperation;

const LEASE_NAME: &str = CONTROLLERS_LEASE.1;
const LEASE_NAMESPACE: &str = CONTROLLERS_LEASE.0;

/// The preconditions attached to every write of a controller run.
#[derive(Clone, Debug)]
pub(super) struct Fence {
    guards: Vec<TransactionGuard>,
}

/// Why the fence could not be acquired.
#[derive(Debug)]
pub(super) enum FenceError {
    Deposed,
    /// The server rejected the Lease, with this message.
    Rejected(String),
}

impl Fence {
    /// Acquires the fence by writing the Lease. From then on, no earlier controller run can write.
    pub(super) async fn acquire(
        client: &Client,
        epoch: u64,
        request_id: String,
        now: &str,
    ) -> Result<Self, FenceError> {
        let target = TransactionTarget {
            api_version: "coordination.k8s.io/v1".to_owned(),
            resource: "leases".to_owned(),
            namespace: Some(LEASE_NAMESPACE.to_owned()),
            name: LEASE_NAME.to_owned(),
        };
        let body = json!({
            "apiVersion": target.api_version,
            "kind": "Lease",
            "metadata": { "name": LEASE_NAME, "namespace": LEASE_NAMESPACE },
            "spec": { "holderIdentity": format!("epoch-{epoch}-{request_id}"), "acquireTime": now },
        });
        let operation = WriteOperation::Json(TransactionOperation {
            target: target.clone(),
            subresource: None,
            verb: TransactionVerb::Apply,
            body,
        });
        let epoch = TransactionGuard::Epoch(epoch);
        let response = submit(
            client,
            std::slice::from_ref(&epoch),
            request_id,
            std::slice::from_ref(&operation),
        );
        let results = match response.await {
            Ok(BatchResponse::Applied(results)) => results,
            Ok(BatchResponse::Rejected(rejection)) => {
                return Err(FenceError::Rejected(rejection.message));
            }
            Err(Deposed) => return Err(FenceError::Deposed),
        };
        let version = results
            .first()
            .and_then(|lease| Some(lease.version()?.to_string()));
        let version =
            version.ok_or_else(|| FenceError::Rejected("the Lease has no version".to_owned()))?;
        Ok(Self {
            guards: vec![epoch, TransactionGuard::Exists(target, Some(version))],
        })
    }

    /// Returns the preconditions for every transaction of this run.
    pub(super) fn guards(&self) -> &[TransactionGuard] {
        &self.guards
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use http::{Request, Response};
    use http_body_util::BodyExt;
    use kube::client::Body;
    use serde_json::Value;

    use super::*;

    /// A fake server that records requests and gives the Lease version 7.
    fn server(seen: &Arc<Mutex<Vec<Value>>>, code: u16, reply: Value) -> Client {
        let seen = Arc::clone(seen);
        let service = tower::service_fn(move |request: Request<Body>| {
            let seen = Arc::clone(&seen);
            let reply = reply.to_string();
            async move {
                let body = request.into_body().collect().await.unwrap().to_bytes();
                seen.lock()
                    .unwrap()
                    .push(serde_json::from_slice(&body).unwrap());
                let response = Response::builder().status(code);
                Ok::<_, std::io::Error>(response.body(Body::from(reply.into_bytes())).unwrap())
            }
        });
        Client::new(service, "default")
    }

    fn rejection(field: &str) -> Value {
        json!({
            "kind": "Status", "apiVersion": "v1", "status": "Failure", "code": 409,
            "reason": "Conflict", "message": "no",
            "details": { "causes": [{ "reason": "x", "message": "x", "field": field }] },
        })
    }

    #[tokio::test]
    async fn writes_are_guarded_by_epoch_and_lease_version() {
        let seen = Arc::default();
        let lease = json!({ "metadata": { "resourceVersion": "7" } });
        let result = json!({
            "apiVersion": "stoa.dev/v1", "kind": "TransactionResult", "revision": "7",
            "results": [lease],
        });
        let client = server(&seen, 200, result);
        let fence = Fence::acquire(&client, 4, "id".to_owned(), "now")
            .await
            .unwrap();
        let sent = submit(&client, fence.guards(), "other".to_owned(), &[]).await;
        assert!(sent.is_ok());
        let seen = seen.lock().unwrap();
        assert_eq!(seen[0]["guards"], json!([{ "epoch": 4 }]));
        let lease = json!({
            "apiVersion": "coordination.k8s.io/v1", "resource": "leases",
            "namespace": "kube-system", "name": "stoa-controllers",
        });
        let both = json!([{ "epoch": 4 }, { "exists": [lease, "7"] }]);
        assert_eq!(seen[1]["guards"], both);
    }

    #[tokio::test]
    async fn run_is_deposed_when_its_lease_is_overwritten() {
        let seen = Arc::default();
        let client = server(&seen, 409, rejection("guards[1]"));
        let sent = submit(&client, &[], "id".to_owned(), &[]).await;
        assert_eq!(sent, Err(Deposed));
        let client = server(&seen, 409, rejection("operations[0]"));
        assert!(submit(&client, &[], "id".to_owned(), &[]).await.is_ok());
    }
}
