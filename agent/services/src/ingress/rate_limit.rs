//! Limits the rate of each client's requests to one Ingress, as nginx's `limit_req ... nodelay` does.

use std::net::IpAddr;
use std::time::Instant;

use stoa_client::rate_limit::{KeyedTokenBuckets, TokenRate};
use stoa_manifests::ingress::ClientRateLimit;

/// Maximum number of clients that are remembered. Further ones share one limit.
const CLIENTS_MAX: usize = 10_000;

/// The time of the first request, from which the buckets count, and the buckets of each client.
#[derive(Debug, Default)]
pub(crate) struct ClientRates(Option<(Instant, KeyedTokenBuckets<IpAddr, 2>)>);

impl ClientRates {
    /// Counts a request, unless it is over the limit.
    pub(crate) fn admit(&mut self, limit: &ClientRateLimit, client: IpAddr, now: Instant) -> bool {
        if limit.exempt.iter().any(|range| range.contains(&client)) {
            return true;
        }
        let empty = || (now, KeyedTokenBuckets::new(CLIENTS_MAX));
        let (start, buckets) = self.0.get_or_insert_with(empty);
        let rates = limit.rates.map(|rate| {
            // nginx's burst counts only the requests that come early, so the bucket holds one more.
            rate.map(|(interval, early)| TokenRate {
                burst: early.saturating_add(1),
                interval,
            })
        });
        let elapsed = now.saturating_duration_since(*start);
        buckets.take(client, rates, elapsed).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::edge::ambient::now;

    #[test]
    fn a_client_gets_its_burst_and_then_its_rate() {
        let limit = ClientRateLimit {
            rates: [Some((Duration::from_millis(500), 10)), None],
            exempt: vec!["10.0.0.3/32".parse().unwrap()],
        };
        let mut rates = ClientRates::default();
        let start = now();
        let mut admitted = |host: u8, seconds| {
            let at = start + Duration::from_secs(seconds);
            (0..50)
                .filter(|_| rates.admit(&limit, [10, 0, 0, host].into(), at))
                .count()
        };
        assert_eq!(
            [
                admitted(1, 0),
                admitted(1, 1),
                admitted(2, 1),
                admitted(3, 1),
                admitted(2, 60)
            ],
            [11, 2, 11, 50, 11]
        );
    }
}
