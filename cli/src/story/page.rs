//! A story as one page that opens from disk: the question, a drawing for each level, and the lesson.
//!
//! **Promise.** The page says what the terminal says, and fetches nothing. Its only script switches between light and
//! dark. If a run did not come out as told, the page says so in place of the lesson.
//!
//! `page/story.html` is the template, `page/drawing.rs` draws a run, and `page/measures.rs` makes the JSON that the
//! page carries for programs.

mod answer;
pub(crate) mod drawing;
mod measures;

use quorate_checker::Overall;
use quorate_lab::story::Story;

use super::judgement::Judged;
use super::summary::{self, Summary};
use super::{Scene, words};

/// `{{name}}` stands where a part goes.
const TEMPLATE: &str = include_str!("page/story.html");
pub(crate) const STYLE: &str = concat!(include_str!("../../../gateway/web/page.css"), include_str!("page/story.css"));
pub(crate) const SCRIPT: &str =
    concat!(include_str!("../../../gateway/web/elements.js"), include_str!("../../../gateway/web/theme.js"));

/// The page of a story that was played in these scenes.
pub(super) fn render(story: Story, scenes: &[Scene]) -> String {
    let judged = Vec::from_iter(scenes.iter().map(|scene| &scene.judged));
    let parts = [
        ("{{name}}", story.to_string()),
        ("{{question}}", escaped(words::question(story))),
        ("{{answer}}", short_answer(story, scenes)),
        ("{{sentence}}", escaped(story.sentence())),
        ("{{scene}}", prose(words::words(story).scene)),
        ("{{levels}}", judged.iter().map(|judged| level(judged)).collect()),
        ("{{lesson}}", lesson(story, scenes)),
        ("{{measures}}", measures::json(&judged)),
        ("{{style}}", STYLE.to_owned()),
        ("{{script}}", SCRIPT.to_owned()),
    ];
    parts.iter().fold(TEMPLATE.to_owned(), |page, (name, part)| page.replace(name, part))
}

/// One level: what it does, its drawing, and what the checker says.
fn level(judged: &Judged) -> String {
    let name = &judged.measured.name;
    let is_anomaly =
        judged.measured.linearizability.verdict == Overall::Violation || judged.measured.lost_updates.count > 0;
    format!(
        "<section class=\"scene\">\n<h2>At <code>{}</code></h2>\n<p class=\"note\">{}</p>\n{}\
         <p class=\"checked{}\">{}</p>\n</section>\n",
        escaped(name),
        escaped(words::meaning(name).unwrap_or_default()),
        drawing::draw(judged),
        if is_anomaly { " anomaly" } else { "" },
        escaped(&words::verdict(&judged.measured)),
    )
}

fn short_answer(story: Story, scenes: &[Scene]) -> String {
    if scenes.iter().any(|scene| scene.failure().is_some()) {
        return "This run did not come out as told. <a href=\"#lesson\">See why</a>.".to_owned();
    }
    prose(answer::of(story))
}

fn lesson(story: Story, scenes: &[Scene]) -> String {
    if let Some(failure) = scenes.iter().find_map(Scene::failure) {
        return format!("<h2>No lesson from this run</h2>\n<p class=\"alarm\">{}</p>", escaped(&failure.to_string()));
    }
    let words = words::words(story);
    format!(
        "<h2>The lesson</h2>\n{}<p class=\"lesson\">{}</p>\n<p class=\"note\">Read on: {}. DDIA is Martin Kleppmann's \
         book <cite>Designing Data-Intensive Applications</cite>.</p>",
        summary::of(story, scenes).map(|Summary { headings, rows }| table(&headings, &rows)).unwrap_or_default(),
        prose(words.moral),
        prose(words.read_on),
    )
}

pub(crate) fn table(headings: &[String], rows: &[Vec<String>]) -> String {
    let row = |tag: &str, texts: &[String]| {
        let cells = texts.iter().map(|text| format!("<{tag}>{}</{tag}>", escaped(text.trim_start_matches('#'))));
        format!("<tr>{}</tr>\n", Vec::from_iter(cells).concat())
    };
    format!(
        "<div class=\"scroll\" tabindex=\"0\"><table>\n<thead>{}</thead>\n<tbody>{}</tbody>\n</table></div>\n",
        row("th", headings),
        rows.iter().map(|texts| row("td", texts)).collect::<String>(),
    )
}

/// Text as HTML, with what stands between backticks as code.
fn prose(text: &str) -> String {
    let part = |(at, part)| if at % 2 == 1 { format!("<code>{}</code>", escaped(part)) } else { escaped(part) };
    text.split('`').enumerate().map(part).collect()
}

/// Text that may stand in an element or in a quoted attribute.
pub(crate) fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

#[cfg(test)]
mod tests;
