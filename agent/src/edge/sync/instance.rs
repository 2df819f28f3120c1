//! This agent process among all that have the same certificate: its `bootId`, its role, and the record
//! of both in the data directory.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{fs, io};

use futures::FutureExt;
use futures::future::OptionFuture;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use stoa_client::random_u64;
use stoa_manifests::codec;
use stoa_manifests::wire::{Heartbeat, HeartbeatSerial};
use stoa_runtime::edge::files::write_marker;
use stoa_runtime::edge::kernel::clock;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tracing::warn;

use crate::takeover::HolderOrigin;

/// The file of the [`InstanceRecord`].
const RECORD_FILE: &str = "instance";

/// How long a request waits for the role `Holder`: as long as for a connection to a dead server.
const ROLE_TIMEOUT: Duration = Duration::from_secs(2);

/// Whether this process may act as the agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InstanceRole {
    /// It has not registered. Its runs continue, and it starts none.
    Candidate,
    Holder,
    /// Another host is the agent.
    Duplicate {
        /// False if the runs on disk were copied with the directory. Their processes are then
        /// another agent's, which may be on the same kernel.
        owns_runs: bool,
    },
}

/// The process and its role.
#[derive(Debug)]
pub(crate) struct AgentInstance {
    root: PathBuf,
    /// A hash of the kernel's boot ID and the data directory's inode. A `bootId` ends with it.
    location: String,
    state: Mutex<AgentInstanceState>,
    role: watch::Sender<InstanceRole>,
}

#[derive(Debug)]
struct AgentInstanceState {
    boot_id: String,
    serial: HeartbeatSerial,
    /// Whether the process has lost the identity. It may then be a copy, memory and lock included.
    is_displaced: bool,
    record: InstanceRecord,
}

/// What the next process must know.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct InstanceRecord {
    /// The last process of this directory that began to register.
    boot_id: Option<String>,
    /// The holder that it was to replace.
    replaced: Option<String>,
    is_duplicate: bool,
}

impl AgentInstance {
    /// Call it with the data directory locked, and before the runs are recovered.
    pub(crate) fn open(root: &Path) -> io::Result<Self> {
        let dir = fs::metadata(root)?;
        let location = format!("{} {} {}", clock::boot_id()?, dir.dev(), dir.ino());
        let location = base16ct::lower::encode_string(&Sha256::digest(location)[..8]);
        // Without the record, the holder's silence decides.
        let record = fs::read(root.join(RECORD_FILE)).unwrap_or_default();
        Ok(Self {
            root: root.to_owned(),
            state: Mutex::new(AgentInstanceState {
                boot_id: new_boot_id(&location),
                serial: HeartbeatSerial::default(),
                is_displaced: false,
                record: codec::from_slice(&record).unwrap_or_default(),
            }),
            location,
            role: watch::Sender::new(InstanceRole::Candidate),
        })
    }

    pub(super) fn boot_id(&self) -> String {
        self.state().boot_id.clone()
    }

    /// Returns the next heartbeat. Its serial stays the same until [`Self::on_acknowledged`].
    pub(super) fn heartbeat(&self) -> Heartbeat {
        let state = self.state();
        Heartbeat {
            boot_id: state.boot_id.clone(),
            serial: state.serial,
            clock_s: Some(clock::now_us() / 1_000_000),
            ..Heartbeat::default()
        }
    }

    pub(super) fn on_acknowledged(&self) {
        let serial = &mut self.state().serial;
        serial.number += 1;
        // The copies of a process share the state of its random number generator, but not the time.
        serial.nonce = (random_u64() ^ clock::now_us().unsigned_abs()) as u32;
    }

    /// Returns what this directory shows about the process with this `bootId`.
    pub(super) fn origin_of(&self, holder: &str) -> HolderOrigin {
        let state = self.state();
        let InstanceRecord {
            boot_id, replaced, ..
        } = &state.record;
        let is_here = location_of(holder) == Some(&self.location);
        let is_recorded = boot_id.iter().chain(replaced).any(|it| it == holder);
        if is_here && !state.is_displaced {
            HolderOrigin::Predecessor
        } else if is_here || is_recorded || boot_id.is_none() {
            HolderOrigin::Unknown
        } else {
            HolderOrigin::Foreign
        }
    }

    pub(super) fn is_duplicate(&self) -> bool {
        self.state().record.is_duplicate
    }

    /// Records that this process is about to replace `holder`.
    pub(super) async fn prepare_takeover(&self, holder: Option<&str>) {
        let record = InstanceRecord {
            boot_id: Some(self.boot_id()),
            replaced: holder.map(str::to_owned),
            is_duplicate: false,
        };
        self.store(record).await;
    }

    pub(super) fn become_holder(&self) {
        self.set_role(InstanceRole::Holder);
    }

    /// Gives up the identity. The new `bootId` differs from that of a copy of this process.
    pub(super) fn become_candidate(&self) {
        let mut state = self.state();
        state.boot_id = new_boot_id(&self.location);
        state.is_displaced = true;
        self.set_role(InstanceRole::Candidate);
    }

    pub(super) async fn become_duplicate(&self) {
        let mut record = self.state().record.clone();
        record.is_duplicate = true;
        let owns_runs = record.boot_id.as_deref().and_then(location_of) == Some(&self.location);
        self.set_role(InstanceRole::Duplicate { owns_runs });
        self.store(record).await;
    }

