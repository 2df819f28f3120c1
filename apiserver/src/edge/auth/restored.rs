//! Keeps a restore from bringing credentials back (docs/decisions/105-restored-credentials.md): refuses
//! users' older ones, and gets the lost Revocations from the agents.

use std::cmp::Reverse;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::ResourceExt;
use serde_json::json;
use stoa_manifests::codec;
use stoa_manifests::kinds::{GROUP, Revocation};
use stoa_manifests::token::JoinRole;
use stoa_manifests::wire::RevocationsCopy;
use stoa_objects::status::StatusError;
use stoa_objects::{keys, object};
use stoa_registry::staged_txn::StagedTxn;
use stoa_registry::write::WriteContext;
use stoa_store::backup::LostPeriod;

use super::authenticator::Authenticator;
use crate::ambient;
use crate::authn::claims::POD_NAME_KEY;
use crate::authn::restored::{CredentialCutoffs, older_than_restore};
use crate::authn::revoked::PLURAL;
use crate::authn::{self, VerifiedToken};
use crate::engine::write::WriteRequest;
use crate::pki::CertIdentity;

/// How many Revocations the agents keep. Each agent gets them all after a change, in about 80 KiB.
const COPIED_MAX: usize = 256;

const ASSOCIATED_DATA: &[u8] = b"revocations on an agent";

/// Returns when the cluster was last restored, in Unix seconds.
pub(super) fn restored_s(authenticator: &Authenticator) -> Option<u64> {
    LostPeriod::read(&authenticator.store().view()).map(|lost| lost.until_ms / 1_000)
}

/// Returns whether something was issued before the latest restore.
pub(super) fn is_older(authenticator: &Authenticator, issued_s: u64) -> bool {
    let started_s = authenticator.started_s;
    issued_s < started_s
        && restored_s(authenticator).is_some_and(|restored_s| issued_s < restored_s)
}

fn cutoffs(authenticator: &Authenticator) -> CredentialCutoffs {
    let Some(restored_s) = restored_s(authenticator) else {
        return CredentialCutoffs::default();
    };
    let store = authenticator.store();
    let stored = *authenticator.cutoffs.at(&store.view());
    stored
        .in_cluster(store.cluster_id(), restored_s)
        .at_most(authenticator.started_s)
}

/// Checks a certificate. Agents and servers must go on working.
///
/// # Errors
/// 401.
pub(super) fn check_certificate(
    authenticator: &Authenticator,
    certificate: &CertIdentity,
) -> Result<(), StatusError> {
    if certificate.user.is_component() {
        return Ok(());
    }
    cutoffs(authenticator).check(Some(certificate.issued_s))
}

/// Checks a token. Running Pods must go on working.
///
/// # Errors
/// 401.
pub(super) fn check_token(
    authenticator: &Authenticator,
    token: &VerifiedToken,
) -> Result<(), StatusError> {
    if token.user.extra.contains_key(POD_NAME_KEY) {
        return Ok(());
    }
    // It admits one server, and the record of its use may be lost.
    if authn::joiner_role(&token.user) == Some(JoinRole::Server)
        && is_older(authenticator, token.issued_s.unwrap_or(0))
    {
        return Err(older_than_restore());
    }
    cutoffs(authenticator).check(token.issued_s)
}

/// Checks that the OIDC provider's tokens are accepted. It would give a new one at once to a user whose
/// RoleBinding the restore has brought back.
///
/// # Errors
/// 401.
pub(super) fn check_provider(authenticator: &Authenticator) -> Result<(), StatusError> {
    cutoffs(authenticator).check(None)
}

/// Returns the copy for an agent that has this version, unless that is current.
pub(crate) fn copy_revocations(
    authenticator: &Authenticator,
    known: u64,
) -> Option<RevocationsCopy> {
    let version = authenticator.engine.revoked().version();
    if version == known {
        return None;
    }

    let view = authenticator.store().view();
    let prefix = keys::resource_prefix(GROUP, PLURAL);
    let mut newest = Vec::from_iter(view.prefix(&prefix));
    newest.sort_by_key(|item| Reverse(item.create_revision));
    let newest = newest.iter().take(COPIED_MAX);
    let newest = newest.filter_map(|item| object::decode_as::<Revocation>(&item.value));
    let newest = Vec::from_iter(newest.map(|revocation| Revocation {
        metadata: ObjectMeta {
            name: revocation.metadata.name,
            uid: revocation.metadata.uid,
            creation_timestamp: revocation.metadata.creation_timestamp,
            generation: revocation.metadata.generation,
            ..ObjectMeta::default()
        },
        spec: revocation.spec,
    }));

    let plain = json!(newest).to_string();
    let roots = authenticator.engine.vault().roots();
    let (root_key, sealed) = roots.wrap(ASSOCIATED_DATA, plain.as_bytes())?;
    Some(RevocationsCopy {
        version,
        root_key,
        sealed: STANDARD.encode(sealed),
    })
}

/// Creates the Revocations of an agent's copy that the restore has lost. Ignores the copy of an unrelated
/// cluster.
///
/// # Errors
/// The write fails.
pub(crate) async fn restore_revocations(
    authenticator: &Authenticator,
    copy: &RevocationsCopy,
) -> Result<(), StatusError> {
    let Some(lost) = LostPeriod::read(&authenticator.store().view()) else {
        return Ok(());
    };
    let mut revocations = open(authenticator, copy).unwrap_or_default();
    // If the snapshot lacks an older one, an administrator has deleted it.
    let from_s = (lost.from_ms / 1_000).cast_signed();
    revocations.retain(|revocation| {
        let created = revocation.creation_timestamp();
        created.is_some_and(|at| at.0.as_second() >= from_s)
    });

    let plan = |staged: &mut StagedTxn, _: &mut WriteContext<'_>| {
        for revocation in &revocations {
            restore_once(staged, revocation);
        }
        Ok(Vec::new())
    };
    let request = WriteRequest::internal(ambient::now(), ambient::seed());
    authenticator.engine.write(&request, &plan).await.map(drop)
}

fn open(authenticator: &Authenticator, copy: &RevocationsCopy) -> Option<Vec<Revocation>> {
    let sealed = STANDARD.decode(&copy.sealed).ok()?;
    let roots = authenticator.engine.vault().roots();
    codec::from_slice(&roots.unwrap(&copy.root_key, ASSOCIATED_DATA, &sealed)?).ok()
}

/// Records the uid, so that no agent can bring the Revocation back after an administrator has deleted it.
fn restore_once(staged: &mut StagedTxn, revocation: &Revocation) {
    let uid = revocation.uid().unwrap_or_default();
    let record = Bytes::from(format!("/restored-revocations/{uid}"));
    if staged.read(&record).is_some() {
        return;
    }
    staged.put(&record, json!({}));

    let key = keys::object(GROUP, PLURAL, None, &revocation.name_any());
    if staged.read(&key).is_none() {
        staged.put(&key, json!(revocation));
    }
}
