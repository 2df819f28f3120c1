//! The store's I/O layer: disk, network, clock and runtime. The logic is in the pure modules.

pub mod backup;
pub(crate) mod handle;
pub(crate) mod options;

pub(crate) mod consensus;
pub(crate) mod core;
pub(crate) mod engine;
pub(crate) mod service;
pub(crate) mod start;

pub(crate) mod confirmations;
mod handover;
pub(crate) mod idle_poll;
pub(crate) mod membership;
pub(crate) mod propose;
pub(crate) mod published;
mod queues;
pub(crate) mod reads;
pub(crate) mod retry;
pub(crate) mod watermark;

pub(crate) mod checkpoint;
pub(crate) mod checkpoints;
pub(crate) mod log;
pub(crate) mod state;
pub(crate) mod state_machine;
pub(crate) mod wal;

pub(crate) mod fast_path;
pub(crate) mod follower_commit;
pub(crate) mod formation;
pub(crate) mod frame;
pub(crate) mod holds;
pub(crate) mod leader_watch;
pub(crate) mod link;
mod moved_peers;
pub(crate) mod network;
pub(crate) mod outbox;
pub(crate) mod peer_ping;
mod peer_records;
mod peers;
pub(crate) mod server;
pub(crate) mod transfer;

pub(crate) mod alarm;
mod alarm_state;
mod awaited;
mod condition;
mod gauges;
mod member_list;
pub(crate) mod membership_check;
pub(crate) mod metrics;
mod names;
mod split_records;

mod data_dir;
pub(crate) mod files;
pub(crate) mod identity;
pub(crate) mod low_disk;
pub(crate) mod reserve;

#[cfg(test)]
mod tests;
