//! The native methods of `V1Mesos` and `V0Mesos`.

use std::sync::Arc;

use jni::objects::JObject;
use jni::{Env, jni_str};

use super::scheduler::{complete_framework_info, master_target, message_field};
use super::{Drivers, NativeHandles, exports};
use crate::driver::v1::V1Protocol;
use crate::driver::{Callback, MesosDriver};
use crate::edge::java::{self, CallbackInvoker, DriverRole, JavaApplication, Result};
use crate::edge::runtime::DriverRuntime;

const PROTOS: &str = "org/apache/mesos/v1/Protos";

static DRIVERS: Drivers<V1Protocol> = NativeHandles::new(jni_str!("__mesos"));

exports! { "v1_scheduler_V1Mesos";
    "initialize" => |env, this| -> () { start(env, &this, None) }
    "finalize" => |env, this| -> () { DRIVERS.close(env, &this) }
    "send" => |env, this, call: JObject<'local>| -> () { send(env, &this, &call) }
    "reconnect" => |env, this| -> () {
        DRIVERS.get(env, &this)?.with_driver(MesosDriver::reconnect);
        Ok(())
    }
}

exports! { "v1_scheduler_V0Mesos";
    "initialize" => |env, this| -> () {
        let info = message_field(env, &this, "framework", PROTOS, "FrameworkInfo")?;
        let info = complete_framework_info(env, &info)?;
        start(env, &this, Some(info))
    }
    "finalize" => |env, this| -> () { DRIVERS.close(env, &this) }
    "send" => |env, this, call: JObject<'local>| -> () { send(env, &this, &call) }
}

fn start(env: &mut Env<'_>, this: &JObject<'_>, v0_info: Option<Vec<u8>>) -> Result<()> {
    let target = master_target(env, this, PROTOS, 0)?;
    let runtime = DriverRuntime::new(V1Protocol::new(v0_info), target);
    // The first callback may run before the constructor returns, and send a call.
    DRIVERS.add(env, this, Arc::clone(&runtime))?;
    let application = JavaApplication::new(env, this, DriverRole::V1Scheduler)?;
    runtime.start(|| {
        let mut invoker = CallbackInvoker::attach(application);
        move |callback: &Callback| {
            let event = V1Protocol::error_as_event(callback);
            // These classes cannot report an abort, so the scheduler would hang. Mesos ends the
            // process too.
            let has_returned = invoker.call(event.as_ref().unwrap_or(callback));
            if !has_returned {
                invoker.halt_jvm();
            }
            has_returned
        }
    });
    Ok(())
}

fn send(env: &mut Env<'_>, this: &JObject<'_>, call: &JObject<'_>) -> Result<()> {
    let call = java::serialize_message(env, call)?;
    let runtime = DRIVERS.get(env, this)?;
    let is_teardown = V1Protocol::is_teardown(&call);
    runtime.with_driver(|driver| driver.send(call));
    // The application may exit as soon as this returns.
    if is_teardown {
        runtime.drain();
    }
    Ok(())
}
