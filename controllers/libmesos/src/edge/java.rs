//! JNI helpers. Protobuf messages cross the JNI boundary as bytes. The Java side encodes and parses
//! them, so a framework may use any protobuf library.

mod attachment;

use std::collections::HashMap;

use jni::objects::{JByteArray, JClass, JClassLoader, JObject, JObjectArray, JString, JThread};
use jni::refs::{Global, Weak};
use jni::signature::RuntimeMethodSignature;
use jni::strings::{JNIStr, JNIString};
use jni::{Env, JValue, jni_sig, jni_str};

use self::attachment::JvmAttachment;
use super::system;
use crate::driver::{Callback, CallbackArgument, DriverStatus};

/// Initial capacity of a local reference frame. The JVM grows it as needed.
const LOCAL_FRAME_CAPACITY: usize = 32;

/// An error at the JNI boundary. Java sees it as a `RuntimeException`, unless it names a class.
#[derive(Debug, thiserror::Error)]
pub(super) enum JniError {
    /// A JNI call failed.
    #[error(transparent)]
    Java(#[from] jni::errors::Error),
    /// The driver is in an invalid state.
    #[error("{0}")]
    Driver(&'static str),
    /// An exception of this class, with this message.
    #[error("{1}")]
    Throw(&'static JNIStr, String),
}

/// The result of a JNI helper.
pub(super) type Result<T> = std::result::Result<T, JniError>;

/// Serialises a protobuf message. `null` yields no bytes.
pub(super) fn serialize_message(env: &mut Env<'_>, message: &JObject<'_>) -> Result<Vec<u8>> {
    if message.is_null() {
        return Ok(Vec::new());
    }
    let array = env.call_method(message, jni_str!("toByteArray"), jni_sig!("()[B"), &[])?;
    read_byte_array(env, array.l()?)
}

/// Copies a `byte[]`. `null` yields no bytes.
pub(super) fn read_byte_array(env: &mut Env<'_>, array: JObject<'_>) -> Result<Vec<u8>> {
    if array.is_null() {
        return Ok(Vec::new());
    }
    let array = env.cast_local::<JByteArray>(array)?;
    Ok(env.convert_byte_array(&array)?)
}

/// Copies a `String`. `null` yields an empty string.
pub(super) fn read_string(env: &mut Env<'_>, string: JObject<'_>) -> Result<String> {
    if string.is_null() {
        return Ok(String::new());
    }
    let string = env.cast_local::<JString>(string)?;
    Ok(string.try_to_string(env)?)
}

/// Applies `read` to each element of a `java.util.Collection`. `null` counts as empty.
pub(super) fn map_collection<T>(
    env: &mut Env<'_>,
    collection: &JObject<'_>,
    read: impl Fn(&mut Env<'_>, JObject<'_>) -> Result<T>,
) -> Result<Vec<T>> {
    if collection.is_null() {
        return Ok(Vec::new());
    }
    let signature = jni_sig!("()[Ljava/lang/Object;");
    let array = env.call_method(collection, jni_str!("toArray"), signature, &[])?;
    let array = env.cast_local::<JObjectArray<JObject>>(array.l()?)?;
    let count = array.len(env)?;
    let mut found = Vec::with_capacity(count);
    for index in 0..count {
        // One local frame per element, so that a long list does not overflow the local reference
        // table.
        found.push(env.with_local_frame(LOCAL_FRAME_CAPACITY, |env| {
            let element = array.get_element(env, index)?;
            read(env, element)
        })?);
    }
    Ok(found)
}

/// Builds a `java.util.List` with one element for each item.
pub(super) fn new_list<'local, T>(
    env: &mut Env<'local>,
    items: &[T],
    mut convert: impl for<'frame> FnMut(&mut Env<'frame>, &T) -> Result<JObject<'frame>>,
) -> Result<JObject<'local>> {
    let list = env.new_object(jni_str!("java/util/ArrayList"), jni_sig!("()V"), &[])?;
    for item in items {
        env.with_local_frame(LOCAL_FRAME_CAPACITY, |env| {
            let element = convert(env, item)?;
            let add = jni_str!("add");
            let signature = jni_sig!("(Ljava/lang/Object;)Z");
            env.call_method(&list, add, signature, &[JValue::Object(&element)])?;
            Ok::<_, JniError>(())
        })?;
    }
    Ok(list)
}

/// Serialises each message of a collection.
pub(super) fn serialize_messages(
    env: &mut Env<'_>,
    collection: &JObject<'_>,
) -> Result<Vec<Vec<u8>>> {
    map_collection(env, collection, |env, message| {
        serialize_message(env, &message)
    })
}

