//! The top-level modules of `kvd` and `kvd-core` have no import cycle, and only re-export `compat`.
//! Test code is exempt.
//!
//! The sources are scanned as text, which relies on rustfmt's layout.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use kvd_tests::repository;

/// For each top-level module, the other ones that it imports.
type Graph = BTreeMap<String, BTreeSet<String>>;

/// `source` without comment lines and `#[cfg(test)]` items.
fn production_code(source: &str) -> String {
    let mut code = String::new();
    let mut lines = source
        .lines()
        .filter(|line| !line.trim_start().starts_with("//"));
    while let Some(line) = lines.next() {
        match line.strip_suffix("#[cfg(test)]") {
            Some(indent) => {
                let is_last =
                    |rest: &str| !rest.starts_with(' ') && rest.ends_with([';', '}', ',']);
                lines.find(|line| line.strip_prefix(indent).is_some_and(is_last));
            }
            None => code.extend([line, "\n"]),
        }
    }
    code
}

/// The first segment of each path from `root`, in a module `depth` levels below it.
fn imports(code: &str, root: &str, depth: usize) -> BTreeSet<String> {
    let first_word = |text: &str| -> String {
        let characters = text.trim_start().chars();
        characters
            .take_while(|c| c.is_alphanumeric() || *c == '_')
            .collect()
    };
    let mut found = BTreeSet::new();
    // A module may mount a released path, but not use it.
    let code = code.replace("pub use crate::compat", "");
    let code = code.replace(&"super::".repeat(depth), root);
    for path in code.split(root).skip(1) {
        found.insert(first_word(path));
        let mut braces = 0;
        for (at, character) in path.char_indices() {
            braces += i32::from(character == '{') - i32::from(character == '}');
            if braces <= 0 {
                break;
            }
            if braces == 1 && matches!(character, '{' | ',') {
                found.insert(first_word(&path[at + 1..]));
            }
        }
    }
    found.remove("");
    found
}

/// The modules that `code` declares in other files.
fn children(code: &str) -> impl Iterator<Item = &str> {
    code.lines().filter_map(|line| {
        let (visibility, name) = line.strip_suffix(';')?.split_once("mod ")?;
        (visibility.is_empty() || visibility.starts_with("pub")).then_some(name)
    })
}

/// The production code of the module at `path` (without an extension).
fn code_of(path: &Path) -> String {
    let source = fs::read_to_string(path.with_extension("rs"))
        .or_else(|_| fs::read_to_string(path.join("mod.rs")))
        .unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    production_code(&source)
}

/// The same with that of all modules below it.
fn code_below(path: &Path) -> String {
    let code = code_of(path);
    let below: String = children(&code)
        .map(|child| code_below(&path.join(child)))
        .collect();
    code + &below
}

/// The imports of the module at `path` (without an extension) and of all modules below it.
fn imports_below(path: &Path, root: &str, depth: usize) -> BTreeSet<String> {
    let code = code_of(path);
    let mut found = imports(&code, root, depth);
    for child in children(&code) {
        found.extend(imports_below(&path.join(child), root, depth + 1));
    }
    found
}

/// One cycle of the graph, as `a -> b -> a`.
fn find_cycle(mut graph: Graph) -> Option<String> {
    let next = |graph: &Graph, from: &String| {
        let mut imports = graph[from].iter();
        imports
            .find(|to| *to != from && graph.contains_key(*to))
            .cloned()
    };
    while let Some(leaf) = graph
        .keys()
        .find(|name| next(&graph, name).is_none())
        .cloned()
    {
        graph.remove(&leaf);
    }
    // Without leaves, any walk ends in a cycle.
    let mut walk = vec![graph.keys().next()?.clone()];
    loop {
        let to = next(&graph, walk.last()?)?;
        if let Some(start) = walk.iter().position(|name| *name == to) {
            return Some(format!("{} -> {to}", walk[start..].join(" -> ")));
        }
        walk.push(to);
    }
}

fn graph_of(package: &str) -> Graph {
    let src = repository().join(package).join("src");
    let root = production_code(&fs::read_to_string(src.join("lib.rs")).unwrap());
    children(&root)
        .filter(|name| *name != "compat")
        .map(|name| {
            (
                name.to_owned(),
                imports_below(&src.join(name), "crate::", 1),
            )
        })
        .collect()
}

#[test]
fn top_level_modules_have_no_import_cycle() {
    for (package, upper, lower) in [("kvd", "server", "node"), ("core", "command", "rdb")] {
        let graph = graph_of(package);
        assert!(graph[upper].contains(lower), "{graph:#?}");
        assert_eq!(find_cycle(graph), None);
    }
}

#[test]
fn the_parts_of_a_node_are_handed_neither_the_node_nor_all_parts() {
    let folder = repository().join("kvd/src/node");
    let root = production_code(&fs::read_to_string(folder.join("mod.rs")).unwrap());
    let assemblers = ["lifecycle", "port", "services"];
    for child in children(&root) {
        let code = code_below(&folder.join(child));
        let words = BTreeSet::from_iter(code.split(|c: char| !c.is_alphanumeric() && c != '_'));
        assert!(!words.contains("Node"), "{child}");
        assert_eq!(code.contains("impl Core {"), child == "core", "{child}");
        let knows_all = ["Services", "Resources", "Lifecycle"]
            .iter()
            .any(|name| words.contains(name));
        assert_eq!(knows_all, assemblers.contains(&child), "{child}");
    }
}

#[test]
fn the_parts_of_a_server_are_not_handed_all_parts() {
    let folder = repository().join("kvd/src/server");
    let assemblers = ["connection", "handlers", "info", "listener", "shared"];
    for child in children(&code_of(&folder)) {
        let code = code_below(&folder.join(child));
        let knows_all = code.contains("shared::Shared") || code.contains("struct Shared ");
        assert_eq!(knows_all, assemblers.contains(&child), "{child}");
        assert_eq!(code.contains("impl Shared {"), child == "shared");
        assert_eq!(code.contains("impl Session {"), child == "session");
    }
}

#[test]
fn the_core_of_a_node_and_what_lies_below_it_import_nothing_higher() {
    let folder = repository().join("kvd/src/node");
    let layers = [
        "error", "types", "setup", "timeouts", "disk", "judge", "messages", "core",
    ];
    for (height, layer) in layers.iter().enumerate() {
        let mut found = imports_below(&folder.join(layer), "crate::node::", 1);
        assert!(*layer != "core" || found.contains("messages"));
        found.retain(|name| !layers[..=height].contains(&name.as_str()));
        assert!(found.is_empty(), "{layer} imports {found:?}");
    }
}

#[test]
fn live_code_does_not_use_compat() {
    for (module, imports) in graph_of("kvd").into_iter().chain(graph_of("core")) {
        assert!(!imports.contains("compat"), "{module}");
    }
}

#[test]
fn the_scan_finds_every_form_of_import_and_a_cycle() {
    let source = "\
// crate::comment
use crate::{b::{x, y}, c};
#[cfg(test)]
mod tests {
    use crate::test_only;
}
fn f() { super::super::d::f(super::sibling::X, crate::e::Y) }
";
    let found = imports(&production_code(source), "crate::", 2);
    assert_eq!(Vec::from_iter(&found), ["b", "c", "d", "e"]);
    let graph = [
        ("a".to_owned(), found),
        ("d".to_owned(), imports("use crate::a;", "crate::", 1)),
    ];
    assert_eq!(find_cycle(graph.into()).as_deref(), Some("a -> d -> a"));
}
