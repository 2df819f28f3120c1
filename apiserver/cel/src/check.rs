//! The CEL type checker: validates names, fields, functions and operand types at compile time.

mod binary_operators;

use self::binary_operators::binary;
use super::ast::{CelLiteral, Comprehension, ComprehensionKind, Expr, ExprKind};
use super::problem::CompileIssue;
use super::scope::TypeScope;
use super::types::CelType;
use super::{functions, signatures};

type CompileIssues = Vec<CompileIssue>;

/// Returns the type of an expression. An ill-typed subexpression is reported in `problems` and then
/// treated as `dyn`.
pub(crate) fn check<'s>(
    expr: &'s Expr,
    scope: &TypeScope<'s>,
    problems: &mut CompileIssues,
) -> CelType<'s> {
    match &expr.kind {
        ExprKind::Literal(literal) => literal_type(literal),
        ExprKind::Ident(name) => ident(expr, name, scope, problems),
        ExprKind::Select {
            operand,
            field,
            optional,
        } => {
            if !optional
                && let ExprKind::Ident(name) = &operand.kind
                && let Some(kind) = scope.qualified(name, field)
            {
                return kind.clone();
            }
            let of = check(operand, scope, problems);
            wrap_optional(*optional, select(expr.offset, &of, field, problems))
        }
        ExprKind::Has { operand, field } => {
            let of = check(operand, scope, problems);
            select(expr.offset, &of, field, problems);
            CelType::Bool
        }
        ExprKind::Index {
            operand,
            index,
            optional,
        } => {
            let of = check(operand, scope, problems);
            let by = check(index, scope, problems);
            wrap_optional(*optional, index_type(expr.offset, &of, &by, problems))
        }
        ExprKind::List(items) => list_type(items, scope, problems),
        ExprKind::Map(entries) => map(entries, scope, problems),
        ExprKind::And(terms) | ExprKind::Or(terms) => logical_terms(terms, scope, problems),
        ExprKind::Not(operand) => {
            let of = check(operand, scope, problems);
            unary(expr.offset, "!_", of, &[CelType::Bool], problems);
            CelType::Bool
        }
        ExprKind::Negate(operand) => {
            let of = check(operand, scope, problems);
            let signed = [CelType::Int, CelType::Double, CelType::Duration];
            unary(expr.offset, "-_", of, &signed, problems)
        }
        ExprKind::Conditional(parts) => conditional(expr.offset, parts, scope, problems),
        ExprKind::Binary(operator, sides) => {
            let left = check(&sides[0], scope, problems);
            let right = check(&sides[1], scope, problems);
            binary(expr.offset, *operator, left, right, problems)
        }
        ExprKind::Call {
            name,
            receiver,
            args,
        } => call(
            expr.offset,
            name,
            receiver.as_deref(),
            args,
            scope,
            problems,
        ),
        ExprKind::Comprehension(comprehension) => {
            comprehension_type(comprehension, scope, problems)
        }
    }
}

fn list_type<'s>(
    items: &'s [(Expr, bool)],
    scope: &TypeScope<'s>,
    problems: &mut CompileIssues,
) -> CelType<'s> {
    let items = items.iter().map(|(item, optional)| {
        let kind = check(item, scope, problems);
        let kind = if *optional {
            unwrap_optional(kind)
        } else {
            kind
        };
        (item.offset, kind)
    });
    let items: Vec<_> = items.collect();
    CelType::list(common_type(&items, problems))
}

fn literal_type<'s>(literal: &CelLiteral) -> CelType<'s> {
    match literal {
        CelLiteral::Null => CelType::Null,
        CelLiteral::Bool(_) => CelType::Bool,
        CelLiteral::Int(_) => CelType::Int,
        CelLiteral::Uint(_) => CelType::Uint,
        CelLiteral::Double(_) => CelType::Double,
        CelLiteral::String(_) => CelType::String,
        CelLiteral::Bytes(_) => CelType::Bytes,
    }
}

fn ident<'s>(
    expr: &Expr,
    name: &str,
    scope: &TypeScope<'s>,
    problems: &mut CompileIssues,
) -> CelType<'s> {
    if let Some(kind) = scope.get(name) {
        return kind.clone();
    }
    if functions::type_named(name).is_some() {
        return CelType::Meta;
    }
    let text = format!("undeclared reference to '{name}' (in container '')");
    problems.push(CompileIssue::new(expr.offset, text));
    CelType::Dyn
}

fn select<'s>(
    offset: usize,
    of: &CelType<'s>,
    field: &str,
    problems: &mut CompileIssues,
) -> CelType<'s> {
    let text = match of.field(field) {
        Ok(found) => return found,
        Err(true) => format!("undefined field '{field}'"),
        Err(false) => format!("type '{of}' does not support field selection"),
    };
    problems.push(CompileIssue::new(offset, text));
    CelType::Dyn
}

