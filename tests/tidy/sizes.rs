//! Sizes: what a reader can hold in mind.

use super::links::definition;
use super::source::{Source, after_closing, body_or_end, line_of};
use super::tree::{Text, Violation};

/// Lines of a file, tests apart. Beyond it the file holds two ideas.
const FILE_LINES_MAX: usize = 800;
/// Lines of code in a function's body. Aim for 30.
pub(crate) const FUNCTION_LINES_MAX: usize = 70;
/// Characters of a line. rustfmt has the same limit, but does not wrap comments, strings and most macros.
const COLUMNS_MAX: usize = 120;

/// Files and functions that need a split.
pub(crate) fn too_long(sources: &[Source]) -> Vec<Violation> {
    let mut violations = Vec::new();
    for source in sources {
        let shipped = source.lines().filter(|line| !line.test).count();
        if shipped > FILE_LINES_MAX {
            violations.push(Violation::of(
                &source.path,
                format!("{shipped} lines without tests; {FILE_LINES_MAX} at most: split it by ideas"),
            ));
        }
        for function in functions(&source.code) {
            if function.lines > FUNCTION_LINES_MAX {
                let says = format!(
                    "`{}` has {} lines; {FUNCTION_LINES_MAX} at most: name its parts",
                    function.name, function.lines
                );
                violations.push(Violation::at(&source.path, function.line, says));
            }
        }
    }
    violations
}

/// Lines that are too long, except those that cannot be wrapped: recorded output, table rows, and single links.
pub(crate) fn too_wide(texts: &[Text]) -> Vec<Violation> {
    let is_recorded = |path: &str| {
        path.contains("/golden/") || [".example.json", ".jsonl", ".snap"].iter().any(|end| path.ends_with(end))
    };
    let mut violations = Vec::new();
    for file in texts.iter().filter(|file| !is_recorded(&file.path)) {
        let output = recorded_lines(file);
        for (at, line) in file.text.lines().enumerate() {
            let columns = line.chars().count();
            if columns > COLUMNS_MAX && !output[at] && !is_row_or_link(&file.path, line.trim()) {
                let says = format!("{columns} columns; {COLUMNS_MAX} at most: wrap the line");
                violations.push(Violation::at(&file.path, at + 1, says));
            }
        }
    }
    violations
}

/// For each line, whether a program wrote it: an answer in a script, output in a page, a snapshot or a JSON record.
fn recorded_lines(file: &Text) -> Vec<bool> {
    let lines = file.text.lines();
    let mut inside = false;
    if file.path.ends_with(".md") {
        let in_output = |line: &str| {
            if let Some(language) = line.trim().strip_prefix("```") {
                inside = ["console", "json"].contains(&language);
            }
            inside
        };
        lines.map(in_output).collect()
    } else if file.path.ends_with(".rs") {
        // Strings are blank in `code`, so the next quote there ends the snapshot.
        let in_output = |(line, code): (&str, &str)| {
            let opens = ["@\"", "@r\"", "@r#\""].iter().any(|quote| code.ends_with(quote));
            inside = opens || (inside && !code.contains('"'));
            (inside && !opens) || line.trim().trim_start_matches("r#\"").starts_with("{\"")
        };
        lines.zip(Source::new(&file.path, &file.text).code.lines()).map(in_output).collect()
    } else {
        lines.map(|line| file.path.starts_with("lab/sim/tests/scripts/") && line.starts_with(' ')).collect()
    }
}

fn is_row_or_link(path: &str, line: &str) -> bool {
    if !path.ends_with(".md") {
        return line.starts_with("//! |") || line.starts_with("/// |");
    }
    let link = line.trim_start_matches("- ").strip_prefix('[').and_then(|rest| rest.split_once(']'));
    line.starts_with('|') || definition(line).is_some() || link.is_some_and(|(_, rest)| !rest.contains(' '))
}

