//! Holds back what one of several concurrent actions prints, until those before it have ended.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::rc::Rc;
use std::task::{Poll, Waker};

use super::{StdStream, write_yaml_document};

/// An action that has printed more, such as a long log, is paused until its turn.
const HELD_BYTES_MAX: usize = 128 << 10;

tokio::task_local! {
    /// The output of the action that is being polled, if that is not yet its turn.
    static CURRENT: HeldOutput;
}

/// The output of one action.
#[derive(Clone, Debug, Default)]
pub(crate) struct HeldOutput(Rc<RefCell<HeldState>>);

#[derive(Debug, Default)]
struct HeldState {
    writes: Vec<(HeldTarget, Vec<u8>)>,
    bytes: usize,
    is_released: bool,
    /// Of the action, while it is paused.
    waker: Option<Waker>,
    /// Why the held output could not be written.
    error: Option<io::Error>,
}

/// How held bytes are written.
#[derive(Clone, Copy, Debug)]
pub(super) enum HeldTarget {
    Stream(StdStream),
    YamlDocument,
}

/// Keeps the bytes and returns true, if the present action must not print yet.
pub(super) fn hold(target: HeldTarget, bytes: &[u8]) -> bool {
    let held = CURRENT.try_with(|output| {
        let mut state = output.0.borrow_mut();
        state.bytes += bytes.len();
        state.writes.push((target, bytes.to_vec()));
    });
    held.is_ok()
}

impl HeldOutput {
    /// Runs an action, and keeps what it prints until [`Self::release`].
    pub(crate) fn capture<F: Future>(self, action: F) -> impl Future<Output = F::Output> {
        let mut action = Box::pin(action);
        poll_fn(move |context| {
            let mut state = self.0.borrow_mut();
            let is_released = state.is_released;
            if !is_released && state.bytes > HELD_BYTES_MAX {
                state.waker = Some(context.waker().clone());
                return Poll::Pending;
            }
            drop(state);

            if is_released {
                action.as_mut().poll(context)
            } else {
                CURRENT.sync_scope(self.clone(), || action.as_mut().poll(context))
            }
        })
    }

    /// Prints what is held, and lets the action print directly.
    pub(crate) fn release(&self) {
        let mut state = self.0.borrow_mut();
        if std::mem::replace(&mut state.is_released, true) {
            return;
        }

        for (target, bytes) in std::mem::take(&mut state.writes) {
            let written = match target {
                HeldTarget::Stream(StdStream::Stdout) => StdStream::Stdout.write_raw(&bytes),
                // As for any note, a closed terminal must not fail the action.
                HeldTarget::Stream(StdStream::Stderr) => {
                    StdStream::Stderr.write_raw(&bytes).or(Ok(()))
                }
                HeldTarget::YamlDocument => write_yaml_document(&bytes),
            };
            state.error = state.error.take().or(written.err());
        }
        if let Some(waker) = state.waker.take() {
            waker.wake();
        }
    }

    /// Fails if the held output could not be written.
    pub(crate) fn finish(self) -> io::Result<()> {
        self.0.borrow_mut().error.take().map_or(Ok(()), Err)
    }

    /// Returns what is held.
    #[cfg(test)]
    pub(crate) fn text(&self) -> String {
        let state = self.0.borrow();
        let writes = state.writes.iter();
        writes
            .map(|(_, bytes)| String::from_utf8_lossy(bytes))
            .collect()
    }
}
