//! JNI helpers. Protobuf messages cross the JNI boundary as bytes. The Java side encodes and parses
//! them, so a framework may use any protobuf library.

use std::collections::HashMap;
use std::ffi::c_void;
use std::ptr;

use jni::objects::{JByteArray, JClass, JClassLoader, JObject, JObjectArray, JString, JThread};
use jni::refs::{Global, Weak};
use jni::signature::RuntimeMethodSignature;
use jni::strings::JNIString;
use jni::vm::JavaVM;
use jni::{Env, EnvUnowned, JValue, jni_sig, jni_str, sys};

use super::system;
use crate::driver::{Callback, CallbackArgument, DriverStatus};

/// Initial capacity of a local reference frame. The JVM grows it as needed.
const LOCAL_FRAME_CAPACITY: usize = 32;

/// An error at the JNI boundary. Java sees it as a `RuntimeException`.
#[derive(Debug, thiserror::Error)]
pub(super) enum JniError {
    /// A JNI call failed.
    #[error(transparent)]
    Java(#[from] jni::errors::Error),
    /// The driver is in an invalid state.
    #[error("{0}")]
    Driver(&'static str),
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
                    signature.push_str(&format!("Lorg/apache/mesos/Protos${class};"));
                    arguments.push(self.parse(env, class, bytes)?);
                }
                CallbackArgument::Messages(class, messages) => {
                    signature.push_str("Ljava/util/List;");
                    arguments.push(self.parse_list(env, class, messages)?);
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

    /// Parses a message of `org.apache.mesos.Protos` into a Java object.
    fn parse<'local>(
        &mut self,
        env: &mut Env<'local>,
        class: &'static str,
        bytes: &[u8],
    ) -> Result<JObject<'local>> {
        if !self.classes.contains_key(class) {
            let name = env.new_string(format!("org.apache.mesos.Protos${class}"))?;
            let found = self.loader.load_class(env, &name)?;
            self.classes.insert(class, env.new_global_ref(&found)?);
        }
        let Some(found) = self.classes.get(class) else {
            return Err(JniError::Driver("a class is missing"));
        };
        let signature = format!("([B)Lorg/apache/mesos/Protos${class};");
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

    /// Parses protobuf messages into a `java.util.List`.
    fn parse_list<'local>(
        &mut self,
        env: &mut Env<'local>,
        class: &'static str,
        messages: &[Vec<u8>],
    ) -> Result<JObject<'local>> {
        let list = env.new_object(jni_str!("java/util/ArrayList"), jni_sig!("()V"), &[])?;
        for bytes in messages {
            env.with_local_frame(LOCAL_FRAME_CAPACITY, |env| {
                let message = self.parse(env, class, bytes)?;
                let signature = jni_sig!("(Ljava/lang/Object;)Z");
                env.call_method(
                    &list,
                    jni_str!("add"),
                    signature,
                    &[JValue::Object(&message)],
                )?;
                Ok::<_, JniError>(())
            })?;
        }
        Ok(list)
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
}

/// The calling thread's attachment to the JVM. Dropping this value detaches the thread.
#[derive(Debug)]
struct JvmAttachment(*mut sys::JNIEnv);

impl JvmAttachment {
    /// Attaches the thread as a daemon, so that it does not keep the JVM from exiting.
    fn new() -> Option<Self> {
        let vm = JavaVM::singleton().ok()?.get_raw();
        let mut env: *mut c_void = ptr::null_mut();
        let mut arguments = sys::JavaVMAttachArgs {
            version: sys::JNI_VERSION_1_6,
            name: c"mesos-callbacks".as_ptr().cast_mut(),
            group: ptr::null_mut(),
        };
        #[expect(unsafe_code, reason = "the `jni` crate cannot attach daemon threads")]
        // SAFETY: `vm` points to the JVM that loaded this library. The JVM only reads `arguments`,
        // and only during the call.
        let result = unsafe {
            ((**vm).v1_4.AttachCurrentThreadAsDaemon)(vm, &raw mut env, (&raw mut arguments).cast())
        };
        if result != sys::JNI_OK || env.is_null() {
            system::log("cannot attach the callback thread to the JVM");
            return None;
        }
        Some(Self(env.cast()))
    }

    /// Calls `run` with a JNI environment, then clears the local references that `run` created and
    /// any pending exception.
    fn with_env<T>(&self, run: impl FnOnce(&mut Env<'_>) -> Result<T>) -> Result<T> {
        #[expect(unsafe_code, reason = "only we know that this thread is attached")]
        // SAFETY: the pointer belongs to this thread, since `JvmAttachment` is not `Send`, and the
        // thread stays attached until it exits. `env` does not outlive the frame below.
        let mut env = unsafe { EnvUnowned::from_raw(self.0) };
        let outcome = env.with_env_no_catch(|env| {
            let result = env.with_local_frame(LOCAL_FRAME_CAPACITY, run);
            if env.exception_check() {
                env.exception_describe();
                env.exception_clear();
            }
            result
        });
        match outcome.into_outcome() {
            jni::Outcome::Ok(result) => Ok(result),
            jni::Outcome::Err(error) => Err(error),
            jni::Outcome::Panic(_) => Err(JniError::Driver("internal error in libmesos")),
        }
    }
}

impl Drop for JvmAttachment {
    fn drop(&mut self) {
        if let Ok(vm) = JavaVM::singleton() {
            let vm = vm.get_raw();
            #[expect(
                unsafe_code,
                reason = "the crate `jni` detaches only what it has attached"
            )]
            // SAFETY: `vm` points to the JVM, and nothing on this thread uses Java any more.
            let _ = unsafe { ((**vm).v1_1.DetachCurrentThread)(vm) };
        }
    }
}
