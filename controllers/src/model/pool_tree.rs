//! Pools form a tree by their dotted names: `eng.batch` is a child of `eng`.

/// Returns the pool and its ancestors: `eng.batch.night`, `eng.batch`, `eng`.
pub fn self_and_ancestors(pool: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(pool), |name| {
        name.rsplit_once('.').map(|(parent, _)| parent)
    })
}

/// Whether `pool` is `ancestor` or one of its descendants: `eng.batch` is within `eng`.
#[must_use]
pub(crate) fn is_within(pool: &str, ancestor: &str) -> bool {
    pool.strip_prefix(ancestor)
        .is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pools_nest_by_dots() {
        assert!(is_within("eng", "eng"));
        assert!(is_within("eng.batch", "eng"));
        assert!(!is_within("engine", "eng"));
        assert!(!is_within("eng", "eng.batch"));
        assert!(self_and_ancestors("a.b.c").eq(["a.b.c", "a.b", "a"]));
    }
}
