//! Lifecycle tests of the scheduler driver, without a master or a JVM.

use super::*;
use crate::driver::CallOutcome;
use crate::fields::{self, ProtoBuilder};

const NOW: f64 = 1.5;

fn id(value: &str) -> Vec<u8> {
    ProtoBuilder::new().bytes(1, value).build()
}

fn info() -> ProtoBuilder {
    ProtoBuilder::new().bytes(1, "root").bytes(2, "test")
}

fn partition_aware() -> Vec<u8> {
    let capability = ProtoBuilder::new().number(1, PARTITION_AWARE).build();
    info().bytes(10, capability).build()
}

fn driver(info: Vec<u8>) -> MesosDriver<SchedulerProtocol> {
    let mut driver = MesosDriver::new(SchedulerProtocol::new(info, Vec::new(), true));
    assert_eq!(driver.start(), DriverStatus::Running);
    driver
}

fn event(kind: u64, field: u32, body: ProtoBuilder) -> Vec<u8> {
    ProtoBuilder::new()
        .number(1, kind)
        .bytes(field, body.build())
        .build()
}

fn subscribed() -> Vec<u8> {
    event(
        1,
        2,
        ProtoBuilder::new().bytes(1, id("f-1")).double(2, 15.0),
    )
}

fn update(uuid: &str) -> Vec<u8> {
    let status = ProtoBuilder::new().bytes(1, id("t")).number(2, 1);
    let status = status.bytes(5, id("a-S0")).bytes(11, uuid);
    event(4, 5, ProtoBuilder::new().bytes(1, status.build()))
}

fn connected(info: Vec<u8>) -> MesosDriver<SchedulerProtocol> {
    let mut driver = driver(info);
    driver.on_event(&subscribed());
    assert_eq!(take_callbacks(&mut driver), ["registered"]);
    driver
}

/// Delivers the queued callbacks and returns their names.
fn take_callbacks(driver: &mut MesosDriver<SchedulerProtocol>) -> Vec<&'static str> {
    let mut names = Vec::new();
    while let Some(callback) = driver.next_callback() {
        names.push(callback.method);
        driver.complete_callback(callback, false);
    }
    names
}

/// Sends the queued calls and returns their names.
fn take_calls(driver: &mut MesosDriver<SchedulerProtocol>) -> Vec<&'static str> {
    let mut names = Vec::new();
    while let Some((call, _)) = driver.next_call() {
        names.push(call.kind.name);
        driver.complete_call(call, CallOutcome::Accepted, NOW);
    }
    names
}

fn launch(task: &str) -> SchedulerRequest {
    let task = ProtoBuilder::new().bytes(1, "name").bytes(2, id(task));
    let task = task.bytes(3, id("a-S0")).build();
    SchedulerRequest::launch(vec![id("o")], vec![task], Vec::new())
}

/// Returns the task, state and reason of each queued status update.
fn updates(driver: &mut MesosDriver<SchedulerProtocol>) -> Vec<(String, u64, u64)> {
    let mut found = Vec::new();
    while let Some(callback) = driver.next_callback() {
        let [CallbackArgument::Message("TaskStatus", status)] = &callback.arguments[..] else {
            panic!("{callback:?} is no status update");
        };
        let task = fields::bytes(status, 1).and_then(|id| fields::text(id, 1));
        let number = |field| fields::number(status, field).unwrap();
        assert_eq!(
            fields::bytes(status, 11),
            None,
            "no acknowledgement is expected"
        );
        found.push((task.unwrap(), number(2), number(10)));
    }
    found
}

#[test]
fn driver_status_transitions_match_mesos() {
    use DriverStatus::{Aborted, NotStarted, Running, Stopped};
    type DriverTestStep = fn(&mut MesosDriver<SchedulerProtocol>) -> DriverStatus;
    let start: DriverTestStep = MesosDriver::start;
    let abort: DriverTestStep = MesosDriver::abort;
    let stop: DriverTestStep = |driver| driver.stop(None);
    let kill: DriverTestStep = |driver| driver.request(SchedulerRequest::Kill(id("t")), NOW);
    for (steps, statuses) in [
        (
            &[start, start, stop, start][..],
            &[Running, Running, Stopped, Stopped][..],
        ),
        (
            &[stop, abort, kill, start],
            &[NotStarted, NotStarted, NotStarted, Running],
        ),
        (
            &[start, abort, start, kill],
            &[Running, Aborted, Aborted, Aborted],
        ),
        // The first `stop` of an aborted driver returns `Aborted`.
        (
            &[start, abort, stop, stop],
            &[Running, Aborted, Aborted, Stopped],
        ),
        (
            &[start, stop, abort, kill],
            &[Running, Stopped, Stopped, Stopped],
        ),
    ] {
        let mut driver = MesosDriver::new(SchedulerProtocol::new(info().build(), Vec::new(), true));
        let seen: Vec<_> = steps.iter().map(|step| step(&mut driver)).collect();
        assert_eq!(seen, statuses);
    }
}

