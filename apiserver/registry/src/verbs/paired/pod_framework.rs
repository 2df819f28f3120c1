//! Chooses the Framework of a Pod's Task: the external one that the Pod names in `schedulerName`, or
//! else the built-in one of its pool. Among colleagues, each submitter has her own.

use bytes::Bytes;
use k8s_openapi::api::core::v1::Pod;
use stoa_manifests::kinds::pool::DEFAULT_POOL;
use stoa_manifests::kinds::submitter::{is_account_name, user_framework};
use stoa_manifests::kinds::{
    Framework, FrameworkSpec, GROUP, ResourcePool, ResourcePoolSpec, Scheduler,
};
use stoa_objects::keys;
use stoa_objects::status::{GroupResource, StatusError};

use super::{new_metadata, put};
use crate::kinds::pod::task::other_scheduler;
use crate::plugins::pool_access;
use crate::plugins::run_time::pool_of_pod;
use crate::staged_txn::StagedTxn;
use crate::write::WriteContext;

/// Returns true if the framework can launch Pods. Mesos's API launches only new tasks.
#[must_use]
pub fn launches_pods(framework: &Framework) -> bool {
    framework.spec.scheduler == Scheduler::External && framework.spec.mesos.is_none()
}

/// Returns the name of the Framework for a Pod that is not bound yet.
///
/// # Errors
/// 403 if the Pod needs a built-in framework, and its namespace may not use the pool.
pub(in crate::verbs) fn choose(
    staged: &mut StagedTxn,
    context: &mut WriteContext<'_>,
    pod: &Pod,
    submitter: Option<&str>,
) -> Result<String, StatusError> {
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    if let Some(name) = pod.spec.as_ref().and_then(other_scheduler) {
        let key = keys::object(GROUP, "frameworks", Some(namespace), name);
        if is_external(staged, &key) {
            return Ok(name.to_owned());
        }
        // A framework that appears later takes only the Pods that are stored by then.
        staged.read_encoded(&key);
    }
    let pool = pool_of_pod(staged, namespace, pod);
    let framework = builtin_name(&pool, submitter);
    ensure_builtin(staged, context, (namespace, &framework), &pool).map_err(|text| {
        let name = pod.metadata.name.as_deref().unwrap_or_default();
        StatusError::forbidden(&GroupResource::new("", "pods"), name, &text)
    })?;
    Ok(framework)
}

/// Returns what [`choose`] would for the pilot that this Pod stands for, and writes nothing.
///
/// # Errors
/// Why no framework could place the pilot.
pub(in crate::verbs) fn check_for_pilot(
    staged: &mut StagedTxn,
    pod: &Pod,
    submitter: Option<&str>,
) -> Result<String, String> {
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let key_of = |name: &str| keys::object(GROUP, "frameworks", Some(namespace), name);
    if let Some(name) = pod.spec.as_ref().and_then(other_scheduler) {
        if is_external(staged, &key_of(name)) {
            return Ok(name.to_owned());
        }
        // A scheduler for Kubernetes binds only Pods.
        return Err(format!(
            "the schedulerName of an array must name a Framework with an external scheduler; \
             create the Framework {name}, or remove spec.managedBy to get a Job with Pods"
        ));
    }

    let pool = pool_of_pod(staged, namespace, pod);
    let framework = builtin_name(&pool, submitter);
    if !staged.exists(&key_of(&framework)) {
        pool_access::check_pool(staged, namespace, &pool)?;
    }
    Ok(framework)
}

fn is_external(staged: &StagedTxn, key: &Bytes) -> bool {
    staged
        .peek(key)
        .is_some_and(|framework| launches_pods(&framework))
}

fn builtin_name(pool: &str, submitter: Option<&str>) -> String {
    match submitter.filter(|user| is_account_name(user)) {
        Some(account) => user_framework(account, pool),
        None => format!("pods.{pool}"),
    }
}

/// Creates the Framework under which Pods wait for a pool, and the default pool, when the first Pod needs them.
fn ensure_builtin(
    staged: &mut StagedTxn,
    context: &mut WriteContext<'_>,
    (namespace, name): (&str, &str),
    pool: &str,
) -> Result<(), String> {
    // The status of both changes all the time, so their existence does not guard the commit.
    let exists = |staged: &StagedTxn, key| {
        staged.is_written(key) || staged.view().revision_of(key).is_some()
    };
    let key = keys::object(GROUP, "frameworks", Some(namespace), name);
    if !exists(staged, &key) {
        pool_access::check_pool(staged, namespace, pool)?;
        let spec = FrameworkSpec {
            pool: pool.to_owned(),
            ..FrameworkSpec::default()
        };
        let metadata = new_metadata(context, Some(namespace), name);
        put(
            staged,
            &key,
            &Framework {
                metadata,
                spec,
                status: None,
            },
        );
    }
    let key = keys::object(GROUP, "resourcepools", None, pool);
    if pool == DEFAULT_POOL && !exists(staged, &key) {
        let metadata = new_metadata(context, None, pool);
        let spec = ResourcePoolSpec::defaults_for(pool);
        put(
            staged,
            &key,
            &ResourcePool {
                metadata,
                spec,
                status: None,
            },
        );
    }
    Ok(())
}
