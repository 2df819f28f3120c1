//! Tests which segments the pool creates while the disk space is claimed.

use std::thread;

use tempfile::TempDir;

use super::*;

const SEGMENT_BYTES: u64 = 64 << 10;

/// Waits for this level of space and this many ready segments.
fn wait_for(pool: &SegmentPool, level: LogSpace, ready: usize) {
    let deadline = Instant::now() + Duration::from_secs(30);
    let now = || {
        let ready = pool.lock().ready.len();
        (*pool.space().borrow(), ready)
    };
    while now() != (level, ready) {
        assert!(Instant::now() < deadline, "never {level:?}: {pool:?}");
        thread::sleep(Duration::from_millis(5));
    }
}

/// Closes the pool in any case, because the test waits for its thread.
struct ClosePoolOnDrop<'a>(&'a SegmentPool);

impl Drop for ClosePoolOnDrop<'_> {
    fn drop(&mut self) {
        self.0.close();
    }
}

fn segment(dir: &TempDir, seq: u64) {
    create_segment(dir.path(), seq, SEGMENT_BYTES, &[], |_| Ok(())).unwrap();
}

#[test]
fn claimed_space_is_not_taken_and_purged_segments_are_reused() {
    let dir = TempDir::new().unwrap();
    for seq in 1..=4 {
        segment(&dir, seq);
    }
    let pool = SegmentPool::open(dir.path(), SEGMENT_BYTES, Faults::default(), 4, &[]).unwrap();
    thread::scope(|scope| {
        let _closing = ClosePoolOnDrop(&pool);
        scope.spawn(|| pool.run());
        pool.yield_space(DiskSpaceClaim::Later);
        assert_eq!(*pool.space().borrow(), LogSpace::Tight);
        pool.record_used(SEGMENT_BYTES);
        wait_for(&pool, LogSpace::Low, 0);
        pool.retire(&[1]);
        wait_for(&pool, LogSpace::Low, 1);
        pool.take(5).unwrap();
        wait_for(&pool, LogSpace::Low, 0);
        pool.retire(&[2, 3]);
        wait_for(&pool, LogSpace::Tight, 2);
        let names = || fs::read_dir(dir.path()).unwrap().count();
        assert_eq!(names(), 4, "three were used again, none was made");
        // A segment that the log needs to make progress is still created, unless the space is
        // needed now.
        for seq in [6, 7, 8] {
            pool.take(seq).unwrap();
        }
        assert_eq!(names(), 5);
        pool.yield_space(DiskSpaceClaim::Now);
        let taking = scope.spawn(|| pool.take(9).unwrap());
        wait_for(&pool, LogSpace::Exhausted, 0);
        thread::sleep(2 * RETRY_INTERVAL);
        assert!(!taking.is_finished());
        pool.yield_space(DiskSpaceClaim::Nothing);
        taking.join().unwrap();
        wait_for(&pool, LogSpace::Ample, 2);
    });
}