/// Copies each string of a collection.
pub(super) fn read_strings(env: &mut Env<'_>, collection: &JObject<'_>) -> Result<Vec<String>> {
    map_collection(env, collection, read_string)
}

/// Reads an object field. Returns `null` if this version of the Mesos classes lacks the field.
pub(super) fn read_field<'local>(
    env: &mut Env<'local>,
    owner: &JObject<'_>,
    name: &str,
    class: &str,
) -> Result<JObject<'local>> {
    let signature = jni::signature::RuntimeFieldSignature::from_str(format!("L{class};"))?;
    match env.get_field(owner, JNIString::new(name), signature.field_signature()) {
        Ok(value) => Ok(value.l()?),
        Err(_) => {
            env.exception_clear();
            Ok(JObject::null())
        }
    }
}

/// Converts a driver status to `Protos.Status`.
pub(super) fn status<'local>(
    env: &mut Env<'local>,
    status: DriverStatus,
) -> Result<JObject<'local>> {
    let class = jni_str!("org/apache/mesos/Protos$Status");
    let signature = jni_sig!("(I)Lorg/apache/mesos/Protos$Status;");
    let number = JValue::Int(status as i32);
    let status = env.call_static_method(class, jni_str!("valueOf"), signature, &[number])?;
    Ok(status.l()?)
}

/// Calls the methods of the application's `Scheduler` or `Executor`.
#[derive(Debug)]
pub(super) struct JavaApplication {
    /// The Java driver object. The reference is weak, so that the JVM can garbage-collect an unused
    /// driver.
    driver: Weak<JObject<'static>>,
    role: DriverRole,
    /// The application's class loader. A native thread would otherwise find only the system
    /// classes.
    loader: Global<JClassLoader<'static>>,
    classes: HashMap<&'static str, Global<JClass<'static>>>,
}

/// Whether the application is a scheduler or an executor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DriverRole {
    /// The scheduler of a framework.
    Scheduler,
    /// An executor.
    Executor,
    /// A scheduler that uses `V1Mesos` or `V0Mesos`.
    V1Scheduler,
}

impl DriverRole {
    /// Returns three Java names: the driver's field that holds the application, the application's
    /// interface, and the driver's interface.
    fn java_names(self) -> (&'static str, &'static str, &'static str) {
        match self {
            Self::Scheduler => (
                "scheduler",
                "org/apache/mesos/Scheduler",
                "org/apache/mesos/SchedulerDriver",
            ),
            Self::Executor => (
                "executor",
                "org/apache/mesos/Executor",
                "org/apache/mesos/ExecutorDriver",
            ),
            Self::V1Scheduler => (
                "scheduler",
                "org/apache/mesos/v1/scheduler/Scheduler",
                "org/apache/mesos/v1/scheduler/Mesos",
            ),
        }
    }

    /// Returns the JNI name of a message class in the application's callbacks.
    fn message_class(self, name: &str) -> String {
        match self {
            Self::Scheduler | Self::Executor => format!("org/apache/mesos/Protos${name}"),
            Self::V1Scheduler => format!("org/apache/mesos/v1/scheduler/Protos${name}"),
        }
    }
}

impl JavaApplication {
    /// Wraps the application of a Java driver object.
    pub(super) fn new(env: &mut Env<'_>, driver: &JObject<'_>, role: DriverRole) -> Result<Self> {
        let class = env.get_object_class(driver)?;
        let loader = class.get_class_loader(env)?;
        Ok(Self {
            driver: env.new_weak_ref(driver)?,
            role,
            loader: env.new_global_ref(&loader)?,
            classes: HashMap::new(),
        })
    }

