//! Evaluates a path on a List of which only one item at a time is a JSON tree. A tree takes about ten
//! times the memory of its text.

use serde_json::Value;

use super::{IndexOutOfBounds, JsonPathExpr, JsonPathStep};

/// A List whose items are decoded when a path reaches them.
#[derive(Clone, Copy)]
#[expect(missing_debug_implementations, reason = "a function has none")]
pub struct LazyList<'a> {
    /// The List without its items.
    pub empty: &'a Value,
    /// The number of items.
    pub len: usize,
    /// Returns the item at a position.
    pub item: &'a dyn Fn(usize) -> Value,
}

impl LazyList<'_> {
    /// Returns the List with all its items.
    #[must_use]
    pub fn whole(self) -> Value {
        let mut list = self.empty.clone();
        list["items"] = (0..self.len).map(self.item).collect();
        list
    }

    /// Checks the path's indexes, and visits its matches.
    pub(super) fn visit(
        self,
        path: &JsonPathExpr,
        mut visit: impl FnMut(&Value) -> Result<(), IndexOutOfBounds>,
    ) -> Result<(), IndexOutOfBounds> {
        use JsonPathStep::{All, Descend, Field, Filter, Index, Slice};
        let path_of = |steps: &[JsonPathStep]| JsonPathExpr(steps.to_vec());
        let mut visit_in = |path: &JsonPathExpr, value: &Value| {
            path.check_bounds(value)?;
            path.all(value).into_iter().try_for_each(&mut visit)
        };
        let mut items = (0..self.len).map(self.item);

        match &path.0[..] {
            _ if !path.may_read("items") => visit_in(path, self.empty),
            // The step chooses among the positions as it would among the items.
            [Field(_), step @ (All | Index(_) | Slice(..)), rest @ ..] => {
                let choice = path_of(std::slice::from_ref(step));
                let positions = Value::from_iter(0..self.len);
                choice.check_bounds(&positions)?;
                let rest = path_of(rest);
                let chosen = choice.all(&positions).into_iter();
                chosen
                    .filter_map(|position| usize::try_from(position.as_u64()?).ok())
                    .try_for_each(|position| visit_in(&rest, &(self.item)(position)))
            }
            [Field(_), Filter(_), ..] | [Field(_), Descend, Field(_), ..] => {
                let rest = path_of(&path.0[1..]);
                items.try_for_each(|item| visit_in(&rest, &Value::Array(vec![item])))
            }
            [Descend, Field(_), ..] if path_of(&path.0[..2]).first(self.empty).is_none() => {
                items.try_for_each(|item| visit_in(path, &item))
            }
            _ => visit_in(path, &self.whole()),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::jsonpath::JsonPathTemplate;

    #[test]
    fn a_lazy_list_renders_as_the_whole_one() {
        let list = LazyList {
            empty: &json!({"items": [], "kind": "List"}),
            len: 4,
            item: &|n| json!({"kind": "K", "n": n, "all": Vec::from_iter(0..n)}),
        };
        for text in [
            "{.kind}: {.items[*].n} and {.items[-1].n}",
            "{range .items[1:3]}{.n}={.all[*]};{end}",
            "{.items[?(@.n>1)].all}",
            "{..n} {..kind} {.items..n}",
            "{.items[0,2].n} {.items}",
            "{.items[4]}",
            "{range .items[*]}{.all[0]}{end}",
        ] {
            let template = JsonPathTemplate::parse(text).unwrap();
            let whole = list.whole();
            let expected = template
                .check_bounds(&whole)
                .map(|()| template.render(&whole));
            assert_eq!(template.render_list(list), expected, "{text}");
        }
    }
}
