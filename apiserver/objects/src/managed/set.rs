//! A set of field paths, stored as a tree that is sorted at every level (structured-merge-diff,
//! `fieldpath/set.go`). A path's membership is independent of that of its descendants.

use super::element::Element;

/// A set of field paths.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FieldSet {
    nodes: Vec<FieldSetNode>,
}

/// One path in the tree. It is a member, has members below it, or both.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FieldSetNode {
    /// The last element of its path.
    pub element: Element,
    /// Whether the path itself is in the set.
    pub member: bool,
    /// The members below it.
    pub below: FieldSet,
}

impl FieldSet {
    /// True if the set is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// Returns the direct children, in order.
    #[must_use]
    pub fn nodes(&self) -> &[FieldSetNode] {
        &self.nodes
    }

    /// Returns the direct child for an element.
    #[must_use]
    pub fn node(&self, element: &Element) -> Option<&FieldSetNode> {
        self.find(element).ok().map(|at| &self.nodes[at])
    }

    /// Whether the direct child for an element is a member.
    #[must_use]
    pub fn has(&self, element: &Element) -> bool {
        self.node(element).is_some_and(|node| node.member)
    }

    fn find(&self, element: &Element) -> Result<usize, usize> {
        // Sets are nearly always built in order.
        match self.nodes.last() {
            Some(last) if last.element < *element => Err(self.nodes.len()),
            Some(_) | None => self
                .nodes
                .binary_search_by(|node| node.element.cmp(element)),
        }
    }

    /// Adds a direct child and the members below it. Does nothing if it is not a member and has
    /// none below it.
    pub fn add(&mut self, element: Element, member: bool, below: Self) {
        if !member && below.is_empty() {
            return;
        }
        match self.find(&element) {
            Ok(at) => {
                let node = &mut self.nodes[at];
                node.member |= member;
                node.below = std::mem::take(&mut node.below).union(below);
            }
            Err(at) => self.nodes.insert(
                at,
                FieldSetNode {
                    element,
                    member,
                    below,
                },
            ),
        }
    }

    /// Adds a full path. An empty path adds nothing.
    pub fn insert(&mut self, path: &[Element]) {
        if let [first, rest @ ..] = path {
            let mut below = Self::default();
            below.insert(rest);
            self.add(first.clone(), rest.is_empty(), below);
        }
    }

    /// Returns the paths that are in either set.
    #[must_use]
    pub fn union(mut self, other: Self) -> Self {
        if self.is_empty() {
            return other;
        }
        self.nodes.extend(other.nodes);
        Self::from_nodes(self.nodes)
    }

    /// Builds a set from children in any order. Adding them one by one would take quadratic time.
    pub(crate) fn from_nodes(mut nodes: Vec<FieldSetNode>) -> Self {
        nodes.sort_by(|a, b| a.element.cmp(&b.element));
        nodes.dedup_by(|later, first| {
            let is_same = later.element == first.element;
            if is_same {
                first.member |= later.member;
                first.below =
                    std::mem::take(&mut first.below).union(std::mem::take(&mut later.below));
            }
            is_same
        });
        Self { nodes }
    }

    /// Returns the paths that are in both sets.
    #[must_use]
    pub(crate) fn intersection(&self, other: &Self) -> Self {
        self.pairwise(other, |node, other| match other {
            Some(other) => (
                node.member && other.member,
                node.below.intersection(&other.below),
            ),
            None => (false, Self::default()),
        })
    }

    /// Returns the paths that are only in this set. Descendants of the other set's members are
    /// kept.
    #[must_use]
    pub fn difference(&self, other: &Self) -> Self {
        self.pairwise(other, |node, other| match other {
            Some(other) => (
                node.member && !other.member,
                node.below.difference(&other.below),
            ),
            None => (node.member, node.below.clone()),
        })
    }

