//! Tests of complete drivers against local mock masters, without a JVM.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::sync::mpsc::{self, Receiver};

use super::*;
use crate::driver::executor::{ExecutorEnvironment, ExecutorProtocol};
use crate::driver::scheduler::{SchedulerProtocol, SchedulerRequest};
use crate::fields::{self, ProtoBuilder};

use master::{Master, MockReply, TIMEOUT, id, offers, subscribed};

mod master;

fn scheduler(master: &str) -> Arc<DriverRuntime<SchedulerProtocol>> {
    let info = ProtoBuilder::new()
        .bytes(1, "root")
        .bytes(2, "test")
        .build();
    let target = DriverTarget {
        location: MasterLocation::parse(master),
        authorization: None,
        failover_ms: 0,
        connect: MasterConnection::open,
    };
    DriverRuntime::new(SchedulerProtocol::new(info, Vec::new(), true), target)
}

/// Starts a driver whose application only forwards its callbacks to a channel.
fn start<P: DriverProtocol + Send + 'static>(
    runtime: &Arc<DriverRuntime<P>>,
) -> Receiver<Callback> {
    let (sender, received) = mpsc::channel();
    runtime.start(|| move |callback: &Callback| sender.send(callback.clone()).is_ok());
    received
}

fn next(received: &Receiver<Callback>) -> &'static str {
    received.recv_timeout(TIMEOUT).expect("a callback").method
}

#[test]
fn a_framework_subscribes_and_tears_down() {
    let master = Master::accepting_all(vec![offers()]);
    let runtime = scheduler(&master.address);
    let received = start(&runtime);
    assert_eq!(
        (next(&received), next(&received)),
        ("registered", "resourceOffers")
    );
    assert_eq!(master.next_call().0, 1);
    for task in ["a", "b"] {
        runtime.with_driver(|driver| driver.request(SchedulerRequest::Kill(id(task)), 0.0));
        assert_eq!(master.next_call().0, 6);
    }
    assert_eq!(master.connections(), 2, "calls share a connection");
    let waiting = thread::spawn({
        let runtime = Arc::clone(&runtime);
        move || runtime.join()
    });
    assert_eq!(
        runtime.stop(SchedulerProtocol::teardown),
        DriverStatus::Stopped
    );
    assert_eq!(master.next_call().0, 2);
    assert_eq!(waiting.join().unwrap(), DriverStatus::Stopped);
}

#[test]
fn when_the_master_dies_the_next_one_takes_over() {
    let (first, second) = (
        Master::accepting_all(Vec::new()),
        Master::accepting_all(Vec::new()),
    );
    let runtime = scheduler(&format!("{},{}", first.address, second.address));
    let received = start(&runtime);
    assert_eq!(next(&received), "registered");
    first.kill();
    runtime.with_driver(|driver| driver.request(SchedulerRequest::Kill(id("t")), 0.0));
    assert_eq!(
        (next(&received), next(&received)),
        ("disconnected", "reregistered")
    );
    let (kind, call) = second.next_call();
    assert_eq!((kind, fields::bytes(&call, 1)), (1, Some(&id("f-1")[..])));
    assert_eq!(second.next_call().0, 6, "the call that found nobody");
    runtime.stop(|_| None);
}

#[test]
fn unavailable_masters_redirect_or_are_retried() {
    let good = Master::accepting_all(Vec::new());
    let location = format!("Location: //{}/api/v1/scheduler\r\n", good.address);
    let follower = Master::start(move |_| MockReply::Plain(307, location.clone()));
    let tries = Mutex::new(0);
    let starting = Master::start(move |kind| {
        let mut tries = tries.lock().unwrap();
        *tries += 1;
        match (kind, *tries) {
            (1, 3) => MockReply::Events(vec![subscribed()]),
            (1, _) | (_, 4) => MockReply::Plain(503, String::new()),
            _ => MockReply::Plain(202, String::new()),
        }
    });
    for master in [&follower, &starting] {
        let runtime = scheduler(&master.address);
        let received = start(&runtime);
        assert_eq!(next(&received), "registered");
        runtime.stop(SchedulerProtocol::teardown);
    }
    let kinds: Vec<_> = (0..5).map(|_| starting.next_call().0).collect();
    assert_eq!(kinds, [1, 1, 1, 2, 2]);
}

