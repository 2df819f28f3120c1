//! Attaches a native thread to the JVM.

use std::ffi::c_void;
use std::ptr;

use jni::vm::JavaVM;
use jni::{Env, EnvUnowned, sys};

use super::{JniError, LOCAL_FRAME_CAPACITY, Result};
use crate::edge::system;

/// The calling thread's attachment to the JVM. Dropping this value detaches the thread.
#[derive(Debug)]
pub(super) struct JvmAttachment(*mut sys::JNIEnv);

impl JvmAttachment {
    /// Attaches the thread as a daemon, so that it does not keep the JVM from exiting.
    pub(super) fn new() -> Option<Self> {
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
    pub(super) fn with_env<T>(&self, run: impl FnOnce(&mut Env<'_>) -> Result<T>) -> Result<T> {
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
