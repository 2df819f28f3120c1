//! The Kubernetes dialect of CEL (Common Expression Language): compiles user expressions once and
//! evaluates them under a cost budget. The engine is custom, because an expression must not hang a
//! server or exhaust its memory, and error messages must match those of Kubernetes.
//!
//! This crate does no I/O, reads no clock, and has no knowledge of API kinds, storage or policies.
//! Authorization checks go to the [`CelAuthorizer`] that the caller provides.
//!
//! Start with [`CelProgram`]. `lexer` and `parser` parse an expression; `check`, `types` and
//! `signatures` type-check it; and `eval`, `fold`, `operators` and `functions` evaluate it. `shape`
//! and `value` present JSON objects with the types of their schema.
//!
//! Tests are tables of expressions with their expected values and errors, here and in the dependent
//! crates `objects` and `apiserver`. `e2e/fuzz` feeds it random input.
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion")
)]
#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "a function accepts a few of the fourteen value types and rejects all others with the \
         same error"
)]

mod ast;
mod check;
mod convert;
mod cost;
mod error;
mod escape;
mod eval;
mod fold;
mod functions;
mod kinds;
mod lexer;
mod macros;
mod operators;
mod parser;
mod problem;
mod program;
mod schema;
mod scope;
mod shape;
mod signatures;
mod types;
mod value;

pub use error::Error;
pub use eval::VariableResolver;
pub use functions::regexes::validate_schema_pattern;
pub use kinds::authz::{CelAuthorizer, CelAuthzDecision, CelResourceAttributes};
pub use lexer::RESERVED_WORDS;
pub use program::{CALL_COST_MAX, CelProgram, CostBudget, EvaluationError, OBJECT_COST_MAX};
pub use schema::{flag, map_value_schema};
pub use shape::ValueShape;
pub use types::CelType;
pub use value::Value;
