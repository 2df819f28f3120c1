//! An open history: records intervals, keeps within its size, and runs queries. Every call blocks.
//!
//! Each change writes new extents, flushes them, replaces the catalog, and only then removes the
//! extents that it has dropped. So after a crash, all that the catalog lists is there.

use std::collections::BTreeSet;
use std::iter::{self, Peekable};
use std::mem;
use std::path::PathBuf;

use super::database::UsageDatabase;
use super::directory::{UsageDirectory, directory_bytes};
use super::segment::{self, BlockSource};
use super::{HistoryResult, UsageHistoryError, free_pages};
use crate::block::{self, floor};
use crate::catalog::{INTERVAL_S, KeyExtent, TIERS, UsageCatalog, UsageTier};
use crate::head::UsageHead;
use crate::pack::VALUE_BYTES;
use crate::query::{self, QuerySteps, UsageHistory, UsageQuery};
use crate::sample::UsageInterval;
use crate::subject::{USERS_RECORDED, UsageKind, UsageScope};

/// The size limit divided by the bytes of keys and values that are kept. sled's files are compacted
/// at half the limit. The other half is for the commit that crosses it, and for the copy, which is up
/// to three times as large as its contents.
const SPACE_AMPLIFICATION: u64 = 12;

/// The kept bytes divided by the number of series in the head, which then takes a sixth of them.
const BYTES_PER_SERIES: u64 = 4 << 10;

/// Recording pauses with less free disk space than this, which is left to the store.
const FREE_BYTES_MIN: u64 = 128 << 20;

/// Where and how much to record.
#[derive(Clone, Debug)]
pub struct Options {
    /// The directory, which is created when there is something to record.
    pub directory: PathBuf,
    /// The limit for all files in it.
    pub bytes_max: u64,
    /// [`TIERS`], except to fill a history faster than in real time.
    pub tiers: [UsageTier; 3],
    /// False skips the syncs that only a power failure needs, for the same purpose.
    pub is_durable: bool,
}

impl Options {
    /// The default size limit. It holds a month of 1,000 tasks, with some to spare.
    pub const BYTES_DEFAULT: u64 = 1 << 30;

    /// The smallest size limit. sled allocates its file in segments of 512 KiB.
    pub const BYTES_MIN: u64 = 16 << 20;

    /// Returns the options of a server.
    #[must_use]
    pub fn new(directory: PathBuf, bytes_max: u64) -> Self {
        Self {
            directory,
            bytes_max,
            tiers: TIERS,
            is_durable: true,
        }
    }

    pub(super) fn usage_directory(&self) -> UsageDirectory {
        UsageDirectory {
            path: self.directory.clone(),
            is_durable: self.is_durable,
        }
    }
}

/// An open history. After an error it must be dropped.
#[derive(Debug)]
pub(super) struct UsageRecorder {
    options: Options,
    directory: UsageDirectory,
    database: UsageDatabase,
    catalog: UsageCatalog,
    head: UsageHead,
    /// The ids of the extents in the catalog's file.
    committed: BTreeSet<u32>,
}

impl UsageRecorder {
    /// Opens and verifies the history, or creates one. sled may panic on damaged files.
    pub(super) fn open(options: &Options, catalog: UsageCatalog) -> HistoryResult<Self> {
        let directory = options.usage_directory();
        let committed: BTreeSet<u32> = catalog.extents().map(|extent| extent.id).collect();
        // sled cannot open a database whose creation was interrupted.
        directory.remove_generations(committed.first().map(|_| catalog.generation))?;
        let database = UsageDatabase::open(&directory, catalog.generation)?;
        catalog
            .extents()
            .try_for_each(|extent| database.verify(extent))?;
        database.retain(&Vec::from_iter(committed.iter().copied()))?;
        let mut frames = Vec::new();
        for entry in catalog
            .journal
            .iter()
            .flat_map(|one| database.scan(one.id, b"", b""))
        {
            frames.extend(entry?.1);
        }
        let malformed = || UsageHistoryError::Damaged("its journal is malformed".to_owned());
        Ok(Self {
            options: options.clone(),
            head: UsageHead::replay(&frames).ok_or_else(malformed)?,
            directory,
            database,
            catalog,
            committed,
        })
    }