    /// Returns what the operator of a duplicate must do.
    pub(super) fn remedy(&self) -> String {
        format!(
            "To add this host, stop the agent, run `stoa agent reset`, and join under another name \
             with an empty --data-dir. If the other host is permanently off, delete {} and restart \
             the agent",
            self.root.join(RECORD_FILE).display()
        )
    }

    /// Runs `work` for the current role, and drops it when the role changes. Returns when it returns
    /// for the role `Holder`.
    pub(crate) async fn run_by_role<F>(&self, work: impl Fn(InstanceRole) -> F)
    where
        F: Future<Output = ()>,
    {
        let mut roles = self.role.subscribe();
        loop {
            let role = *roles.borrow_and_update();
            tokio::select! {
                biased;
                _changed = roles.changed() => continue,
                () = Box::pin(work(role)) => if role == InstanceRole::Holder { return },
            }
            let _sender_lives = roles.changed().await;
        }
    }

    /// Runs `work` whenever this process is the holder.
    pub(crate) async fn while_holder<F>(self: Arc<Self>, work: impl Fn() -> F)
    where
        F: Future<Output = ()>,
    {
        let by_role = move |role| {
            let started = (role == InstanceRole::Holder).then(&work);
            OptionFuture::from(started).map(drop)
        };
        self.run_by_role(by_role).await;
    }

    /// Returns a client that sends requests only while this process is the holder. Otherwise they
    /// fail as they do without servers.
    pub(crate) fn restrict(self: &Arc<Self>, client: kube::Client) -> kube::Client {
        let instance = Arc::clone(self);
        let service = tower::service_fn(move |request| {
            let mut roles = instance.role.subscribe();
            let client = client.clone();
            async move {
                let role = roles.wait_for(|role| *role == InstanceRole::Holder);
                if !matches!(timeout(ROLE_TIMEOUT, role).await, Ok(Ok(_))) {
                    return Err(kube::Error::Service("the agent has not registered".into()));
                }
                client.send(request).await
            }
        });
        kube::Client::new(service, "default")
    }

    async fn store(&self, record: InstanceRecord) {
        if std::mem::replace(&mut self.state().record, record.clone()) == record {
            return;
        }
        let path = self.root.join(RECORD_FILE);
        let written = spawn_blocking(move || write_marker(&path, &serde_json::to_string(&record)?));
        if let Err(error) = written.await.map_err(io::Error::other).flatten() {
            warn!(%error, "cannot write {RECORD_FILE} in {}", self.root.display());
        }
    }

    fn set_role(&self, new: InstanceRole) {
        self.role
            .send_if_modified(|role| std::mem::replace(role, new) != new);
    }

    fn state(&self) -> MutexGuard<'_, AgentInstanceState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn new_boot_id(location: &str) -> String {
    format!("{:x}-{:x}.{location}", clock::now_us(), random_u64())
}

fn location_of(boot_id: &str) -> Option<&str> {
    Some(boot_id.split_once('.')?.1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn copy_of(original: &Path) -> (tempfile::TempDir, AgentInstance) {
        let dir = tempfile::tempdir().unwrap();
        fs::copy(original.join(RECORD_FILE), dir.path().join(RECORD_FILE)).unwrap();
        let instance = AgentInstance::open(dir.path()).unwrap();
        (dir, instance)
    }

    #[tokio::test]
    async fn only_the_same_directory_proves_that_the_holder_has_exited() {
        let dir = tempfile::tempdir().unwrap();
        let first = AgentInstance::open(dir.path()).unwrap();
        first.prepare_takeover(None).await;
        let (_dir, copy) = copy_of(dir.path());
        let second = AgentInstance::open(dir.path()).unwrap();
        let [first_id, second_id] = [first.boot_id(), second.boot_id()];
        assert_eq!(second.origin_of(&first_id), HolderOrigin::Predecessor);
        assert_eq!(copy.origin_of(&first_id), HolderOrigin::Unknown);
        assert_eq!(copy.origin_of(&second_id), HolderOrigin::Foreign);

        first.become_candidate();
        assert_ne!(first.boot_id(), first_id);
        assert_eq!(first.origin_of(&first_id), HolderOrigin::Unknown);
    }

    #[test]
    fn a_damaged_record_proves_no_second_host() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(RECORD_FILE), "{\"bootId\0").unwrap();
        let instance = AgentInstance::open(dir.path()).unwrap();
        assert_eq!(instance.origin_of("1-2.ab"), HolderOrigin::Unknown);
    }

    #[tokio::test]
    async fn a_duplicate_stays_one_and_stops_only_its_own_runs() {
        let dir = tempfile::tempdir().unwrap();
        let original = AgentInstance::open(dir.path()).unwrap();
        original.prepare_takeover(None).await;
        let (copy_dir, copy) = copy_of(dir.path());
        for (instance, owns_runs) in [(&original, true), (&copy, false)] {
            instance.become_duplicate().await;
            assert_eq!(
                *instance.role.borrow(),
                InstanceRole::Duplicate { owns_runs }
            );
        }
        assert!(AgentInstance::open(copy_dir.path()).unwrap().is_duplicate());
    }
}
