//! Measures how long the cluster had no working leader, so that the next one can exclude that time
//! from its deadlines.
//!
//! Every server notes the time once a second while the leader works. That needs no write to the Raft
//! log, and never compares the clocks of two hosts. The time is the wall clock's, so a suspended host
//! and a clock that is set forward count as outages too.

use std::fs::OpenOptions;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use stoa_manifests::kinds::GROUP;
use stoa_manifests::kinds::recovery::{RECOVERY_STATE_NAME, RecoveryState};
use stoa_manifests::wire::ServerOutage;
use stoa_objects::{keys, object};
use stoa_store::ReplicatedStore;

use crate::ambient;
use crate::leader_contact::LeaderContact;

/// It is in the store's directory, so that it does not outlive a restore.
const FILE_NAME: &str = "leader-seen";

const INTERVAL: Duration = Duration::from_secs(1);

/// One server's knowledge of outages.
#[derive(Clone, Debug)]
pub(crate) struct OutageMeter {
    path: PathBuf,
    contact: Arc<Mutex<LeaderContact>>,
}

impl OutageMeter {
    /// Continues from the server's last run. Without its file, the start of the outage is unknown.
    pub(crate) fn open(store_dir: &Path) -> Self {
        let path = store_dir.join(FILE_NAME);
        let text = std::fs::read_to_string(&path).unwrap_or_default();
        let contact = LeaderContact::new(text.trim().parse().ok());
        Self {
            path,
            contact: Arc::new(Mutex::new(contact)),
        }
    }

    /// Returns the outage that the leader of this epoch has ended.
    pub(crate) fn outage(&self, epoch: u64) -> Option<ServerOutage> {
        let contact = self.contact.lock().unwrap_or_else(PoisonError::into_inner);
        contact.outage(epoch, now_ms())
    }

    /// Runs forever.
    pub(crate) async fn run(self, store: ReplicatedStore) {
        let mut recorded_epoch = None;
        let mut saving: Option<tokio::task::JoinHandle<_>> = None;
        loop {
            tokio::time::sleep(INTERVAL).await;
            let leadership = *store.leadership().borrow();
            // A leader works once it has stored the last outage. If it fails earlier, that goes on.
            if recorded_epoch != Some(leadership.epoch) {
                recorded_epoch = stored_epoch(&store);
            }
            let has_leader = leadership.leader.is_some() && store.reachability().borrow().majority;
            if !has_leader || recorded_epoch != Some(leadership.epoch) {
                continue;
            }
            let now_ms = now_ms();
            let mut contact = self.contact.lock().unwrap_or_else(PoisonError::into_inner);
            contact.record(leadership.epoch, now_ms);
            if saving.as_ref().is_none_or(|last| last.is_finished()) {
                let path = self.path.clone();
                saving = Some(tokio::task::spawn_blocking(move || save(&path, now_ms)));
            }
        }
    }
}

fn stored_epoch(store: &ReplicatedStore) -> Option<u64> {
    let key = keys::object(GROUP, "recoverystates", None, RECOVERY_STATE_NAME);
    let state: RecoveryState = object::decode_as(&store.view().get(&key)?.value)?;
    Some(state.status?.epoch)
}

/// Overwrites the file in place, which works on a full disk. It is not synced, and a failure is
/// ignored: an older time only makes the next outage seem longer.
fn save(path: &Path, now_ms: u64) -> std::io::Result<()> {
    let mut file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(false)
        .open(path)?;
    file.write_all(format!("{now_ms:020}\n").as_bytes())
}

fn now_ms() -> u64 {
    u64::try_from(ambient::now().as_millisecond()).unwrap_or(0)
}
