//! Finds which file of a crate imports which other, and the circles that the imports form.
//!
//! Each path is an import, in a `use` line or elsewhere, and so is a re-export. A `mod` line is none,
//! and test code is left out. A submodule is a part of its parents, so it may use what they define.
//! What they merely import or re-export is followed to its origin.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use super::tokens::{Token, after_item, production_tokens};

/// A path such as `edge::Service`. The path of a module starts at the crate root.
type ItemPath = Vec<String>;

/// For each module, the modules that it imports, each with one file and line that does.
pub(crate) type ImportGraph = BTreeMap<ItemPath, BTreeMap<ItemPath, String>>;

/// How many re-exports are followed. `use log::log;` would lead to itself for ever.
const REEXPORTS_MAX: usize = 8;

/// What one file declares and mentions. Paths are as written.
#[derive(Default)]
struct Module {
    file: PathBuf,
    children: Vec<String>,
    definitions: BTreeSet<String>,
    /// The names that `use` lines introduce.
    bindings: BTreeMap<String, ItemPath>,
    /// The paths before `::*`.
    globs: Vec<ItemPath>,
    /// Each path, with the first line that has it.
    paths: BTreeMap<ItemPath, usize>,
}

/// The modules of a crate, by their paths.
struct CrateModules(BTreeMap<ItemPath, Module>);

/// Returns the imports of the crate that starts at `root`, which is a `lib.rs` or a `main.rs`.
pub(crate) fn import_graph(root: &Path, read: impl Fn(&Path) -> Option<String>) -> ImportGraph {
    let krate = CrateModules::read(root, read);
    let mut graph = ImportGraph::new();
    for (importer, module) in &krate.0 {
        let targets = graph.entry(importer.clone()).or_default();
        for (path, line) in &module.paths {
            if let Some(target) = krate.resolve(importer, importer, path, REEXPORTS_MAX) {
                let place = format!("{}:{line}", module.file.display());
                targets.entry(target).or_insert(place);
            }
        }
    }
    graph
}

/// Returns each largest set of two or more modules in which every one reaches all the others.
pub(crate) fn circles(graph: &ImportGraph) -> BTreeSet<Vec<&ItemPath>> {
    let reached: BTreeMap<_, _> = graph
        .keys()
        .map(|module| (module, reachable(graph, module)))
        .collect();
    let mut found = BTreeSet::new();
    for (module, others) in &reached {
        let returning = others
            .iter()
            .filter(|other| reached[*other].contains(module));
        found.insert(returning.copied().collect::<Vec<_>>());
    }
    found.retain(|circle| circle.len() > 1);
    found
}

fn reachable<'a>(graph: &'a ImportGraph, start: &'a ItemPath) -> BTreeSet<&'a ItemPath> {
    let mut reached = BTreeSet::new();
    let mut pending = vec![start];
    while let Some(module) = pending.pop() {
        pending.extend(graph[module].keys().filter(|next| reached.insert(*next)));
    }
    reached
}

impl CrateModules {
    fn read(root: &Path, read: impl Fn(&Path) -> Option<String>) -> Self {
        let mut modules = BTreeMap::new();
        let mut pending = vec![(ItemPath::new(), root.to_path_buf())];
        while let Some((path, file)) = pending.pop() {
            let Some(source) = read(&file) else { continue };
            let mut module = Module {
                file,
                ..Module::default()
            };
            module.scan(&production_tokens(&source));
            for child in &module.children {
                let child = [path.as_slice(), std::slice::from_ref(child)].concat();
                let file = root.with_file_name(child.join("/") + ".rs");
                pending.push((child, file));
            }
            modules.insert(path, module);
        }
        Self(modules)
    }

    /// Returns the module that `importer` imports with `path`, which is written in `scope`.
    fn resolve(
        &self,
        importer: &[String],
        scope: &[String],
        path: &[String],
        fuel: usize,
    ) -> Option<ItemPath> {
        let module = self.0.get(scope)?;
        let is_foreign = !importer.starts_with(scope);
        let Some((name, rest)) = path.split_first() else {
            return is_foreign.then(|| scope.to_vec());
        };
        match name.as_str() {
            "crate" => return self.resolve(importer, &[], rest, fuel),
            "self" => return self.resolve(importer, scope, rest, fuel),
            "super" => return self.resolve(importer, scope.split_last()?.1, rest, fuel),
            _ => {}
        }

        // A function may have the name of a module, so a last name means the function first.
        let is_item = module.definitions.contains(name) || module.bindings.contains_key(name);
        if module.children.contains(name) && !(rest.is_empty() && is_item) {
            return self.resolve(importer, &[scope, &path[..1]].concat(), rest, fuel);
        }
        if is_foreign {
            return Some(scope.to_vec());
        }
        if module.definitions.contains(name) {
            return None;
        }

        let fuel = fuel.checked_sub(1)?;
        if let Some(origin) = module.bindings.get(name) {
            return self.resolve(importer, scope, &[origin, rest].concat(), fuel);
        }
        // A glob of any other module is an import already, whichever names it brings.
        let mut globs = module.globs.iter();
        let parent = globs.find(|glob| glob.iter().all(|part| part == "super"))?;
        self.resolve(importer, scope, &[parent, path].concat(), fuel)
    }
}

