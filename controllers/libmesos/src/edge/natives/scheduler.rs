//! The native methods of `MesosSchedulerDriver`.

use jni::objects::JObject;
use jni::strings::JNIStr;
use jni::{Env, EnvUnowned, JValue, jni_sig, jni_str, sys};

use super::{Drivers, native_method, natives};
use crate::driver::scheduler::{SchedulerProtocol, SchedulerRequest};
use crate::driver::{DriverStatus, MesosDriver};
use crate::edge::connection::{self, MasterConnection};
use crate::edge::java::{self, DriverRole, Result};
use crate::edge::runtime::{DriverRuntime, DriverTarget};
use crate::edge::{system, tls};
use crate::masters::MasterLocation;
use crate::proto::{self, Credential, FrameworkInfo};

const PROTOS: &str = "org/apache/mesos/Protos";

static DRIVERS: Drivers<SchedulerProtocol> = Drivers::new(jni_str!("__driver"));

#[unsafe(export_name = "Java_org_apache_mesos_MesosSchedulerDriver_initialize")]
extern "system" fn initialize<'local>(mut env: EnvUnowned<'local>, this: JObject<'local>) {
    native_method(&mut env, |env| {
        let info = message_field(env, &this, "framework", PROTOS, "FrameworkInfo")?;
        let suppressed = java::read_field(env, &this, "suppressedRoles", "java/util/Collection")?;
        let suppressed = java::read_strings(env, &suppressed)?;
        let acknowledges = boolean_field(env, &this, jni_str!("implicitAcknowledgements"), true);
        let scheduler = SchedulerProtocol::new(
            complete_framework_info(env, &info)?,
            suppressed,
            acknowledges,
        );
        let target = master_target(env, &this, PROTOS, scheduler.failover_ms())?;
        DRIVERS.add(env, &this, DriverRuntime::new(scheduler, target))
    });
}

#[unsafe(export_name = "Java_org_apache_mesos_MesosSchedulerDriver_finalize")]
extern "system" fn finalize<'local>(mut env: EnvUnowned<'local>, this: JObject<'local>) {
    native_method(&mut env, |env| DRIVERS.close(env, &this));
}