    /// Returns false if the disk is too full to record.
    pub(super) fn has_disk_space(&self) -> HistoryResult<bool> {
        let copy_bytes = if self.needs_compaction() {
            self.options.bytes_max / 2
        } else {
            0
        };
        Ok(self.directory.free_bytes()? >= FREE_BYTES_MIN + copy_bytes)
    }

    /// Adds an interval. It is on disk on return, except that those without tasks wait for the next
    /// full minute.
    pub(super) fn record(&mut self, interval: &UsageInterval) -> HistoryResult {
        // Nothing is added before a compaction has ended, however often a crash interrupts it.
        if self.needs_compaction() {
            self.compact()?;
        }
        let start_s = interval.start_s;
        let finest = self.options.tiers[0];
        let window = |at_s| floor(at_s, finest.window_s);
        // Only a clock that keeps jumping back can fill the journal within one window.
        let is_full = self.catalog.journal.len() as i64 > 2 * finest.window_s / finest.step_s;
        let last = self.catalog.last_s.replace(start_s).map(window);
        let sealed = last.filter(|last| *last != window(start_s) || is_full);
        if let Some(sealed_s) = sealed {
            self.seal(sealed_s, start_s)?;
        }
        let series_max = self.kept_bytes_max() / BYTES_PER_SERIES;
        if !self.head.add(interval, series_max as usize) {
            self.catalog.incomplete_until_s = Some(start_s + INTERVAL_S);
        }
        let has_tasks = interval
            .samples
            .iter()
            .any(|(one, _)| one.kind == UsageKind::Task);
        if has_tasks || sealed.is_some() || start_s % 60 == 0 {
            self.commit()?;
        }
        Ok(())
    }

    fn kept_bytes_max(&self) -> u64 {
        self.options.bytes_max / SPACE_AMPLIFICATION
    }

    /// Writes the head as segments, and merges the windows that have ended into the coarser tiers.
    fn seal(&mut self, sealed_s: i64, now_s: i64) -> HistoryResult {
        let head = mem::take(&mut self.head);
        let tiers = self.options.tiers;
        self.catalog.journal.clear();
        for kind in UsageKind::ALL {
            let mut segment = self.catalog.new_segment(kind, 0, sealed_s);
            let scope = UsageScope::new(kind, None, None);
            let series = head.blocks(&scope);
            let series = series.map(|(key, block)| Ok((key.into(), block.to_vec())));
            segment::write(&self.database, &mut segment, series)?;
            self.catalog.segments.push(segment);
        }
        while let Some((mut segment, sources)) = self.catalog.next_merge(&tiers, now_s) {
            let step_s = tiers[segment.tier].step_s;
            let read = |source| segment::read(&self.database, source, b"", b"");
            let series = by_series(sources.iter().map(read)).map(|series| {
                let (key, blocks) = series?;
                Ok((key, block::downsample(&blocks, step_s)))
            });
            segment::write(&self.database, &mut segment, series)?;
            self.catalog.segments.push(segment);
        }
        self.catalog.expire(&tiers);
        Ok(())
    }

    fn commit(&mut self) -> HistoryResult {
        let mut frame = KeyExtent::empty(self.catalog.new_id());
        for (index, value) in (0_u32..).zip(self.head.take_frame().chunks(VALUE_BYTES)) {
            self.database
                .append(&mut frame, &index.to_be_bytes(), value)?;
        }
        self.catalog.journal.push(frame);
        self.catalog
            .evict(&self.options.tiers, self.kept_bytes_max());
        self.database.flush()?;
        self.directory.write_catalog(&self.catalog)?;
        let listed: BTreeSet<u32> = self.catalog.extents().map(|extent| extent.id).collect();
        // Extents that are newer than the last catalog can have been evicted too.
        let newer = self.committed.last().map_or(0, |id| id + 1)..frame.id;
        let known = self.committed.iter().copied().chain(newer);
        let dropped: Vec<u32> = known.filter(|id| !listed.contains(id)).collect();
        if !dropped.is_empty() {
            self.directory.sync(&self.directory.path)?;
        }
        dropped
            .into_iter()
            .try_for_each(|id| self.database.remove(id..id + 1))?;
        self.committed = listed;
        Ok(())
    }

    fn needs_compaction(&self) -> bool {
        directory_bytes(&self.directory.path) > self.options.bytes_max / 2
    }