impl Module {
    fn scan(&mut self, mut tokens: &[Token<'_>]) {
        let mut previous = "";
        let mut depth = 0;
        while let [token, rest @ ..] = tokens {
            let next = rest.first().map_or("", |token| token.text);
            let second = rest.get(1).map_or("", |token| token.text);
            tokens = match token.text {
                "use" if next != "<" => self.scan_use_tree(Vec::new(), rest),
                "mod" if second == ";" => {
                    self.children.push(next.to_owned());
                    &rest[1..]
                }
                "mod" if second == "{" => {
                    self.definitions.insert(next.to_owned());
                    self.scan_inline_module(rest)
                }
                "struct" | "enum" | "trait" | "type" | "const" | "static" | "fn" if depth == 0 => {
                    self.definitions.insert(next.to_owned());
                    rest
                }
                // The name of a method is no path.
                "fn" => rest.get(1..).unwrap_or_default(),
                "macro_rules" => {
                    self.definitions.insert(second.to_owned());
                    rest
                }
                _ if token.is_word() && previous != "." && previous != "::" => {
                    let (path, rest) = split_path(tokens);
                    // One word in lower case is a variable, unless it is called.
                    if path.len() > 1 || next == "(" || token.text.starts_with(char::is_uppercase) {
                        self.paths.entry(path).or_insert(token.line);
                    }
                    rest
                }
                _ => rest,
            };
            previous = token.text;
            depth += i32::from(previous == "{") - i32::from(previous == "}");
        }
    }

    /// An inline module is part of this file, so its `super` is the file's `self`.
    fn scan_inline_module<'t, 'a>(&mut self, tokens: &'t [Token<'a>]) -> &'t [Token<'a>] {
        let rest = after_item(tokens);
        let mut body = tokens[..tokens.len() - rest.len()].to_vec();
        for at in 1..body.len() {
            if body[at].text == "super" && body[at - 1].text != "::" {
                body[at].text = "self";
            }
        }
        self.scan(&body);
        rest
    }

    /// Reads one tree such as `a::{b, c as d, e::*}` below `prefix`. Returns the tokens after it.
    fn scan_use_tree<'t, 'a>(
        &mut self,
        mut prefix: ItemPath,
        tokens: &'t [Token<'a>],
    ) -> &'t [Token<'a>] {
        let line = tokens.first().map_or(0, |token| token.line);
        let (path, mut rest) = split_path(tokens);
        prefix.extend(path);
        if prefix.last().is_some_and(|name| name == "self") {
            prefix.pop();
        }

        let mut name = prefix.last().cloned();
        match rest {
            [open, ..] if open.text == "{" => {
                while matches!(rest, [before, next, ..] if before.text != "}" && next.text != "}") {
                    rest = self.scan_use_tree(prefix.clone(), &rest[1..]);
                }
                let close = rest.iter().position(|token| token.text == "}");
                return close.map_or(&[], |close| &rest[close + 1..]);
            }
            [star, tail @ ..] if star.text == "*" => {
                self.globs.extend(name.take().map(|_| prefix.clone()));
                rest = tail;
            }
            [keyword, alias, tail @ ..] if keyword.text == "as" => {
                name = Some(alias.text.to_owned());
                rest = tail;
            }
            _ => {}
        }
        self.bindings
            .extend(name.map(|name| (name, prefix.clone())));
        self.paths.entry(prefix).or_insert(line);
        rest
    }
}

/// Splits `a::b::c`, or `a::b::`, off the start of `tokens`.
fn split_path<'t, 'a>(mut tokens: &'t [Token<'a>]) -> (ItemPath, &'t [Token<'a>]) {
    let mut path = ItemPath::new();
    while let [word, rest @ ..] = tokens
        && word.is_word()
    {
        path.push(word.text.to_owned());
        match rest {
            [colons, rest @ ..] if colons.text == "::" => tokens = rest,
            _ => return (path, rest),
        }
    }
    (path, tokens)
}