    fn pairwise(
        &self,
        other: &Self,
        keep: impl Fn(&FieldSetNode, Option<&FieldSetNode>) -> (bool, Self),
    ) -> Self {
        let mut kept = Self::default();
        let mut others = other.nodes.iter().peekable();
        for node in &self.nodes {
            while others
                .next_if(|other| other.element < node.element)
                .is_some()
            {}
            let twin = others.peek().filter(|other| other.element == node.element);
            let (member, below) = keep(node, twin.copied());
            if member || !below.is_empty() {
                kept.nodes.push(FieldSetNode {
                    element: node.element.clone(),
                    member,
                    below,
                });
            }
        }
        kept
    }

    /// The members that have no members below them.
    #[must_use]
    pub fn leaves(&self) -> Self {
        let leaf = |node: &FieldSetNode| FieldSetNode {
            element: node.element.clone(),
            member: node.member && node.below.is_empty(),
            below: node.below.leaves(),
        };
        Self {
            nodes: self.nodes.iter().map(leaf).collect(),
        }
    }

    /// Keeps only the direct children for which `keep` holds.
    pub fn retain(&mut self, keep: impl Fn(&Element) -> bool) {
        self.nodes.retain(|node| keep(&node.element));
    }

    /// Visits the path of every member in Kubernetes' order: at each level the members first, then
    /// those below.
    pub fn for_each(&self, visit: &mut impl FnMut(&[&Element])) {
        self.walk(&mut Vec::new(), visit);
    }

    fn walk<'a>(&'a self, path: &mut Vec<&'a Element>, visit: &mut impl FnMut(&[&Element])) {
        for node in self.nodes.iter().filter(|node| node.member) {
            path.push(&node.element);
            visit(path);
            path.pop();
        }
        for node in &self.nodes {
            path.push(&node.element);
            node.below.walk(path, visit);
            path.pop();
        }
    }

    /// Whether the path is a member.
    #[must_use]
    pub fn contains(&self, path: &[&Element]) -> bool {
        match path {
            [] => false,
            [last] => self.has(last),
            [first, rest @ ..] => self
                .node(first)
                .is_some_and(|node| node.below.contains(rest)),
        }
    }

    /// Formats every member as conflict messages do, in order.
    #[must_use]
    pub fn to_strings(&self) -> Vec<String> {
        let mut texts = Vec::new();
        self.for_each(&mut |path| texts.push(format_path(path)));
        texts
    }
}

/// Formats a path as conflict messages do: `.spec.list[name="x"].image`.
#[must_use]
pub(crate) fn format_path(path: &[&Element]) -> String {
    path.iter().map(ToString::to_string).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `a.b c` is the set of `.a.b` and `.c`.
    fn set(text: &str) -> FieldSet {
        let mut set = FieldSet::default();
        for path in text.split_whitespace() {
            let path: Vec<Element> = path.split('.').map(Element::field).collect();
            set.insert(&path);
        }
        set
    }

    #[test]
    fn algebra() {
        for (a, b, union, intersection, difference) in [
            ("", "", "", "", ""),
            ("a", "", "a", "", "a"),
            ("a b.c", "b.c d", "a b.c d", "b.c", "a"),
            // A parent and its child are separate members.
            ("a", "a.b", "a a.b", "", "a"),
            ("a.b", "a", "a a.b", "", "a.b"),
            ("a a.b a.c", "a a.c", "a a.b a.c", "a a.c", "a.b"),
            ("a.b.c a.d", "a.b.c", "a.b.c a.d", "a.b.c", "a.d"),
        ] {
            let a = set(a);
            let b = set(b);
            assert_eq!(a.clone().union(b.clone()), set(union));
            assert_eq!(b.clone().union(a.clone()), set(union));
            assert_eq!(a.intersection(&b), set(intersection));
            assert_eq!(a.difference(&b), set(difference));
        }
    }

    #[test]
    fn order_and_membership() {
        let set = set("b.x a.y a c");
        assert_eq!(set.to_strings(), [".a", ".c", ".a.y", ".b.x"]);
        let a = Element::field("a");
        let y = Element::field("y");
        let b = Element::field("b");
        assert!(set.contains(&[&a]) && set.contains(&[&a, &y]));
        assert!(!set.contains(&[&b]) && !set.contains(&[&b, &y]) && !set.contains(&[]));
        assert_eq!(set.leaves().to_strings(), [".c", ".a.y", ".b.x"]);
    }
}
