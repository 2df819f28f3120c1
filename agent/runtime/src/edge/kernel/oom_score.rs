//! The order in which the kernel kills processes when memory runs out.

use std::fs;

const FILE: &str = "/proc/self/oom_score_adj";

/// The kubelet's score. It is below that of a Guaranteed Pod, and still allows a kill.
const PROTECTED: i64 = -999;

/// Makes the kernel kill this process and its future children last, where that is permitted.
pub fn protect_from_oom_killer() {
    if get() > PROTECTED {
        set(PROTECTED);
    }
}

/// Gives up an inherited protection. Every process of a task does so first: while it is still
/// privileged, the write also sets the lowest score that the task may choose later.
pub(crate) fn drop_protection() {
    if get() < 0 {
        set(0);
    }
}

/// Lowering the score needs CAP_SYS_RESOURCE, which an agent in a container may lack.
pub(crate) fn set(score: i64) {
    let _not_permitted = fs::write(FILE, score.to_string());
}

fn get() -> i64 {
    let text = fs::read_to_string(FILE).unwrap_or_default();
    text.trim().parse().unwrap_or(0)
}
