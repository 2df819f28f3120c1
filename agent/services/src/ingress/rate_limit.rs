//! Limits the rate of each client's requests to one Ingress, as nginx's `limit_req ... nodelay` does.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Instant;

use manifests::ingress::ClientRateLimit;

/// Maximum number of clients that are remembered. Further ones share one limit.
const CLIENTS_MAX: usize = 10_000;

/// For each client and rate, the time until which its earlier requests have used the rate up.
#[derive(Debug, Default)]
pub(crate) struct ClientRates {
    used_until: BTreeMap<Option<IpAddr>, [Instant; 2]>,
    requests_since_cleanup: usize,
}

impl ClientRates {
    /// Counts a request, unless it is over the limit.
    pub(crate) fn admit(&mut self, limit: &ClientRateLimit, client: IpAddr, now: Instant) -> bool {
        if limit.exempt.iter().any(|range| range.contains(&client)) {
            return true;
        }
        self.requests_since_cleanup += 1;
        if self.requests_since_cleanup > self.used_until.len() {
            self.requests_since_cleanup = 0;
            self.used_until
                .retain(|_, times| times.iter().any(|until| *until > now));
        }
        let is_tracked =
            self.used_until.len() < CLIENTS_MAX || self.used_until.contains_key(&Some(client));
        let stored = self
            .used_until
            .entry(is_tracked.then_some(client))
            .or_insert([now; 2]);
        let mut next = *stored;
        for (until, rate) in next.iter_mut().zip(limit.rates) {
            let Some((interval, burst)) = rate else {
                continue;
            };
            if until.saturating_duration_since(now) > interval.saturating_mul(burst) {
                return false;
            }
            *until = now.max(*until) + interval;
        }
        *stored = next;
        true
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
        let (mut rates, start) = (ClientRates::default(), now());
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
        assert_eq!(rates.used_until.len(), 1);
    }
}
