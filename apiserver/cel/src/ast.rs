//! The syntax tree of a CEL expression, with macros already expanded by the parser.

use std::sync::Arc;

/// An expression and its character offset in the source.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Expr {
    pub(crate) offset: usize,
    pub(crate) kind: ExprKind,
}

/// A literal value.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum CelLiteral {
    Null,
    Bool(bool),
    Int(i64),
    Uint(u64),
    Double(f64),
    String(Arc<str>),
    Bytes(Arc<[u8]>),
}

/// The kind of an expression node.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum ExprKind {
    Literal(CelLiteral),
    Ident(String),
    /// `a.b` or `a.?b`.
    Select {
        operand: Box<Expr>,
        field: String,
        optional: bool,
    },
    /// `has(a.b)`.
    Has {
        operand: Box<Expr>,
        field: String,
    },
    /// `a[b]` or `a[?b]`.
    Index {
        operand: Box<Expr>,
        index: Box<Expr>,
        optional: bool,
    },
    /// A list literal. The flag marks an optional element (`?x`).
    List(Vec<(Expr, bool)>),
    /// A map literal. The flag marks an optional entry (`?k: v`).
    Map(Vec<(Expr, Expr, bool)>),
    And(Vec<Expr>),
    Or(Vec<Expr>),
    Not(Box<Expr>),
    Negate(Box<Expr>),
    Conditional(Box<[Expr; 3]>),
    Binary(BinaryOperator, Box<[Expr; 2]>),
    Call {
        name: String,
        receiver: Option<Box<Expr>>,
        args: Vec<Expr>,
    },
    Comprehension(Box<Comprehension>),
}

/// A binary operator that always evaluates both operands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BinaryOperator {
    Equal,
    NotEqual,
    Less,
    LessEqual,
    Greater,
    GreaterEqual,
    In,
    Add,
    Subtract,
    Multiply,
    Divide,
    Modulo,
}

impl BinaryOperator {
    /// Returns the operator's name as used in error messages.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Equal => "_==_",
            Self::NotEqual => "_!=_",
            Self::Less => "_<_",
            Self::LessEqual => "_<=_",
            Self::Greater => "_>_",
            Self::GreaterEqual => "_>=_",
            Self::In => "@in",
            Self::Add => "_+_",
            Self::Subtract => "_-_",
            Self::Multiply => "_*_",
            Self::Divide => "_/_",
            Self::Modulo => "_%_",
        }
    }
}

/// A comprehension macro, which evaluates its body once per element.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Comprehension {
    pub(crate) kind: ComprehensionKind,
    pub(crate) range: Expr,
    /// The first variable: the element, or the index or key if there is a second variable.
    pub(crate) first_variable: String,
    /// The second variable, if any: the element or map value.
    pub(crate) second_variable: Option<String>,
    pub(crate) filter: Option<Expr>,
    pub(crate) body: Expr,
}

/// How a comprehension combines the results of its body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ComprehensionKind {
    All,
    Exists,
    ExistsOne,
    Map,
    Filter,
    TransformList,
    TransformMap,
    TransformMapEntry,
    SortBy,
    OptMap,
    OptFlatMap,
}

impl Expr {
    /// Calls `visit` on this expression and all its subexpressions.
    pub(crate) fn walk(&self, visit: &mut dyn FnMut(&Expr)) {
        visit(self);
        match &self.kind {
            ExprKind::Literal(_) | ExprKind::Ident(_) => {}
            ExprKind::Select { operand, .. } | ExprKind::Has { operand, .. } => operand.walk(visit),
            ExprKind::Not(operand) | ExprKind::Negate(operand) => operand.walk(visit),
            ExprKind::Index { operand, index, .. } => {
                operand.walk(visit);
                index.walk(visit);
            }
            ExprKind::List(items) => items.iter().for_each(|(item, _)| item.walk(visit)),
            ExprKind::Map(entries) => entries.iter().for_each(|(key, value, _)| {
                key.walk(visit);
                value.walk(visit);
            }),
            ExprKind::And(terms) | ExprKind::Or(terms) => {
                terms.iter().for_each(|term| term.walk(visit))
            }
            ExprKind::Conditional(parts) => parts.iter().for_each(|part| part.walk(visit)),
            ExprKind::Binary(_, sides) => sides.iter().for_each(|side| side.walk(visit)),
            ExprKind::Call { receiver, args, .. } => {
                receiver.iter().for_each(|receiver| receiver.walk(visit));
                args.iter().for_each(|arg| arg.walk(visit));
            }
            ExprKind::Comprehension(comprehension) => {
                comprehension.range.walk(visit);
                comprehension
                    .filter
                    .iter()
                    .for_each(|filter| filter.walk(visit));
                comprehension.body.walk(visit);
            }
        }
    }

    /// Returns true if the expression references this variable.
    pub(crate) fn mentions(&self, name: &str) -> bool {
        let mut found = false;
        self.walk(&mut |expr| found |= matches!(&expr.kind, ExprKind::Ident(own) if own == name));
        found
    }
}
