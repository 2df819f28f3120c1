//! Waits for file changes with inotify.
//!
//! Most hosts allow only 128 inotify instances per user, and other programs use some of them. All
//! watchers therefore share one instance. If no instance is available, the watchers poll several
//! times a second.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::CStr;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use rustix::fs::inotify::{self, CreateFlags, ReadFlags, Reader, WatchFlags};
use rustix::io::Errno;
use tokio::sync::Notify;
use tokio::time::timeout;

/// Polling interval when inotify is unavailable.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

const DIR_EVENTS: WatchFlags = WatchFlags::CREATE
    .union(WatchFlags::MOVED_TO)
    .union(WatchFlags::CLOSE_WRITE)
    .union(WatchFlags::DELETE_SELF);

/// Watches a set of files and directories for changes.
#[derive(Debug)]
pub struct FileWatcher {
    notify: Arc<Notify>,
    instance: Option<Arc<InotifyInstance>>,
    watches: Mutex<BTreeSet<i32>>,
    /// Set if a path could not be watched because of a kernel limit, so that `wait` must poll.
    must_poll: AtomicBool,
}

/// The process-wide inotify instance, with the waiters on each watch. A dedicated thread reads its
/// events, because the instance outlives any Tokio runtime.
#[derive(Debug)]
struct InotifyInstance {
    descriptor: OwnedFd,
    waiters: Mutex<BTreeMap<i32, Vec<InotifyWaiter>>>,
}

#[derive(Debug)]
struct InotifyWaiter {
    notify: Arc<Notify>,
    /// The entries of a directory that it waits for. `None` stands for all.
    names: Option<&'static [&'static str]>,
}

impl InotifyWaiter {
    /// An event without a name concerns the watched path itself.
    fn wants(&self, name: Option<&CStr>) -> bool {
        let both = self.names.zip(name);
        both.is_none_or(|(names, name)| names.iter().any(|it| it.as_bytes() == name.to_bytes()))
    }
}

static INSTANCE: Mutex<Option<Arc<InotifyInstance>>> = Mutex::new(None);

impl FileWatcher {
    /// Creates a watcher without paths.
    pub fn new() -> Self {
        let instance = InotifyInstance::shared();
        if let Err(error) = &instance {
            tracing::debug!(%error, "no inotify instance is available; falling back to polling");
        }
        Self {
            notify: Arc::default(),
            must_poll: AtomicBool::new(instance.is_err()),
            instance: instance.ok(),
            watches: Mutex::default(),
        }
    }

    /// Watches a file's content and metadata, including its link count.
    pub fn add_file(&self, path: &Path) -> io::Result<()> {
        self.add(path, WatchFlags::MODIFY | WatchFlags::ATTRIB, None)
    }

    /// Watches for new entries in a directory, and for its deletion. Also notices a file that is
    /// overwritten, as a record is on a full disk.
    pub fn add_dir(&self, path: &Path) -> io::Result<()> {
        self.add(path, DIR_EVENTS, None)
    }

