//! The subset of the ZooKeeper protocol needed to find masters.
//!
//! Every frame starts with a four-byte length. All numbers are big-endian.

/// Session timeout in milliseconds. A session is only used for three requests.
const SESSION_TIMEOUT_MS: u32 = 10_000;

/// Size limit of a response. A master's znode has a few hundred bytes.
pub(crate) const FRAME_MAX: usize = 1 << 20;

/// Builds the request that opens a session.
pub(crate) fn connect_request() -> Vec<u8> {
    let mut frame = Vec::new();
    frame.extend(0_u32.to_be_bytes()); // version
    frame.extend(0_u64.to_be_bytes()); // last transaction seen
    frame.extend(SESSION_TIMEOUT_MS.to_be_bytes());
    frame.extend(0_u64.to_be_bytes()); // a new session
    put_buffer(&mut frame, &[0; 16]); // the session's password
    framed(&frame)
}

/// Builds a `getChildren` request.
pub(crate) fn children_request(path: &str) -> Vec<u8> {
    request(1, 8, path)
}

/// Builds a `getData` request.
pub(crate) fn data_request(path: &str) -> Vec<u8> {
    request(2, 4, path)
}

fn request(id: u32, kind: u32, path: &str) -> Vec<u8> {
    let mut frame = Vec::new();
    frame.extend(id.to_be_bytes());
    frame.extend(kind.to_be_bytes());
    put_buffer(&mut frame, path.as_bytes());
    frame.push(0); // no watch
    framed(&frame)
}

fn framed(frame: &[u8]) -> Vec<u8> {
    let mut framed = Vec::new();
    put_buffer(&mut framed, frame);
    framed
}

fn put_buffer(frame: &mut Vec<u8>, bytes: &[u8]) {
    let length = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
    frame.extend(length.to_be_bytes());
    frame.extend_from_slice(bytes);
}

/// Parses the response to `children_request`. The error is a ZooKeeper error code.
pub(crate) fn parse_children(response: &[u8]) -> Result<Vec<String>, i32> {
    let mut body = body(response)?;
    let count = read_u32(&mut body).ok_or(0)?;
    let names = (0..count).map_while(|_| read_buffer(&mut body));
    Ok(names
        .map(|name| String::from_utf8_lossy(name).into_owned())
        .collect())
}

/// Parses the response to `data_request`. The error is a ZooKeeper error code.
pub(crate) fn parse_data(response: &[u8]) -> Result<Vec<u8>, i32> {
    let mut body = body(response)?;
    read_buffer(&mut body).map(<[u8]>::to_vec).ok_or(0)
}

/// Returns the names of the masters' znodes, sorted by sequence number. The first znode belongs to
/// the leading master.
pub(crate) fn master_znodes(mut names: Vec<String>) -> Vec<String> {
    names.retain(|name| name.starts_with("json.info_"));
    names.sort();
    names
}

/// Returns the body after the response header (xid, zxid and error code).
fn body(response: &[u8]) -> Result<&[u8], i32> {
    let (head, body) = response.split_first_chunk::<16>().ok_or(0)?;
    let [.., a, b, c, d] = *head;
    match i32::from_be_bytes([a, b, c, d]) {
        0 => Ok(body),
        error => Err(error),
    }
}

fn read_u32(bytes: &mut &[u8]) -> Option<u32> {
    let (number, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(u32::from_be_bytes(*number))
}

fn read_buffer<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(read_u32(bytes)?).ok()?;
    let (buffer, rest) = bytes.split_at_checked(length)?;
    *bytes = rest;
    Some(buffer)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_match_the_zookeeper_wire_format() {
        assert_eq!(connect_request().len(), 4 + 4 + 8 + 4 + 8 + 4 + 16);
        let requested = b"\0\0\0\x13\0\0\0\x01\0\0\0\x08\0\0\0\x06/mesos\0";
        assert_eq!(children_request("/mesos"), requested);
    }

    #[test]
    fn responses_are_parsed_and_malformed_ones_rejected() {
        let head = [0; 16];
        let mut response = head.to_vec();
        response.extend(2_u32.to_be_bytes());
        put_buffer(&mut response, b"json.info_0000000012");
        put_buffer(&mut response, b"log_replicas");
        assert_eq!(parse_children(&response).unwrap().len(), 2);
        let mut response = head.to_vec();
        put_buffer(&mut response, b"{}");
        assert_eq!(parse_data(&response), Ok(b"{}".to_vec()));
        for length in 0..response.len() {
            assert_eq!(parse_data(&response[..length]), Err(0));
        }
        let mut missing = head;
        missing[12..].copy_from_slice(&(-101_i32).to_be_bytes());
        assert_eq!(parse_children(&missing), Err(-101));
    }

    #[test]
    fn the_lowest_sequence_number_is_the_leader() {
        let names = ["log_replicas", "json.info_03", "info_01", "json.info_02"];
        let names = names.map(str::to_owned).to_vec();
        assert_eq!(master_znodes(names), ["json.info_02", "json.info_03"]);
    }
}