#[test]
fn every_event_has_its_callback() {
    let lost = |status: Option<u64>| {
        let body = ProtoBuilder::new().bytes(1, id("a-S0"));
        match status {
            Some(status) => body.bytes(2, id("e")).number(3, status),
            None => body,
        }
    };
    let message = |class, value| CallbackArgument::Message(class, id(value));
    let offer = ProtoBuilder::new().bytes(1, id("o")).build();
    let data = ProtoBuilder::new().bytes(1, id("a-S0")).bytes(2, id("e"));
    for (event, method, arguments) in [
        (
            event(2, 3, ProtoBuilder::new().bytes(1, &offer).bytes(1, &offer)),
            "resourceOffers",
            vec![CallbackArgument::Messages(
                "Offer",
                vec![offer.clone(), offer],
            )],
        ),
        (
            event(3, 4, ProtoBuilder::new().bytes(1, id("o"))),
            "offerRescinded",
            vec![message("OfferID", "o")],
        ),
        (
            event(5, 6, data.bytes(3, "hi")),
            "frameworkMessage",
            vec![
                message("ExecutorID", "e"),
                message("SlaveID", "a-S0"),
                CallbackArgument::Bytes(b"hi".to_vec()),
            ],
        ),
        (
            event(6, 7, lost(Some(u64::MAX))),
            "executorLost",
            vec![
                message("ExecutorID", "e"),
                message("SlaveID", "a-S0"),
                CallbackArgument::Number(-1),
            ],
        ),
        (
            event(6, 7, lost(None)),
            "slaveLost",
            vec![message("SlaveID", "a-S0")],
        ),
        (
            event(7, 8, ProtoBuilder::new().bytes(1, "Framework failed over")),
            "error",
            vec![CallbackArgument::Text("Framework failed over".to_owned())],
        ),
    ] {
        let mut driver = connected(info().build());
        driver.on_event(&event);
        let callback = driver.next_callback().unwrap();
        assert_eq!((callback.method, callback.arguments), (method, arguments));
        assert_eq!(driver.next_callback(), None);
    }
    let mut driver = connected(info().build());
    for silent in [&b"\x08\x08"[..], b"\x08\x09", b"\x08\x63", b"", b"\xff"] {
        driver.on_event(silent);
    }
    assert_eq!(take_callbacks(&mut driver), [""; 0]);
}

#[test]
fn updates_are_acknowledged_after_the_callback_returns() {
    let mut driver = connected(info().build());
    driver.on_event(&update("0123456789abcdef"));
    driver.on_event(&update(""));
    assert_eq!(take_calls(&mut driver), [""; 0], "not before");
    assert_eq!(take_callbacks(&mut driver), ["statusUpdate"; 2]);
    let (call, bytes) = driver.next_call().unwrap();
    assert_eq!(fields::bytes(&bytes, 1), Some(&id("f-1")[..]));
    assert_eq!(fields::number(&bytes, 2), Some(8));
    let body = ProtoBuilder::new().bytes(1, id("a-S0")).bytes(2, id("t"));
    let body = body.bytes(3, "0123456789abcdef").build();
    assert_eq!(fields::bytes(&bytes, 8), Some(&body[..]));
    driver.complete_call(call, CallOutcome::Accepted, NOW);
    assert_eq!(
        take_calls(&mut driver),
        [""; 0],
        "one without a uuid wants none"
    );
}

#[test]
fn an_application_may_acknowledge_explicitly() {
    for (driver_does_it, calls) in [(true, &[][..]), (false, &["ACKNOWLEDGE"])] {
        let scheduler = SchedulerProtocol::new(info().build(), Vec::new(), driver_does_it);
        let mut driver = MesosDriver::new(scheduler);
        driver.start();
        driver.on_event(&subscribed());
        let update = update("0123456789abcdef");
        let update = fields::bytes(&update, 5).and_then(|body| fields::bytes(body, 1));
        driver.request(SchedulerRequest::Acknowledge(update.unwrap().to_vec()), NOW);
        assert_eq!(take_calls(&mut driver), calls);
    }
}