    /// Like [`Self::add_dir`], but ignores the entries that have other names.
    pub fn add_entries(&self, dir: &Path, names: &'static [&'static str]) -> io::Result<()> {
        self.add(dir, DIR_EVENTS, Some(names))
    }

    fn add(
        &self,
        path: &Path,
        flags: WatchFlags,
        names: Option<&'static [&'static str]>,
    ) -> io::Result<()> {
        let Some(instance) = &self.instance else {
            return Ok(());
        };
        // Hold the lock, so that the watch cannot be removed between `add_watch` and its
        // registration.
        let mut waiters = lock(&instance.waiters);
        match inotify::add_watch(&instance.descriptor, path, flags) {
            Ok(watch) => {
                if lock(&self.watches).insert(watch) {
                    let notify = Arc::clone(&self.notify);
                    let waiter = InotifyWaiter { notify, names };
                    waiters.entry(watch).or_default().push(waiter);
                }
                Ok(())
            }
            Err(Errno::NOSPC | Errno::NOMEM) => {
                self.must_poll.store(true, Ordering::Relaxed);
                Ok(())
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Waits until a watched path may have changed since the previous call.
    pub async fn wait(&self) {
        if self.must_poll.load(Ordering::Relaxed) {
            let _notified = timeout(POLL_INTERVAL, self.notify.notified()).await;
        } else {
            self.notify.notified().await;
        }
    }
}

impl Default for FileWatcher {
    fn default() -> Self {
        Self::new()
    }
}

impl Drop for FileWatcher {
    fn drop(&mut self) {
        let Some(instance) = &self.instance else {
            return;
        };
        let mut waiters = lock(&instance.waiters);
        for watch in &*lock(&self.watches) {
            let Some(sharing) = waiters.get_mut(watch) else {
                continue;
            };
            sharing.retain(|waiter| !Arc::ptr_eq(&waiter.notify, &self.notify));
            if sharing.is_empty() {
                waiters.remove(watch);
                // The kernel has already removed the watch if the file was deleted.
                let _gone = inotify::remove_watch(&instance.descriptor, *watch);
            }
        }
    }
}

impl InotifyInstance {
    /// Returns the process-wide instance, creating it on first use.
    fn shared() -> io::Result<Arc<Self>> {
        let mut shared = lock(&INSTANCE);
        if let Some(instance) = &*shared {
            return Ok(Arc::clone(instance));
        }
        let instance = Arc::new(Self {
            descriptor: inotify::init(CreateFlags::CLOEXEC)?,
            waiters: Mutex::default(),
        });
        let reader = Arc::clone(&instance);
        let builder = thread::Builder::new().name("inotify".to_owned());
        builder.spawn(move || reader.read_events())?;
        *shared = Some(Arc::clone(&instance));
        Ok(instance)
    }

    /// Reads events forever and wakes their waiters.
    fn read_events(&self) {
        let mut buffer = [const { MaybeUninit::uninit() }; 4_096];
        let mut events = Reader::new(&self.descriptor, &mut buffer);
        loop {
            match events.next() {
                // A record is written under this name, and the event of its renaming follows.
                Ok(event)
                    if event
                        .file_name()
                        .is_some_and(|it| it.to_bytes().ends_with(b".draft")) => {}
                Ok(event) => self.wake(event.wd(), event.events(), event.file_name()),
                Err(Errno::INTR) => {}
                Err(error) => {
                    tracing::warn!(%error, "cannot read inotify events");
                    thread::sleep(POLL_INTERVAL);
                }
            }
        }
    }

    fn wake(&self, watch: i32, events: ReadFlags, name: Option<&CStr>) {
        let mut waiters = lock(&self.waiters);
        if events.contains(ReadFlags::QUEUE_OVERFLOW) {
            waiters
                .values()
                .flatten()
                .for_each(|waiter| waiter.notify.notify_one());
        }
        let sharing = waiters.get(&watch).into_iter().flatten();
        for waiter in sharing.filter(|waiter| waiter.wants(name)) {
            waiter.notify.notify_one();
        }
        // The file was deleted, and the kernel may reuse its watch descriptor.
        if events.contains(ReadFlags::IGNORED) {
            waiters.remove(&watch);
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// A timeout that even a slow host does not reach.
    const TEST_TIMEOUT: Duration = Duration::from_secs(60);

    #[tokio::test]
    async fn every_watcher_of_a_file_is_notified() {
        let root = tempfile::tempdir().unwrap();
        let file = root.path().join("file");
        let other = root.path().join("other");
        fs::write(&file, "").unwrap();
        fs::write(&other, "").unwrap();
        // More watchers than the per-user limit of inotify instances.
        let all: Vec<FileWatcher> = (0..2_000).map(|_| FileWatcher::new()).collect();
        for changes in &all {
            changes.add_file(&file).unwrap();
            changes.add_dir(root.path()).unwrap();
        }
        let (left, stay) = all.split_at(1_000);
        let watches = |changes: &FileWatcher| lock(&changes.watches).clone();
        assert_eq!(watches(&left[0]), watches(&stay[0]), "they share");
        fs::write(&file, "changed").unwrap();
        for changes in &all {
            timeout(TEST_TIMEOUT, changes.wait()).await.unwrap();
        }
        let alone = FileWatcher::new();
        alone.add_file(&other).unwrap();
        let watch = *watches(&alone).first().unwrap();
        let instance = InotifyInstance::shared().unwrap();
        assert!(lock(&instance.waiters).contains_key(&watch));
        drop(alone);
        assert!(
            !lock(&instance.waiters).contains_key(&watch),
            "it ends with its last"
        );
    }

    #[tokio::test]
    async fn a_record_that_is_overwritten_in_place_is_noticed() {
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join("record"), "old").unwrap();
        let changes = FileWatcher::new();
        changes.add_dir(root.path()).unwrap();
        fs::write(root.path().join("record"), "new").unwrap();
        timeout(TEST_TIMEOUT, changes.wait()).await.unwrap();
    }

    #[tokio::test]
    async fn a_watcher_of_named_entries_ignores_the_others() {
        let root = tempfile::tempdir().unwrap();
        let named = FileWatcher::new();
        named.add_entries(root.path(), &["pid"]).unwrap();
        // Waiters are woken in the order of their registration.
        let all = FileWatcher::new();
        all.add_dir(root.path()).unwrap();
        fs::write(root.path().join("other"), "").unwrap();
        timeout(TEST_TIMEOUT, all.wait()).await.unwrap();
        assert!(timeout(Duration::ZERO, named.wait()).await.is_err());
        fs::write(root.path().join("pid"), "").unwrap();
        timeout(TEST_TIMEOUT, named.wait()).await.unwrap();
    }

    #[tokio::test]
    async fn falls_back_to_polling_without_inotify() {
        let changes = FileWatcher {
            notify: Arc::default(),
            instance: None,
            watches: Mutex::default(),
            must_poll: AtomicBool::new(true),
        };
        changes.add_file(Path::new("/")).unwrap();
        timeout(TEST_TIMEOUT, changes.wait()).await.unwrap();
    }
}