#[test]
fn the_response_determines_the_call_outcome() {
    let refused = |words: &str| CallOutcome::Refused(words.to_owned());
    for (status, text, expected) in [
        (202, "", CallOutcome::Accepted),
        (429, "later", CallOutcome::Busy),
        (503, "No leader elected", CallOutcome::Busy),
        (
            504,
            "unknown",
            CallOutcome::Failed("504 unknown".to_owned()),
        ),
        (400, "wrong", refused("400 wrong")),
        (403, "forbidden", refused("403 forbidden")),
        (501, "what?", refused("501 what?")),
        (
            403,
            "Framework is not subscribed",
            CallOutcome::Stale("Framework is not subscribed".to_owned()),
        ),
    ] {
        let response = CallResponse {
            status,
            location: None,
            text: text.to_owned(),
        };
        assert_eq!(call_outcome(response), expected, "{status}");
    }
}

#[test]
fn a_driver_that_cannot_start_reports_the_error() {
    let strict = Master::start(|_| MockReply::Plain(401, String::new()));
    for (master, reason) in [(strict.address.as_str(), "401 text"), ("local", "stoa up")] {
        let runtime = scheduler(master);
        let received = start(&runtime);
        assert_eq!(runtime.join(), DriverStatus::Aborted);
        let error = received
            .try_recv()
            .expect("`join` waits until the program knows");
        let [crate::driver::CallbackArgument::Text(text)] = &error.arguments[..] else {
            panic!("{error:?}");
        };
        assert!(text.contains(reason), "{text}");
        assert_eq!(
            runtime.stop(SchedulerProtocol::teardown),
            DriverStatus::Aborted
        );
    }
}

#[test]
#[ignore = "system tier: real deadlines"]
fn stop_has_a_timeout() {
    let master = Master::accepting_all(Vec::new());
    let runtime = scheduler(&master.address);
    assert_eq!(next(&start(&runtime)), "registered");
    master.kill();
    let started = Instant::now();
    runtime.stop(SchedulerProtocol::teardown);
    assert!(started.elapsed() < DRAIN_TIMEOUT * 3);
}

#[test]
fn an_executor_without_an_agent_shuts_down() {
    let agent = Master::start(|kind| match kind {
        1 => MockReply::Events(vec![b"\x08\x01".to_vec()]),
        _ => MockReply::Plain(202, String::new()),
    });
    let setting = ExecutorEnvironment::from_variables(|name| match name {
        "MESOS_AGENT_ENDPOINT" => Some(agent.address.clone()),
        // This keeps the driver from killing its process group, which contains the tests.
        "MESOS_LOCAL" | "MESOS_FRAMEWORK_ID" | "MESOS_EXECUTOR_ID" => Some("1".to_owned()),
        _ => None,
    });
    let target = DriverTarget {
        location: MasterLocation::parse(&agent.address),
        authorization: None,
        failover_ms: 0,
        connect: MasterConnection::open,
    };
    let runtime = DriverRuntime::new(ExecutorProtocol::new(setting.unwrap()), target);
    let received = start(&runtime);
    assert_eq!(next(&received), "registered");
    agent.kill();
    assert_eq!(next(&received), "shutdown");
    runtime.stop(|_| None);
}

/// A mock ZooKeeper that serves a session, two znode names and the data of the first.
fn zookeeper(announcement: &str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let framed =
        |bytes: &[u8]| [&u32::try_from(bytes.len()).unwrap().to_be_bytes(), bytes].concat();
    let names = [framed(b"log_replicas"), framed(b"json.info_0000000001")].concat();
    let responses = [
        vec![0; 36],
        [&[0; 16][..], &2_u32.to_be_bytes(), &names].concat(),
        [&[0; 16][..], &framed(announcement.as_bytes())].concat(),
    ]
    .map(|response| framed(&response));
    thread::spawn(move || {
        let (mut socket, _) = listener.accept().unwrap();
        for response in responses {
            let mut length = [0; 4];
            socket.read_exact(&mut length).unwrap();
            let mut requested = vec![0; u32::from_be_bytes(length) as usize];
            socket.read_exact(&mut requested).unwrap();
            socket.write_all(&response).unwrap();
        }
    });
    address
}

#[test]
fn masters_are_found_through_zookeeper_and_files() {
    let announced = r#"{"address":{"ip":"127.0.0.1","port":5051}}"#;
    let place = MasterLocation::parse(&format!("zk://{}/mesos", zookeeper(announced))).unwrap();
    assert_eq!(
        detect::resolve_masters(&place),
        Ok(vec!["127.0.0.1:5051".to_owned()])
    );
    let missing = detect::resolve_masters(&MasterLocation::File("/nowhere/at/all".to_owned()));
    assert!(missing.unwrap_err().contains("/nowhere/at/all"));
}
