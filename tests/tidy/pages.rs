//! Pages for people: README and the Manual are short, and each book lists all its pages.

use super::tree::{Text, Violation};

/// What a stranger reads in five minutes.
const README_CHARS_MAX: usize = 10_000;
const MANUAL: &str = "docs/manual/";
/// Counted as `wc -w` does.
const MANUAL_WORDS_MAX: usize = 50_000;

/// A README or Manual that is too long, and pages that no table of contents lists.
pub(crate) fn unwieldy(texts: &[Text]) -> Vec<Violation> {
    let pages: Vec<&Text> = texts.iter().filter(|file| file.path.ends_with(".md")).collect();
    let of_pages = pages.iter().flat_map(|page| long_readme(page).into_iter().chain(unlisted(page, &pages)));
    of_pages.chain(long_manual(&pages)).collect()
}

fn long_readme(page: &Text) -> Option<Violation> {
    let chars = page.text.chars().count();
    let says = format!("{chars} characters; at most {README_CHARS_MAX}: move some to docs/");
    (page.path == "README.md" && chars > README_CHARS_MAX).then(|| Violation::of(&page.path, says))
}

fn long_manual(pages: &[&Text]) -> Option<Violation> {
    let manual = pages.iter().filter(|page| page.path.starts_with(MANUAL));
    let words: usize = manual.map(|page| page.text.split_whitespace().count()).sum();
    let says = format!("{words} words; at most {MANUAL_WORDS_MAX}: move details to docs/internals/");
    (words > MANUAL_WORDS_MAX).then(|| Violation::of(MANUAL, says))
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
    assert_eq!(found("docs/manual/a.md", &"word\n".repeat(49_999)), 0);
    assert_eq!(found("docs/manual/a.md", &"word\n".repeat(50_000)), 1);
}
