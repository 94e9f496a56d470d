//! Links in Markdown pages, and the manual's paths in any file, lead to a file or heading.

use std::collections::{BTreeSet, HashMap};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Frozen copies of releases, which name the pages of their time.
const FROZEN: [&str; 2] = ["tests/releases/plugins/kvd-", "tests/releases/api/"];

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

/// The tracked files, relative to the root. Without git, all files but build output.
fn files() -> Vec<PathBuf> {
    let listing = Command::new("git")
        .args(["--git-dir", ".git", "ls-files", "-z"])
        .current_dir(root())
        .output();
    let mut files = Vec::new();
    match listing {
        Ok(output) if output.status.success() => {
            let names = String::from_utf8(output.stdout).unwrap();
            files.extend(names.split_terminator('\0').map(PathBuf::from));
        }
        _ => walk(Path::new(""), &mut files),
    }
    files
}

fn walk(folder: &Path, files: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(root().join(folder)).unwrap() {
        let entry = entry.unwrap();
        let name = entry.file_name();
        if !entry.file_type().unwrap().is_dir() {
            files.push(folder.join(name));
        } else if name != "target" && name != "node_modules" && name != ".git" {
            walk(&folder.join(name), files);
        }
    }
}

/// The lines outside code blocks.
fn prose(page: &str) -> impl Iterator<Item = &str> {
    let mut is_code = false;
    page.lines().filter(move |line| {
        let is_fence = line.trim_start().starts_with("```");
        is_code ^= is_fence;
        !is_code && !is_fence
    })
}

/// The anchors that GitHub gives the headings.
fn anchors(page: &str) -> BTreeSet<String> {
    let mut counts = HashMap::new();
    let mut anchors = BTreeSet::new();
    for line in prose(page).filter(|line| line.starts_with('#')) {
        let title = line.trim_start_matches('#').trim().to_lowercase();
        let mut anchor = title.replace(' ', "-");
        anchor.retain(|c| c.is_alphanumeric() || c == '-' || c == '_');
        let earlier = counts.entry(anchor.clone()).or_insert(0);
        if *earlier > 0 {
            anchor = format!("{anchor}-{earlier}");
        }
        *earlier += 1;
        anchors.insert(anchor);
    }
    anchors
}

/// The targets of inline links and images within the repository.
fn links(page: &str) -> Vec<&str> {
    prose(page)
        .flat_map(|line| line.split('`').step_by(2))
        .flat_map(|text| text.split("](").skip(1))
        .filter_map(|rest| rest.split([')', ' ']).next())
        .filter(|target| !target.contains(':'))
        .collect()
}

/// The paths of the manual's pages, from the root. URLs of other projects do not count.
fn mentions(text: &str) -> Vec<&str> {
    text.split(|c: char| !c.is_ascii_alphanumeric() && !"/.-_#".contains(c))
        .map(|word| word.trim_start_matches(['.', '/']).trim_end_matches('.'))
        .filter(|word| word.starts_with("docs/") && word.contains(".md"))
        .collect()
}

/// Whether `target` exists, given as a path from `folder` or as an anchor in `file`.
fn resolves(file: &Path, folder: &Path, target: &str) -> bool {
    let (path, anchor) = target.split_once('#').unwrap_or((target, ""));
    let path = if path.is_empty() {
        file.to_owned()
    } else {
        folder.join(path)
    };
    if anchor.is_empty() {
        return path.exists();
    }
    fs::read_to_string(path).is_ok_and(|page| anchors(&page).contains(anchor))
}

#[test]
fn links_and_manual_paths_resolve() {
    let mut broken = Vec::new();
    let (mut link_count, mut mention_count) = (0, 0);
    for name in files() {
        let shown = name.to_string_lossy();
        if FROZEN.iter().any(|prefix| shown.starts_with(prefix)) {
            continue;
        }
        let file = root().join(&name);
        // Binary files have no links.
        let Ok(text) = fs::read_to_string(&file) else {
            continue;
        };
        let mut targets: Vec<_> = mentions(&text).into_iter().map(|to| (root(), to)).collect();
        mention_count += targets.len();
        if name.extension().is_some_and(|extension| extension == "md") {
            let (folder, links) = (file.parent().unwrap(), links(&text));
            link_count += links.len();
            targets.extend(links.into_iter().map(|to| (folder, to)));
        }
        for (folder, target) in targets {
            if !resolves(&file, folder, target) {
                broken.push(format!("{shown}: {target}"));
            }
        }
    }
    assert!(broken.is_empty(), "broken:\n{}", broken.join("\n"));
    assert!(link_count > 100, "only {link_count} links were found");
    assert!(mention_count > 20, "only {mention_count} paths were found");
}

#[test]
fn the_index_links_to_every_page() {
    let index = fs::read_to_string(root().join("docs/README.md")).unwrap();
    let linked = links(&index);
    for name in files() {
        let Some(page) = name.to_str().unwrap().strip_prefix("docs/") else {
            continue;
        };
        if name.extension().is_some_and(|extension| extension == "md") && page != "README.md" {
            assert!(linked.contains(&page), "{page} is not in the index");
        }
    }
}

#[test]
fn code_is_not_read_as_links_or_headings() {
    let page = "# A `b`, c\n[`x`](y#z) `[0](1)` [w](https://w)\n```\n# d [e](f)\n```\n## A b c\n";
    assert_eq!(links(page), ["y#z"]);
    assert_eq!(Vec::from_iter(anchors(page)), ["a-b-c", "a-b-c-1"]);
}
