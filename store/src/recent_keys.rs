//! `RecentKeys`: the keys of a view's latest changes. A cache of a part of the store finds in them what it
//! must read again, at a cost that does not depend on its size.

use std::fmt;
use std::sync::Arc;

/// The length of a list. A view knows at least this many changes, and at most twice as many.
const LENGTH_MAX: usize = 1_024;

/// Two linked lists, the newest key first. Views share their tails, so a change costs no copy.
#[derive(Clone, Default)]
pub(crate) struct RecentKeys {
    current: Option<Arc<ChangedKey>>,
    current_length: usize,
    /// Complete, if there is one.
    previous: Option<Arc<ChangedKey>>,
}

struct ChangedKey {
    key: Box<[u8]>,
    earlier: Option<Arc<ChangedKey>>,
}

impl RecentKeys {
    /// Adds the key of the next revision.
    pub(crate) fn push(&mut self, key: &[u8]) {
        if self.current_length == LENGTH_MAX {
            self.previous = self.current.take();
            self.current_length = 0;
        }
        self.current = Some(Arc::new(ChangedKey {
            key: key.into(),
            earlier: self.current.take(),
        }));
        self.current_length += 1;
    }

    /// Returns the last `count` keys, or `None` if it has fewer.
    pub(crate) fn last(&self, count: usize) -> Option<impl Iterator<Item = &[u8]>> {
        let length = self.current_length + self.previous.as_ref().map_or(0, |_| LENGTH_MAX);
        let lists = [&self.current, &self.previous].into_iter();
        let all = lists
            .flat_map(|list| std::iter::successors(list.as_deref(), |it| it.earlier.as_deref()));
        (count <= length).then(|| all.take(count).map(|it| &*it.key))
    }
}

impl Drop for ChangedKey {
    /// The derived drop would recurse through the whole list.
    fn drop(&mut self) {
        let mut next = self.earlier.take();
        while let Some(mut unshared) = next.and_then(Arc::into_inner) {
            next = unshared.earlier.take();
        }
    }
}

impl fmt::Debug for RecentKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RecentKeys").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_has_the_latest_keys_or_says_that_it_lacks_some() {
        let mut recent = RecentKeys::default();
        assert!(recent.last(1).is_none());
        for pushed in 1..=3 * LENGTH_MAX {
            recent.push(&pushed.to_be_bytes());
            let count = pushed.min(LENGTH_MAX);
            let oldest = recent.last(count).unwrap().last().unwrap();
            assert_eq!(oldest, (pushed + 1 - count).to_be_bytes());
            assert!(recent.last(pushed.min(2 * LENGTH_MAX) + 1).is_none());
        }
    }
}