natives! {
    "Java_org_apache_mesos_MesosSchedulerDriver_start" => start(env, this) {
        DRIVERS.start(env, &this, DriverRole::Scheduler)
    }

    "Java_org_apache_mesos_MesosSchedulerDriver_stop" => stop(env, this, failover: sys::jboolean) {
        let teardown = |scheduler: &SchedulerProtocol| {
            if failover { None } else { scheduler.teardown() }
        };
        Ok(DRIVERS.get(env, &this)?.stop(teardown))
    }

    "Java_org_apache_mesos_MesosSchedulerDriver_abort" => abort(env, this) {
        Ok(DRIVERS.get(env, &this)?.with_driver(MesosDriver::abort))
    }

    "Java_org_apache_mesos_MesosSchedulerDriver_join" => join(env, this) {
        Ok(DRIVERS.get(env, &this)?.join())
    }

    "Java_org_apache_mesos_MesosSchedulerDriver_launchTasks__Ljava_util_Collection_2Ljava_util_Collection_2Lorg_apache_mesos_Protos_00024Filters_2"
    => launch_tasks(env, this, offers: JObject<'local>, tasks: JObject<'local>, filters: JObject<'local>) {
        let offers = java::serialize_messages(env, &offers)?;
        let tasks = java::serialize_messages(env, &tasks)?;
        let filters = java::serialize_message(env, &filters)?;
        submit(env, &this, SchedulerRequest::launch(offers, tasks, filters))
    }

    "Java_org_apache_mesos_MesosSchedulerDriver_launchTasks__Lorg_apache_mesos_Protos_00024OfferID_2Ljava_util_Collection_2Lorg_apache_mesos_Protos_00024Filters_2"
    => launch_tasks_on_one(env, this, offer: JObject<'local>, tasks: JObject<'local>, filters: JObject<'local>) {
        let offers = vec![java::serialize_message(env, &offer)?];
        let tasks = java::serialize_messages(env, &tasks)?;
        let filters = java::serialize_message(env, &filters)?;
        submit(env, &this, SchedulerRequest::launch(offers, tasks, filters))
    }

    "Java_org_apache_mesos_MesosSchedulerDriver_acceptOffers__Ljava_util_Collection_2Ljava_util_Collection_2Lorg_apache_mesos_Protos_00024Filters_2"
    => accept_offers(env, this, offers: JObject<'local>, operations: JObject<'local>, filters: JObject<'local>) {
        let offers = java::serialize_messages(env, &offers)?;
        let operations = java::serialize_messages(env, &operations)?;
        let filters = java::serialize_message(env, &filters)?;
        submit(env, &this, SchedulerRequest::Accept { offers, operations, filters })
    }

    "Java_org_apache_mesos_MesosSchedulerDriver_declineOffer"
    => decline_offer(env, this, offer: JObject<'local>, filters: JObject<'local>) {
        let offers = vec![java::serialize_message(env, &offer)?];
        let filters = java::serialize_message(env, &filters)?;
        submit(env, &this, SchedulerRequest::Decline { offers, filters })
    }

    "Java_org_apache_mesos_MesosSchedulerDriver_reviveOffers__" => revive_offers(env, this) {
        submit(env, &this, SchedulerRequest::Revive(Vec::new()))
    }

    "Java_org_apache_mesos_MesosSchedulerDriver_reviveOffers__Ljava_util_Collection_2"
    => revive_offers_of(env, this, roles: JObject<'local>) {
        let roles = java::read_strings(env, &roles)?;
        submit(env, &this, SchedulerRequest::Revive(roles))
    }

    "Java_org_apache_mesos_MesosSchedulerDriver_suppressOffers__" => suppress_offers(env, this) {
        submit(env, &this, SchedulerRequest::Suppress(Vec::new()))
    }

    "Java_org_apache_mesos_MesosSchedulerDriver_suppressOffers__Ljava_util_Collection_2"
    => suppress_offers_of(env, this, roles: JObject<'local>) {
        let roles = java::read_strings(env, &roles)?;
        submit(env, &this, SchedulerRequest::Suppress(roles))
    }

    "Java_org_apache_mesos_MesosSchedulerDriver_killTask" => kill_task(env, this, task: JObject<'local>) {
        let task = java::serialize_message(env, &task)?;
        submit(env, &this, SchedulerRequest::Kill(task))
    }

    "Java_org_apache_mesos_MesosSchedulerDriver_acknowledgeStatusUpdate"
    => acknowledge_status_update(env, this, update: JObject<'local>) {
        let update = java::serialize_message(env, &update)?;
        submit(env, &this, SchedulerRequest::Acknowledge(update))
    }

    "Java_org_apache_mesos_MesosSchedulerDriver_reconcileTasks"
    => reconcile_tasks(env, this, statuses: JObject<'local>) {
        let statuses = java::serialize_messages(env, &statuses)?;
        submit(env, &this, SchedulerRequest::Reconcile(statuses))
    }

    "Java_org_apache_mesos_MesosSchedulerDriver_sendFrameworkMessage"
    => send_framework_message(env, this, executor: JObject<'local>, agent: JObject<'local>, data: JObject<'local>) {
        let executor = java::serialize_message(env, &executor)?;
        let agent = java::serialize_message(env, &agent)?;
        let data = java::read_byte_array(env, data)?;
        submit(env, &this, SchedulerRequest::Message { executor, agent, data })
    }

    "Java_org_apache_mesos_MesosSchedulerDriver_requestResources"
    => request_resources(env, this, requests: JObject<'local>) {
        let requests = java::serialize_messages(env, &requests)?;
        submit(env, &this, SchedulerRequest::Resources(requests))
    }

    "Java_org_apache_mesos_MesosSchedulerDriver_updateFramework"
    => update_framework(env, this, info: JObject<'local>, roles: JObject<'local>) {
        let info = java::serialize_message(env, &info)?;
        let info = complete_framework_info(env, &info)?;
        let suppressed = java::read_strings(env, &roles)?;
        submit(env, &this, SchedulerRequest::Update { info, suppressed, constraints: None })
    }

    "Java_org_apache_mesos_MesosSchedulerDriver_updateFrameworkWithConstraints"
    => update_constraints(env, this, info: JObject<'local>, roles: JObject<'local>, constraints: JObject<'local>) {
        let info = java::serialize_message(env, &info)?;
        let info = complete_framework_info(env, &info)?;
        let suppressed = java::read_strings(env, &roles)?;
        let constraints = Some(java::serialize_message(env, &constraints)?);
        submit(env, &this, SchedulerRequest::Update { info, suppressed, constraints })
    }
}

