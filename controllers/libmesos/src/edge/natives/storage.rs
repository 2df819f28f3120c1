//! What the native methods of State and Log share: constructor arguments, and results as Java
//! objects.

use std::sync::Arc;
use std::time::Duration;

use jni::objects::JObject;
use jni::strings::JNIStr;
use jni::{Env, JValue, jni_sig, jni_str};

use super::NativeHandles;
use crate::edge::java::{self, JniError, Result};
use crate::edge::storage::{StateVariable, StorageFailure, StorageOutput, StorageTarget};

pub(super) const TIMEOUT_EXCEPTION: &JNIStr = jni_str!("java/util/concurrent/TimeoutException");
pub(super) const RUNTIME_EXCEPTION: &JNIStr = jni_str!("java/lang/RuntimeException");
const ARGUMENT_EXCEPTION: &JNIStr = jni_str!("java/lang/IllegalArgumentException");

pub(super) static VARIABLES: NativeHandles<StateVariable> =
    NativeHandles::new(jni_str!("__variable"));

/// Returns the target of a class that has only a local path.
pub(super) fn path_target(env: &mut Env<'_>, path: JObject<'_>) -> Result<StorageTarget> {
    let store = format!("path:{}", java::read_string(env, path)?);
    let target = StorageTarget::new(store, None, Vec::new());
    target.map_err(|problem| JniError::Throw(ARGUMENT_EXCEPTION, problem))
}

/// Returns the target of a class that has ZooKeeper servers and a znode.
pub(super) fn znode_target(
    env: &mut Env<'_>,
    servers: JObject<'_>,
    znode: JObject<'_>,
    digest: Vec<u8>,
) -> Result<StorageTarget> {
    let servers = java::read_string(env, servers)?;
    let znode = java::read_string(env, znode)?;
    // A path after the servers is ZooKeeper's chroot, a prefix of the znode.
    let chroot = servers.find('/').map_or("", |at| &servers[at..]);
    let path = format!("{chroot}/{znode}");
    let path: Vec<_> = path.split('/').filter(|part| !part.is_empty()).collect();
    let target = StorageTarget::new(format!("znode:/{}", path.join("/")), Some(&servers), digest);
    target.map_err(|problem| JniError::Throw(ARGUMENT_EXCEPTION, problem))
}

/// Returns the `user:password` of ZooKeeper credentials. Mesos knows only this scheme too.
pub(super) fn digest(
    env: &mut Env<'_>,
    scheme: JObject<'_>,
    credentials: JObject<'_>,
) -> Result<Vec<u8>> {
    match java::read_string(env, scheme)?.as_str() {
        "" => Ok(Vec::new()),
        "digest" => java::read_byte_array(env, credentials),
        other => Err(JniError::Throw(
            ARGUMENT_EXCEPTION,
            format!("the authentication scheme {other:?} is not supported: use \"digest\""),
        )),
    }
}

/// Converts an amount of a `TimeUnit`.
pub(super) fn duration(env: &mut Env<'_>, amount: i64, unit: &JObject<'_>) -> Result<Duration> {
    let amount = [JValue::Long(amount)];
    let nanos = env.call_method(unit, jni_str!("toNanos"), jni_sig!("(J)J"), &amount)?;
    Ok(Duration::from_nanos(nanos.j()?.try_into().unwrap_or(0)))
}

/// Returns a function that turns a failure into an exception of this class.
pub(super) fn throw(class: &'static JNIStr) -> impl Fn(StorageFailure) -> JniError {
    move |failure| JniError::Throw(class, failure.to_string())
}

/// Converts the result of an operation.
pub(super) fn to_java<'local>(
    env: &mut Env<'local>,
    output: StorageOutput,
) -> Result<JObject<'local>> {
    match output {
        StorageOutput::Variable(None) => Ok(JObject::null()),
        StorageOutput::Variable(Some(variable)) => new_variable(env, variable),
        StorageOutput::Boolean(value) => {
            let class = jni_str!("java/lang/Boolean");
            let method = jni_str!("valueOf");
            let signature = jni_sig!("(Z)Ljava/lang/Boolean;");
            let boxed = env.call_static_method(class, method, signature, &[JValue::Bool(value)]);
            Ok(boxed?.l()?)
        }
        StorageOutput::Names(names) => {
            let list = java::new_list(env, &names, |env, name| Ok(env.new_string(name)?.into()))?;
            let signature = jni_sig!("()Ljava/util/Iterator;");
            let iterator = env.call_method(&list, jni_str!("iterator"), signature, &[]);
            Ok(iterator?.l()?)
        }
        StorageOutput::Position(position) => new_position(env, position),
        StorageOutput::Entries(entries) => {
            java::new_list(env, &entries, |env, (position, data)| {
                let position = new_position(env, *position)?;
                let data = env.byte_array_from_slice(&data.0)?;
                Ok(env.new_object(
                    jni_str!("org/apache/mesos/Log$Entry"),
                    jni_sig!("(Lorg/apache/mesos/Log$Position;[B)V"),
                    &[JValue::Object(&position), JValue::Object(&data)],
                )?)
            })
        }
    }
}

pub(super) fn new_variable<'local>(
    env: &mut Env<'local>,
    variable: Arc<StateVariable>,
) -> Result<JObject<'local>> {
    let class = jni_str!("org/apache/mesos/state/Variable");
    let object = env.new_object(class, jni_sig!("()V"), &[])?;
    VARIABLES.add(env, &object, variable)?;
    Ok(object)
}

fn new_position<'local>(env: &mut Env<'local>, position: u64) -> Result<JObject<'local>> {
    let class = jni_str!("org/apache/mesos/Log$Position");
    let value = [JValue::Long(position.cast_signed())];
    Ok(env.new_object(class, jni_sig!("(J)V"), &value)?)
}
