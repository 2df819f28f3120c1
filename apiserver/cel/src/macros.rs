//! Expands macro calls such as `has`, `all` and `map` into syntax tree nodes.

use super::ast::{Comprehension, ComprehensionKind, Expr, ExprKind};
use super::problem::CompileIssue;
use super::signatures;

/// Builds the node for a call, expanding it if it is a macro.
pub(super) fn call(
    offset: usize,
    name: String,
    receiver: Option<Box<Expr>>,
    mut args: Vec<Expr>,
) -> Result<Expr, CompileIssue> {
    if name == "has" && receiver.is_none() && args.len() == 1 {
        let arg = args.remove(0);
        let arg_offset = arg.offset;
        let kind = arg.kind;
        let ExprKind::Select { operand, field, .. } = kind else {
            return Err(CompileIssue::new(
                arg_offset,
                "invalid argument to has() macro",
            ));
        };
        let kind = ExprKind::Has { operand, field };
        return Ok(Expr { offset, kind });
    }
    if let Some(ExprKind::Ident(prefix)) = receiver.as_deref().map(|receiver| &receiver.kind) {
        let name = format!("{prefix}.{name}");
        if signatures::is_qualified(&name) {
            let kind = ExprKind::Call {
                name,
                receiver: None,
                args,
            };
            return Ok(Expr { offset, kind });
        }
    }
    match (receiver, macro_of(&name, args.len())) {
        (Some(receiver), Some(how)) => comprehension(offset, how, *receiver, args),
        (receiver, _) => {
            let kind = ExprKind::Call {
                name,
                receiver,
                args,
            };
            Ok(Expr { offset, kind })
        }
    }
}

/// Returns a macro's comprehension kind and number of variables, or `None` if the call is not a
/// macro.
fn macro_of(name: &str, args: usize) -> Option<(ComprehensionKind, usize)> {
    Some(match (name, args) {
        ("all", 2) => (ComprehensionKind::All, 1),
        ("all", 3) => (ComprehensionKind::All, 2),
        ("exists", 2) => (ComprehensionKind::Exists, 1),
        ("exists", 3) => (ComprehensionKind::Exists, 2),
        ("exists_one" | "existsOne", 2) => (ComprehensionKind::ExistsOne, 1),
        ("exists_one" | "existsOne", 3) => (ComprehensionKind::ExistsOne, 2),
        ("map", 2 | 3) => (ComprehensionKind::Map, 1),
        ("filter", 2) => (ComprehensionKind::Filter, 1),
        ("transformList", 3 | 4) => (ComprehensionKind::TransformList, 2),
        ("transformMap", 3 | 4) => (ComprehensionKind::TransformMap, 2),
        ("transformMapEntry", 3 | 4) => (ComprehensionKind::TransformMapEntry, 2),
        ("sortBy", 2) => (ComprehensionKind::SortBy, 1),
        ("optMap", 2) => (ComprehensionKind::OptMap, 1),
        ("optFlatMap", 2) => (ComprehensionKind::OptFlatMap, 1),
        _ => return None,
    })
}

fn comprehension(
    offset: usize,
    (kind, variables): (ComprehensionKind, usize),
    range: Expr,
    mut args: Vec<Expr>,
) -> Result<Expr, CompileIssue> {
    let body = args.pop().expect("a macro has at least two arguments");
    let filter = if args.len() > variables {
        args.pop()
    } else {
        None
    };
    let mut names = Vec::with_capacity(variables);
    for arg in args {
        let ExprKind::Ident(name) = arg.kind else {
            return Err(CompileIssue::new(
                arg.offset,
                "argument must be a simple name",
            ));
        };
        names.push(name);
    }
    let second_variable = if variables == 2 { names.pop() } else { None };
    let first_variable = names.pop().expect("a macro has at least one variable");
    let fold = Comprehension {
        kind,
        range,
        first_variable,
        second_variable,
        filter,
        body,
    };
    let kind = ExprKind::Comprehension(Box::new(fold));
    Ok(Expr { offset, kind })
}
