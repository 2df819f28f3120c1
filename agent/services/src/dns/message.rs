//! DNS messages: decides what to do with a query, and writes the response.

use std::sync::{Arc, LazyLock};

use domain::base::iana::{Class, Opcode, OptRcode, Rcode, Rtype};
use domain::base::message::RecordSection;
use domain::base::message_builder::{PushError, RecordSectionBuilder};
use domain::base::{
    Message, MessageBuilder, Name, ParsedName, Serial, StaticCompressor, ToName, Ttl,
};
use domain::rdata::{A, Aaaa, AllRecordData, Cname, Ns, Ptr, Soa, Srv, Txt, ZoneRecordData};

use super::zone::{NAME_SERVER, ZONE, ZoneLookup, ZoneRecord, ZoneView};

/// How long clients may cache a response, also a negative one. It is CoreDNS's default.
const TTL: Ttl = Ttl::from_secs(5);

/// The size of a UDP response to a client without EDNS (RFC 1035).
const UDP_BYTES_PLAIN: u16 = 512;

/// The largest UDP response. It fits any usual MTU without fragments.
const UDP_BYTES_MAX: u16 = 1_232;

/// The size of an OPT record without options.
const OPT_BYTES: usize = 11;

/// Maximum number of targets of SRV records whose addresses come with them.
const ADDITIONAL_MAX: usize = 16;

/// Maximum length of a chain of ExternalNames, which may form a cycle.
const ALIASES_MAX: usize = 8;

type DnsName = Name<Vec<u8>>;
type MessageBuffer = StaticCompressor<Vec<u8>>;

/// How a query arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DnsTransport {
    Udp,
    Tcp,
}

/// A message that needs a response.
#[derive(Debug)]
pub(crate) struct DnsQuery {
    message: Message<Vec<u8>>,
    pub(crate) transport: DnsTransport,
}

/// The content of a response.
#[derive(Debug)]
pub(crate) struct DnsReply {
    code: OptRcode,
    records: Vec<(DnsName, ZoneRecord)>,
    /// Whether the zone lacks the name or type. The SOA record then says how long to cache that.
    is_negative: bool,
    /// The addresses of the targets of SRV records.
    additional: Vec<(DnsName, ZoneRecord)>,
    /// The response whose records follow those of the zone.
    upstream: Option<UpstreamResponse>,
}

/// A question for another resolver. Nothing else of a client's query is passed on.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct UpstreamQuestion {
    pub(crate) name: DnsName,
    pub(crate) rtype: Rtype,
    /// The flags DO and CD of DNSSEC.
    pub(crate) wants_signatures: bool,
    pub(crate) skips_validation: bool,
}

/// The response of another resolver.
#[derive(Debug)]
pub(crate) struct UpstreamResponse {
    pub(crate) message: Arc<Message<Vec<u8>>>,
    /// How long it has been in the cache.
    pub(crate) age_s: u32,
}

/// What to do with a query.
#[derive(Debug)]
pub(crate) enum DnsPlan {
    Reply(DnsReply),
    /// Query other resolvers, and complete the reply with their response. The reply has the CNAME records
    /// that lead out of the cluster, if any: stub resolvers do not follow them.
    Forward(DnsReply, UpstreamQuestion),
}

impl DnsQuery {
    /// Returns `None` for a message that gets no response: a fragment of a header, or a response.
    pub(crate) fn parse(bytes: &[u8], transport: DnsTransport) -> Option<Self> {
        let message = Message::from_octets(bytes.to_vec()).ok()?;
        (!message.header().qr()).then_some(Self { message, transport })
    }

