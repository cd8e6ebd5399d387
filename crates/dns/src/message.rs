//! Builds a query with one question, and takes SRV and PTR records from the response. `simple-dns` knows the wire format.

use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE, header_buffer};

/// The record type for reverse lookups.
pub const PTR: u16 = 12;
/// The record type for service lookups.
pub const SRV: u16 = 33;

/// An SRV record, which names one server of a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Srv {
    /// Clients try servers with lower values first.
    pub priority: u16,
    /// The relative share of traffic among servers with the same priority.
    pub weight: u16,
    /// The server's port.
    pub port: u16,
    /// The server's host name, with a trailing dot.
    pub target: String,
}

/// The records in a response.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Records {
    pub srv: Vec<Srv>,
    /// Host names, without a trailing dot.
    pub ptr: Vec<String>,
}

/// A decoded response.
#[derive(Debug, PartialEq, Eq)]
pub enum Answer {
    Records(Records),
    NoSuchName,
    Truncated,
    /// The server reported an error with this response code (RCODE).
    Refused(u16),
}

/// The error for a message that is malformed or is not a response to the query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Malformed;

/// Encodes a query. Returns `None` if `name` is not a valid domain name.
pub fn question(id: u16, name: &str, kind: u16) -> Option<Vec<u8>> {
    // `Name::new` would skip empty labels.
    if name.strip_suffix('.').unwrap_or(name).split('.').any(str::is_empty) {
        return None;
    }

    let mut query = Packet::new_query(id);
    query.set_flags(PacketFlag::RECURSION_DESIRED);
    query.questions.push(Question::new(
        Name::new(name).ok()?,
        TYPE::from(kind).into(),
        CLASS::IN.into(),
        false,
    ));
    query.build_bytes_vec().ok()
}

const RESERVED_FLAG: u8 = 0x40;

/// Decodes the response to `query`.
pub fn read(bytes: &[u8], query: &[u8]) -> Result<Answer, Malformed> {
    // Hide the sections that are not needed by setting their counts to zero, so that a damaged record there is ignored, as
    // in Go. A truncated response may end in the middle of an answer.
    let is_truncated = header_buffer::has_flags(bytes, PacketFlag::TRUNCATION).map_err(|_| Malformed)?;
    let mut bytes = bytes.to_vec();
    let unused_counts = if is_truncated { 6..12 } else { 8..12 };
    bytes.get_mut(unused_counts).ok_or(Malformed)?.fill(0);
    // Go ignores the reserved flag too, but the library rejects it.
    bytes[3] &= !RESERVED_FLAG;

    let response = Packet::parse(&bytes).map_err(|_| Malformed)?;
    if !responds_to(&response, &Packet::parse(query).map_err(|_| Malformed)?) {
        return Err(Malformed);
    }
    match response.rcode() {
        _ if is_truncated => return Ok(Answer::Truncated),
        RCODE::NoError => {}
        RCODE::NameError => return Ok(Answer::NoSuchName),
        code => return Ok(Answer::Refused(code.into())),
    }

    let mut records = Records::default();
    for record in response.answers {
        match record.rdata {
            RData::SRV(srv) => {
                let target = host_name(&srv.target)? + ".";
                records.srv.push(Srv { priority: srv.priority, weight: srv.weight, port: srv.port, target });
            }
            RData::PTR(name) => records.ptr.push(host_name(&name)?),
            // Skip other types. A CNAME record is followed by the records of its target.
            _ => {}
        }
    }
    Ok(Answer::Records(records))
}

fn responds_to(response: &Packet<'_>, query: &Packet<'_>) -> bool {
    let ([repeated], [asked]) = (&response.questions[..], &query.questions[..]) else { return false };
    response.has_flags(PacketFlag::RESPONSE)
        && response.id() == query.id()
        && (&repeated.qname, repeated.qtype, repeated.qclass) == (&asked.qname, asked.qtype, asked.qclass)
}

/// Rejects a name with characters that cannot occur in a host name. Callers only look for host names.
fn host_name(name: &Name<'_>) -> Result<String, Malformed> {
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_*".contains(byte);
    if name.as_bytes().flatten().all(is_plain) { Ok(name.to_string()) } else { Err(Malformed) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pointer_loops_and_truncated_responses_are_rejected() {
        let query = question(7, "a.b", PTR).unwrap();
        let mut looped = query.clone();
        looped[2] = 0x80;
        looped[7] = 1;
        let at = looped.len() as u8 + 12;
        looped.extend([0xc0, 12, 0, 12, 0, 1, 0, 0, 0, 0, 0, 2, 0xc0, at]);
        assert_eq!(read(&looped, &query), Err(Malformed));
        // The parser must terminate on every prefix and on every single-byte change of a valid response.
        let mut good = looped.clone();
        let last = good.len() - 1;
        good[last] = 12;
        assert_eq!(
            read(&good, &query),
            Ok(Answer::Records(Records { ptr: vec!["a.b".into()], ..Default::default() }))
        );
        for cut in 0..good.len() {
            assert!(read(&good[..cut], &query).is_err());
            for value in 0..=255 {
                let mut changed = good.clone();
                changed[cut] = value;
                let _ = read(&changed, &query);
            }
        }
    }

    #[test]
    fn only_the_needed_sections_must_be_intact() {
        let query = question(7, "a.b", PTR).unwrap();
        let records = || Answer::Records(Records::default());

        // The flags, the offset of the count that announces a record, and the result if that record is cut short.
        for (flags, count_at, expected) in [
            (0x82, 7, Ok(Answer::Truncated)),
            (0x80, 7, Err(Malformed)),
            (0x80, 9, Ok(records())),
            (0x80, 11, Ok(records())),
        ] {
            let mut response = [&query[..], &[0xc0, 12, 0]].concat();
            response[2] = flags;
            response[3] = RESERVED_FLAG;
            response[count_at] = 1;
            assert_eq!(read(&response, &query), expected, "{flags:x} {count_at}");
        }
    }
}