#[test]
fn subscribe_carries_the_framework_id_and_suppressed_roles() {
    let roles = info().bytes(12, "a").bytes(12, "b").bytes(12, "c").build();
    let mut driver = driver(roles);
    let first = driver.protocol.encode_subscribe();
    assert_eq!(fields::bytes(&first, 1), None);
    driver.on_event(&subscribed());
    for (request, suppressed) in [
        (SchedulerRequest::Suppress(vec!["a".to_owned()]), &["a"][..]),
        (SchedulerRequest::Suppress(Vec::new()), &["a", "b", "c"]),
        (SchedulerRequest::Revive(vec!["b".to_owned()]), &["a", "c"]),
        (SchedulerRequest::Revive(Vec::new()), &[]),
    ] {
        driver.request(request, NOW);
        let call = driver.protocol.encode_subscribe();
        let body = fields::bytes(&call, 3).unwrap();
        let found: Vec<_> = fields::repeated(body, 2).collect();
        assert_eq!(
            found,
            suppressed.iter().map(|r| r.as_bytes()).collect::<Vec<_>>()
        );
        let info = fields::bytes(body, 1).unwrap();
        assert_eq!(fields::bytes(&call, 1), Some(&id("f-1")[..]));
        assert_eq!(fields::bytes(info, 3), Some(&id("f-1")[..]));
    }
    assert_eq!(
        take_calls(&mut driver),
        ["SUPPRESS", "SUPPRESS", "REVIVE", "REVIVE"]
    );
}

#[test]
fn the_driver_reregisters_after_a_broken_stream() {
    let mut driver = connected(info().build());
    driver.on_disconnect();
    driver.on_disconnect();
    assert_eq!(take_callbacks(&mut driver), ["disconnected"]);
    driver.request(SchedulerRequest::Kill(id("t")), NOW);
    assert_eq!(take_calls(&mut driver), [""; 0], "nobody is there");
    driver.on_event(&subscribed());
    assert_eq!(take_callbacks(&mut driver), ["reregistered"]);
    assert_eq!(take_calls(&mut driver), ["KILL"], "nothing is forgotten");
}

#[test]
fn unlaunched_tasks_are_reported_lost() {
    let lost = ("t".to_owned(), 5, MASTER_DISCONNECTED);
    let dropped = ("t".to_owned(), 9, MASTER_DISCONNECTED);
    let wrong = ("t".to_owned(), TASK_ERROR, TASK_INVALID);
    for (info, update) in [(info().build(), lost), (partition_aware(), dropped)] {
        let mut driver = connected(info);
        driver.on_disconnect();
        take_callbacks(&mut driver);
        driver.request(launch("t"), NOW);
        assert_eq!(updates(&mut driver), [update]);
        assert!(driver.is_drained());
    }
    let mut driver = connected(info().build());
    driver.request(launch("t"), NOW);
    let (call, _) = driver.next_call().unwrap();
    driver.complete_call(call, CallOutcome::Refused("no".to_owned()), NOW);
    assert_eq!(updates(&mut driver), [wrong]);
}

#[test]
fn tasks_that_may_have_been_launched_are_reconciled() {
    let mut driver = connected(info().build());
    driver.request(launch("t"), NOW);
    let (call, _) = driver.next_call().unwrap();
    driver.complete_call(call, CallOutcome::Unknown, NOW);
    let (call, bytes) = driver.next_call().unwrap();
    assert_eq!(call.kind, RECONCILE);
    let task = ProtoBuilder::new()
        .bytes(1, id("t"))
        .bytes(2, id("a-S0"))
        .build();
    let body = ProtoBuilder::new().bytes(1, task).build();
    assert_eq!(fields::bytes(&bytes, 9), Some(&body[..]));
}

#[test]
fn idempotent_calls_are_retried() {
    let message = || SchedulerRequest::Message {
        executor: id("e"),
        agent: id("a-S0"),
        data: Vec::new(),
    };
    let stale = || CallOutcome::Stale("not subscribed".to_owned());
    let failed = || CallOutcome::Failed("504".to_owned());
    for (request, outcome, again) in [
        (
            SchedulerRequest::Kill(id("t")),
            CallOutcome::Unknown,
            &["KILL"][..],
        ),
        (
            SchedulerRequest::Kill(id("t")),
            CallOutcome::Busy,
            &["KILL"],
        ),
        (
            SchedulerRequest::Kill(id("t")),
            CallOutcome::Unreachable,
            &["KILL"],
        ),
        (SchedulerRequest::Kill(id("t")), stale(), &["KILL"]),
        (
            SchedulerRequest::Kill(id("t")),
            CallOutcome::Refused(String::new()),
            &[],
        ),
        (message(), CallOutcome::Unknown, &[]),
        (message(), CallOutcome::Busy, &["MESSAGE"]),
        (launch("t"), CallOutcome::Unreachable, &["ACCEPT"]),
        (SchedulerRequest::Kill(id("t")), failed(), &["KILL"]),
        (message(), failed(), &[]),
        (launch("t"), failed(), &["RECONCILE"]),
    ] {
        let mut driver = connected(info().build());
        driver.request(request, NOW);
        let (call, _) = driver.next_call().unwrap();
        assert_eq!(driver.next_call(), None, "one at a time");
        driver.complete_call(call, outcome.clone(), NOW);
        driver.on_event(&subscribed());
        assert_eq!(take_calls(&mut driver), again, "{outcome:?}");
    }
    // Retries are bounded if the master never accepts the call.
    for (outcome, max) in [(stale(), 4), (failed(), 11)] {
        let mut driver = connected(info().build());
        driver.request(SchedulerRequest::Kill(id("t")), NOW);
        let mut tries = 0;
        while let Some((call, _)) = driver.next_call() {
            driver.complete_call(call, outcome.clone(), NOW);
            driver.on_event(&subscribed());
            tries += 1;
        }
        assert_eq!(tries, max, "{outcome:?}");
    }
}