/// `.?` and `[?]` produce an optional, but never a nested one.
fn wrap_optional(optional: bool, found: CelType<'_>) -> CelType<'_> {
    match (optional, found) {
        (true, already @ CelType::Optional(_)) => already,
        (true, plain) => CelType::optional(plain),
        (false, found) => found,
    }
}

fn unwrap_optional(kind: CelType<'_>) -> CelType<'_> {
    match kind {
        CelType::Optional(inner) => *inner,
        other => other,
    }
}

fn index_type<'s>(
    offset: usize,
    of: &CelType<'s>,
    by: &CelType<'s>,
    problems: &mut CompileIssues,
) -> CelType<'s> {
    let mut bound = Vec::new();
    match of {
        CelType::Dyn => return CelType::Dyn,
        CelType::List(item) if matches!(by, CelType::Int | CelType::Dyn) => {
            return (**item).clone();
        }
        CelType::Map(parts) if by.is_assignable_to(&parts[0], &mut bound) => {
            return parts[1].clone();
        }
        CelType::Optional(inner) => {
            return CelType::optional(index_type(offset, inner, by, problems));
        }
        _ => {}
    }
    report_no_overload(offset, "_[_]", &[of.clone(), by.clone()], false, problems)
}

/// Returns the common type of the items. Kubernetes requires homogeneous items, unless one of them
/// is `dyn`.
fn common_type<'s>(items: &[(usize, CelType<'s>)], problems: &mut CompileIssues) -> CelType<'s> {
    let Some((_, first)) = items.first() else {
        return CelType::Dyn;
    };
    if items.iter().any(|(_, kind)| *kind == CelType::Dyn) {
        return CelType::Dyn;
    }
    for (at, kind) in items {
        if !kind.is_assignable_to(first, &mut Vec::new()) {
            let text = format!("expected type '{first}' but found '{kind}'");
            problems.push(CompileIssue::new(*at, text));
            return CelType::Dyn;
        }
    }
    first.clone()
}

fn map<'s>(
    entries: &'s [(Expr, Expr, bool)],
    scope: &TypeScope<'s>,
    problems: &mut CompileIssues,
) -> CelType<'s> {
    let mut keys = Vec::new();
    let mut values = Vec::new();
    for (key, value, optional) in entries {
        keys.push((key.offset, check(key, scope, problems)));
        let kind = check(value, scope, problems);
        values.push((
            value.offset,
            if *optional {
                unwrap_optional(kind)
            } else {
                kind
            },
        ));
    }
    CelType::map(common_type(&keys, problems), common_type(&values, problems))
}

fn report_no_overload<'s>(
    offset: usize,
    name: &str,
    given: &[CelType<'_>],
    method: bool,
    problems: &mut CompileIssues,
) -> CelType<'s> {
    let words: Vec<String> = given.iter().map(ToString::to_string).collect();
    let given = match words.split_first() {
        Some((receiver, args)) if method => format!("{receiver}.({})", args.join(", ")),
        _ => format!("({})", words.join(", ")),
    };
    let text = format!("found no matching overload for '{name}' applied to '{given}'");
    problems.push(CompileIssue::new(offset, text));
    CelType::Dyn
}

fn logical_terms<'s>(
    terms: &'s [Expr],
    scope: &TypeScope<'s>,
    problems: &mut CompileIssues,
) -> CelType<'s> {
    for term in terms {
        let kind = check(term, scope, problems);
        if !matches!(kind, CelType::Bool | CelType::Dyn) {
            let text = format!("expected type 'bool' but found '{kind}'");
            problems.push(CompileIssue::new(term.offset, text));
        }
    }
    CelType::Bool
}

fn unary<'s>(
    offset: usize,
    name: &str,
    of: CelType<'s>,
    allowed: &[CelType<'s>],
    problems: &mut CompileIssues,
) -> CelType<'s> {
    if of == CelType::Dyn || allowed.contains(&of) {
        return of;
    }
    report_no_overload(offset, name, &[of], false, problems)
}

fn conditional<'s>(
    offset: usize,
    parts: &'s [Expr; 3],
    scope: &TypeScope<'s>,
    problems: &mut CompileIssues,
) -> CelType<'s> {
    let [condition, then, otherwise] = parts.each_ref().map(|part| check(part, scope, problems));
    let same = then.is_assignable_to(&otherwise, &mut Vec::new());
    if same && matches!(condition, CelType::Bool | CelType::Dyn) {
        return if then == CelType::Dyn {
            otherwise
        } else {
            then
        };
    }
    report_no_overload(
        offset,
        "_?_:_",
        &[condition, then, otherwise],
        false,
        problems,
    )
}

