//! The native methods of `org.apache.mesos.state`.

use std::sync::Arc;
use std::time::Duration;

use jni::objects::JObject;
use jni::{Env, jni_str};

use super::storage::{self, RUNTIME_EXCEPTION, TIMEOUT_EXCEPTION, VARIABLES, throw};
use super::{NativeHandles, exports};
use crate::edge::java::{self, JniError, Result};
use crate::edge::storage::{
    DEFAULT_TIMEOUT, StateVariable, StorageFuture, StorageResult, StorageSession, StorageTarget,
    StorageWorker,
};
use crate::storage::Base64Bytes;

static STATES: NativeHandles<StorageWorker> = NativeHandles::new(jni_str!("__state"));
static FUTURES: NativeHandles<StorageFuture> = NativeHandles::new(jni_str!("future"));

exports! { "state_ZooKeeperState";
    "initialize__Ljava_lang_String_2JLjava_util_concurrent_TimeUnit_2Ljava_lang_String_2"
    => |env, this, servers: JObject<'local>, _timeout: i64, _unit: JObject<'local>, znode: JObject<'local>| -> () {
        let target = storage::znode_target(env, servers, znode, Vec::new())?;
        open(env, &this, target)
    }
    "initialize__Ljava_lang_String_2JLjava_util_concurrent_TimeUnit_2Ljava_lang_String_2Ljava_lang_String_2_3B"
    => |env, this, servers: JObject<'local>, _timeout: i64, _unit: JObject<'local>, znode: JObject<'local>,
        scheme: JObject<'local>, credentials: JObject<'local>| -> () {
        let digest = storage::digest(env, scheme, credentials)?;
        let target = storage::znode_target(env, servers, znode, digest)?;
        open(env, &this, target)
    }
}

exports! { "state_LevelDBState";
    "initialize" => |env, this, path: JObject<'local>| -> () {
        let target = storage::path_target(env, path)?;
        open(env, &this, target)
    }
}

exports! { "state_LogState";
    "initialize"
    => |env, this, servers: JObject<'local>, _timeout: i64, _unit: JObject<'local>, znode: JObject<'local>,
        _quorum: i64, _path: JObject<'local>, _diffs: i32| -> () {
        let target = storage::znode_target(env, servers, znode, Vec::new())?;
        open(env, &this, target)
    }
    "finalize" => |env, this| -> () { STATES.remove(env, &this).map(drop) }
}

exports! { "state_AbstractState";
    "finalize" => |env, this| -> () { STATES.remove(env, &this).map(drop) }
    "_1_1fetch" => |env, this, name: JObject<'local>| -> i64 {
        let name = java::read_string(env, name)?;
        submit(env, &this, |session| session.fetch(name))
    }
    "_1_1store" => |env, this, variable: JObject<'local>| -> i64 {
        let variable = VARIABLES.get(env, &variable)?;
        submit(env, &this, move |session| session.store(&variable))
    }
    "_1_1expunge" => |env, this, variable: JObject<'local>| -> i64 {
        let variable = VARIABLES.get(env, &variable)?;
        submit(env, &this, move |session| session.expunge(&variable))
    }
    "_1_1names" => |env, this| -> i64 { submit(env, &this, StorageSession::names) }
}

exports! { "state_Variable";
    "finalize" => |env, this| -> () { VARIABLES.remove(env, &this).map(drop) }
    "value" => |env, this| -> JObject<'local> {
        let variable = VARIABLES.get(env, &this)?;
        Ok(env.byte_array_from_slice(&variable.value.0)?.into())
    }
    "mutate" => |env, this, value: JObject<'local>| -> JObject<'local> {
        let old = VARIABLES.get(env, &this)?;
        let value = Arc::new(Base64Bytes(java::read_byte_array(env, value)?));
        let name = old.name.clone();
        let version = old.version.clone();
        storage::new_variable(env, Arc::new(StateVariable { name, version, value }))
    }
}

/// Defines the methods of the four futures. As in Mesos, `cancel` never succeeds.
macro_rules! futures {
    ($($class:literal),*) => {$(
        exports! { $class;
            "cancel" => |_env, _this, _interrupts: bool| -> bool { Ok(false) }
            "isCancelled" => |_env, _this| -> bool { Ok(false) }
            "isDone" => |env, this| -> bool {
                Ok(FUTURES.get(env, &this)?.wait(Duration::ZERO).is_some())
            }
            "get__" => |env, this| -> JObject<'local> { get(env, &this, Duration::MAX) }
            "get__JLjava_util_concurrent_TimeUnit_2"
            => |env, this, timeout: i64, unit: JObject<'local>| -> JObject<'local> {
                let timeout = storage::duration(env, timeout, &unit)?;
                get(env, &this, timeout)
            }
            "finalize" => |env, this| -> () { FUTURES.remove(env, &this).map(drop) }
        }
    )*};
}

futures!(
    "state_AbstractState_00024FetchFuture",
    "state_AbstractState_00024StoreFuture",
    "state_AbstractState_00024ExpungeFuture",
    "state_AbstractState_00024NamesFuture"
);

fn open(env: &mut Env<'_>, this: &JObject<'_>, target: StorageTarget) -> Result<()> {
    let worker = StorageWorker::start(target).map_err(throw(RUNTIME_EXCEPTION))?;
    STATES.add(env, this, Arc::new(worker))
}

/// Starts an operation and returns the handle of its future.
fn submit(
    env: &mut Env<'_>,
    this: &JObject<'_>,
    operation: impl FnOnce(&mut StorageSession) -> StorageResult + Send + 'static,
) -> Result<i64> {
    let future = STATES.get(env, this)?.submit(DEFAULT_TIMEOUT, operation);
    Ok(FUTURES.insert(future))
}

fn get<'local>(
    env: &mut Env<'local>,
    this: &JObject<'_>,
    timeout: Duration,
) -> Result<JObject<'local>> {
    let Some(result) = FUTURES.get(env, this)?.wait(timeout) else {
        let message = format!("the operation has no result after {timeout:?}");
        return Err(JniError::Throw(TIMEOUT_EXCEPTION, message));
    };
    let failed = throw(jni_str!("java/util/concurrent/ExecutionException"));
    storage::to_java(env, result.map_err(failed)?)
}