#[test]
fn stop_sends_teardown_last() {
    let mut driver = connected(info().build());
    driver.on_event(&update("0123456789abcdef"));
    driver.request(SchedulerRequest::Kill(id("t")), NOW);
    let teardown = driver.protocol.teardown();
    assert_eq!(driver.stop(teardown), DriverStatus::Stopped);
    assert_eq!(
        take_callbacks(&mut driver),
        [""; 0],
        "callbacks end at once"
    );
    assert!(driver.should_keep_stream() && !driver.is_finished());
    assert_eq!(take_calls(&mut driver), ["KILL", "TEARDOWN"]);
    assert!(!driver.should_keep_stream() && driver.is_finished());
}

#[test]
fn an_in_flight_call_is_not_retried_after_close() {
    for request in [SchedulerRequest::Kill(id("t")), launch("t")] {
        for outcome in [
            CallOutcome::Busy,
            CallOutcome::Unreachable,
            CallOutcome::Unknown,
        ] {
            let mut driver = connected(info().build());
            driver.request(request.clone(), NOW);
            let (call, _) = driver.next_call().unwrap();
            driver.close();
            assert!(!driver.is_finished());
            driver.complete_call(call, outcome, NOW);
            assert!(driver.is_finished() && !driver.should_subscribe());
        }
    }
}

#[test]
fn an_aborted_driver_does_not_tear_down_its_framework() {
    type End = fn(&mut MesosDriver<SchedulerProtocol>);
    let ends: [End; 3] = [
        |driver| {
            driver.on_event(&event(
                7,
                8,
                ProtoBuilder::new().bytes(1, "Framework failed over"),
            ))
        },
        |driver| _ = driver.abort(),
        |driver| {
            driver.on_event(&update(""));
            let callback = driver.next_callback().unwrap();
            driver.complete_callback(callback, true);
        },
    ];
    for end in ends {
        let mut driver = connected(info().build());
        end(&mut driver);
        assert_eq!(driver.status(), DriverStatus::Aborted);
        driver.on_disconnect();
        let teardown = driver.protocol.teardown();
        driver.stop(teardown);
        assert!(!driver.should_subscribe() && driver.is_drained());
    }
}

#[test]
fn error_is_the_last_callback_after_an_abort() {
    let mut driver = connected(info().build());
    driver.on_event(&update(""));
    driver.fail("no such host".to_owned());
    assert!(driver.has_pending_error());
    assert_eq!(take_callbacks(&mut driver), ["error"]);
    assert!(!driver.has_pending_error());
}

#[test]
fn the_call_queue_is_bounded() {
    let mut driver = connected(info().build());
    driver.on_disconnect();
    take_callbacks(&mut driver);
    let data = vec![0; 40 << 20];
    for _ in 0..3 {
        driver.request(SchedulerRequest::Kill(data.clone()), NOW);
    }
    driver.on_event(&subscribed());
    assert_eq!(take_calls(&mut driver), ["KILL"]);
    driver.on_event(&event(5, 6, ProtoBuilder::new().bytes(3, &data)));
    assert!(!driver.is_full());
    driver.on_event(&event(5, 6, ProtoBuilder::new().bytes(3, &data)));
    assert!(driver.is_full());
    take_callbacks(&mut driver);
    assert!(!driver.is_full());
}

#[test]
fn the_idle_timeout_allows_for_late_heartbeats() {
    let mut driver = driver(info().double(4, 2.5).build());
    assert_eq!(driver.protocol.idle_timeout_ms(), None);
    assert_eq!(driver.protocol.failover_ms(), 2_500);
    driver.on_event(&subscribed());
    assert_eq!(driver.protocol.idle_timeout_ms(), Some(45_000));
    for odd in [0.0, -1.0, f64::NAN, f64::INFINITY] {
        driver.on_event(&event(1, 2, ProtoBuilder::new().double(2, odd)));
        assert_eq!(driver.protocol.idle_timeout_ms(), None, "{odd}");
    }
}
