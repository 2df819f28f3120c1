//! Runs an action for each of many objects. Their requests overlap, but what they print, and their
//! errors, come in the order of the objects.

use std::collections::{BTreeSet, VecDeque};
use std::task::{Poll, ready};

use futures::stream::{self, FuturesOrdered};
use futures::{Stream, StreamExt, TryStreamExt};
use stoa_manifests::kinds::GROUP;

use crate::cluster::REQUESTS_MAX;
use crate::exit::{CliResult, PartialFailure};
use crate::kinds::DiscoveredKind;
use crate::stdio::HeldOutput;

/// Decides which writes may overlap: neighbours in the same group, for different objects.
#[derive(Debug, Default)]
pub(crate) struct WriteOrder<'a> {
    /// The kind, if the server's verdict on other kinds may depend on it.
    group: Option<(&'a str, &'a str)>,
    object: String,
}

impl<'a> WriteOrder<'a> {
    /// For a write that follows all before it, and precedes all after it.
    pub(crate) const ALONE: Self = Self {
        group: Some(("", "")),
        object: String::new(),
    };

    /// For a write that depends only on earlier writes of the same object.
    pub(crate) const fn independent(object: String) -> Self {
        Self {
            group: None,
            object,
        }
    }

    /// For a write of this kind. `object` identifies what it writes.
    pub(crate) fn of(kind: &'a DiscoveredKind, object: String) -> Self {
        let is_prerequisite = match kind.id() {
            // A pool needs its parent.
            (GROUP, "resourcepools") => return Self::ALONE,
            ("rbac.authorization.k8s.io", _)
            | ("", "limitranges" | "resourcequotas" | "serviceaccounts")
            | (GROUP, "frameworks" | "reservations" | "taskgroups") => true,
            // Such as namespaces, CRDs and webhooks.
            _ => !kind.namespaced,
        };
        Self {
            group: is_prerequisite.then(|| kind.id()),
            object,
        }
    }
}

/// Runs up to `width` actions at once, and yields their results in order. An action prints only once
/// the result before it has been taken.
pub(crate) fn overlapped<T>(
    width: usize,
    actions: impl IntoIterator<Item: Future<Output = CliResult<T>>>,
) -> impl Stream<Item = CliResult<T>> + Unpin {
    let mut waiting = actions.into_iter().fuse();
    let mut running = FuturesOrdered::new();
    let mut outputs = VecDeque::new();
    stream::poll_fn(move |context| {
        for action in waiting.by_ref().take(width - running.len()) {
            let output = HeldOutput::default();
            running.push_back(output.clone().capture(action));
            outputs.push_back(output);
        }
        if let Some(first) = outputs.front() {
            first.release();
        }

        let result = ready!(running.poll_next_unpin(context));
        let ended = result.zip(outputs.pop_front());
        Poll::Ready(ended.map(|(result, output): (CliResult<T>, _)| {
            let value = result?;
            output.finish()?;
            Ok(value)
        }))
    })
}

/// Returns the results of actions that change nothing. The first error ends the others.
pub(crate) async fn read_all<T>(
    reads: impl IntoIterator<Item: Future<Output = CliResult<T>>>,
) -> CliResult<Vec<T>> {
    overlapped(REQUESTS_MAX, reads).try_collect().await
}

/// Runs all actions, and returns the results of those that succeed. As in kubectl, an error is
/// printed, and does not stop the others.
pub(crate) async fn run_all<T>(
    actions: impl IntoIterator<Item: Future<Output = CliResult<T>>>,
    failure: &mut PartialFailure,
) -> Vec<T> {
    let mut results = overlapped(REQUESTS_MAX, actions);
    let mut values = Vec::new();
    while let Some(result) = results.next().await {
        values.extend(failure.check(result));
    }
    values
}

/// Like [`run_all`], but a write starts only after those that it may depend on have ended.
pub(crate) async fn write_all<'a, T, F: Future<Output = CliResult<T>>>(
    writes: impl IntoIterator<Item = (WriteOrder<'a>, F)>,
    failure: &mut PartialFailure,
) -> Vec<T> {
    let mut writes = writes.into_iter().peekable();
    let mut values = Vec::new();
    while let Some(group) = writes.peek().map(|(order, _)| order.group) {
        let mut objects = BTreeSet::new();
        let mut joins =
            |order: &WriteOrder<'_>| order.group == group && objects.insert(order.object.clone());
        let step = std::iter::from_fn(|| writes.next_if(|(order, _)| joins(order)));
        values.extend(run_all(step.map(|(_, write)| write), failure).await);
    }
    values
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use tokio::task::yield_now;

    use super::*;
    use crate::exit::CliError;
    use crate::kinds::Kinds;
    use crate::output;

    #[tokio::test]
    async fn later_actions_end_first_but_report_in_order() {
        let ended = RefCell::new(Vec::new());
        let action = async |n: usize| {
            for _ in n..3 {
                yield_now().await;
            }
            ended.borrow_mut().push(n);
            output::line(&n.to_string())?;
            if n == 1 {
                return Err(CliError::new("no"));
            }
            Ok(n)
        };
        let mut failure = PartialFailure::default();
        let printed = HeldOutput::default();
        let all = run_all([action(0), action(1), action(2)], &mut failure);

        assert_eq!(printed.clone().capture(all).await, [0, 2]);
        assert_eq!(*ended.borrow(), [2, 1, 0]);
        assert_eq!(printed.text(), "0\n1\nerror: no\n2\n");
        assert!(failure.result().is_err());
    }

    #[tokio::test]
    async fn an_action_with_much_output_waits_for_its_turn() {
        let megabytes = Cell::new(0);
        let action = async |is_first: bool| {
            for _ in 0..10 {
                if !is_first {
                    output::raw(&vec![b'x'; 1 << 20])?;
                    megabytes.set(megabytes.get() + 1);
                }
                yield_now().await;
            }
            Ok(megabytes.get())
        };
        let mut results = overlapped(2, [action(true), action(false)]);
        assert_eq!(results.next().await.unwrap().unwrap(), 1);
    }

    #[tokio::test]
    async fn writes_keep_the_order_that_matters() {
        let kinds = Kinds::built_in();
        let log = &RefCell::new(String::new());
        let writes = "task/a task/b task/a framework/c framework/d pool/e pool/f task/g";
        let writes = writes.split(' ').map(|word| {
            let (kind, name) = word.split_once('/').unwrap();
            let kind = kinds
                .resolve(&kind.replace("pool", "resourcepool"))
                .unwrap();
            let write = async move {
                log.borrow_mut().push_str(name);
                yield_now().await;
                log.borrow_mut().push('.');
                Ok(())
            };
            (WriteOrder::of(kind, name.to_owned()), write)
        });
        write_all(writes, &mut PartialFailure::default()).await;
        assert_eq!(*log.borrow(), "ab..a.cd..e.f.g.");
    }
}
