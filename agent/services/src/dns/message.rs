//! DNS messages: decides what to do with a query, and writes the response.

use domain::base::iana::{Class, Opcode, OptRcode, Rcode, Rtype};
use domain::base::message_builder::{AnswerBuilder, PushError};
use domain::base::{Message, MessageBuilder, Name, Serial, StaticCompressor, ToName, Ttl};
use domain::rdata::{A, Aaaa, Cname, Ptr, Soa, Srv, Txt, ZoneRecordData};

use super::zone::{self, ZONE, ZoneLookup, ZoneRecord};
use crate::table::RoutingTable;

/// How long clients may cache a response, also a negative one. It is CoreDNS's default.
const TTL: Ttl = Ttl::from_secs(5);

/// The size of a UDP response to a client without EDNS (RFC 1035).
const UDP_BYTES_PLAIN: u16 = 512;

/// The largest UDP response. It fits any usual MTU without fragments.
const UDP_BYTES_MAX: u16 = 1_232;

/// The size of an OPT record without options.
const OPT_BYTES: usize = 11;

/// Maximum length of a chain of ExternalNames, which may form a cycle.
const ALIASES_MAX: usize = 8;

type DnsName = Name<Vec<u8>>;
type RecordWriter = AnswerBuilder<StaticCompressor<Vec<u8>>>;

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
}

/// What to do with a query.
#[derive(Debug)]
pub(crate) enum DnsPlan {
    Reply(DnsReply),
    /// Pass the query to the host's resolvers.
    Forward,
    /// The reply ends in a CNAME that leaves the cluster. Stub resolvers do not follow it, so send
    /// this query to the host's resolvers and add the addresses.
    Follow(DnsReply, Vec<u8>),
}

impl DnsQuery {
    /// Returns `None` for a message that gets no response: a fragment of a header, or a response.
    pub(crate) fn parse(bytes: &[u8], transport: DnsTransport) -> Option<Self> {
        let message = Message::from_octets(bytes.to_vec()).ok()?;
        (!message.header().qr()).then_some(Self { message, transport })
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        self.message.as_slice()
    }

    /// Decides on the response. `seed` chooses which record comes first.
    pub(crate) fn plan(&self, table: &RoutingTable, seed: usize) -> DnsPlan {
        let error = |code| DnsPlan::Reply(DnsReply::empty(code));
        if self.message.header().opcode() != Opcode::QUERY {
            return error(OptRcode::NOTIMP);
        }
        let Ok(question) = self.message.sole_question() else {
            return error(OptRcode::FORMERR);
        };
        if self.message.opt().is_some_and(|opt| opt.version() != 0) {
            return error(OptRcode::BADVERS);
        }
        if question.qclass() != Class::IN || self.message.is_xfr() {
            return error(OptRcode::REFUSED);
        }
        resolve(table, question.qname().to_vec(), question.qtype(), seed)
    }

