//! Pods of two hosts reach each other without NAT, with packets of every size, and hosts that are no
//! agents reach nothing.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::thread;

use super::STEP_TIMEOUT;
use super::deployment::PORT;
use super::endpoint::{IO_TIMEOUT, NetworkEndpoint};
use crate::multi_host::cluster::MultiHostCluster;
use crate::{TestResult, error, wait};

/// The MTU of the hosts' links, less the overhead of VXLAN.
const POD_MTU: usize = 1_450;

/// The IP and UDP headers.
const HEADER_BYTES: usize = 28;

const VXLAN_PORT: u16 = 8473;

/// The prefix length of a block by default.
const BLOCK_PREFIX: u32 = 22;

/// Checks Pod `a` on a4 and Pod `b` on a5, once the routes between them use this device.
pub(super) async fn check(
    cluster: &MultiHostCluster,
    (a, b): (&NetworkEndpoint, &NetworkEndpoint),
    device: &str,
) -> TestResult<()> {
    let host = |node| NetworkEndpoint::host(cluster, node);
    let (m1, m4, m5) = (host("s1")?, host("a4")?, host("a5")?);
    for (from, pod) in [(&m4, b), (&m5, a)] {
        wait::until(
            "a route to the other host's Pods",
            STEP_TIMEOUT,
            async || {
                let route = from.ip(&format!("route get {}", pod.address))?;
                error::ensure(route.contains(device), || route.clone())
            },
        )
        .await?;
        from.connect_to(pod, PORT)?;
    }
    let link = a.ip("link show eth0")?;
    error::ensure(link.contains(&format!("mtu {POD_MTU} ")), || link.clone())?;
    let (sender, receiver) = (a.bind_udp(0)?, b.bind_udp(0)?);
    // A packet that just fits, and one that needs fragments.
    for length in [POD_MTU - HEADER_BYTES, 20_000] {
        sender.send_to(&vec![0; length], receiver.local_addr()?)?;
        let received = receiver.recv_from(&mut vec![0; 2 * length])?;
        error::ensure(received == (length, sender.local_addr()?), || {
            format!(
                "sent {length} bytes from {}, received {received:?}",
                a.address
            )
        })?;
    }
    check_transfer(a, b)?;
    m1.ip(&format!("route replace {} via {}", a.address, m4.address))?;
    m1.expect(a.at(PORT), false)
}

/// Only the agents' hosts reach the listeners of the probes on a4: no Pod, and no other host.
pub(super) fn check_probe_ports(
    cluster: &MultiHostCluster,
    (a, b): (&NetworkEndpoint, &NetworkEndpoint),
) -> TestResult<()> {
    let host = |node| NetworkEndpoint::host(cluster, node);
    let address = Ipv4Addr::from_bits(a.address.to_bits() & (u32::MAX << (32 - BLOCK_PREFIX)));
    let stranger = host("s1")?;
    stranger.ip(&format!(
        "route replace {address} via {}",
        host("a4")?.address
    ))?;
    for port in [VXLAN_PORT, VXLAN_PORT + 1] {
        let target = SocketAddrV4::new(address, port);
        host("a5")?.expect(target, true)?;
        for client in [a, b, &stranger] {
            client.expect(target, false)?;
        }
    }
    Ok(())
}

pub(super) fn check_transfer(a: &NetworkEndpoint, b: &NetworkEndpoint) -> TestResult<()> {
    const BYTES: usize = 4 << 20;
    let listener = b.listen(0)?;
    let mut client = a.connect_to(b, listener.local_addr()?.port())?;
    let (mut server, _from) = listener.accept()?;
    client.set_write_timeout(Some(IO_TIMEOUT))?;
    server.set_read_timeout(Some(IO_TIMEOUT))?;
    thread::scope(|scope| {
        scope.spawn(move || client.write_all(&vec![0; BYTES]));
        Ok(server.read_exact(&mut vec![0; BYTES])?)
    })
}

/// Sends the same VXLAN packet to Pod `a` on a4 from a host without an agent, and from a peer. Only
/// the peer's may arrive.
pub(super) fn check_vxlan_filter(
    cluster: &MultiHostCluster,
    a: &NetworkEndpoint,
) -> TestResult<()> {
    let host = |node| NetworkEndpoint::host(cluster, node);
    let (target, receiver) = (host("a4")?.at(VXLAN_PORT), a.bind_udp(0)?);
    let to = a.at(receiver.local_addr()?.port());
    let from = host("a5")?.address;
    for (node, mark) in [("s1", b'1'), ("a5", b'5')] {
        let socket = host(node)?.bind_udp(0)?;
        socket.send_to(&vxlan_packet(from, to, mark), target)?;
    }
    let mut mark = [0];
    receiver.recv(&mut mark)?;
    error::ensure(mark == *b"5", || "a4 accepted VXLAN from m1".to_owned())
}

/// Encapsulates a UDP datagram of one byte for the VXLAN device of its destination's block.
fn vxlan_packet(from: Ipv4Addr, to: SocketAddrV4, payload: u8) -> Vec<u8> {
    let block = to.ip().to_bits() >> (32 - BLOCK_PREFIX);
    let vxlan = [[8, 0, 0, 0], (block << 8).to_be_bytes()].concat();
    let network = (block << (32 - BLOCK_PREFIX)).to_be_bytes();
    let ethernet = [&[2, 0x56][..], &network, &[2, 0, 0, 0, 0, 1, 8, 0]].concat();
    let fixed = [0x45, 0, 0, 29, 0, 0, 0, 0, 64, 17, 0, 0];
    let mut ip = [&fixed[..], &from.octets(), &to.ip().octets()].concat();
    let words = ip
        .chunks(2)
        .map(|pair| u32::from(pair[0]) << 8 | u32::from(pair[1]));
    let sum = words.sum::<u32>() % 0xffff;
    ip[10..12].copy_from_slice(&(!sum).to_be_bytes()[2..]);
    let udp = [[0, 1], to.port().to_be_bytes(), [0, 9], [0, 0]].concat();
    [vxlan, ethernet, ip, udp, vec![payload]].concat()
}
