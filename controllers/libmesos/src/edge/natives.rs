//! The JNI entry points: the native methods of `org.apache.mesos`.
//!
//! The JVM looks up a method's short symbol name first, then the name that includes its signature.
//! Symbols with a signature therefore work with both old and new Mesos jars.
#![allow(
    unsafe_code,
    reason = "JNI looks up functions by names that Rust does not check"
)]

use std::collections::BTreeMap;
use std::ffi::c_void;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use jni::errors::ThrowRuntimeExAndDefault;
use jni::objects::{JClass, JObject};
use jni::strings::{JNIStr, JNIString};
use jni::vm::JavaVM;
use jni::{Env, EnvUnowned, JValue, jni_sig, jni_str, sys};

use super::java::{self, CallbackInvoker, DriverRole, JavaApplication, JniError, Result};
use super::runtime::DriverRuntime;
use super::system;
use crate::driver::{DriverProtocol, DriverStatus, MesosDriver};

mod executor;
mod log;
mod scheduler;
mod state;
mod storage;
mod v1;

/// The Mesos version that this library reports. Marathon requires at least 1.5.
const VERSION: [i64; 3] = [1, 11, 0];

/// The native halves of Java objects, keyed by the number in a `long` field of each.
struct NativeHandles<T> {
    field: &'static JNIStr,
    values: Mutex<BTreeMap<i64, Arc<T>>>,
}

static NEXT_HANDLE: AtomicI64 = AtomicI64::new(1);

impl<T> NativeHandles<T> {
    const fn new(field: &'static JNIStr) -> Self {
        let values = Mutex::new(BTreeMap::new());
        Self { field, values }
    }

    /// Stores a value and returns its number.
    fn insert(&self, value: Arc<T>) -> i64 {
        let number = NEXT_HANDLE.fetch_add(1, Ordering::Relaxed);
        self.lock().insert(number, value);
        number
    }

    fn add(&self, env: &mut Env<'_>, this: &JObject<'_>, value: Arc<T>) -> Result<()> {
        let number = JValue::Long(self.insert(value));
        Ok(env.set_field(this, self.field, jni_sig!("J"), number)?)
    }

    fn get(&self, env: &mut Env<'_>, this: &JObject<'_>) -> Result<Arc<T>> {
        let number = env.get_field(this, self.field, jni_sig!("J"))?.j()?;
        let value = self.lock().get(&number).map(Arc::clone);
        value.ok_or(JniError::Driver("the object was not initialized"))
    }

    fn remove(&self, env: &mut Env<'_>, this: &JObject<'_>) -> Result<Option<Arc<T>>> {
        let number = env.get_field(this, self.field, jni_sig!("J"))?.j()?;
        Ok(self.lock().remove(&number))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<i64, Arc<T>>> {
        self.values.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The initialised drivers of one protocol.
type Drivers<P> = NativeHandles<DriverRuntime<P>>;

impl<P: DriverProtocol + Send + 'static> Drivers<P> {
    fn start(
        &self,
        env: &mut Env<'_>,
        this: &JObject<'_>,
        role: DriverRole,
    ) -> Result<DriverStatus> {
        let application = JavaApplication::new(env, this, role)?;
        let runtime = self.get(env, this)?;
        Ok(runtime.start(|| {
            let mut invoker = CallbackInvoker::attach(application);
            move |callback| invoker.call(callback)
        }))
    }

    /// Removes a driver that Java has finalised. The master keeps the driver's framework until the
    /// failover timeout expires.
    fn close(&self, env: &mut Env<'_>, this: &JObject<'_>) -> Result<()> {
        if let Some(runtime) = self.remove(env, this)? {
            runtime.with_driver(MesosDriver::close);
        }
        Ok(())
    }
}

/// Runs a method, and throws its error as an exception.
fn native_method<'local, T: Default>(
    env: &mut EnvUnowned<'local>,
    run: impl FnOnce(&mut Env<'local>) -> Result<T>,
) -> T {
    let outcome = env.with_env(|env| {
        let result = run(env);
        if let Err(JniError::Throw(class, message)) = &result {
            env.throw_new(*class, JNIString::new(message))?;
        }
        result
    });
    outcome.resolve::<ThrowRuntimeExAndDefault>()
}

/// Defines the native methods of a class below `org.apache.mesos`. The names of the class and of
/// each method are spelled as in JNI symbols.
macro_rules! exports {
    ($class:literal; $($name:literal => |$env:ident, $this:ident $(, $argument:ident: $type:ty)*| -> $output:ty $body:block)*) => {
        $(const _: () = {
            #[unsafe(export_name = concat!("Java_org_apache_mesos_", $class, "_", $name))]
            extern "system" fn method<'local>(
                mut env: jni::EnvUnowned<'local>,
                $this: jni::objects::JObject<'local>,
                $($argument: $type),*
            ) -> $output {
                $crate::edge::natives::native_method(&mut env, |$env| $body)
            }
        };)*
    };
}
use exports;

/// Runs a method that returns the driver's status.
fn status<'local>(
    env: &mut EnvUnowned<'local>,
    run: impl FnOnce(&mut Env<'local>) -> Result<DriverStatus>,
) -> JObject<'local> {
    native_method(env, |env| {
        let status = run(env)?;
        java::status(env, status)
    })
}

/// Defines native methods that return the driver's status. Each method is given as a JNI symbol
/// name and a body.
macro_rules! natives {
    ($($name:literal => $function:ident($env:ident, $this:ident $(, $argument:ident: $type:ty)*) $body:block)*) => {
        $(
            #[unsafe(export_name = $name)]
            extern "system" fn $function<'local>(
                mut env: jni::EnvUnowned<'local>,
                $this: jni::objects::JObject<'local>,
                $($argument: $type),*
            ) -> jni::objects::JObject<'local> {
                $crate::edge::natives::status(&mut env, |$env| $body)
            }
        )*
    };
}
use natives;

#[unsafe(export_name = "JNI_OnLoad")]
extern "system" fn on_load(vm: *mut sys::JavaVM, _: *mut c_void) -> sys::jint {
    // SAFETY: the JVM passes a valid pointer to itself.
    let vm = unsafe { JavaVM::from_raw(vm) };
    // Set `MesosNativeLibrary.loaded`, or the Java classes assume that this library is missing. A
    // failure is only logged, because some applications load the library without having that class.
    let marked = vm.attach_current_thread(|env| {
        let class = env.find_class(jni_str!("org/apache/mesos/MesosNativeLibrary"))?;
        let mark = JValue::Bool(true);
        env.set_static_field(class, jni_str!("loaded"), jni_sig!("Z"), mark)
    });
    if let Err(error) = marked {
        system::log(&format!("cannot find the Mesos Java classes: {error}"));
    }
    sys::JNI_VERSION_1_6
}

#[unsafe(export_name = "Java_org_apache_mesos_MesosNativeLibrary__1version")]
extern "system" fn version<'local>(
    mut env: EnvUnowned<'local>,
    _: JClass<'local>,
) -> JObject<'local> {
    let outcome = env.with_env(|env| {
        let class = jni_str!("org/apache/mesos/MesosNativeLibrary$Version");
        env.new_object(class, jni_sig!("(JJJ)V"), &VERSION.map(JValue::Long))
    });
    outcome.resolve::<ThrowRuntimeExAndDefault>()
}
