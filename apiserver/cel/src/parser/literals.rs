//! Parses the literals of lists, maps and objects.
//!
//! Objects (`Object{...}`, `Object.spec{...}`, `JSONPatch{...}`) and `jsonpatch.escapeKey` exist for
//! MutatingAdmissionPolicy. Like macros, they expand to other expressions. An object becomes a map
//! of unknown type, because Kubernetes does not check its fields at compile time either.

use super::CelParser;
use crate::ast::{CelLiteral, Expr, ExprKind};
use crate::escape::unescape;
use crate::lexer::CelTokenKind;
use crate::problem::CompileIssue;

impl CelParser {
    pub(super) fn list_literal(&mut self, offset: usize) -> Result<Expr, CompileIssue> {
        // The lexer emits `[?` as one token here too.
        let mut optional = self.advance().kind == CelTokenKind::Punct("[?");
        let mut items = Vec::new();
        while optional || self.accept("]").is_none() {
            optional = optional || self.accept("?").is_some();
            items.push((self.expression()?, std::mem::take(&mut optional)));
            if self.accept(",").is_none() {
                self.expect("]")?;
                break;
            }
        }
        let kind = ExprKind::List(items);
        Ok(Expr { offset, kind })
    }

    pub(super) fn map_literal(&mut self, offset: usize) -> Result<Expr, CompileIssue> {
        self.next += 1;
        let mut entries = Vec::new();
        while self.accept("}").is_none() {
            let optional = self.accept("?").is_some();
            let key = self.expression()?;
            self.expect(":")?;
            entries.push((key, self.expression()?, optional));
            if self.accept(",").is_none() {
                self.expect("}")?;
                break;
            }
        }
        let kind = ExprKind::Map(entries);
        Ok(Expr { offset, kind })
    }

    /// Parses the fields of an object literal, after its `{`.
    pub(super) fn object_literal(&mut self, offset: usize) -> Result<Expr, CompileIssue> {
        let mut entries = Vec::new();
        while self.accept("}").is_none() {
            let optional = self.accept("?").is_some();
            let key = string(offset, &unescape(&self.field()?));
            self.expect(":")?;
            // The expansion is deeper than the source, and the depth limit protects the stack.
            let value = self.nested(Self::expression)?;
            entries.push((key, untyped(value), optional));
            if self.accept(",").is_none() {
                self.expect("}")?;
                break;
            }
        }
        let kind = ExprKind::Map(entries);
        Ok(untyped(Expr { offset, kind }))
    }
}

/// Returns true if the expression names a type that has literals.
pub(super) fn is_object_type(mut expr: &Expr) -> bool {
    if is_named(expr, "JSONPatch") {
        return true;
    }
    while let ExprKind::Select { operand, .. } = &expr.kind {
        expr = operand;
    }
    is_named(expr, "Object")
}

pub(super) fn is_named(expr: &Expr, name: &str) -> bool {
    matches!(&expr.kind, ExprKind::Ident(own) if own == name)
}

/// Escapes a key for a JSON pointer (RFC 6901).
pub(super) fn escape_key(key: Expr) -> Expr {
    let replace = |text: Expr, (old, new)| {
        let offset = text.offset;
        let kind = ExprKind::Call {
            name: "replace".to_owned(),
            receiver: Some(Box::new(text)),
            args: vec![string(offset, old), string(offset, new)],
        };
        Expr { offset, kind }
    };
    [("~", "~0"), ("/", "~1")].into_iter().fold(key, replace)
}

fn string(offset: usize, text: &str) -> Expr {
    let kind = ExprKind::Literal(CelLiteral::String(text.into()));
    Expr { offset, kind }
}

fn untyped(value: Expr) -> Expr {
    let offset = value.offset;
    let kind = ExprKind::Call {
        name: "dyn".to_owned(),
        receiver: None,
        args: vec![value],
    };
    Expr { offset, kind }
}
