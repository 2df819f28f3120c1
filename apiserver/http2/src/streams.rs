//! A map from open streams to values. Stream IDs only grow, so new entries always go to the end.

/// Spare capacity that is kept when streams end.
const SPARE_CAPACITY: usize = 8;

/// The open streams with their values.
#[derive(Debug)]
pub struct Http2StreamMap<T>(Vec<(u32, T)>);

impl<T> Default for Http2StreamMap<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T> Http2StreamMap<T> {
    /// Adds a stream. Its ID must be higher than all earlier ones.
    pub fn push(&mut self, stream: u32, value: T) {
        debug_assert!(self.0.last().is_none_or(|(last, _)| *last < stream));
        self.0.push((stream, value));
    }

    /// Returns a stream's value.
    #[must_use]
    pub fn get(&self, stream: u32) -> Option<&T> {
        let index = self.index(stream)?;
        self.0.get(index).map(|(_, value)| value)
    }

    /// Returns a stream's value mutably.
    pub fn get_mut(&mut self, stream: u32) -> Option<&mut T> {
        let index = self.index(stream)?;
        self.0.get_mut(index).map(|(_, value)| value)
    }

    /// Removes a stream.
    pub fn remove(&mut self, stream: u32) -> Option<T> {
        let index = self.index(stream)?;
        let (_, value) = self.0.remove(index);
        if self.0.is_empty() {
            self.0.shrink_to(SPARE_CAPACITY);
        }
        Some(value)
    }

    /// Iterates over all streams in ID order.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = (u32, &mut T)> {
        self.0.iter_mut().map(|(stream, value)| (*stream, value))
    }

    /// Returns the number of streams.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether there are no streams.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn index(&self, stream: u32) -> Option<usize> {
        self.0
            .binary_search_by_key(&stream, |(stream, _)| *stream)
            .ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_are_added_and_removed() {
        let mut streams = Http2StreamMap::default();
        for stream in [1, 3, 7] {
            streams.push(stream, stream * 10);
        }
        assert_eq!((streams.get(3), streams.get(5)), (Some(&30), None));
        assert_eq!((streams.remove(3), streams.remove(3)), (Some(30), None));
        assert_eq!(
            streams
                .iter_mut()
                .map(|(stream, _)| stream)
                .collect::<Vec<_>>(),
            [1, 7]
        );
        assert_eq!(streams.len(), 2);
    }
}
