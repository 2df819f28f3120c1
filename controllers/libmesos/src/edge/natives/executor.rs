//! The native methods of `MesosExecutorDriver`.

use jni::objects::JObject;
use jni::{EnvUnowned, jni_str};

use super::{Drivers, native_method, natives};
use crate::driver::MesosDriver;
use crate::driver::executor::{ExecutorEnvironment, ExecutorProtocol};
use crate::edge::connection::MasterConnection;
use crate::edge::java::{self, DriverRole};
use crate::edge::runtime::{DriverRuntime, DriverTarget};
use crate::edge::system;
use crate::masters::MasterLocation;

static DRIVERS: Drivers<ExecutorProtocol> = Drivers::new(jni_str!("__driver"));

#[unsafe(export_name = "Java_org_apache_mesos_MesosExecutorDriver_initialize")]
extern "system" fn initialize<'local>(mut env: EnvUnowned<'local>, this: JObject<'local>) {
    native_method(&mut env, |env| {
        // If the environment variables are invalid, `start` reports the error to the application
        // later.
        let environment = ExecutorEnvironment::from_variables(|name| std::env::var(name).ok());
        let location = environment.as_ref().map_err(Clone::clone);
        let location = location.and_then(|environment| MasterLocation::parse(&environment.agent));
        let environment = environment.unwrap_or_default();
        let token = environment.token.as_ref();
        let target = DriverTarget {
            location,
            authorization: token.map(|token| format!("Bearer {token}")),
            failover_ms: 0,
            connect: MasterConnection::open,
        };
        DRIVERS.add(
            env,
            &this,
            DriverRuntime::new(ExecutorProtocol::new(environment), target),
        )
    });
}

#[unsafe(export_name = "Java_org_apache_mesos_MesosExecutorDriver_finalize")]
extern "system" fn finalize<'local>(mut env: EnvUnowned<'local>, this: JObject<'local>) {
    native_method(&mut env, |env| DRIVERS.close(env, &this));
}

natives! {
    "Java_org_apache_mesos_MesosExecutorDriver_start" => start(env, this) {
        DRIVERS.start(env, &this, DriverRole::Executor)
    }

    "Java_org_apache_mesos_MesosExecutorDriver_stop" => stop(env, this) {
        Ok(DRIVERS.get(env, &this)?.stop(|_| None))
    }

    "Java_org_apache_mesos_MesosExecutorDriver_abort" => abort(env, this) {
        Ok(DRIVERS.get(env, &this)?.with_driver(MesosDriver::abort))
    }

    "Java_org_apache_mesos_MesosExecutorDriver_join" => join(env, this) {
        Ok(DRIVERS.get(env, &this)?.join())
    }

    "Java_org_apache_mesos_MesosExecutorDriver_sendStatusUpdate"
    => send_status_update(env, this, update: JObject<'local>) {
        let update = java::serialize_message(env, &update)?;
        let runtime = DRIVERS.get(env, &this)?;
        Ok(runtime.with_driver(|driver| driver.send_update(&update, &system::uuid(), system::now())))
    }

    "Java_org_apache_mesos_MesosExecutorDriver_sendFrameworkMessage"
    => send_framework_message(env, this, data: JObject<'local>) {
        let data = java::read_byte_array(env, data)?;
        Ok(DRIVERS.get(env, &this)?.with_driver(|driver| driver.send_message(&data)))
    }
}
