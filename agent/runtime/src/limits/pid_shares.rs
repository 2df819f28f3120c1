//! Divides an agent's process ids among the namespaces that have runs there.
//!
//! The kernel has limits but no guarantees, and a fork bomb is faster than any poll. So the limits never
//! add up to more than there is: whatever the others do, a namespace can reach its own.
//!
//! Half of the ids are guaranteed, in equal parts, with one more part for the namespace that comes next.
//! The other half goes to those who need more, so a large namespace can grow beside many small ones.

/// Returns the limit of each namespace, given how many ids each one uses.
pub(crate) fn pid_shares(total: u64, used: &[u64]) -> Vec<u64> {
    let count = used.len() as u64;
    let guaranteed = (total / 2 / (count + 1)).max(1);
    let flexible = total.saturating_sub(guaranteed * (count + 1));
    let excess = |used: &u64| used.saturating_sub(guaranteed);
    let taken: u64 = used.iter().map(excess).sum();

    let flexible_part = |used: &u64| match flexible.checked_sub(taken) {
        Some(free) => excess(used) + free / count,
        // The guarantees have shrunk. Those above their limit start nothing until they are below it.
        None => excess(used) * flexible / taken,
    };
    used.iter()
        .map(|used| guaranteed + flexible_part(used))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fork_bombs_leave_the_others_their_guarantee() {
        for bombs in 1..8 {
            // One quiet namespace, and those that take all they may after each poll.
            let mut used = vec![1; bombs + 1];
            for _ in 0..20 {
                let limits = pid_shares(3_000, &used);
                used[1..].copy_from_slice(&limits[1..]);
                assert!(limits[0] >= 1_500 / (bombs as u64 + 2), "{limits:?}");
                assert!(limits.iter().sum::<u64>() < 3_000, "{limits:?}");
            }

            used.push(0);
            let newcomer = pid_shares(3_000, &used)[bombs + 1];
            assert!(used.iter().sum::<u64>() + newcomer <= 3_000, "{used:?}");
        }
    }

    #[test]
    fn a_namespace_grows_beside_many_small_ones() {
        let mut used = [10; 20];
        for _ in 0..60 {
            used[0] = pid_shares(30_000, &used)[0];
        }
        assert!(used[0] > 14_000, "{used:?}");
        assert_eq!(pid_shares(30_000, &[0]), [22_500]);
        assert_eq!(pid_shares(1, &[0, 5]), [1, 1]);
    }
}
