//! The program in `docs/manual/rust.md` is the compiled example, word for word, and README.md shows lines of it.

const EXAMPLE: &str = include_str!("../../examples/shop.rs");

/// The first Rust code of a page.
fn program(page: &str) -> &str {
    page.split("```rust\n").nth(1).and_then(|rest| rest.split("```").next()).expect("the page shows a program")
}

#[test]
fn the_program_of_the_documentation_is_the_one_that_is_compiled() {
    let (_, compiled) = EXAMPLE.split_once("\n\n").expect("the example's own words, then its code");
    assert_eq!(program(include_str!("../../../docs/manual/rust.md")), compiled);
}

#[test]
fn the_lines_of_the_readme_are_lines_of_that_program() {
    let lines: Vec<&str> = EXAMPLE.lines().map(str::trim).collect();
    for line in program(include_str!("../../../README.md")).lines() {
        assert!(lines.contains(&line), "{line}");
    }
}