    /// Decides on the response. `seed` chooses which record comes first.
    pub(crate) fn plan(&self, zone: &ZoneView<'_>, seed: usize) -> DnsPlan {
        let error = |code| DnsPlan::Reply(DnsReply::empty(code));
        if self.message.header().opcode() != Opcode::QUERY {
            return error(OptRcode::NOTIMP);
        }
        let Ok(question) = self.message.sole_question() else {
            return error(OptRcode::FORMERR);
        };
        let opt = self.message.opt();
        if opt.as_ref().is_some_and(|opt| opt.version() != 0) {
            return error(OptRcode::BADVERS);
        }
        if question.qclass() != Class::IN || self.message.is_xfr() {
            return error(OptRcode::REFUSED);
        }
        let question = UpstreamQuestion {
            name: question.qname().to_vec(),
            rtype: question.qtype(),
            wants_signatures: opt.is_some_and(|opt| opt.dnssec_ok()),
            skips_validation: self.message.header().cd(),
        };
        resolve(zone, question, seed)
    }

    /// Writes the response. If it is too long, it has the records that fit and the TC flag.
    pub(crate) fn respond(&self, reply: &DnsReply) -> Vec<u8> {
        let opt = self.message.opt();
        let bytes_max = match self.transport {
            DnsTransport::Udp => (opt.as_ref().map_or(0, |opt| opt.udp_payload_size()))
                .clamp(UDP_BYTES_PLAIN, UDP_BYTES_MAX),
            DnsTransport::Tcp => u16::MAX,
        };
        let target = StaticCompressor::new(Vec::with_capacity(UDP_BYTES_PLAIN.into()));
        let mut builder = MessageBuilder::from_target(target).expect("a Vec can grow");
        builder.set_push_limit(usize::from(bytes_max) - OPT_BYTES);
        let mut writer = builder.start_error(&self.message, reply.code.rcode());
        let mut records = reply.records.iter();
        let written = records.try_for_each(|(name, record)| push(&mut writer, name, record));
        let upstream = reply.upstream.as_ref();
        let written = written.and_then(|()| {
            upstream.map_or(Ok(()), |it| it.copy(it.message.answer().ok(), &mut writer))
        });
        let header = writer.header_mut();
        header.set_tc(written.is_err() || upstream.is_some_and(|it| it.message.header().tc()));
        header.set_aa(reply.is_negative || !reply.records.is_empty());
        header.set_ra(true);
        let wants_validation =
            self.message.header().ad() || opt.as_ref().is_some_and(|opt| opt.dnssec_ok());
        header.set_ad(
            wants_validation
                && reply.records.is_empty()
                && upstream.is_some_and(|it| it.message.header().ad()),
        );
        header.set_cd(self.message.header().cd());
        // The other sections are optional.
        let mut writer = writer.authority();
        if reply.is_negative {
            let _optional = push(&mut writer, &ZONE_NAME, &ZoneRecord::Soa);
        }
        let _optional = upstream.map(|it| it.copy(it.message.authority().ok(), &mut writer));
        let mut writer = writer.additional();
        let _optional = reply
            .additional
            .iter()
            .try_for_each(|(name, record)| push(&mut writer, name, record));
        let _optional = upstream.map(|it| it.copy(it.message.additional().ok(), &mut writer));
        writer.clear_push_limit();
        if let Some(of_query) = opt {
            let _unlimited = writer.opt(|opt| {
                opt.set_dnssec_ok(of_query.dnssec_ok());
                opt.set_udp_payload_size(UDP_BYTES_MAX);
                opt.set_rcode(reply.code);
                Ok(())
            });
        }
        writer.finish().into_target()
    }
}

impl DnsReply {
    /// A response without records.
    pub(crate) const fn empty(code: OptRcode) -> Self {
        Self {
            code,
            records: Vec::new(),
            is_negative: false,
            additional: Vec::new(),
            upstream: None,
        }
    }

    /// Adds the response of another resolver, whose code then is the reply's (RFC 6604). Without a
    /// response, the reply is a failure.
    pub(crate) fn complete(mut self, upstream: Option<UpstreamResponse>) -> Self {
        let Some(response) = &upstream else {
            return Self::empty(OptRcode::SERVFAIL);
        };
        (self.code, self.upstream) = (response.message.header().rcode().into(), upstream);
        self
    }
}

