//! Per-stream wakers. Waking a stream adds it to the connection's ready list, and one wake-up of
//! the connection's task serves the whole list.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Wake, Waker};

/// The woken streams of one connection.
#[derive(Debug, Default)]
pub(super) struct ReadyList(Mutex<ReadyStreams>);

#[derive(Debug, Default)]
struct ReadyStreams {
    streams: Vec<u32>,
    connection: Option<Waker>,
}

/// The waker of one stream.
#[derive(Debug)]
pub(super) struct StreamWaker {
    stream: u32,
    is_woken: AtomicBool,
    ready_list: Arc<ReadyList>,
}

impl ReadyList {
    /// Registers the connection task's waker.
    pub(super) fn register(&self, connection: &Waker) {
        let mut ready = self.lock();
        if !ready
            .connection
            .as_ref()
            .is_some_and(|known| known.will_wake(connection))
        {
            ready.connection = Some(connection.clone());
        }
    }

    /// Takes the ids of the woken streams.
    pub(super) fn take(&self, into: &mut impl Extend<u32>) {
        into.extend(self.lock().streams.drain(..));
    }

    fn push(&self, stream: u32) {
        let mut ready = self.lock();
        ready.streams.push(stream);
        // The task takes all ids at once, so only the first one needs to wake it.
        if ready.streams.len() > 1 {
            return;
        }

        let connection = ready.connection.clone();
        drop(ready);
        if let Some(connection) = connection {
            connection.wake();
        }
    }

    /// The list stays consistent after a panic, so poisoning is ignored.
    fn lock(&self) -> MutexGuard<'_, ReadyStreams> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl StreamWaker {
    pub(super) fn new(stream: u32, ready_list: &Arc<ReadyList>) -> Arc<Self> {
        Arc::new(Self {
            stream,
            is_woken: AtomicBool::new(false),
            ready_list: Arc::clone(ready_list),
        })
    }

    /// Sets the woken flag. Returns true for the first call since `reset`; that caller must wake
    /// the task.
    pub(super) fn claim(&self) -> bool {
        !self.is_woken.swap(true, Ordering::AcqRel)
    }

    /// Clears the woken flag before the stream is polled, so that later events wake it again.
    pub(super) fn reset(&self) {
        self.is_woken.store(false, Ordering::Release);
    }

    pub(super) fn is_woken(&self) -> bool {
        self.is_woken.load(Ordering::Acquire)
    }

    pub(super) fn notify(&self) {
        if self.claim() {
            self.ready_list.push(self.stream);
        }
    }
}

impl Wake for StreamWaker {
    fn wake(self: Arc<Self>) {
        self.notify();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.notify();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use super::*;

    struct WakeCounter(AtomicUsize);

    impl Wake for WakeCounter {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn one_wake_serves_all() {
        let ready_list = Arc::new(ReadyList::default());
        let count = Arc::new(WakeCounter(AtomicUsize::new(0)));
        ready_list.register(&Waker::from(Arc::clone(&count)));
        let one = StreamWaker::new(1, &ready_list);
        let two = StreamWaker::new(3, &ready_list);
        one.notify();
        two.notify();
        two.notify();
        let mut ready = Vec::new();
        ready_list.take(&mut ready);
        assert_eq!(
            (&ready[..], count.0.load(Ordering::Relaxed)),
            (&[1, 3][..], 1)
        );
        two.notify();
        ready_list.take(&mut ready);
        assert_eq!(ready, [1, 3], "nobody has looked yet");
        two.reset();
        two.notify();
        ready_list.take(&mut ready);
        assert_eq!(
            (&ready[..], count.0.load(Ordering::Relaxed)),
            (&[1, 3, 3][..], 2)
        );
    }
}