    /// Calls the application's method for `callback`. If the method throws, prints the exception
    /// and returns false.
    fn call(&mut self, env: &mut Env<'_>, callback: &Callback) -> Result<bool> {
        let Some(driver) = self.driver.upgrade_local(env)? else {
            return Ok(true);
        };
        let (name, interface, driver_interface) = self.role.java_names();
        let application = read_field(env, &driver, name, interface)?;
        let mut signature = format!("(L{driver_interface};");
        let mut arguments = vec![driver];
        let mut number = None;
        for argument in &callback.arguments {
            match argument {
                CallbackArgument::Message(class, bytes) => {
                    signature.push_str(&format!("L{};", self.role.message_class(class)));
                    arguments.push(self.parse(env, class, bytes)?);
                }
                CallbackArgument::Messages(class, messages) => {
                    signature.push_str("Ljava/util/List;");
                    let list = new_list(env, messages, |env, bytes| self.parse(env, class, bytes));
                    arguments.push(list?);
                }
                CallbackArgument::Bytes(bytes) => {
                    signature.push_str("[B");
                    arguments.push(env.byte_array_from_slice(bytes)?.into());
                }
                CallbackArgument::Text(text) => {
                    signature.push_str("Ljava/lang/String;");
                    arguments.push(env.new_string(text)?.into());
                }
                CallbackArgument::Number(value) => {
                    signature.push('I');
                    number = Some(JValue::Int(*value));
                }
            }
        }
        signature.push_str(")V");
        let signature = RuntimeMethodSignature::from_str(signature)?;
        // An `int` argument always comes last.
        let arguments: Vec<_> = arguments.iter().map(JValue::Object).chain(number).collect();
        let method = JNIString::new(callback.method);
        let called = env.call_method(
            &application,
            method,
            signature.method_signature(),
            &arguments,
        );
        if env.exception_check() {
            system::log(&format!("{} has thrown an exception:", callback.method));
            env.exception_describe();
            env.exception_clear();
            return Ok(false);
        }
        called?;
        Ok(true)
    }

    /// Parses a protobuf message into a Java object.
    fn parse<'local>(
        &mut self,
        env: &mut Env<'local>,
        class: &'static str,
        bytes: &[u8],
    ) -> Result<JObject<'local>> {
        let full_name = self.role.message_class(class);
        if !self.classes.contains_key(class) {
            let name = env.new_string(full_name.replace('/', "."))?;
            let found = self.loader.load_class(env, &name)?;
            self.classes.insert(class, env.new_global_ref(&found)?);
        }
        let Some(found) = self.classes.get(class) else {
            return Err(JniError::Driver("a class is missing"));
        };
        let signature = format!("([B)L{full_name};");
        let signature = RuntimeMethodSignature::from_str(signature)?;
        let bytes = env.byte_array_from_slice(bytes)?;
        let parsed = env.call_static_method(
            found,
            jni_str!("parseFrom"),
            signature.method_signature(),
            &[JValue::Object(&bytes)],
        );
        Ok(parsed?.l()?)
    }
}

/// Invokes the application's callbacks from a thread attached to the JVM.
#[derive(Debug)]
pub(super) struct CallbackInvoker {
    // Fields are dropped in this order, so the Java references are released while the thread is
    // still attached.
    application: JavaApplication,
    attached: Option<JvmAttachment>,
}

impl CallbackInvoker {
    /// Attaches the calling thread to the JVM.
    pub(super) fn attach(application: JavaApplication) -> Self {
        let attached = JvmAttachment::new();
        if let Some(attached) = &attached {
            let adopted = attached.with_env(|env| {
                let thread = JThread::current_thread(env)?;
                Ok(thread.set_context_class_loader(env, &application.loader)?)
            });
            if let Err(error) = adopted {
                system::log(&format!("cannot set the context class loader: {error}"));
            }
        }
        Self {
            application,
            attached,
        }
    }

    /// Invokes a callback. Returns false if the callback threw or could not be invoked, for example
    /// because a message does not parse.
    ///
    /// Either failure aborts the driver, so that it cannot acknowledge an update that the
    /// application never saw.
    pub(super) fn call(&mut self, callback: &Callback) -> bool {
        let Self {
            application,
            attached,
        } = self;
        let Some(attached) = attached else {
            return false;
        };
        let called = attached.with_env(|env| application.call(env, callback));
        called.unwrap_or_else(|error| {
            system::log(&format!("{} was not called: {error}", callback.method));
            false
        })
    }

    /// Ends the process with status 1, without shutdown hooks. Returns only if that fails.
    pub(super) fn halt_jvm(&self) {
        system::log("a callback of the scheduler has failed: halting the JVM");
        let halt = |env: &mut Env<'_>| {
            let class = jni_str!("java/lang/Runtime");
            let method = jni_str!("getRuntime");
            let signature = jni_sig!("()Ljava/lang/Runtime;");
            let runtime = env.call_static_method(class, method, signature, &[])?.l()?;
            env.call_method(
                &runtime,
                jni_str!("halt"),
                jni_sig!("(I)V"),
                &[JValue::Int(1)],
            )?;
            Ok(())
        };
        if let Some(Err(error)) = self.attached.as_ref().map(|thread| thread.with_env(halt)) {
            system::log(&format!("cannot halt the JVM: {error}"));
        }
    }
}