impl UpstreamQuestion {
    /// Returns the query. EDNS lets a response have up to 1,232 bytes over UDP.
    pub(crate) fn query(&self, id: u16, has_edns: bool) -> Vec<u8> {
        let mut writer = MessageBuilder::new_vec().question();
        let header = writer.header_mut();
        header.set_id(id);
        header.set_rd(true);
        header.set_ad(has_edns);
        header.set_cd(self.skips_validation);
        let _unlimited = writer.push((&self.name, self.rtype));
        let mut writer = writer.additional();
        if has_edns {
            let _unlimited = writer.opt(|opt| {
                opt.set_udp_payload_size(UDP_BYTES_MAX);
                opt.set_dnssec_ok(self.wants_signatures);
                Ok(())
            });
        }
        writer.finish()
    }
}

impl UpstreamResponse {
    /// Copies the records of a section, with what is left of their TTLs.
    fn copy(
        &self,
        section: Option<RecordSection<'_, Vec<u8>>>,
        writer: &mut impl RecordSectionBuilder<MessageBuffer>,
    ) -> Result<(), PushError> {
        let records = section
            .into_iter()
            .flatten()
            .map_while(Result::ok)
            .filter(|record| record.rtype() != Rtype::OPT);
        for record in records {
            if let Ok(mut record) = record.to_any_record::<AllRecordData<_, ParsedName<_>>>() {
                record.set_ttl(Ttl::from_secs(
                    record.ttl().as_secs().saturating_sub(self.age_s),
                ));
                writer.push(record)?;
            }
        }
        Ok(())
    }
}

/// Returns the code of `response`, or `None` if it is not a response to `query`.
pub(crate) fn response_code(query: &[u8], response: &[u8]) -> Option<Rcode> {
    let query = Message::from_octets(query).ok()?;
    let response = Message::from_octets(response).ok()?;
    response
        .is_answer(&query)
        .then(|| response.header().rcode())
}

fn resolve(zone: &ZoneView<'_>, mut question: UpstreamQuestion, seed: usize) -> DnsPlan {
    let mut reply = DnsReply::empty(OptRcode::NOERROR);
    let rtype = question.rtype;
    for _ in 0..ALIASES_MAX {
        let records = match lookup(zone, &question.name) {
            ZoneLookup::Outside => return DnsPlan::Forward(reply, question),
            ZoneLookup::Unavailable => break,
            ZoneLookup::Missing => {
                (reply.code, reply.is_negative) =
                    (OptRcode::NXDOMAIN, question.name.ends_with(&*ZONE_NAME));
                return DnsPlan::Reply(reply);
            }
            ZoneLookup::Found(records) => records,
        };
        let is_wanted = |record: &ZoneRecord| rtype == Rtype::ANY || rtype == rtype_of(record);
        if let Some(alias @ ZoneRecord::Cname(target)) = records.first()
            && !is_wanted(alias)
        {
            let Some(target) = name(target) else { break };
            let alias_owner = std::mem::replace(&mut question.name, target);
            reply.records.push((alias_owner, alias.clone()));
            continue;
        }
        let mut wanted: Vec<ZoneRecord> = records.into_iter().filter(is_wanted).collect();
        let first = seed.checked_rem(wanted.len()).unwrap_or(0);
        wanted.rotate_left(first);
        // The zone's SOA record would be out of place in a response about another name.
        reply.is_negative = wanted.is_empty() && question.name.ends_with(&*ZONE_NAME);
        reply.additional = wanted
            .iter()
            .take(ADDITIONAL_MAX)
            .filter_map(|record| addresses_of(zone, record))
            .flatten()
            .collect();
        reply.records.extend(
            wanted
                .into_iter()
                .map(|record| (question.name.clone(), record)),
        );
        return DnsPlan::Reply(reply);
    }
    DnsPlan::Reply(DnsReply::empty(OptRcode::SERVFAIL))
}

