//! Determines where a watch starts, and waits for that revision if necessary.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use stoa_objects::params::{Params, ResourceVersionMatch};
use stoa_objects::registry::ResourceDescriptor;
use stoa_objects::status::{StatusCause, StatusError};
use stoa_registry::read::ListCursor;
use stoa_store::{ReplicatedStore, Revision};

use crate::engine::ApiEngine;
use crate::flow_control::current;
use crate::hub::{Event, HubSubscription, WatchFilter, WatchHub};

/// How long a watch waits for a future revision, as in Kubernetes.
const FUTURE_REVISION_TIMEOUT: Duration = Duration::from_secs(3);

/// Where the client wants a watch to start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WatchFrom {
    /// With the state at this revision or later. `None` means a state that includes every
    /// acknowledged write.
    State(Option<Revision>),
    /// After the revision.
    After(Revision),
    /// With the next change.
    Now,
}

/// A watch that has started.
pub(super) struct StartedWatch {
    pub(super) subscription: HubSubscription,
    /// Everything up to this revision is in the initial state or does not match the watch.
    pub(super) sent: Revision,
    pub(super) start: InitialEvents,
}

/// What the watch sends first.
pub(super) enum InitialEvents {
    /// The current objects.
    State(Box<ListCursor>),
    /// The changes before the subscription, from the store's history.
    History,
    /// Past changes, if any, then new ones.
    Live(VecDeque<Arc<Event>>),
}

/// Parses the parameters that determine the start.
pub(super) fn parse(params: &Params) -> Result<WatchFrom, StatusError> {
    const FIELD: &str = "resourceVersionMatch";
    let forbidden = |text: &str| {
        let cause = StatusCause::forbidden(FIELD, text);
        Err(StatusError::invalid_options("ListOptions", cause))
    };
    match (params.send_initial_events, params.resource_version_match) {
        (None, Some(_)) => {
            return forbidden(
                "resourceVersionMatch is forbidden for watch unless sendInitialEvents is provided",
            );
        }
        (Some(_), None | Some(ResourceVersionMatch::Exact)) => {
            return forbidden(
                "sendInitialEvents requires setting resourceVersionMatch to NotOlderThan",
            );
        }
        (None, None) | (Some(_), Some(ResourceVersionMatch::NotOlderThan)) => {}
    }
    let requested = match params.resource_version.as_str() {
        "" => None,
        text => Some(text.parse::<Revision>().map_err(|_digits| {
            StatusError::bad_request(format!(
                "Invalid value: \"{text}\": resourceVersion must be a number"
            ))
        })?),
    };
    Ok(match (requested, params.send_initial_events) {
        (None | Some(0), None) | (_, Some(true)) => WatchFrom::State(requested),
        (None | Some(0), Some(false)) => WatchFrom::Now,
        (Some(revision), None | Some(false)) => WatchFrom::After(revision),
    })
}

/// Subscribes to the hub and collects the earlier changes.
pub(super) async fn start(
    engine: ApiEngine,
    hub: WatchHub,
    (resource, filter): (Arc<ResourceDescriptor>, WatchFilter),
    from: WatchFrom,
) -> Result<StartedWatch, StatusError> {
    let store = engine.store();
    let budget = current::watch_budget();
    match from {
        WatchFrom::State(requested) => {
            match requested {
                None => _ = store.barrier().await?,
                Some(at_least) => wait_for_revision(store, at_least).await?,
            }
            let collection = (&*resource, filter.namespace.as_deref());
            if engine
                .cursor(store.view(), collection, &filter.selector)
                .is_large()
            {
                current::start_list(false).await?;
            }
            let subscription = hub.subscribe(filter.clone(), None, budget);
            // Taken after subscribing, so that no change is lost between the view and the queue.
            let view = store.view();
            Ok(StartedWatch {
                subscription,
                sent: view.revision(),
                start: InitialEvents::State(
                    engine.cursor(view, collection, &filter.selector).into(),
                ),
            })
        }
        WatchFrom::Now => {
            store.barrier().await?;
            let subscription = hub.subscribe(filter, None, budget);
            let sent = subscription.at.max(store.view().revision());
            let start = InitialEvents::Live(VecDeque::new());
            Ok(StartedWatch {
                subscription,
                sent,
                start,
            })
        }
        WatchFrom::After(revision) => {
            // No replica has this revision yet. The watch waits for it and skips earlier changes.
            let mut subscription = hub.subscribe(filter, Some(revision), budget);
            let replay = subscription.replay.take();
            Ok(StartedWatch {
                subscription,
                sent: revision,
                start: replay.map_or(InitialEvents::History, InitialEvents::Live),
            })
        }
    }
}

