//! Normalises times with microseconds (`MicroTime`) to six decimals.

use jiff::Timestamp;
use serde_json::Value;
use stoa_objects::status::StatusError;

/// Normalises the times at these JSON pointers. Absent ones stay absent.
///
/// # Errors
/// 400 for an invalid time.
pub(crate) fn normalize_micro_times(
    object: &mut Value,
    pointers: &[&str],
) -> Result<(), StatusError> {
    for path in pointers {
        let Some(Value::String(text)) = object.pointer_mut(path) else {
            continue;
        };
        let time: Timestamp = text.parse().map_err(|_not_a_time| {
            StatusError::bad_request(format!(
                "the object cannot be decoded: {}: {text:?} is not a time like \
                 2006-01-02T15:04:05.000000Z",
                path.trim_start_matches('/').replace('/', "."),
            ))
        })?;
        *text = time.strftime("%Y-%m-%dT%H:%M:%S.%6fZ").to_string();
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn six_decimals() {
        for (text, expected) in [
            ("2026-01-01T00:00:00Z", "2026-01-01T00:00:00.000000Z"),
            (
                "2026-01-01T02:00:00.1234567+02:00",
                "2026-01-01T00:00:00.123456Z",
            ),
        ] {
            let mut lease = json!({"spec": {"renewTime": text}});
            normalize_micro_times(&mut lease, &["/spec/renewTime", "/spec/acquireTime"]).unwrap();
            assert_eq!(lease, json!({"spec": {"renewTime": expected}}));
        }
        let mut lease = json!({"spec": {"renewTime": "yesterday"}});
        assert_eq!(
            normalize_micro_times(&mut lease, &["/spec/renewTime"])
                .unwrap_err()
                .code(),
            400
        );
    }
}