/// Files that do not begin with a module doc.
pub(crate) fn undocumented(sources: &[Source]) -> Vec<Violation> {
    let silent = sources.iter().filter(|source| !source.text.starts_with("//! "));
    silent
        .map(|source| Violation::at(&source.path, 1, "begin with `//!`: what promise does this module keep?"))
        .collect()
}

struct Function<'a> {
    name: &'a str,
    /// Where it begins, counted from 1.
    line: usize,
    /// Lines between its braces that hold code.
    lines: usize,
}

fn functions(code: &str) -> Vec<Function<'_>> {
    let mut found = Vec::new();
    for (at, _) in code.match_indices("fn ") {
        let is_name = |c: char| c.is_alphanumeric() || c == '_';
        let start = at + "fn ".len();
        let name = code[start..].split(|c| !is_name(c)).next().unwrap_or("");
        if name.is_empty() || code[..at].ends_with(is_name) {
            continue;
        }
        if let Some(open) = body_or_end(code, start).filter(|open| code[*open..].starts_with('{')) {
            let body = &code[open + 1..after_closing(code, open) - 1];
            let lines = body.lines().filter(|line| !line.trim().is_empty()).count();
            found.push(Function { name, line: line_of(code, at) + 1, lines });
        }
    }
    found
}

#[test]
fn a_long_file_is_found() {
    let of = |shipped: usize, tested: usize| {
        let text =
            format!("//! A.\n{}#[cfg(test)]\nmod tests {{\n{}}}\n", "a;\n".repeat(shipped - 1), "b;\n".repeat(tested));
        too_long(&[Source::new("server/src/a.rs", &text)]).len()
    };
    assert_eq!((of(FILE_LINES_MAX, 9), of(FILE_LINES_MAX + 1, 9)), (0, 1));
}

#[test]
fn a_long_function_is_found() {
    let of = |lines: usize| {
        let text = format!(
            "trait A {{ fn a(x: [u8; 2]); }}\nfn b() {{\n\n    // a comment\n{}}}\nfn c() {{}}\n",
            "    if x {}\n".repeat(lines)
        );
        too_long(&[Source::new("server/src/a.rs", &text)])
    };
    assert_eq!(of(FUNCTION_LINES_MAX), []);
    assert_eq!(of(FUNCTION_LINES_MAX + 1).iter().map(|violation| violation.line).collect::<Vec<_>>(), [2]);
}

#[test]
fn a_long_line_is_found_unless_it_cannot_be_wrapped() {
    let found = |path: &str, text: &str| {
        let file = Text::new(path, &text.replace("LONG", &"word ".repeat(30)));
        too_wide(&[file]).iter().map(|violation| violation.line).collect::<Vec<_>>()
    };
    assert_eq!(found("a.js", &format!("{}\n{}", "µ".repeat(COLUMNS_MAX), "a".repeat(COLUMNS_MAX + 1))), [2]);
    assert_eq!(found("a.md", "| LONG |\n[a]: LONG\n- [LONG](b).\n[a](b) LONG\nLONG"), [4, 5]);
    assert_eq!(found("a.md", "```console\nLONG\n```\nLONG\n```sh\nLONG\n```"), [4, 6]);
    assert_eq!(found("a.rs", "//! | LONG |\na!(b, @r#\"\n\"LONG\"\n\"#);\n// LONG\n\"LONG\""), [5, 6]);
    assert_eq!(found("a.rs", "r#\"{\"a\":\"LONG\"}\"#,\nr#\"LONG\"#"), [2]);
    assert_eq!(found("lab/sim/tests/scripts/a", "# LONG\njudge\n    LONG"), [1]);
    assert!(found("server/tests/golden/a.txt", "LONG").is_empty());
}

#[test]
fn a_file_without_module_doc_is_found() {
    let found = |text: &str| undocumented(&[Source::new("server/src/a.rs", text)]).len();
    assert_eq!((found("//! A promise.\nuse a;"), found("use a;\n//! Too late."), found("")), (0, 1, 1));
}
