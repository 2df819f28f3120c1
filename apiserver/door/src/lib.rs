//! HTTP/1.1 for programs that speak Mesos's API. Servers and agents both use it.
//!
//! [`serve`] hears whole requests and gives them to a [`Service`]. An [`Answer`] has a length, or it is a stream that
//! [`feed`] makes: each record travels as one HTTP chunk, alone and whole, because some clients depend on that. The
//! crate never closes an idle connection, because clients of Mesos take that for the master's death.
//!
//! Every client costs only itself. Requests, connections and unread bytes have limits, and a client that stops in the
//! middle of something is cut. What a request means, and who may send it, is decided elsewhere. For that, [`owner`]
//! tells which user and which process hold the other end of a loopback connection, and whether that is a task.
//!
//! Start reading at `edge/serve.rs`. The tests in `tests` talk to real sockets, byte by byte.
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion")
)]

mod asked;
mod body;
mod crowd;
mod edge;
mod line;

pub use asked::{Answer, Asked, text};
pub use body::Body;
pub use edge::feed::{Closed, Feed, FeedLimits, feed};
pub use edge::owner;
pub use edge::serve::{Options, Service, serve};
