//! Lifecycle tests of the executor driver, without an agent or a JVM.

use super::*;
use crate::driver::CallOutcome;
use crate::fields::{self, ProtoBuilder};

const NOW: f64 = 1.5;
const UUID: &[u8] = b"0123456789abcdef";

const VARIABLES: &[(&str, &str)] = &[
    ("MESOS_FRAMEWORK_ID", "f-1"),
    ("MESOS_EXECUTOR_ID", "e"),
    ("MESOS_SLAVE_ID", "a-S0"),
    ("MESOS_AGENT_ENDPOINT", "127.0.0.1:5051"),
    ("MESOS_CHECKPOINT", "1"),
];

fn environment(more: &[(&str, &str)]) -> Result<ExecutorEnvironment, String> {
    let all = VARIABLES.iter().chain(more);
    ExecutorEnvironment::from_variables(|name| {
        let last = all.clone().rfind(|(other, _)| *other == name);
        last.map(|(_, value)| (*value).to_owned())
    })
}

fn id(value: &str) -> Vec<u8> {
    ProtoBuilder::new().bytes(1, value).build()
}

fn event(kind: u64, field: u32, body: ProtoBuilder) -> Vec<u8> {
    let event = ProtoBuilder::new().number(1, kind);
    event.bytes(field, body.build()).build()
}

fn subscribed() -> Vec<u8> {
    event(1, 2, ProtoBuilder::new().bytes(3, id("a-S0")))
}

fn task(name: &str) -> Vec<u8> {
    ProtoBuilder::new()
        .bytes(1, name)
        .bytes(2, id(name))
        .build()
}

fn status(state: u64) -> Vec<u8> {
    ProtoBuilder::new()
        .bytes(1, id("t"))
        .number(2, state)
        .bytes(5, id("wrong"))
        .build()
}

fn driver(more: &[(&str, &str)]) -> MesosDriver<ExecutorProtocol> {
    let mut driver = MesosDriver::new(ExecutorProtocol::new(environment(more).unwrap()));
    driver.start();
    driver.on_event(&subscribed());
    assert_eq!(take_callbacks(&mut driver), ["registered"]);
    driver
}

fn take_callbacks(driver: &mut MesosDriver<ExecutorProtocol>) -> Vec<&'static str> {
    std::iter::from_fn(|| driver.next_callback().map(|callback| callback.method)).collect()
}

#[test]
fn missing_or_invalid_variables_are_named_in_the_error() {
    let read = environment(&[]).unwrap();
    assert_eq!(
        (read.recovery_timeout_ms, read.grace_ms),
        (900_000, Some(5_000))
    );
    let read = environment(&[("MESOS_LOCAL", "1"), ("MESOS_CHECKPOINT", "0")]).unwrap();
    assert_eq!((read.recovery_timeout_ms, read.grace_ms), (0, None));
    for (name, value) in [
        ("MESOS_FRAMEWORK_ID", ""),
        ("MESOS_AGENT_ENDPOINT", ""),
        ("MESOS_RECOVERY_TIMEOUT", "5 minutes"),
        ("MESOS_EXECUTOR_SHUTDOWN_GRACE_PERIOD", "-1secs"),
    ] {
        assert!(environment(&[(name, value)]).unwrap_err().contains(name));
    }
}

#[test]
fn parses_mesos_durations() {
    for (text, ms) in [
        ("5secs", Some(5_000)),
        ("1.5hrs", Some(5_400_000)),
        ("15mins", Some(900_000)),
        ("250ms", Some(250)),
        ("2weeks", Some(1_209_600_000)),
        ("1000us", Some(1)),
        ("5", None),
        ("secs", None),
        ("5sec", None),
        ("nansecs", None),
        ("", None),
    ] {
        assert_eq!(parse_duration_ms(text), ms, "{text}");
    }
}