async fn wait_for_revision(store: &ReplicatedStore, at_least: Revision) -> Result<(), StatusError> {
    match store.wait_revision(at_least, FUTURE_REVISION_TIMEOUT).await {
        Ok(_) => Ok(()),
        Err(too_new) => Err(StatusError::timeout_too_new(at_least, too_new.current)),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use stoa_store::{Txn, TxnOp};

    use super::*;
    use crate::engine::tests::rig::EngineFixture;
    use stoa_objects::keys;
    use stoa_objects::object;
    use stoa_objects::selector::Selector;

    /// 300 tasks of 100 agents.
    async fn tasks(fixture: &EngineFixture) {
        let put = |n: usize| {
            let name = format!("t{n:03}");
            let task = json!({
                "kind": "Task", "apiVersion": "stoa.dev/v1", "metadata": {"name": name, "namespace": "a"},
                "spec": {"agent": format!("a{}", n % 100)},
            });
            TxnOp::Put {
                key: keys::object("stoa.dev", "tasks", Some("a"), &name),
                value: object::encode(&task),
            }
        };
        let txn = Txn {
            request_id: 0,
            stamp_ms: 0,
            guards: Vec::new(),
            ops: (0..300).map(put).collect(),
        };
        fixture.engine.store().txn(txn).await.unwrap();
    }

    #[tokio::test]
    async fn initial_state_uses_the_index_candidates() {
        let rig = EngineFixture::start().await;
        tasks(&rig).await;
        let engine = &rig.engine;
        let resource = engine.registry().by_plural("stoa.dev", "tasks").unwrap();
        for (labels, fields, namespace, expected) in [
            (
                "",
                "spec.agent=a7",
                None,
                Some(vec!["t007", "t107", "t207"]),
            ),
            (
                "x=y",
                "spec.agent=a7",
                Some("a"),
                Some(vec!["t007", "t107", "t207"]),
            ),
            ("", "spec.agent=a7", Some("b"), Some(vec![])),
            ("", "spec.agent=nobody", None, Some(vec![])),
            ("", "metadata.name=t042", Some("a"), Some(vec!["t042"])),
            (
                "",
                "metadata.name=t042,spec.agent=a7",
                Some("a"),
                Some(vec!["t042"]),
            ),
            ("", "spec.agent!=a7", None, None),
            ("x=y", "", None, None),
        ] {
            let filter = WatchFilter {
                group: "stoa.dev".into(),
                plural: "tasks".into(),
                namespace: namespace.map(str::to_owned),
                selector: Selector::parse(labels, fields, &resource).unwrap(),
            };
            let (hub, _feeder) = WatchHub::new(engine.store().clone(), Arc::clone(engine.vault()));
            let what = (Arc::clone(&resource), filter);
            let begun = start(engine.clone(), hub, what, WatchFrom::State(None))
                .await
                .unwrap();
            let InitialEvents::State(cursor) = begun.start else {
                panic!("{fields}: no state");
            };
            assert_eq!(engine.store().view().revision(), begun.sent);
            let names = cursor.candidates().map(|keys| {
                let names = keys.iter().map(|key| keys::parse(key).unwrap().name);
                names.collect::<Vec<_>>()
            });
            assert_eq!(names, expected, "{labels} {fields} {namespace:?}");
        }
    }

    #[test]
    fn start_parameters() {
        for (query, expected) in [
            ("", Ok(WatchFrom::State(None))),
            ("resourceVersion=0", Ok(WatchFrom::State(Some(0)))),
            ("resourceVersion=7", Ok(WatchFrom::After(7))),
            ("resourceVersion=x", Err(400)),
            ("sendInitialEvents=true", Err(422)),
            (
                "sendInitialEvents=true&resourceVersionMatch=Exact",
                Err(422),
            ),
            (
                "resourceVersionMatch=NotOlderThan&resourceVersion=7",
                Err(422),
            ),
            (
                "sendInitialEvents=true&resourceVersionMatch=NotOlderThan&resourceVersion=7",
                Ok(WatchFrom::State(Some(7))),
            ),
            (
                "sendInitialEvents=true&resourceVersionMatch=NotOlderThan",
                Ok(WatchFrom::State(None)),
            ),
            (
                "sendInitialEvents=false&resourceVersionMatch=NotOlderThan",
                Ok(WatchFrom::Now),
            ),
        ] {
            let found = Params::parse(query).and_then(|params| parse(&params));
            assert_eq!(found.map_err(|failure| failure.code()), expected, "{query}");
        }
    }
}