fn call<'s>(
    offset: usize,
    name: &str,
    receiver: Option<&'s Expr>,
    args: &'s [Expr],
    scope: &TypeScope<'s>,
    problems: &mut CompileIssues,
) -> CelType<'s> {
    let method = receiver.is_some();
    let given: Vec<CelType<'s>> = receiver
        .into_iter()
        .chain(args)
        .map(|arg| check(arg, scope, problems))
        .collect();
    let known =
        signatures::overloads(name).map(|all| all.iter().filter(|one| one.method == method));
    let mut known = known.into_iter().flatten().peekable();
    if known.peek().is_none() {
        let text = format!("undeclared reference to '{name}' (in container '')");
        problems.push(CompileIssue::new(offset, text));
        return CelType::Dyn;
    }
    let mut found: Vec<CelType<'s>> = Vec::new();
    for signature in known.filter(|one| one.params.len() == given.len()) {
        let mut bound = Vec::new();
        let pairs = given.iter().zip(&signature.params);
        if pairs
            .into_iter()
            .all(|(given, wanted)| given.is_assignable_to(wanted, &mut bound))
        {
            found.push(signature.result.substitute(&bound));
        }
    }
    match found.as_slice() {
        [] => report_no_overload(offset, name, &given, method, problems),
        [first, rest @ ..] if rest.iter().all(|other| other == first) => first.clone(),
        _ => CelType::Dyn,
    }
}

/// Returns the types of a comprehension's first and second variable.
fn variable_types<'s>(
    comprehension: &'s Comprehension,
    range: &CelType<'s>,
    problems: &mut CompileIssues,
) -> [CelType<'s>; 2] {
    let optional = matches!(
        comprehension.kind,
        ComprehensionKind::OptMap | ComprehensionKind::OptFlatMap
    );
    match range {
        CelType::Optional(inner) if optional => [(**inner).clone(), CelType::Dyn],
        CelType::List(item) if !optional && comprehension.second_variable.is_none() => {
            [(**item).clone(), CelType::Dyn]
        }
        CelType::List(item) if !optional => [CelType::Int, (**item).clone()],
        CelType::Map(parts) if !optional => [parts[0].clone(), parts[1].clone()],
        CelType::Dyn => [CelType::Dyn, CelType::Dyn],
        other => {
            let text = format!(
                "expression of type '{other}' cannot be range of a comprehension (must be list, map, or dynamic)"
            );
            problems.push(CompileIssue::new(comprehension.range.offset, text));
            [CelType::Dyn, CelType::Dyn]
        }
    }
}

fn comprehension_type<'s>(
    comprehension: &'s Comprehension,
    scope: &TypeScope<'s>,
    problems: &mut CompileIssues,
) -> CelType<'s> {
    let range = check(&comprehension.range, scope, problems);
    let [first, second] = variable_types(comprehension, &range, problems);
    let inner = scope.with(
        std::iter::once((comprehension.first_variable.as_str(), first.clone())).chain(
            comprehension
                .second_variable
                .as_deref()
                .map(|name| (name, second)),
        ),
    );
    let wants_bool = |expr: &'s Expr, problems: &mut CompileIssues| {
        let kind = check(expr, &inner, problems);
        if !matches!(kind, CelType::Bool | CelType::Dyn) {
            let text = format!("expected type 'bool' but found '{kind}'");
            problems.push(CompileIssue::new(expr.offset, text));
        }
    };
    if let Some(filter) = &comprehension.filter {
        wants_bool(filter, problems);
    }
    match comprehension.kind {
        ComprehensionKind::All | ComprehensionKind::Exists | ComprehensionKind::ExistsOne => {
            wants_bool(&comprehension.body, problems);
            CelType::Bool
        }
        ComprehensionKind::Filter => {
            wants_bool(&comprehension.body, problems);
            CelType::list(first)
        }
        ComprehensionKind::SortBy => {
            check(&comprehension.body, &inner, problems);
            CelType::list(first)
        }
        ComprehensionKind::Map | ComprehensionKind::TransformList => {
            CelType::list(check(&comprehension.body, &inner, problems))
        }
        ComprehensionKind::TransformMap => {
            let value = check(&comprehension.body, &inner, problems);
            let key = match &range {
                CelType::Map(parts) => parts[0].clone(),
                CelType::List(_) => CelType::Int,
                _ => CelType::Dyn,
            };
            CelType::map(key, value)
        }
        ComprehensionKind::TransformMapEntry | ComprehensionKind::OptFlatMap => {
            check(&comprehension.body, &inner, problems)
        }
        ComprehensionKind::OptMap => {
            CelType::optional(check(&comprehension.body, &inner, problems))
        }
    }
}
