//! The order in which the kernel kills processes when memory runs out.

use std::fs::{self, File};
use std::io::Write;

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
    if is_protected() {
        set(0);
    }
}

pub(crate) fn is_protected() -> bool {
    get() < 0
}

/// Allocates no memory. Lowering the score needs CAP_SYS_RESOURCE, which an agent in a container
/// may lack.
pub(crate) fn set(score: i64) {
    // The kernel takes only a number that comes in one write.
    let mut text = [b' '; 8];
    let _not_permitted = write!(&mut text[..], "{score}")
        .and_then(|()| File::create(FILE))
        .and_then(|mut file| file.write_all(&text));
}

fn get() -> i64 {
    let text = fs::read_to_string(FILE).unwrap_or_default();
    text.trim().parse().unwrap_or(0)
}
