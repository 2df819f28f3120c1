//! The native methods of `org.apache.mesos.Log`, its `Reader` and its `Writer`.

use std::sync::Arc;
use std::time::Duration;

use jni::objects::JObject;
use jni::strings::JNIStr;
use jni::{Env, jni_sig, jni_str};

use super::storage::{self, RUNTIME_EXCEPTION, TIMEOUT_EXCEPTION, throw};
use super::{NativeHandles, exports};
use crate::edge::java::{self, JniError, Result};
use crate::edge::storage::{
    DEFAULT_TIMEOUT, StorageFailure, StorageResult, StorageSession, StorageTarget, StorageWorker,
};
use crate::storage::{Base64Bytes, PositionRange, WriterAction};

const READ_EXCEPTION: &JNIStr = jni_str!("org/apache/mesos/Log$OperationFailedException");
const WRITE_EXCEPTION: &JNIStr = jni_str!("org/apache/mesos/Log$WriterFailedException");

static LOGS: NativeHandles<StorageTarget> = NativeHandles::new(jni_str!("__log"));
static READERS: NativeHandles<StorageWorker> = NativeHandles::new(jni_str!("__reader"));

/// A writer that was not elected keeps the reason, because its constructor cannot fail.
static WRITERS: NativeHandles<std::result::Result<StorageWorker, StorageFailure>> =
    NativeHandles::new(jni_str!("__writer"));

exports! { "Log";
    "initialize__ILjava_lang_String_2Ljava_util_Set_2"
    => |env, this, _quorum: i32, path: JObject<'local>, _replicas: JObject<'local>| -> () {
        let target = storage::path_target(env, path)?;
        LOGS.add(env, &this, Arc::new(target))
    }
    "initialize__ILjava_lang_String_2Ljava_lang_String_2JLjava_util_concurrent_TimeUnit_2Ljava_lang_String_2"
    => |env, this, _quorum: i32, _path: JObject<'local>, servers: JObject<'local>, _timeout: i64,
        _unit: JObject<'local>, znode: JObject<'local>| -> () {
        let target = storage::znode_target(env, servers, znode, Vec::new())?;
        LOGS.add(env, &this, Arc::new(target))
    }
    "initialize__ILjava_lang_String_2Ljava_lang_String_2JLjava_util_concurrent_TimeUnit_2Ljava_lang_String_2Ljava_lang_String_2_3B"
    => |env, this, _quorum: i32, _path: JObject<'local>, servers: JObject<'local>, _timeout: i64,
        _unit: JObject<'local>, znode: JObject<'local>, scheme: JObject<'local>, credentials: JObject<'local>| -> () {
        let digest = storage::digest(env, scheme, credentials)?;
        let target = storage::znode_target(env, servers, znode, digest)?;
        LOGS.add(env, &this, Arc::new(target))
    }
    "finalize" => |env, this| -> () { LOGS.remove(env, &this).map(drop) }
}

exports! { "Log_00024Reader";
    "initialize" => |env, this, log: JObject<'local>| -> () {
        let worker = start_worker(env, &log)?;
        READERS.add(env, &this, Arc::new(worker))
    }
    "finalize" => |env, this| -> () { READERS.remove(env, &this).map(drop) }
    "beginning" => |env, this| -> JObject<'local> { bound(env, &this, |range| range.beginning) }
    "ending" => |env, this| -> JObject<'local> { bound(env, &this, |range| range.ending) }
    // Every read is linearizable, so a reader is never behind.
    "catchup" => |env, this, timeout: i64, unit: JObject<'local>| -> JObject<'local> {
        let timeout = storage::duration(env, timeout, &unit)?;
        let ending = |session: &mut StorageSession| session.bound(|range| range.ending);
        let result = READERS.get(env, &this)?.run(timeout, ending);
        finish(env, result, READ_EXCEPTION)
    }
    "read" => |env, this, from: JObject<'local>, to: JObject<'local>, timeout: i64, unit: JObject<'local>| -> JObject<'local> {
        let from = position(env, &from)?;
        let to = position(env, &to)?;
        let timeout = storage::duration(env, timeout, &unit)?;
        let result = READERS.get(env, &this)?.run(timeout, move |session| session.read(from, to));
        finish(env, result, READ_EXCEPTION)
    }
}

exports! { "Log_00024Writer";
    "initialize" => |env, this, log: JObject<'local>, timeout: i64, unit: JObject<'local>, retries: i32| -> () {
        let worker = start_worker(env, &log)?;
        let attempts = u32::try_from(retries).unwrap_or(0).max(1);
        let timeout = storage::duration(env, timeout, &unit)?.saturating_mul(attempts);
        let elected = worker.run(timeout, StorageSession::elect).map(|_| worker);
        WRITERS.add(env, &this, Arc::new(elected))
    }
    "finalize" => |env, this| -> () { WRITERS.remove(env, &this).map(drop) }
    "append" => |env, this, data: JObject<'local>, timeout: i64, unit: JObject<'local>| -> JObject<'local> {
        let action = WriterAction::Append(Base64Bytes(java::read_byte_array(env, data)?));
        let timeout = storage::duration(env, timeout, &unit)?;
        write(env, &this, action, timeout)
    }
    "truncate" => |env, this, to: JObject<'local>, timeout: i64, unit: JObject<'local>| -> JObject<'local> {
        let action = WriterAction::Truncate(position(env, &to)?);
        let timeout = storage::duration(env, timeout, &unit)?;
        write(env, &this, action, timeout)
    }
}

fn start_worker(env: &mut Env<'_>, log: &JObject<'_>) -> Result<StorageWorker> {
    let target = StorageTarget::clone(&*LOGS.get(env, log)?);
    StorageWorker::start(target).map_err(throw(RUNTIME_EXCEPTION))
}

fn position(env: &mut Env<'_>, position: &JObject<'_>) -> Result<u64> {
    let value = env.get_field(position, jni_str!("value"), jni_sig!("J"))?;
    Ok(value.j()?.cast_unsigned())
}

/// Returns a bound of the log. These methods declare no exception.
fn bound<'local>(
    env: &mut Env<'local>,
    this: &JObject<'_>,
    pick: fn(PositionRange) -> u64,
) -> Result<JObject<'local>> {
    let reader = READERS.get(env, this)?;
    let result = reader.run(DEFAULT_TIMEOUT, move |session| session.bound(pick));
    storage::to_java(env, result.map_err(throw(RUNTIME_EXCEPTION))?)
}

fn write<'local>(
    env: &mut Env<'local>,
    this: &JObject<'_>,
    action: WriterAction,
    timeout: Duration,
) -> Result<JObject<'local>> {
    let result = match &*WRITERS.get(env, this)? {
        Ok(worker) => worker.run(timeout, move |session| session.write(&action)),
        Err(failure) => Err(StorageFailure::Failed(format!(
            "the writer was not elected: {failure}"
        ))),
    };
    finish(env, result, WRITE_EXCEPTION)
}

/// Returns a result to Java, or throws a `TimeoutException` or an exception of the class `failed`.
fn finish<'local>(
    env: &mut Env<'local>,
    result: StorageResult,
    failed: &'static JNIStr,
) -> Result<JObject<'local>> {
    match result {
        Ok(output) => storage::to_java(env, output),
        Err(StorageFailure::Timeout(message)) => Err(JniError::Throw(TIMEOUT_EXCEPTION, message)),
        Err(StorageFailure::Failed(message)) => Err(JniError::Throw(failed, message)),
    }
}
