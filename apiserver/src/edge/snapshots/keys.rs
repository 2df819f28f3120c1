//! Gives all servers the same backup key. The store has it, encrypted with a root key, and each
//! server has a copy in a file. Either restores the other, so the key outlives its root key.

use std::io;
use std::time::Duration;

use aws_lc_rs::rand::SystemRandom;
use bytes::Bytes;
use stoa_manifests::codec;
use stoa_store::{KvItem, Txn, TxnOp, TxnOutcome};

use crate::backup::SnapshotError;
use crate::backup::key::{BackupKey, ClusterKeys};
use crate::edge::context::ApiContext;
use crate::edge::store_txn::{txn, unchanged_guard};

const STORE_KEY: &[u8] = b"/vault/backup-key";

/// One pass reads one key from memory.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Updates the file at the start, and whenever the stored key changes.
pub(super) async fn follow(context: &ApiContext) {
    // Without a schedule, the first manual snapshot creates the key.
    let mut seen = context.snapshots.schedule.as_ref().map(|_| 0);
    loop {
        let revision = context.store().view().revision_of(STORE_KEY);
        if revision != seen && ensure(context).await.is_ok() {
            seen = revision;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the cluster's key after a read barrier. Creates it if there is none.
pub(crate) async fn ensure(context: &ApiContext) -> Result<BackupKey, SnapshotError> {
    let store = context.store();
    let dirs = context.snapshots.key_dirs.clone();
    let path = dirs.backup_key();
    loop {
        store.barrier().await?;
        let _exclusive = context.snapshots.key_lock.lock().await;
        let item = store.view().get(STORE_KEY);
        let stored = item.as_ref().and_then(|item| decrypt(context, item));
        let key = preferred(context, stored.clone()).map_or_else(generate, Ok);
        let key = key.map_err(SnapshotError::io(&path))?;
        if stored.as_ref() != Some(&key) {
            let outcome = store.txn(replace(context, item.as_ref(), &key)).await?;
            if matches!(outcome, TxnOutcome::Refused { .. }) {
                continue;
            }
        }
        let saved = key.clone();
        // A read-only or full disk must not prevent a snapshot.
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || saved.save(&dirs)).await {
            tracing::warn!(%error, "cannot write the backup key; without it, a restore needs the pki directory");
        }
        return Ok(key);
    }
}

/// Returns the key as far as this server knows it without a quorum.
pub(crate) fn local(context: &ApiContext) -> Option<BackupKey> {
    let item = context.store().view().get(STORE_KEY);
    preferred(context, item.and_then(|item| decrypt(context, &item)))
}

/// Returns this server's keys, encrypted. Call it after taking the state, which they must decrypt.
pub(crate) fn attachment(context: &ApiContext, key: &BackupKey) -> Result<Bytes, SnapshotError> {
    let trust = context.cas.current();
    // As in `ca.key`, this is the old CA until a rotation is done.
    let ca = trust.trusted.first().unwrap_or(&trust.serving);
    let roots = context.engine.vault().roots().text();
    Ok(key.seal(&ClusterKeys::new(ca, roots, &context.snapshots.key_dirs)?))
}

/// Returns the stored key, unless the file has a higher generation.
fn preferred(context: &ApiContext, stored: Option<BackupKey>) -> Option<BackupKey> {
    let file = BackupKey::read(&context.snapshots.key_dirs.backup_key()).ok();
    file.into_iter()
        .chain(stored)
        .max_by_key(|key| key.generation)
}

fn generate() -> io::Result<BackupKey> {
    let random = aws_lc_rs::rand::generate(&SystemRandom::new());
    let random = random.map_err(|_unspecified| io::Error::other("no randomness for a key"))?;
    Ok(BackupKey {
        generation: 1,
        secret: random.expose(),
    })
}

fn decrypt(context: &ApiContext, item: &KvItem) -> Option<BackupKey> {
    let (root, wrapped): (String, Vec<u8>) = codec::from_slice(&item.value).ok()?;
    let text = context
        .engine
        .vault()
        .roots()
        .unwrap(&root, STORE_KEY, &wrapped)?;
    BackupKey::parse(std::str::from_utf8(&text).ok()?)
}

fn replace(context: &ApiContext, present: Option<&KvItem>, key: &BackupKey) -> Txn {
    let wrapped = context
        .engine
        .vault()
        .roots()
        .wrap(STORE_KEY, key.text().as_bytes());
    let put = TxnOp::Put {
        key: STORE_KEY.into(),
        value: serde_json::json!(wrapped).to_string().into(),
    };
    Txn {
        guards: vec![unchanged_guard(STORE_KEY.into(), present)],
        ..txn(vec![put])
    }
}