/// Returns the addresses of an SRV record's target.
fn addresses_of(
    zone: &ZoneView<'_>,
    record: &ZoneRecord,
) -> Option<impl Iterator<Item = (DnsName, ZoneRecord)> + use<>> {
    let ZoneRecord::Srv { target, .. } = record else {
        return None;
    };
    let target = name(target)?;
    let ZoneLookup::Found(records) = lookup(zone, &target) else {
        return None;
    };
    let addresses = records
        .into_iter()
        .filter(|record| rtype_of(record) == Rtype::A);
    Some(addresses.map(move |record| (target.clone(), record)))
}

fn lookup(zone: &ZoneView<'_>, name: &DnsName) -> ZoneLookup {
    // The bytes of lengths are below those of letters.
    let Ok(lower) = DnsName::from_octets(name.as_slice().to_ascii_lowercase()) else {
        return ZoneLookup::Missing;
    };
    let labels = lower.iter().filter(|label| !label.is_root());
    let labels: Vec<&str> = labels
        .map(|label| str::from_utf8(label.as_slice()).unwrap_or("?"))
        .collect();
    zone.lookup(&labels)
}

const fn rtype_of(record: &ZoneRecord) -> Rtype {
    match record {
        ZoneRecord::A(_) => Rtype::A,
        ZoneRecord::Aaaa(_) => Rtype::AAAA,
        ZoneRecord::Srv { .. } => Rtype::SRV,
        ZoneRecord::Ptr(_) => Rtype::PTR,
        ZoneRecord::Cname(_) => Rtype::CNAME,
        ZoneRecord::Txt(_) => Rtype::TXT,
        ZoneRecord::Soa => Rtype::SOA,
        ZoneRecord::Ns => Rtype::NS,
    }
}

/// Writes a record, unless its data contains something that is not a valid name.
fn push(
    writer: &mut impl RecordSectionBuilder<MessageBuffer>,
    owner: &DnsName,
    record: &ZoneRecord,
) -> Result<(), PushError> {
    record_data(record).map_or(Ok(()), |data| writer.push((owner, TTL, data)))
}

fn record_data(record: &ZoneRecord) -> Option<ZoneRecordData<Vec<u8>, DnsName>> {
    Some(match record {
        ZoneRecord::A(ip) => ZoneRecordData::A(A::new(*ip)),
        ZoneRecord::Aaaa(ip) => ZoneRecordData::Aaaa(Aaaa::new(*ip)),
        ZoneRecord::Srv { port, target } => {
            ZoneRecordData::Srv(Srv::new(0, 100, *port, name(target)?))
        }
        ZoneRecord::Ptr(target) => ZoneRecordData::Ptr(Ptr::new(name(target)?)),
        ZoneRecord::Cname(target) => ZoneRecordData::Cname(Cname::new(name(target)?)),
        ZoneRecord::Txt(text) => ZoneRecordData::Txt(Txt::build_from_slice(text.as_bytes()).ok()?),
        ZoneRecord::Soa => ZoneRecordData::Soa(SOA.clone()),
        ZoneRecord::Ns => ZoneRecordData::Ns(Ns::new(name(NAME_SERVER)?)),
    })
}

static ZONE_NAME: LazyLock<DnsName> =
    LazyLock::new(|| name(ZONE).expect("the zone has a valid name"));

/// Only the last field matters, since nobody may transfer the zone.
static SOA: LazyLock<Soa<DnsName>> = LazyLock::new(|| {
    let [server, contact] = [NAME_SERVER, &format!("hostmaster.{ZONE}")]
        .map(|text| name(text).expect("both names are valid"));
    let hour = Ttl::from_secs(3_600);
    Soa::new(server, contact, Serial(1), hour, hour, hour, TTL)
});

fn name(text: &str) -> Option<DnsName> {
    Name::vec_from_str(text).ok()
}
