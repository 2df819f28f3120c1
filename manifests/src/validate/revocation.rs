//! Validates a Revocation, which must name exactly one credential or user.

use super::{SemanticValidator, ValueAtPath};
use crate::schema::FieldError;

/// Maximum length of a certificate serial number, including colons.
const SERIAL_MAX: usize = 128;

/// Maximum length of a token id or user name.
const NAME_MAX: usize = 1024;

impl SemanticValidator {
    pub(super) fn revocation(&mut self, spec: &ValueAtPath<'_>) {
        let kinds = ["serial", "token", "user"].map(|name| spec.field(name));
        let set_fields: Vec<_> = kinds.iter().filter(|at| !at.value.is_null()).collect();
        if set_fields.len() != 1 {
            let reason = "set exactly one of serial, token and user";
            self.errors
                .push(FieldError::required(spec.path.clone(), reason));
        }
        for at in set_fields {
            self.revocation_target(at);
        }
        let before = spec.field("issuedBefore");
        if !before.value.is_null() && spec.field("user").value.is_null() {
            let reason = "may only be set together with spec.user";
            self.errors.push(FieldError::forbidden(before.path, reason));
        }
    }

    fn revocation_target(&mut self, at: &ValueAtPath<'_>) {
        let Some(text) = at.text() else { return };
        if text.is_empty() || text.len() > NAME_MAX || text.chars().any(char::is_control) {
            self.invalid(at, "must be 1 to 1024 printable characters");
        } else if at.path.ends_with("serial") && !is_serial(text) {
            let reason =
                "a serial number must be hexadecimal, as `openssl x509 -noout -serial` shows it";
            self.invalid(at, reason);
        }
    }
}

fn is_serial(text: &str) -> bool {
    let digits = text.bytes().filter(u8::is_ascii_hexdigit).count();
    let colons = text.bytes().filter(|&byte| byte == b':').count();
    digits > 0 && digits + colons == text.len() && text.len() <= SERIAL_MAX
}