    /// Writes the response. If it is too long, it has the records that fit and the TC flag.
    pub(crate) fn respond(&self, reply: &DnsReply) -> Vec<u8> {
        let opt = self.message.opt();
        let bytes_max = match self.transport {
            DnsTransport::Udp => (opt.as_ref().map_or(0, |opt| opt.udp_payload_size()))
                .clamp(UDP_BYTES_PLAIN, UDP_BYTES_MAX),
            DnsTransport::Tcp => u16::MAX,
        };
        let target = StaticCompressor::new(Vec::new());
        let mut builder = MessageBuilder::from_target(target).expect("a Vec can grow");
        builder.set_push_limit(usize::from(bytes_max) - OPT_BYTES);
        let mut writer = builder.start_error(&self.message, reply.code.rcode());
        let mut records = reply.records.iter();
        let written = records.try_for_each(|(name, record)| push(&mut writer, name, record));
        let header = writer.header_mut();
        header.set_tc(written.is_err());
        header.set_aa(reply.is_negative || !reply.records.is_empty());
        header.set_ra(true);
        let mut writer = writer.authority();
        if let Some((zone, soa)) = name(ZONE).zip(soa()).filter(|_| reply.is_negative) {
            let _optional = writer.push((zone, TTL, soa));
        }
        let mut writer = writer.additional();
        writer.clear_push_limit();
        if opt.is_some() {
            let _unlimited = writer.opt(|opt| {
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
        }
    }

    /// Adds the addresses in an upstream response, as those of the last CNAME's target.
    pub(crate) fn add_addresses(&mut self, response: &[u8]) -> Option<()> {
        let (_, ZoneRecord::Cname(target)) = self.records.last()? else {
            return None;
        };
        let (target, message) = (name(target)?, Message::from_octets(response).ok()?);
        let section = message.answer().ok()?;
        let v4 = section.limit_to::<A>().map_while(Result::ok);
        let v6 = section.limit_to::<Aaaa>().map_while(Result::ok);
        let v4 = v4.map(|record| ZoneRecord::A(record.data().addr()));
        let v6 = v6.map(|record| ZoneRecord::Aaaa(record.data().addr()));
        let records = v4.chain(v6).map(|record| (target.clone(), record));
        self.records.extend(records);
        Some(())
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

fn resolve(table: &RoutingTable, mut owner: DnsName, rtype: Rtype, seed: usize) -> DnsPlan {
    let mut reply = DnsReply::empty(OptRcode::NOERROR);
    for _ in 0..ALIASES_MAX {
        let records = match lookup(table, &owner) {
            ZoneLookup::Outside if reply.records.is_empty() => return DnsPlan::Forward,
            ZoneLookup::Outside => {
                return match address_query(&owner, rtype) {
                    Some(query) => DnsPlan::Follow(reply, query),
                    None => DnsPlan::Reply(reply),
                };
            }
            ZoneLookup::Unavailable => break,
            ZoneLookup::Missing => {
                (reply.code, reply.is_negative) = (OptRcode::NXDOMAIN, true);
                return DnsPlan::Reply(reply);
            }
            ZoneLookup::Found(records) => records,
        };
        let is_wanted = |record: &ZoneRecord| rtype == Rtype::ANY || rtype == rtype_of(record);
        if let Some(alias @ ZoneRecord::Cname(target)) = records.first()
            && !is_wanted(alias)
        {
            let Some(target) = name(target) else { break };
            let alias_owner = std::mem::replace(&mut owner, target);
            reply.records.push((alias_owner, alias.clone()));
            continue;
        }
        let mut wanted: Vec<ZoneRecord> = records.into_iter().filter(is_wanted).collect();
        let first = seed.checked_rem(wanted.len()).unwrap_or(0);
        wanted.rotate_left(first);
        // The zone's SOA record would be out of place in a response about a reverse name.
        reply.is_negative = wanted.is_empty() && name(ZONE).is_some_and(|z| owner.ends_with(&z));
        let owned = wanted.into_iter().map(|record| (owner.clone(), record));
        reply.records.extend(owned);
        return DnsPlan::Reply(reply);
    }
    DnsPlan::Reply(DnsReply::empty(OptRcode::SERVFAIL))
}

fn lookup(table: &RoutingTable, name: &DnsName) -> ZoneLookup {
    let labels: Vec<String> = (name.iter().filter(|label| !label.is_root()))
        .map(|label| String::from_utf8_lossy(label.as_slice()).to_ascii_lowercase())
        .collect();
    let labels: Vec<&str> = labels.iter().map(String::as_str).collect();
    zone::lookup(table, &labels)
}

/// Returns a recursive query, if `rtype` is a type of address.
fn address_query(name: &DnsName, rtype: Rtype) -> Option<Vec<u8>> {
    if rtype != Rtype::A && rtype != Rtype::AAAA {
        return None;
    }
    let mut writer = MessageBuilder::new_vec().question();
    writer.header_mut().set_rd(true);
    writer.push((name, rtype)).ok()?;
    Some(writer.finish())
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
    }
}

/// Writes a record, unless its data contains something that is not a valid name.
fn push(writer: &mut RecordWriter, owner: &DnsName, record: &ZoneRecord) -> Result<(), PushError> {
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
        ZoneRecord::Soa => ZoneRecordData::Soa(soa()?),
    })
}

/// Only the last field matters, since nobody may transfer the zone.
fn soa() -> Option<Soa<DnsName>> {
    let server = name(&format!("kube-dns.kube-system.svc.{ZONE}"))?;
    let contact = name(&format!("hostmaster.{ZONE}"))?;
    let hour = Ttl::from_secs(3_600);
    Some(Soa::new(server, contact, Serial(1), hour, hour, hour, TTL))
}

fn name(text: &str) -> Option<DnsName> {
    Name::vec_from_str(text).ok()
}
