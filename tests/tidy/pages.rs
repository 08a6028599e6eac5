//! Pages for people: the docs are short, each book lists all its pages, and a user never needs Internals.

use super::tree::{Text, Violation};

/// What a stranger reads in five minutes.
const README_CHARS_MAX: usize = 10_000;
/// The most words of the pages below a path, counted as `wc -w` does.
const WORDS_MAX: [(&str, usize); 2] = [("", 110_000), ("docs/manual/", 35_000)];
const BOOKS_OF_USERS: [&str; 2] = ["docs/manual/", "docs/reference/"];

/// Pages that are too long, that no table of contents lists, or that send a user to Internals.
pub(crate) fn unwieldy(texts: &[Text]) -> Vec<Violation> {
    let pages: Vec<&Text> = texts.iter().filter(|file| file.path.ends_with(".md")).collect();
    let of_pages = pages.iter().flat_map(|page| [long_readme(page), unlisted(page, &pages), needs_internals(page)]);
    of_pages.chain(WORDS_MAX.map(|limit| too_many_words(&pages, limit))).flatten().collect()
}

fn long_readme(page: &Text) -> Option<Violation> {
    let chars = page.text.chars().count();
    let says = format!("{chars} characters; at most {README_CHARS_MAX}: move some to docs/");
    (page.path == "README.md" && chars > README_CHARS_MAX).then(|| Violation::of(&page.path, says))
}

fn too_many_words(pages: &[&Text], (folder, words_max): (&str, usize)) -> Option<Violation> {
    let counted = pages.iter().filter(|page| page.path.starts_with(folder));
    let words: usize = counted.map(|page| page.text.split_whitespace().count()).sum();
    let says = format!("{words} words; at most {words_max}: say each thing once");
    (words > words_max).then(|| Violation::of(&format!("{folder}*.md"), says))
}

fn needs_internals(page: &Text) -> Option<Violation> {
    let is_for_users = BOOKS_OF_USERS.iter().any(|book| page.path.starts_with(book));
    let says = "links into Internals: say here, or in the Reference, what a user needs".to_owned();
    (is_for_users && page.text.contains("../internals/")).then(|| Violation::of(&page.path, says))
}

/// The table of contents of a book is the README.md of its folder.
fn unlisted(page: &Text, pages: &[&Text]) -> Option<Violation> {
    let Some((book, name)) = page.path.strip_prefix("docs/")?.split_once('/') else {
        return Some(Violation::of(&page.path, "move the page into the folder of a book".to_owned()));
    };
    let contents = format!("docs/{book}/README.md");
    let is_listed = pages.iter().any(|file| file.path == contents && file.text.contains(&format!("]({name})")));
    (page.path != contents && !is_listed).then(|| Violation::of(&page.path, format!("list it in {contents}")))
}

#[test]
fn an_unwieldy_page_is_found() {
    let contents = || Text::new("docs/manual/README.md", "[A](a.md)");
    let found = |path: &str, text: &str| unwieldy(&[contents(), Text::new(path, text)]).len();
    assert_eq!(found("docs/manual/a.md", "A."), 0);
    assert_eq!(found("docs/manual/b.md", "B."), 1);
    assert_eq!(found("docs/lab/a.md", "A."), 1);
    assert_eq!(found("docs/a.md", "A."), 1);
    assert_eq!(found("README.md", &"word\n".repeat(2_000)), 0);
    assert_eq!(found("README.md", &"word\n".repeat(2_001)), 1);
    assert_eq!(found("docs/manual/a.md", &"word\n".repeat(34_999)), 0);
    assert_eq!(found("docs/manual/a.md", &"word\n".repeat(35_000)), 1);
    assert_eq!(found("CHANGELOG.md", &"word\n".repeat(109_999)), 0);
    assert_eq!(found("CHANGELOG.md", &"word\n".repeat(110_000)), 1);
    assert_eq!(found("docs/manual/a.md", "[Why](../internals/b.md)"), 1);
}
