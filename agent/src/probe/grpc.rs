//! Encodes and decodes the messages of the gRPC health check, `grpc.health.v1.Health/Check`.
//!
//! A gRPC message is a compression flag byte, a four-byte length, and the protobuf payload.

use prost::Message;

/// The request path.
pub(crate) const PATH: &str = "/grpc.health.v1.Health/Check";

/// Length of the gRPC message prefix.
const PREFIX_BYTES: usize = 5;

// Values of `grpc-status`.
const OK: &str = "0";
const NOT_FOUND: &str = "5";
const UNIMPLEMENTED: &str = "12";

// Values of `HealthCheckResponse.ServingStatus`.
const SERVING: i32 = 1;
const NOT_SERVING: i32 = 2;
const SERVICE_UNKNOWN: i32 = 3;

/// Encodes a `HealthCheckRequest`, whose one field is a string. prost encodes a `String` so.
pub(crate) fn request(service: &str) -> Vec<u8> {
    let message = service.to_owned().encode_to_vec();
    let length = u32::try_from(message.len()).unwrap_or(u32::MAX);
    let mut framed = vec![0];
    framed.extend_from_slice(&length.to_be_bytes());
    framed.extend(message);
    framed
}

/// Interprets the health check response. `status` is the `grpc-status` header or trailer.
///
/// # Errors
/// Returns a message unless the service's status is SERVING.
pub(crate) fn check_response(status: Option<&str>, body: &[u8]) -> Result<(), String> {
    match status {
        Some(OK) => {}
        Some(NOT_FOUND) => return Err("the service is unknown".to_owned()),
        Some(UNIMPLEMENTED) => return Err("it does not offer grpc.health.v1.Health".to_owned()),
        Some(code) => return Err(format!("gRPC status {code}")),
        None => return Err("it does not speak gRPC".to_owned()),
    }
    // prost encodes an `i32` as a message with that one field, which is a `HealthCheckResponse`.
    match i32::decode(body.get(PREFIX_BYTES..).unwrap_or_default()) {
        Ok(SERVING) => Ok(()),
        Ok(NOT_SERVING) => Err("it is not serving".to_owned()),
        Ok(SERVICE_UNKNOWN) => Err("the service is unknown".to_owned()),
        Ok(_) | Err(_) => Err("its serving status is unknown".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_request_is_a_message_with_its_length() {
        assert_eq!(request(""), [0, 0, 0, 0, 0]);
        assert_eq!(request("ab"), [0, 0, 0, 0, 4, 0x0a, 2, b'a', b'b']);
        let long = request(&"x".repeat(200));
        assert_eq!(long[..8], [0, 0, 0, 0, 203, 0x0a, 0xc8, 1]);
    }

    #[test]
    fn only_serving_is_a_success() {
        let message = |status| vec![0, 0, 0, 0, 2, 8, status];
        for (status, body, expected) in [
            (Some("0"), message(1), None),
            (Some("0"), message(2), Some("it is not serving")),
            (Some("0"), vec![0; 5], Some("its serving status is unknown")),
            (Some("0"), vec![], Some("its serving status is unknown")),
            (Some("5"), vec![], Some("the service is unknown")),
            (Some("14"), message(1), Some("gRPC status 14")),
            (None, message(1), Some("it does not speak gRPC")),
        ] {
            let found = check_response(status, &body).err();
            assert_eq!(found.as_deref(), expected, "{status:?} {body:?}");
        }
    }
}
