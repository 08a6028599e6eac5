//! Lines that are read, and lines that are refused with their reason.

use std::fmt::Write as _;

use super::super::write;
use super::*;

const WRITTEN: &str = include_str!("bench.jsonl");

fn text_of(history: &History) -> String {
    let mut bytes = Vec::new();
    write(history, &mut bytes).expect("memory takes everything");
    String::from_utf8(bytes).expect("JSON is text")
}

fn refused(line: &str) -> String {
    read(format!("\n{line}\n").as_bytes()).expect_err("malformed").to_string()
}

#[test]
fn what_the_bench_writes_is_read_and_written_alike() {
    let history = read(WRITTEN.as_bytes()).expect("well-formed");
    assert_eq!(history.header["seed"], 5);
    let [first, second, third, fourth, fifth] = &history.operations[..] else { panic!("five operations: {history:?}") };
    assert_eq!((first.process, first.call, first.end, first.outcome), (2, 100, Some(200), Outcome::Ok));
    assert_eq!((second.end, second.outcome), (None, Outcome::Unknown));
    let detail = first.detail.as_ref().expect("details");
    assert_eq!(history.names.word_text(detail.stale[0]), "n2");
    let Action::Write { value } = first.action else { panic!("a write: {first:?}") };
    assert_eq!(history.names.value_text(value), "00000001.2.1");
    assert!(matches!(&third.action, Action::Read { seen: Some(Seen::Many(values)) } if values.len() == 2));
    assert!(matches!(&fourth.action, Action::Read { seen: Some(Seen::One(_)) }));
    assert_eq!(fifth.action, Action::Read { seen: None });
    let (_, lines) = WRITTEN.split_once('\n').expect("several lines");
    let header = r#"{"header":{"cluster":"demo","faults":[],"levels":["quorum+session"],"seed":5}}"#;
    assert_eq!(text_of(&history), format!("{header}\n{lines}"));
}

#[test]
fn cas_delete_and_final_states_come_back() {
    let text = include_str!("all-members.jsonl");
    let history = read(text.as_bytes()).expect("well-formed");
    assert_eq!(text_of(&history), text);
    let Action::Cas { expect, observed, .. } = &history.operations[1].action else { panic!("a cas") };
    assert_eq!((expect, observed), (&Seen::Absent, &Some(Seen::Absent)));
    let Action::Cas { expect, observed, .. } = &history.operations[3].action else { panic!("a cas of siblings") };
    assert_eq!((expect.values().len(), observed.as_ref().map(|seen| seen.values().len())), (2, Some(1)));
    assert_eq!(history.operations[6].detail.as_ref().and_then(|detail| detail.due), Some(900));
    assert_eq!(history.finals[0].versions[1].value, None);
}

#[test]
fn foreign_members_blank_lines_and_escapes_are_no_trouble() {
    let text = "\n  {\"time\":{\"a\":[1]},\"process\":0,\"op\":\"read\",\"key\":\"a\\nb\",\"value\":[\"x\\u0041\"],\
        \"call\":0,\"return\":0,\"outcome\":\"ok\"}\r\n\n";
    let history = read(text.as_bytes()).expect("well-formed");
    let operation = &history.operations[0];
    assert_eq!(history.names.key_text(operation.key), "a\nb");
    let Action::Read { seen: Some(Seen::One(value)) } = operation.action else { panic!("one value: {operation:?}") };
    assert_eq!(history.names.value_text(value), "xA");
    assert_eq!(operation.detail, None);
}

#[test]
fn a_malformed_line_says_what_is_wrong() {
    let fine = r#"{"process":0,"op":"write","key":"k","value":"v","call":5,"return":7,"outcome":"ok"}"#;
    read(fine.as_bytes()).expect("well-formed");
    let mut says = String::new();
    for (from, to) in [
        (r#""process":0,"#, ""),
        (r#""process":0"#, r#""process":-1"#),
        (r#""process":0"#, r#""process":"p1""#),
        (r#""write""#, r#""append""#),
        (r#""key":"k""#, r#""key":7"#),
        (r#","value":"v""#, ""),
        (r#""v""#, "null"),
        (r#""v""#, r#"["v","w"]"#),
        (r#""v""#, "17"),
        (r#""write""#, r#""cas""#),
        (r#""return":7"#, r#""return":4"#),
        (r#""return":7"#, r#""return":null"#),
        (r#""ok""#, r#""unknown""#),
        (r#""ok""#, r#""maybe""#),
        (r#","outcome":"ok""#, ""),
        (r#""v""#, r#""v","asked":["n1",2]"#),
        (r#"{"process""#, r#"{"replica":"n1","process""#),
        (r#"{"process""#, r#"{"replica":"n1","versions":[{"dot":"1@n1"}],"process""#),
        (r#"{"process""#, r#"{"header":[],"process""#),
        (r#"7,"#, "7"),
        ("{", "["),
        (fine, "17"),
    ] {
        let line = fine.replacen(from, to, 1);
        writeln!(says, "{}", refused(&line)).expect("memory takes everything");
    }
    insta::assert_snapshot!("malformed_lines", says);
}

#[test]
fn a_read_without_its_value_is_refused_only_if_it_was_answered() {
    let line =
        |outcome: &str| format!(r#"{{"process":0,"op":"read","key":"k","call":5,"return":7,"outcome":"{outcome}"}}"#);
    assert!(refused(&line("ok")).starts_with("line 2: `value` is missing"));
    read(line("fail").as_bytes()).expect("well-formed");
}

#[test]
fn two_headers_are_two_histories() {
    let error = read(&b"{\"header\":{}}\n{\"header\":{}}\n"[..]).expect_err("two");
    assert!(matches!(error, ReadError::Line { line: 2, problem: Problem::SecondHeader }));
}

#[test]
fn bytes_that_are_no_text_are_refused() {
    let error = read(&b"{\"key\":\"\xff\"}"[..]).expect_err("not text");
    assert!(matches!(error, ReadError::Line { line: 1, problem: Problem::NotText { valid_bytes: 8 } }));
}
