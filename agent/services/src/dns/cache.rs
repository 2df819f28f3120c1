//! The responses of other resolvers, kept for a short time within a bound on memory.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use domain::base::Message;
use domain::base::iana::Rcode;
use domain::rdata::Soa;

use super::message::{UpstreamQuestion, UpstreamResponse};

/// The longest time that a response is kept, as in Kubernetes' configuration of CoreDNS.
const LIFETIME_MAX_S: u32 = 30;

/// The size of one generation. There are two.
const GENERATION_BYTES_MAX: usize = 4 << 20;

/// What an entry takes besides its message and its name.
const ENTRY_BYTES: usize = 200;

/// New entries go into the current generation. When that is full, it replaces the previous one.
#[derive(Debug, Default)]
pub(crate) struct DnsCache {
    generations: [HashMap<UpstreamQuestion, CacheEntry>; 2],
    current_bytes: usize,
}

#[derive(Debug)]
struct CacheEntry {
    message: Arc<Message<Vec<u8>>>,
    stored: Instant,
    lifetime: Duration,
}

impl DnsCache {
    pub(crate) fn get(
        &self,
        question: &UpstreamQuestion,
        now: Instant,
    ) -> Option<UpstreamResponse> {
        let entry = self.generations.iter().find_map(|all| all.get(question))?;
        let age = Some(now.saturating_duration_since(entry.stored))
            .filter(|age| *age < entry.lifetime)?;
        Some(UpstreamResponse {
            message: Arc::clone(&entry.message),
            age_s: age.as_secs().try_into().ok()?,
        })
    }

    /// Keeps a response, unless it is an error or may not be kept.
    pub(crate) fn put(
        &mut self,
        question: UpstreamQuestion,
        message: &Arc<Message<Vec<u8>>>,
        now: Instant,
    ) {
        let Some(lifetime_s) = lifetime_s(message) else {
            return;
        };
        let bytes = ENTRY_BYTES + question.name.len() + message.as_slice().len();
        if self.current_bytes + bytes > GENERATION_BYTES_MAX {
            self.generations[1] = std::mem::take(&mut self.generations[0]);
            self.current_bytes = 0;
        }
        self.current_bytes += bytes;
        let lifetime = Duration::from_secs(lifetime_s.into());
        self.generations[0].insert(
            question,
            CacheEntry {
                message: Arc::clone(message),
                stored: now,
                lifetime,
            },
        );
    }
}

/// A response without records is kept only if an SOA record says for how long (RFC 2308).
fn lifetime_s(message: &Message<Vec<u8>>) -> Option<u32> {
    let header = message.header();
    if header.tc() || ![Rcode::NOERROR, Rcode::NXDOMAIN].contains(&header.rcode()) {
        return None;
    }
    let records = message
        .answer()
        .ok()?
        .map_while(Result::ok)
        .map(|record| record.ttl());
    let zones = message
        .authority()
        .ok()?
        .limit_to::<Soa<_>>()
        .map_while(Result::ok);
    let shortest = records
        .chain(zones.map(|record| record.ttl().min(record.data().minimum())))
        .min()?;
    Some(shortest.as_secs().min(LIFETIME_MAX_S)).filter(|seconds| *seconds > 0)
}

#[cfg(test)]
mod tests {
    use domain::base::iana::Rtype;
    use domain::base::{MessageBuilder, Name};
    use domain::rdata::A;

    use super::*;

    #[test]
    fn a_response_is_kept_for_its_ttl_and_within_the_bound() {
        let question = |number: usize| UpstreamQuestion {
            name: Name::vec_from_str(&format!("n{number}.test")).unwrap(),
            rtype: Rtype::A,
            wants_signatures: false,
            skips_validation: false,
        };
        let response = |ttl: u32| {
            let mut writer = MessageBuilder::new_vec().answer();
            writer
                .push((question(0).name, ttl, A::from_octets(192, 0, 2, 1)))
                .unwrap();
            Arc::new(writer.into_message())
        };
        let mut cache = DnsCache::default();
        let start = crate::edge::ambient::now();
        for (ttl, kept_s) in [(0, 0), (7, 7), (3_600, 30)] {
            cache.put(question(0), &response(ttl), start);
            let ages =
                (0..60).filter_map(|at| cache.get(&question(0), start + Duration::from_secs(at)));
            assert!(ages.map(|response| response.age_s).eq(0..kept_s), "{ttl}");
        }
        let message = response(60);
        (1..50_000).for_each(|number| cache.put(question(number), &message, start));
        assert!(
            cache.get(&question(0), start).is_none()
                && cache.get(&question(40_000), start).is_some()
        );
    }
}
