//! In-memory copies of watched objects, for the cluster network and for policies.

use kube::Resource;
use serde::de::DeserializeOwned;
use stoa_client::{Backoff, ListWatchUpdate, ObjectWatcher, Reflector};
use tokio::sync::watch;

use super::problem::ProblemCondition;

/// Maximum backoff between attempts to list or watch. A new leader is elected within two seconds.
const BACKOFF_MAX_MS: u64 = 2_000;

/// The mirror of a kind, by namespace and name.
pub(super) type KindMirror<T> = watch::Sender<Reflector<T>>;

/// Keeps the mirror of a kind up to date, forever. While the servers refuse the list, the mirror
/// stays as it is, and `problem` says so.
pub(super) async fn follow<T>(
    client: &kube::Client,
    mirror: &KindMirror<T>,
    problem: &ProblemCondition,
) where
    T: Resource<DynamicType = ()> + Clone + PartialEq + DeserializeOwned,
{
    let mut watcher = ObjectWatcher::<T>::all(client, Backoff::exponential(100, BACKOFF_MAX_MS));
    let mut is_refused = false;
    loop {
        let update = match watcher.next().await {
            Ok(update) => update,
            Err(error) if matches!(error.code(), Some(403 | 404)) => {
                is_refused = true;
                let text = format!("the servers refuse the list of {}: {error}", T::plural(&()));
                problem.set(Some(("ListRefused", text)));
                continue;
            }
            // The heartbeat loop logs unreachable servers.
            Err(_) => continue,
        };
        if std::mem::take(&mut is_refused) {
            problem.set(None);
        }
        mirror.send_if_modified(|mirror| {
            let changes = mirror.apply(&update, |object| Some(object.clone()));
            !changes.is_empty() || matches!(update, ListWatchUpdate::Synced(_))
        });
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::future::pending;

    use k8s_openapi::api::networking::v1::NetworkPolicy;
    use kube::client::Body;
    use tokio::sync::{mpsc, oneshot};

    use super::*;

    #[tokio::test]
    async fn a_refused_list_is_reported_and_is_no_empty_list() {
        let (sender, mut requests) = mpsc::unbounded_channel();
        let server = tower::service_fn(move |_: http::Request<Body>| {
            let (respond, response) = oneshot::channel::<(u16, &str)>();
            sender.send(respond).unwrap();
            async {
                let Ok((code, body)) = response.await else {
                    return pending().await;
                };
                let body = Body::from(body.as_bytes().to_vec());
                Ok::<_, Infallible>(http::Response::builder().status(code).body(body).unwrap())
            }
        });
        let client = kube::Client::new(server, "default");
        let policies = KindMirror::<NetworkPolicy>::default();
        let problem = ProblemCondition::new("Test");

        // The next request shows that the last response has been handled.
        let respond = async {
            let refusal = r#"{"kind": "Status", "status": "Failure", "code": 403}"#;
            requests.recv().await.unwrap().send((403, refusal)).unwrap();
            let retry = requests.recv().await.unwrap();
            assert!(!policies.borrow().is_synced());
            assert!(problem.message().unwrap().contains("networkpolicies"));

            let list = r#"{"metadata": {"resourceVersion": "1"}, "items": []}"#;
            retry.send((200, list)).unwrap();
            requests.recv().await.unwrap();
            assert!(policies.borrow().is_synced());
            assert_eq!(problem.message(), None);
        };
        tokio::select! {
            () = follow(&client, &policies, &problem) => unreachable!(),
            () = respond => {}
        }
    }
}