/// Passes a request from the application to its driver.
fn submit(
    env: &mut Env<'_>,
    this: &JObject<'_>,
    request: SchedulerRequest,
) -> Result<DriverStatus> {
    let runtime = DRIVERS.get(env, this)?;
    Ok(runtime.with_driver(|driver| driver.request(request, system::now())))
}

/// Reads the fields `master` and `credential`. `protos` is the outer class of the messages.
pub(super) fn master_target(
    env: &mut Env<'_>,
    this: &JObject<'_>,
    protos: &str,
    failover_ms: u64,
) -> Result<DriverTarget> {
    let credential = message_field(env, this, "credential", protos, "Credential")?;
    let master = java::read_field(env, this, "master", "java/lang/String")?;
    let location = MasterLocation::parse(&java::read_string(env, master)?);
    let check_tls =
        |location: MasterLocation| tls::client_config(location.is_https()).map(|_| location);
    Ok(DriverTarget {
        location: location.and_then(check_tls),
        authorization: basic_authorization(&credential),
        failover_ms,
        connect: MasterConnection::open_master,
    })
}

/// Serialises the protobuf message that is stored in the Java driver's field `name`.
pub(super) fn message_field(
    env: &mut Env<'_>,
    this: &JObject<'_>,
    name: &str,
    protos: &str,
    class: &str,
) -> Result<Vec<u8>> {
    let class = format!("{protos}${class}");
    let message = java::read_field(env, this, name, &class)?;
    java::serialize_message(env, &message)
}

/// Reads a boolean field. Returns `default` if this version of the Mesos classes lacks it.
fn boolean_field(env: &mut Env<'_>, this: &JObject<'_>, name: &JNIStr, default: bool) -> bool {
    let value = env.get_field(this, name, jni_sig!("Z"));
    let value = value.and_then(|value| value.z());
    env.exception_clear();
    value.unwrap_or(default)
}

/// Fills in the user and hostname of a `FrameworkInfo` where they are empty, using the values of
/// this process.
pub(super) fn complete_framework_info(env: &mut Env<'_>, info: &[u8]) -> Result<Vec<u8>> {
    let given: FrameworkInfo = proto::decode(info);
    let mut missing = FrameworkInfo::default();
    if given.user().is_empty() {
        let name = env.new_string("user.name")?;
        let user = env.call_static_method(
            jni_str!("java/lang/System"),
            jni_str!("getProperty"),
            jni_sig!("(Ljava/lang/String;)Ljava/lang/String;"),
            &[JValue::Object(&name)],
        )?;
        missing.user = Some(java::read_string(env, user.l()?)?);
    }
    if given.hostname().is_empty() {
        missing.hostname = system::hostname();
    }
    Ok(proto::merged(info, &missing))
}

/// Builds the HTTP Basic `Authorization` value for a `Credential`.
fn basic_authorization(credential: &[u8]) -> Option<String> {
    let Credential { principal, secret } = proto::decode(credential);
    Some(connection::basic([principal?, secret].join(&b':')))
}