#[test]
fn every_event_has_its_callback() {
    let mut driver = driver(&[]);
    driver.on_event(&event(2, 4, ProtoBuilder::new().bytes(1, task("t"))));
    driver.on_event(&event(3, 5, ProtoBuilder::new().bytes(1, id("t"))));
    driver.on_event(&event(5, 6, ProtoBuilder::new().bytes(1, "hi")));
    driver.on_event(b"\x08\x09");
    let seen: Vec<_> = std::iter::from_fn(|| driver.next_callback())
        .map(|callback| (callback.method, callback.arguments))
        .collect();
    let expected = [
        (
            "launchTask",
            vec![CallbackArgument::Message("TaskInfo", task("t"))],
        ),
        (
            "killTask",
            vec![CallbackArgument::Message("TaskID", id("t"))],
        ),
        (
            "frameworkMessage",
            vec![CallbackArgument::Bytes(b"hi".to_vec())],
        ),
    ];
    assert_eq!(seen, expected);
}

#[test]
fn unacknowledged_tasks_and_updates_are_resent() {
    let mut driver = driver(&[]);
    driver.on_event(&event(2, 4, ProtoBuilder::new().bytes(1, task("t"))));
    driver.on_event(&event(2, 4, ProtoBuilder::new().bytes(1, task("u"))));
    driver.send_update(&status(1), UUID, NOW);
    driver.send_update(&status(2), b"another one here", NOW);
    let (call, bytes) = driver.next_call().unwrap();
    let update = fields::bytes(&bytes, 5).unwrap();
    let status = fields::bytes(update, 1).unwrap();
    assert_eq!(fields::bytes(status, 5), Some(&id("a-S0")[..]));
    assert_eq!(fields::bytes(status, 7), Some(&id("e")[..]));
    assert_eq!(fields::number(status, 9), Some(SOURCE_EXECUTOR));
    assert_eq!(fields::bytes(status, 11), Some(UUID));
    assert_eq!(fields::double(status, 6), Some(NOW));
    driver.complete_call(call, CallOutcome::Accepted, NOW);
    let pending = |driver: &MesosDriver<ExecutorProtocol>| {
        let call = driver.protocol.encode_subscribe();
        let body = fields::bytes(&call, 4).unwrap();
        (
            fields::repeated(body, 1).count(),
            fields::repeated(body, 2).count(),
        )
    };
    assert_eq!(pending(&driver), (2, 2));
    let acknowledged = ProtoBuilder::new().bytes(1, id("t")).bytes(2, UUID);
    driver.on_event(&event(4, 3, acknowledged));
    assert_eq!(pending(&driver), (1, 1));
}

#[test]
fn a_task_is_never_reported_as_staging() {
    let mut driver = driver(&[]);
    assert_eq!(
        driver.send_update(&status(TASK_STAGING), UUID, NOW),
        DriverStatus::Aborted
    );
    assert_eq!(take_callbacks(&mut driver), ["error"]);
}

#[test]
fn a_checkpointing_executor_waits_for_its_agent() {
    let mut patient = driver(&[]);
    patient.on_disconnect();
    assert_eq!(take_callbacks(&mut patient), ["disconnected"]);
    assert_eq!(patient.protocol.reconnect_timeout_ms(), Some(900_000));
    assert_eq!(patient.protocol.take_shutdown_grace_ms(), None);
    patient.on_event(&subscribed());
    assert_eq!(take_callbacks(&mut patient), ["reregistered"]);

    let mut hasty = driver(&[("MESOS_CHECKPOINT", "0")]);
    hasty.on_disconnect();
    assert_eq!(hasty.protocol.reconnect_timeout_ms(), Some(0));
    hasty.give_up();
    assert_eq!(take_callbacks(&mut hasty), ["shutdown"]);
    assert_eq!(hasty.protocol.take_shutdown_grace_ms(), Some(5_000));
}

#[test]
fn an_executor_that_is_shutting_down_can_still_report() {
    let mut driver = driver(&[]);
    driver.on_event(b"\x08\x07");
    driver.on_event(b"\x08\x07");
    driver.on_event(&event(2, 4, ProtoBuilder::new().bytes(1, task("late"))));
    assert_eq!(take_callbacks(&mut driver), ["shutdown"]);
    assert_eq!(
        (
            driver.protocol.take_shutdown_grace_ms(),
            driver.protocol.take_shutdown_grace_ms()
        ),
        (Some(5_000), None)
    );
    assert_eq!(
        driver.send_update(&status(4), UUID, NOW),
        DriverStatus::Running
    );
    assert!(driver.next_call().is_some());
}
