//! Pages for people: README is short, and the table of contents has every page.

use super::tree::{Text, Violation};

const CONTENTS: &str = "docs/SUMMARY.md";
/// What a stranger reads in five minutes.
const README_CHARS_MAX: usize = 10_000;

/// A README that is too long, and pages that the table of contents lacks.
pub(crate) fn unwieldy(texts: &[Text]) -> Vec<Violation> {
    let contents = texts.iter().find(|file| file.path == CONTENTS).map_or("", |file| &file.text);
    let pages = texts.iter().filter(|file| file.path.ends_with(".md"));
    pages.flat_map(|page| too_long(page).into_iter().chain(unlisted(page, contents))).collect()
}

fn too_long(page: &Text) -> Option<Violation> {
    let chars = page.text.chars().count();
    let says = format!("{chars} characters; at most {README_CHARS_MAX}: move some to docs/");
    (page.path == "README.md" && chars > README_CHARS_MAX).then(|| Violation::of(&page.path, says))
}

fn unlisted(page: &Text, contents: &str) -> Option<Violation> {
    let name = page.path.strip_prefix("docs/").filter(|_| page.path != CONTENTS)?;
    (!contents.contains(&format!("]({name})"))).then(|| Violation::of(&page.path, format!("list it in {CONTENTS}")))
}

#[test]
fn an_unwieldy_page_is_found() {
    let found = |path: &str, text: &str| unwieldy(&[Text::new(CONTENTS, "- [A](a.md)"), Text::new(path, text)]).len();
    assert_eq!(found("docs/a.md", "A."), 0);
    assert_eq!(found("docs/b.md", "B."), 1);
    assert_eq!(found("README.md", &"word\n".repeat(2_000)), 0);
    assert_eq!(found("README.md", &"word\n".repeat(2_001)), 1);
}
