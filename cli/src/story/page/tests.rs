//! Pages of a small run: W writes 1 and then `<2>`, and R still reads 1.

use std::time::Duration;

use quorate_lab::story::record::{Act, Answer, Claim, Ending, Operation, Run};
use quorate_protocol::Level;

use super::*;

fn scene(claims: Vec<Claim>) -> Scene {
    let operation = |client, act, call_ms, values| Operation {
        client,
        key: "x".to_owned(),
        level: Level::One,
        via: None,
        act,
        call: Duration::from_millis(call_ms),
        end: Duration::from_millis(call_ms + 20),
        answer: Answer::new(Ending::Ok, values),
        error: None,
    };
    let write =
        |value: &str, call_ms| operation(0, Act::Write { value: value.to_owned(), shown: None }, call_ms, vec![]);
    let run = Run {
        level: Level::One,
        clients: vec!["W".to_owned(), "R".to_owned()],
        operations: vec![write("1", 10), write("<2>", 121), operation(1, Act::Read, 180, vec!["1".into()])],
        stamps: Vec::new(),
        pauses: Vec::new(),
        faults: Vec::new(),
        copies: Vec::new(),
        begin: Duration::from_millis(100),
        end: Duration::from_millis(200),
        claims,
    };
    Scene { judged: Judged::of(run), tries: 1 }
}

#[test]
fn the_page_of_every_story_has_its_question_its_answer_its_scene_a_drawing_and_its_lesson_in_that_order() {
    let scenes = [scene(Vec::new())];
    for story in Story::ALL {
        let (page, words) = (render(story, &scenes), words::words(story));
        let title = format!("<h1>{}</h1>", words::question(story));
        let drawing = "class=\"drawing\"".to_owned();
        let parts = [title, prose(answer::of(story)), prose(words.scene), drawing, prose(words.moral)];
        let positions = parts.map(|part| page.find(&part));
        assert!(positions[0].is_some() && positions.is_sorted(), "{story}: {positions:?}");
        assert!(!page.contains("{{") && !page.contains(" src="), "{story}");
    }
}

#[test]
fn an_operation_is_drawn_to_scale_and_a_stale_read_names_the_write_that_it_missed() {
    let page = render(Story::StaleRead, &[scene(Vec::new())]);
    assert!(page.contains("left:20.00%;width:19.05%"), "from 21 to 41 ms, of 105");
    assert!(page.contains("read 1, but missed W's write &lt;2&gt;") && !page.contains("<2>"));
}

#[test]
fn a_run_that_did_not_come_out_as_told_has_no_lesson() {
    let page = render(Story::StaleRead, &[scene(vec![Claim::Stale(false)])]);
    assert!(page.contains("did not come out as told") && !page.contains(&prose(words::words(Story::StaleRead).moral)));
    assert!(!page.contains(&prose(answer::of(Story::StaleRead))));
}
