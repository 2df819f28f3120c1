//! The token bucket that limits what an interface sends (`tc-tbf(8)`).

use super::link::InterfaceIndex;
use super::message::{ACKNOWLEDGE, CREATE, attribute, message, nest, string, u32_ne};
use crate::uapi;

const NEW_QDISC: u16 = 36;
const ROOT: u32 = u32::MAX;

/// The bucket must hold the largest frame.
const BURST_BYTES_MIN: u32 = 32 << 10;

/// Builds the request for `tc qdisc add dev INTERFACE root tbf`. The bucket and the queue each hold
/// the traffic of 50 ms.
pub(crate) fn limit_rate(interface: InterfaceIndex, bits_per_second: u64) -> Vec<u8> {
    let rate = bits_per_second / 8;
    let clamp = |bytes| u32::try_from(bytes).unwrap_or(u32::MAX);
    let burst = clamp(rate / 20).max(BURST_BYTES_MIN);
    // `tc_tbf_qopt`: the rate of an Ethernet link, no peak rate, the queue's size, and two unused fields.
    let parameters = [
        &[0, 1, 0, 0, 0, 0, 0, 0][..],
        &clamp(rate).to_ne_bytes(),
        &[0; 12],
        &burst.saturating_mul(2).to_ne_bytes(),
        &[0; 8],
    ];
    let options = [
        attribute(uapi::TCA_TBF_PARMS, &parameters.concat()),
        attribute(uapi::TCA_TBF_RATE64, &rate.to_ne_bytes()),
        u32_ne(uapi::TCA_TBF_BURST, burst),
    ];
    let fixed = [0, interface, 1 << 16, ROOT, 0].map(u32::to_ne_bytes);
    let attributes = [
        string(uapi::TCA_KIND, "tbf"),
        nest(uapi::TCA_OPTIONS, &options),
    ];
    message(
        NEW_QDISC,
        ACKNOWLEDGE | CREATE,
        &fixed.concat(),
        &attributes,
    )
}