    /// Copies the extents to a new database, because sled's file does not shrink.
    fn compact(&mut self) -> HistoryResult {
        self.catalog.generation += 1;
        let database = UsageDatabase::open(&self.directory, self.catalog.generation)?;
        for id in &self.committed {
            let mut copy = KeyExtent::empty(*id);
            for entry in self.database.scan(*id, b"", b"") {
                let (key, value) = entry?;
                database.append(&mut copy, &key, &value)?;
            }
            free_pages::release_free_pages();
        }
        database.flush()?;
        self.directory.write_catalog(&self.catalog)?;
        self.database = database;
        Ok(self
            .directory
            .remove_generations(Some(self.catalog.generation))?)
    }

    /// A pool that is selected by name includes its descendants. In a list it does not, so that the
    /// rows add up.
    pub(super) fn query(&self, query: &UsageQuery) -> HistoryResult<UsageHistory> {
        let steps = QuerySteps::new(query, &self.options.tiers, self.catalog.last_s);
        let name = (query.scope.kind == UsageKind::User).then_some(USERS_RECORDED);
        let replica = UsageScope::new(UsageKind::Replica, None, name);
        let recorded = self.blocks(&replica, &steps, "").next().transpose()?;
        let recorded = steps.sums(&recorded.unwrap_or_default().1);
        let mut response = steps.response(&recorded, &self.catalog);
        if let Some(descendants) = query.scope.descendants() {
            let mut sums = steps.sums(&[]);
            for found in [&query.scope, &descendants]
                .map(|one| self.blocks(one, &steps, ""))
                .into_iter()
                .flatten()
            {
                steps.add(&mut sums, &found?.1);
            }
            let pool = (UsageKind::Pool, &*query.scope.prefix);
            response
                .series
                .extend(query::series(pool, &sums, &recorded));
            return Ok(response);
        }
        for found in self.blocks(&query.scope, &steps, &query.resume) {
            let (key, blocks) = found?;
            let key = String::from_utf8_lossy(&key);
            if response.series.len() == steps.page_series(query.limit) {
                response.resume = Some(key.into_owned());
                break;
            }
            let subject = (query.scope.kind, &*key);
            response
                .series
                .extend(query::series(subject, &steps.sums(&blocks), &recorded));
        }
        Ok(response)
    }

    /// Returns the key and the blocks of each series in the scope, from `first` on.
    fn blocks<'a>(
        &'a self,
        scope: &'a UsageScope,
        steps: &QuerySteps,
        first: &'a str,
    ) -> impl Iterator<Item = HistoryResult<(Vec<u8>, Vec<Vec<u8>>)>> {
        let segments = self.catalog.visible(scope.kind, steps.tier).filter(|one| {
            let end_s = one.start_s + self.options.tiers[one.tier].window_s;
            one.extent.bytes > 0 && one.start_s < steps.until_s && end_s > steps.since_s
        });
        let prefix = scope.prefix.as_bytes();
        let stored =
            segments.map(|one| segment::read(&self.database, one, prefix, first.as_bytes()));
        let head = self
            .head
            .blocks(scope)
            .skip_while(move |(key, _)| *key < first);
        let head = head.map(|(key, block)| Ok((key.into(), block.to_vec())));
        by_series(
            stored
                .chain([Box::new(head) as BlockSource<'a>])
                .collect::<Vec<_>>(),
        )
    }
}

/// Merges the sources, and returns each key with its blocks.
fn by_series<'a>(
    sources: impl IntoIterator<Item = BlockSource<'a>>,
) -> impl Iterator<Item = HistoryResult<(Vec<u8>, Vec<Vec<u8>>)>> {
    let mut sources: Vec<Peekable<_>> = sources.into_iter().map(Iterator::peekable).collect();
    iter::from_fn(move || {
        // An error has no key, so it comes first.
        let key =
            |entry: &HistoryResult<(Vec<u8>, _)>| entry.as_ref().ok().map(|one| one.0.clone());
        let least = sources
            .iter_mut()
            .filter_map(|one| one.peek().map(key))
            .min()?;
        let entries = sources
            .iter_mut()
            .filter_map(|one| one.next_if(|entry| key(entry) == least));
        let blocks: HistoryResult<_> = entries.map(|entry| Ok(entry?.1)).collect();
        Some(blocks.map(|blocks| (least.unwrap_or_default(), blocks)))
    })
}
