//! Data keys for encryption at rest. The engine creates the first one when it first encrypts an
//! object, and rotates them on request. It then re-encrypts, in batches, the objects that use older
//! keys.

use std::sync::Arc;

use aws_lc_rs::rand::{SecureRandom, SystemRandom};
use bytes::Bytes;
use jiff::Timestamp;
use stoa_objects::keys;
use stoa_objects::status::StatusError;
use stoa_registry::ids::IdSequence;
use stoa_registry::staged_txn::StagedTxn;
use stoa_registry::vault::seal::{DataKey, SECRET_BYTES};
use stoa_registry::write::WriteContext;
use stoa_store::{KvItem, Txn, TxnGuard, TxnOp, TxnOutcome};

use super::ApiEngine;
use super::write::WriteRequest;

/// Objects rewritten in one transaction.
const BATCH: usize = 32;

/// How many times to try updating the key ring while other replicas change it.
const ATTEMPTS: u32 = 8;

/// The outcome of a rotation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DataKeyRotation {
    /// The key that encrypts from now on.
    pub key: u32,
    /// Number of objects rewritten.
    pub objects: usize,
}

impl ApiEngine {
    /// Creates the first data key if there is none.
    pub(super) async fn ensure_data_key(
        &self,
        request: &WriteRequest<'_>,
    ) -> Result<(), StatusError> {
        self.store.barrier().await?;
        if self.store.view().revision_of(&keys::data_keys()).is_none() {
            self.add_primary_key(None, request, u32::MAX).await?;
        }
        Ok(())
    }

    /// Returns the data key that encrypts, after creating the first one if necessary.
    ///
    /// # Errors
    /// As for `rotate_data_key`.
    pub(crate) async fn primary_data_key(
        &self,
        now: Timestamp,
        seed: u128,
    ) -> Result<Arc<DataKey>, StatusError> {
        let ring = || self.store.view().get(&keys::data_keys());
        if ring().is_none() {
            self.ensure_data_key(&request(now, seed, 0)).await?;
            self.store.barrier().await?;
        }
        let ring = ring()
            .ok_or_else(|| StatusError::unavailable("there is no data key yet: try again"))?;
        self.vault.primary(&ring)
    }

    /// Creates a new data key and re-encrypts everything with it. Reads and writes continue on all
    /// replicas.
    ///
    /// # Errors
    /// 500 if this replica cannot unwrap the current keys, 503 without a leader. A second call
    /// finishes an interrupted rotation.
    pub(crate) async fn rotate_data_key(
        &self,
        now: Timestamp,
        seed: u128,
    ) -> Result<DataKeyRotation, StatusError> {
        let request = request(now, seed, 0);
        for attempt in 0..ATTEMPTS {
            self.store.barrier().await?;
            let present = self.store.view().get(&keys::data_keys());
            if self
                .add_primary_key(present.as_ref(), &request, attempt)
                .await?
            {
                return self.reencrypt(now, seed).await;
            }
        }
        Err(StatusError::conflict_text(
            "the data keys are being changed concurrently: try again",
        ))
    }

    /// Adds a new primary key to the ring. Returns false if another replica changed the ring
    /// concurrently.
    async fn add_primary_key(
        &self,
        present: Option<&KvItem>,
        request: &WriteRequest<'_>,
        attempt: u32,
    ) -> Result<bool, StatusError> {
        let key = keys::data_keys();
        let mut secret = [0; SECRET_BYTES];
        let no_randomness = |_unspecified| StatusError::internal("no randomness for a data key");
        SystemRandom::new()
            .fill(&mut secret)
            .map_err(no_randomness)?;
        let ring = self.vault.next_ring(present, &secret)?;
        let guard = match present.map(|item| item.mod_revision) {
            Some(revision) => TxnGuard::Revision {
                key: key.clone(),
                revision,
            },
            None => TxnGuard::Absent(key.clone()),
        };
        let value = ring.encode();
        let txn = Txn {
            // Derive a separate id, because the request's own ids are used by its commits.
            request_id: IdSequence::new(IdSequence::new(request.seed).request_id(u32::MAX - 1))
                .request_id(attempt),
            stamp_ms: request.stamp_ms(),
            guards: vec![guard],
            ops: vec![TxnOp::Put { key, value }],
        };
        match self.store.txn(txn).await? {
            TxnOutcome::Applied { .. } => {
                tracing::info!(key = ring.primary(), "a new data key encrypts from now on");
                Ok(true)
            }
            TxnOutcome::Refused { .. } => Ok(false),
        }
    }

    /// Re-encrypts the objects that do not use the newest key: after a rotation, after an
    /// interrupted one, and when a cluster enables encryption.
    ///
    /// # Errors
    /// As for `rotate_data_key`.
    pub(crate) async fn reencrypt(
        &self,
        now: Timestamp,
        seed: u128,
    ) -> Result<DataKeyRotation, StatusError> {
        let mut done = DataKeyRotation::default();
        for (n, prefix) in (0..).zip(self.vault.prefixes()) {
            let stale = self.stale_keys(prefix)?;
            for (m, batch) in (0..).zip(stale.chunks(BATCH)) {
                let seed = IdSequence::new(seed).request_id(n);
                self.rewrite(batch, &request(now, seed, m + 1)).await?;
                done.objects += batch.len();
            }
        }
        if let Some(ring) = self.store.view().get(&keys::data_keys()) {
            done.key = self.vault.primary(&ring)?.id();
        }
        Ok(done)
    }

    fn stale_keys(&self, prefix: &Bytes) -> Result<Vec<Bytes>, StatusError> {
        let view = self.store.view();
        let ring = view.get(&keys::data_keys());
        let primary = ring.map(|ring| self.vault.primary(&ring)).transpose()?;
        let is_stale = |item: &KvItem| {
            primary
                .as_ref()
                .is_none_or(|primary| self.vault.is_stale(&item.value, primary))
        };
        let found = view.prefix(prefix).filter(is_stale);
        Ok(found.map(|item| item.key).collect())
    }

    async fn rewrite(
        &self,
        batch: &[Bytes],
        request: &WriteRequest<'_>,
    ) -> Result<(), StatusError> {
        let plan = |staged: &mut StagedTxn, _: &mut WriteContext<'_>| {
            for key in batch {
                // An object that cannot be decrypted is left alone. An operator may still find its
                // key.
                if let Some(object) = staged.read(key).filter(|object| object.is_object()) {
                    staged.put(key, (*object).clone());
                }
            }
            Ok(Vec::new())
        };
        self.write(request, &plan).await.map(|_committed| ())
    }
}

fn request(now: Timestamp, seed: u128, n: u32) -> WriteRequest<'static> {
    WriteRequest::internal(now, IdSequence::new(seed).request_id(n))
}
