//! A disk that remembers what was synced, and a log on it.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;

use crate::wal::commit::{SegmentStorage, commit, resume};
use crate::wal::record::{WalRecord, size};
use crate::wal::replay::{RecoveredWal, WalCorruption, WalReplay};
use crate::wal::writer::{PayloadSource, WalBatch, WalWriter, first_segment_content};
use crate::wal::{FIRST_SEGMENT, Position, WalState};

/// Bytes that a disk writes atomically.
const SECTOR: usize = 512;

/// Entries by index.
pub(super) type SimEntries = BTreeMap<u64, (u64, Bytes)>;

/// A small generator. Its seed determines the whole test.
#[derive(Debug)]
pub(super) struct WalSimRng(u64);

impl WalSimRng {
    pub(super) fn new(seed: u64) -> Self {
        Self(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1)
    }

    pub(super) fn below(&mut self, bound: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 11) % bound
    }
}

/// Segments as processes see them, and as they would be after a power cut.
#[derive(Clone, Debug)]
pub(super) struct SimulatedDisk {
    pub(super) segment_bytes: usize,
    pub(super) current: BTreeMap<u64, Vec<u8>>,
    durable: BTreeMap<u64, Vec<u8>>,
    spares: Vec<Vec<u8>>,
    /// Operations until the power fails.
    pub(super) power: Option<u64>,
}

impl SimulatedDisk {
    pub(super) fn new(segment_bytes: usize) -> Self {
        let mut first = first_segment_content(segment_bytes as u64, None);
        first.resize(segment_bytes, 0);
        let current = BTreeMap::from([(FIRST_SEGMENT, first)]);
        Self {
            segment_bytes,
            durable: current.clone(),
            current,
            spares: Vec::new(),
            power: None,
        }
    }

    pub(super) fn recover(&self) -> Result<RecoveredWal, WalCorruption> {
        let mut replay = WalReplay::new();
        for (seq, bytes) in &self.current {
            replay.add_segment(*seq, bytes.len() as u64, bytes)?;
        }
        replay.finish()
    }

    pub(super) fn open(&mut self) -> WalWriter {
        let recovered = self.recover().unwrap_or_else(|damage| panic!("{damage}"));
        resume(recovered, self).unwrap()
    }

    /// Keeps or drops every unsynced sector, at random.
    pub(super) fn cut_power(&mut self, random: &mut WalSimRng) {
        for (seq, current) in &mut self.current {
            let durable = self.durable.get_mut(seq).unwrap();
            let sectors = current.chunks_mut(SECTOR).zip(durable.chunks_mut(SECTOR));
            for (current, durable) in sectors {
                if random.below(2) == 0 {
                    current.copy_from_slice(durable);
                } else {
                    durable.copy_from_slice(current);
                }
            }
        }
    }

    pub(super) fn free_below(&mut self, below: u64) {
        let kept = self.current.split_off(&below);
        let gone = std::mem::replace(&mut self.current, kept);
        self.durable = self.durable.split_off(&below);
        self.spares.extend(gone.into_values());
    }

    fn spend(&mut self) -> io::Result<()> {
        match &mut self.power {
            Some(0) => Err(io::Error::other("the power is gone")),
            Some(left) => {
                *left -= 1;
                Ok(())
            }
            None => Ok(()),
        }
    }
}

impl SegmentStorage for SimulatedDisk {
    fn enter(&mut self, seq: u64) -> io::Result<()> {
        self.spend()?;
        let content = self.spares.pop();
        let content = content.unwrap_or_else(|| vec![0; self.segment_bytes]);
        self.current.insert(seq, content.clone());
        self.durable.insert(seq, content);
        Ok(())
    }

    fn write(&mut self, seq: u64, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let offset = offset as usize;
        let segment = self.current.get_mut(&seq).unwrap();
        segment[offset..offset + bytes.len()].copy_from_slice(bytes);
        // If the power fails here, any part may have been written.
        self.spend()
    }

    fn sync(&mut self, seq: u64) -> io::Result<()> {
        self.spend()?;
        self.durable.insert(seq, self.current[&seq].clone());
        Ok(())
    }

    fn mark(&mut self, seq: u64, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.write(seq, offset, bytes)
    }

    fn scrub(&mut self, seq: u64, offset: u64) -> io::Result<()> {
        let zeros = vec![0; self.segment_bytes - offset as usize];
        self.write(seq, offset, &zeros)
    }
}

/// Writes the pending records, and removes segments that are no longer needed.
pub(super) fn flush(writer: &mut WalWriter, sim: &mut SimulatedDisk) -> io::Result<()> {
    if writer.is_idle() {
        return Ok(());
    }
    let mut batch = WalBatch::default();
    writer.take_batch(&mut batch);
    commit(&batch, sim)?;
    writer.record_written(batch.number);
    if let Some(below) = batch.free_below {
        sim.free_below(below);
    }
    Ok(())
}

/// Everything the log holds, or the damage found while reading it.
pub(super) fn content(sim: &SimulatedDisk) -> Result<(WalState, SimEntries), String> {
    let recovered = sim.recover().map_err(|damage| damage.to_string())?;
    let RecoveredWal { index, seq, .. } = recovered;
    let writer = WalWriter::new(index, sim.segment_bytes as u64, seq, 0);
    let mut entries = SimEntries::new();
    for (at, source) in writer.find(0, u64::MAX, usize::MAX) {
        entries.insert(at.1, (at.0, payload(sim, at, source)?));
    }
    Ok((writer.state(), entries))
}

fn payload(sim: &SimulatedDisk, at: Position, source: PayloadSource) -> Result<Bytes, String> {
    let place = match source {
        PayloadSource::Memory(payload) => return Ok(payload),
        PayloadSource::Disk(place) => place,
    };
    let offset = place.offset as usize;
    let bytes = &sim.current[&place.seq][offset..offset + size(place.len as usize)];
    match WalRecord::decode(place.seq, u64::from(place.offset), bytes) {
        Ok(WalRecord::Entry(found, body)) if found == at => Ok(Bytes::copy_from_slice(body)),
        other => Err(format!("{other:?}")),
    }
}
