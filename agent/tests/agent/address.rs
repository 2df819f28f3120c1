//! The advertised address follows the host. Each test has its own network and host name.

use std::process::Command;
use std::thread;

use nix::sched::{CloneFlags, unshare};

use super::test_host::TestHost;
use super::wait;

fn ip(arguments: &str) {
    let done = Command::new("ip")
        .args(arguments.split(' '))
        .output()
        .unwrap();
    assert!(done.status.success(), "ip {arguments}: {done:?}");
}

/// Runs a test on the host `m1.invalid`, which has the address 10.0.0.1.
fn on_own_host(test: fn(TestHost)) {
    let thread = thread::spawn(move || {
        unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWUTS).unwrap();
        rustix::system::sethostname(b"m1.invalid").unwrap();
        ip("link set lo up");
        ip("link add eth0 up type bridge");
        ip("address add 10.0.0.1/24 dev eth0");
        test(TestHost::new());
    });
    thread.join().unwrap();
}

fn until_status(host: &TestHost, field: &str, prefix: &str) {
    wait::until(|| {
        let agent = host.cluster.agent().unwrap_or_default();
        let value = agent["status"][field].as_str().unwrap_or_default();
        value
            .starts_with(prefix)
            .then_some(())
            .ok_or_else(|| agent.to_string())
    });
}

pub(crate) fn an_agent_beside_its_server_follows_the_hosts_address_and_name() {
    on_own_host(|mut host| {
        host.start();
        until_status(&host, "address", "127.0.0.1:");
        host.cluster.advertise("https://10.0.0.254:1");
        until_status(&host, "ip", "10.0.0.1");
        ip("address flush dev eth0");
        ip("address add 10.0.0.2/24 dev eth0");
        rustix::system::sethostname(b"m2.invalid").unwrap();
        until_status(&host, "ip", "10.0.0.2");
        until_status(&host, "address", "m2.invalid:");
    });
}

pub(crate) fn a_fixed_address_that_the_host_lacks_is_a_condition() {
    on_own_host(|mut host| {
        host.start_with(|options| options.advertise = Some("10.0.0.9".to_owned()));
        host.until_condition("AddressUnavailable", "True");
        ip("address add 10.0.0.9/24 dev eth0");
        host.until_condition("AddressUnavailable", "False");
    });
}

pub(crate) fn a_host_with_only_ipv6_has_a_condition_until_it_gets_ipv4() {
    on_own_host(|mut host| {
        ip("address flush dev eth0");
        ip("address add fd77::1/64 dev eth0 nodad");
        host.start();
        host.cluster.advertise("https://[fd77::fe]:1");
        until_status(&host, "ip", "fd77::1");
        host.until_condition("AddressUnavailable", "True");
        ip("address add 10.0.0.2/24 dev eth0");
        ip("route add default via 10.0.0.254");
        until_status(&host, "ip", "10.0.0.2");
        host.until_condition("AddressUnavailable", "False");
    });
}
