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
use std::sync::{Arc, Mutex, PoisonError};

use jni::errors::ThrowRuntimeExAndDefault;
use jni::objects::{JClass, JObject};
use jni::vm::JavaVM;
use jni::{Env, EnvUnowned, JValue, jni_sig, jni_str, sys};

use super::java::{self, CallbackInvoker, DriverRole, JavaApplication, JniError, Result};
use super::runtime::DriverRuntime;
use super::system;
use crate::driver::{DriverProtocol, DriverStatus, MesosDriver};

mod executor;
mod scheduler;

/// The Mesos version that this library reports. Marathon requires at least 1.5.
const VERSION: [i64; 3] = [1, 11, 0];

/// The initialised drivers, keyed by the number in the Java field `__driver`.
struct Drivers<P>(Mutex<BTreeMap<i64, Arc<DriverRuntime<P>>>>);

static NEXT_DRIVER_ID: AtomicI64 = AtomicI64::new(1);

impl<P: DriverProtocol + Send + 'static> Drivers<P> {
    const fn new() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    fn add(
        &self,
        env: &mut Env<'_>,
        this: &JObject<'_>,
        runtime: Arc<DriverRuntime<P>>,
    ) -> Result<()> {
        let number = NEXT_DRIVER_ID.fetch_add(1, Ordering::Relaxed);
        env.set_field(
            this,
            jni_str!("__driver"),
            jni_sig!("J"),
            JValue::Long(number),
        )?;
        let mut drivers = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        drivers.insert(number, runtime);
        Ok(())
    }

    fn driver_id(env: &mut Env<'_>, this: &JObject<'_>) -> Result<i64> {
        Ok(env
            .get_field(this, jni_str!("__driver"), jni_sig!("J"))?
            .j()?)
    }

    fn get(&self, env: &mut Env<'_>, this: &JObject<'_>) -> Result<Arc<DriverRuntime<P>>> {
        let number = Self::driver_id(env, this)?;
        let drivers = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        drivers
            .get(&number)
            .map(Arc::clone)
            .ok_or(JniError::Driver("the driver was not initialized"))
    }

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
    fn remove(&self, env: &mut Env<'_>, this: &JObject<'_>) -> Result<()> {
        let number = Self::driver_id(env, this)?;
        let mut drivers = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let runtime = drivers.remove(&number);
        drop(drivers);
        if let Some(runtime) = runtime {
            runtime.with_driver(MesosDriver::close);
        }
        Ok(())
    }
}

/// Runs a method that returns nothing.
fn void_method<'local>(
    env: &mut EnvUnowned<'local>,
    run: impl FnOnce(&mut Env<'local>) -> Result<()>,
) {
    env.with_env(run).resolve::<ThrowRuntimeExAndDefault>();
}

/// Runs a method that returns the driver's status.
fn status<'local>(
    env: &mut EnvUnowned<'local>,
    run: impl FnOnce(&mut Env<'local>) -> Result<DriverStatus>,
) -> JObject<'local> {
    let outcome = env.with_env(|env| {
        let status = run(env)?;
        java::status(env, status)
    });
    outcome.resolve::<ThrowRuntimeExAndDefault>()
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
