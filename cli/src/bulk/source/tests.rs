//! Files as people save them: the same records as a clean file gives, or a message that names the cause.

use clap::Parser;
use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::bulk::repeats::Repeats;
use crate::bulk::survey::Survey;

type Pairs = Vec<(String, String)>;

#[derive(Parser)]
struct Line {
    name: PathBuf,
    #[command(flatten)]
    options: FileOptions,
}

/// The records and warnings of a file. A pipe gives the same records, and reading can go on behind each.
fn read(arguments: &str, bytes: impl AsRef<[u8]>) -> Result<(Pairs, String), SourceError> {
    let Line { name, options } = Line::parse_from(["load"].into_iter().chain(arguments.split(' ')));
    let directory = tempfile::tempdir().expect("a temporary directory");
    let path = directory.path().join(name);
    std::fs::write(&path, &bytes).expect("written");
    let source = Source::open(&path, &options)?;
    let mut survey = Survey::of(&source, &options)?;
    survey.check_expiry(&source, std::time::SystemTime::now())?;
    let from = |source: &Source, start| source.records(start)?.collect::<Result<Vec<_>, _>>();
    let all = from(&source, FileOffset::default())?;
    for (done, placed) in (1..).zip(&all) {
        assert_eq!(from(&source, placed.end)?, all[done..]);
    }
    let piped = from(&Source::of(&path, bytes.as_ref(), false, &options)?, FileOffset::default())?;
    assert!(piped.iter().map(|it| &it.record).eq(all.iter().map(|it| &it.record)));
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let pair = |it: &Placed| (text(&it.record.key), text(it.record.values[0].value().expect("a value")));
    Ok((all.iter().map(pair).collect(), survey.warnings.join("\n")))
}

#[track_caller]
fn gives(arguments: &str, bytes: impl AsRef<[u8]>, expected: &[(&str, &str)]) {
    let about = format!("{arguments}: {}", bytes.as_ref().escape_ascii());
    let (pairs, _) = read(arguments, bytes).expect(&about);
    assert_eq!(pairs.iter().map(|(key, value)| (&key[..], &value[..])).collect::<Vec<_>>(), expected, "{about}");
}

/// A text with every line end, in every encoding that needs no option.
fn spellings(text: &str) -> Vec<Vec<u8>> {
    let texts = [text.to_owned(), format!("\u{feff}{text}\n"), format!("{text}\n\n  \n")];
    let texts = texts.iter().flat_map(|text| ["\n", "\r\n", "\r"].map(|end| text.replace('\n', end)));
    let utf16 = |text: &str, order: fn(u16) -> [u8; 2]| {
        "\u{feff}".encode_utf16().chain(text.trim_start_matches('\u{feff}').encode_utf16()).flat_map(order).collect()
    };
    texts.flat_map(|text| [utf16(&text, u16::to_le_bytes), utf16(&text, u16::to_be_bytes), text.into_bytes()]).collect()
}

#[test]
fn every_spelling_of_a_table_gives_the_same_records() {
    let expected = [("1", r#"{"id":"1","name":"Lee, Kim"}"#), ("2", r#"{"id":"2","name":"Zoë"}"#)];
    let [(_, one), (_, two)] = expected;
    for (arguments, text) in [
        ("a.CSV", "id,name\n1,\"Lee, Kim\"\n2,Zoë"),
        ("a.csv", "id;name\n1;Lee, Kim\n2;Zoë"),
        ("a.csv", "sep=:\nid:name\n1:Lee, Kim\n2:Zoë"),
        ("a.csv", "\"id\";\"name\"\n\"1\";\"Lee, Kim\"\n\"2\";\"Zoë\""),
        ("a.csv", "id, name\n1, \"Lee, Kim\"\n2, Zoë"),
        ("a.csv", ";;\nid ;name ;\n1;Lee, Kim;\n\n2;Zoë;\n;;"),
        ("a.csv --skip-lines 1", "Report\nid|name\n1|Lee, Kim\n2|Zoë"),
        ("a.csv --delimiter ¦", "id¦name\n1¦\"Lee, Kim\"\n2¦Zoë"),
        ("a.csv", "id,name\n1,\"Lee, Kim\"  \n2,Zoë"),
        ("a --columns id,name", "1|Lee, Kim\n2|Zoë"),
        ("a --key-column id", "id|name\n1|Lee, Kim\n2|Zoë\n(2 rows)"),
        ("a --key-column id", &format!("{one}\n{two}")),
        ("a --key-column ID", &format!("[\n\t{},\n\t{two}\n]", one.replace(':', ":\n "))),
        ("a --key-column id", &format!("[{one}]\n[{two}]")),
        ("a --key-column id", &format!("{{\"tags\": [\"}}\"],\n\"rows\": [{one}, {two}], \"next\": {{}}}}")),
        ("a.tsv --key-column ID", "name\tid\nLee, Kim\t1\nZoë\t2"),
    ] {
        spellings(text).iter().for_each(|bytes| gives(arguments, bytes, &expected));
    }
    gives("a.csv --encoding windows-1252", b"id;name\r\n1;Lee, Kim\r\n2;Zo\xeb\r\n", &expected);
    let unmarked = Vec::from_iter("id;name\n1;Lee, Kim\n2;Zoë".encode_utf16().flat_map(u16::to_be_bytes));
    gives("a.csv --encoding utf-16be", unmarked, &expected);
}

#[test]
fn every_spelling_of_keys_and_values_gives_the_same_records() {
    for (arguments, text) in [
        ("a", "u1\tKim\nu2\tZoë"),
        ("a.tsv", "u1\tKim\t\n\t\t\nu2\tZoë\t"),
        ("a --dialect spreadsheet", "\"u1\"\t\"Kim\"\nu2\tZoë"),
        ("a", "{\"key\":\"u1\",\"value\":\"Kim\"}\n{\"key\":\"u2\",\"siblings\":[{\"value\":\"Zoë\"}]}"),
    ] {
        spellings(text).iter().for_each(|bytes| gives(arguments, bytes, &[("u1", "Kim"), ("u2", "Zoë")]));
    }
}

#[test]
fn fields_keep_their_bytes() {
    gives("a.csv --key-column k", "k,v\n007, 5\" pipe \n", &[("007", r#"{"k":"007","v":" 5\" pipe "}"#)]);
    gives(
        "a.csv --key-column k",
        "k,\"v\nw\"\n1,\"\"\"a\"\"\r\n\nb\"\n",
        &[("1", r#"{"k":"1","v\nw":"\"a\"\r\n\nb"}"#)],
    );
    gives("a.csv --key-column k", "k;a, b\n1;2\n", &[("1", r#"{"a, b":"2","k":"1"}"#)]);
    gives("a.csv", ",v\n0,a\n", &[("0", r#"{"":"0","v":"a"}"#)]);
    gives("a --dialect spreadsheet", "k\tC:\\temp\r\n", &[("k", "C:\\temp")]);
}

#[test]
fn json_keeps_its_digits_and_the_order_of_its_fields() {
    let row = r#"{"z":1.10,"id":18446744073709551557,"_id":{"$oid":"5f"},"a":{"b":"\" } \\"}}"#;
    for (field, key) in [("id", "18446744073709551557"), ("_id", "5f"), ("a.b", r#"" } \"#)] {
        gives(&format!("a --key-column {field}"), row, &[(key, row)]);
    }
    gives("a", format!(r#"{{"key": 7, "value": [ {row} ]}}"#), &[("7", &format!("[{row}]"))]);
    gives("a", r#"[{"key":"a","value":true},{"key":"b","value":"\u00eb"}]"#, &[("a", "true"), ("b", "ë")]);
}

/// `read` also checks that a load can be resumed behind each record, and so at the end of a page.
#[test]
fn the_pages_of_an_export_give_its_records() {
    let page = |ids: &[u8]| {
        let items: Vec<_> = ids.iter().map(|id| format!(r#"{{"id":{{"N":"{id}"}}}}"#)).collect();
        format!("{{\"Items\": [{}],\n\"Count\": {}}}\n", items.join(",\n"), ids.len())
    };
    let pages = [page(&[]), page(&[1, 2]), page(&[]), page(&[3])].concat();
    let expected = [("1", r#"{"id":1}"#), ("2", r#"{"id":2}"#), ("3", r#"{"id":3}"#)];
    spellings(&pages).iter().for_each(|bytes| gives("a --key-column id", bytes, &expected));
}

#[test]
fn a_table_is_read_in_its_dialect() {
    let text = "k\tv\n1\t\"a\\n\n2\t\\N\n";
    let table = |dialect| format!("a --key-column k --dialect {dialect}");
    gives(&table("plain"), text, &[("1", r#"{"k":"1","v":"\"a\\n"}"#), ("2", r#"{"k":"2","v":"\\N"}"#)]);
    gives(&table("editor"), text, &[("1", r#"{"k":"1","v":"\"a\n"}"#), ("2", r#"{"k":"2","v":""}"#)]);
    gives(&table("editor"), "k\tv\n1\t\\0\\b\n", &[("1", r#"{"k":"1","v":"\u0000\b"}"#)]);
    gives("a.csv --dialect plain", "id,v\n1,\"a\n", &[("1", r#"{"id":"1","v":"\"a"}"#)]);
    gives("a.csv", "id,v\n1,\"C:\\\"\n", &[("1", r#"{"id":"1","v":"C:\\"}"#)]);
    let cqlsh = [r"id,v", r#"1,5\" pipe"#, r#"2,"[\"a\",\"b\\\"]""#].join("\r\n");
    let rows = [("1", r#"{"id":"1","v":"5\" pipe"}"#), ("2", r#"{"id":"2","v":"[\"a\",\"b\\\"]"}"#)];
    gives("a --dialect cqlsh", cqlsh, &rows);
    gives("a.csv --dialect plain", "k\t\"C:\\temp\"\n", &[("k", "\"C:\\temp\"")]);
}

/// 0.1.0 escaped neither a carriage return nor a byte-order mark.
#[test]
fn old_dumps_load_unchanged() {
    gives("a --dialect dump", "{a}\rb\t1\r\n \t\nc\t\"x\ry\"\n", &[("{a}\rb", "1\r"), (" ", ""), ("c", "\"x\ry\"")]);
    gives("a", "key\ttext\0\0\0\n", &[("key", "text\0\0\0")]);
    gives("a --dialect dump", "a\0b\0\t1\0\n", &[("a\0b\0", "1\0")]);
    gives("a --dialect dump", "\u{feff}a\t1\r\n", &[("\u{feff}a", "1\r")]);
    gives("a", "\0\0\0\x01\t\0\n", &[("\0\0\0\x01", "\0")]);
    gives("a --dialect dump", "\0\t\0\n", &[("\0", "\0")]);
    gives("a", "", &[]);
    gives("a.jsonl", "", &[]);
}

#[test]
fn a_refusal_names_the_line_and_the_cause() {
    for (arguments, bytes, cause) in [
        ("a.csv", &b"id,name,name\n1,a,b\n"[..], ":1: two columns have the name \"name\""),
        ("a.csv", b"id,name\r\n", "has no record"),
        ("a.csv", b"id,name\r1,a\r\r2\r", ":4: the row has 1 fields"),
        ("a.csv", b"id,name\n1,\"two\nlines\"\n3,\"open\n4,four\n", ":4: a quote does not end"),
        ("a.csv", b"id,name\n1,\"a\" b\n", ":2: text follows the closing quote"),
        ("a.csv", b"id;a,b\n1;2,5\n", "--delimiter"),
        ("a.csv", b"Report\nid;name\n1;a\n", "--skip-lines"),
        ("a.csv", b"Report,\nid,name\n1,a\n", "--skip-lines"),
        ("a.csv", b"```csv\nid\n1\n```\n", ":1: this is a code fence"),
        ("a.csv", b"id,name\n1,Zo\xeb\n", ":2: not UTF-8 at byte 4"),
        ("a.csv", &[b';'; 20_000], "limit of 16384 columns"),
        ("a.tsv", b"id\tname\tcity\n", "--key-column"),
        ("a.tsv", b"a\t1\r\nb\t\"x, y\"\r\n", ":2: a field is in quotes"),
        ("a.tsv", b"\t1\n", ":1: the key is empty"),
        ("a.json", b"[\n {\"id\":1}\n]", ":2: the field `id` is not of a record"),
        ("a --key-column id", b"[{\"id\":1},\n {\"id\":null}]", ":2: a key is a text or a number"),
        ("a --key-column id", b"[{\"id\":1}", "cut short"),
        ("a --key-column id", b"[{\"id\":1},{\"id", "cut short"),
        ("a --key-column id", b"[{\"id\":1},2]", "expected a JSON object"),
        ("a --key-column id", b"{\"id\":1,\"id\":2}", "twice"),
        ("a --key-column id", b"{\"a\":[{\"id\":1}],\"b\":[{\"id\":2}]}", "it has a, b"),
        ("a --key-column id", b"{\"a\":[{\"id\":1}]}\n{\"a\":[{\"id\":2}]}", "it has a"),
        ("a --key-column id", b"id\tv\tw\n1\t\"Rain\t1\n2\t12\"\t2\n", ":2: quotes join lines"),
        ("a --key-column id", b"id\tv\n1\t\"Rain\" at night\n", "--dialect plain"),
        ("a.csv", b"\"id,city\"\n\"1,Oslo\"\n", "one pair of quotes"),
        ("a.csv", b" id | v\n----+---\n  1 | a\n", ":2: this is the ruled line"),
        ("a.csv", b"| id | v |\n|----|---|\n| 1  | a |\n", ":2: this is the ruled line"),
        ("a", b"+----+\n| id |\n", "psql --csv"),
        ("a.csv", "┌────┐\n│ id │\n".as_bytes(), "psql --csv"),
        ("a.csv", b"INSERT INTO t VALUES(1,'a');\nINSERT INTO t VALUES(2,'b');\n", "this is SQL"),
        ("a.jsonl", "{\"key\":\u{a0}\"a\"}".as_bytes(), "U+00A0 is not ASCII"),
        ("a.jsonl", br#"{"key":"a","value":"1","expires_ms":1}"#, "has expired"),
        ("a.jsonl --key-column id", b"{}", "--key-column"),
        ("a.csv", b"i\0d\0\n\x001\0", "--encoding utf-16le"),
        ("a.tsv", b"\0a\0\t\x001\0\n", "--encoding utf-16be"),
        ("a.tsv", b"8\x04<\x04O\x04\t\0\x18\x042\x04", "--encoding utf-16le"),
        ("a.tsv", b"a\t1\nb\t2\r\n", ":2: the line ends are mixed"),
        ("a.xlsx", b"PK\x03\x04", "workbook"),
        ("a.csv", b"id,v\n1,\"a\" b \"c\"\n", ":2: text follows the closing quote"),
        ("a.csv", b"id,v\n1,\"a\"\"", ":2: a quote does not end"),
        ("a.csv", b"id,v\n1,5\\\" pipe\n", ":2: a backslash stands before a quote; write --dialect cqlsh"),
        ("a.csv", b"id,v\n1,\"5\\\", black\"\n", "--dialect cqlsh"),
        ("a.csv", b"id,v\n1,\"black, 5\\\"\"\n", "--dialect cqlsh"),
        ("a.tsv", b"p\tC:\\temp\\new\r\n", ":1: a field has a backslash"),
    ] {
        let error = read(arguments, bytes).expect_err(cause).to_string();
        assert!(error.contains(cause), "{error} lacks {cause}");
    }
}

#[test]
fn two_backslashes_name_the_dialect_of_cqlsh() {
    let warnings = |arguments, text| read(arguments, text).expect("a table").1;
    assert!(warnings("a.csv", "id,v\n1,C:\\\\dir\n").contains("--dialect cqlsh"));
    assert_eq!(
        warnings("a.csv --dialect spreadsheet", "id,v\n1,C:\\\\dir\n") + &warnings("a.csv", "id,v\n1,C:\\dir\n"),
        ""
    );
}

#[test]
fn no_row_is_lost_unless_an_option_says_so() {
    let refusal = |arguments, text| read(arguments, text).expect_err(text).to_string();
    for headless in ["kim,Oslo\nlee,Lima\n", "1,Kim\n2,Ada\n", "kim,email\nlee,phone\n"] {
        assert!(refusal("a.csv", headless).contains(":1: this row may be the header, or data"));
        assert_eq!(read("a.csv --columns a,b", headless).expect("named").0.len(), 2);
    }
    for (arguments, text) in [
        ("a.csv", "id,v\n1,a\n2,b\n1,c\n2,d\n"),
        ("a.tsv", "\n1\ta\n2\tb\n1\tc\n"),
        ("a --key-column id", "[\n{\"id\":1},\n{\"id\":2},\n{\"id\":\"1\"}]"),
    ] {
        assert!(refusal(arguments, text).contains(":4: the record has the key of line 2"), "{text}");
        assert!(read(&format!("{arguments} --keep-last"), text).is_ok());
    }
}

#[test]
fn a_file_that_is_read_in_shares_has_the_same_repeats() {
    let text = String::from_iter((0..1_000).map(|line| format!("{:03}\tv\n", line % 900)));
    let source = Source::of(Path::new("a"), text.as_bytes(), false, &FileOptions::default()).expect("records");
    for shares in [1, 7] {
        let repeats = Repeats::in_shares(&source, shares).expect("records");
        assert_eq!(repeats, Repeats { count: 100, first: Some((900 * 6, 0)) });
    }
}

#[test]
fn a_number_may_stand_where_the_window_of_a_value_ends() {
    for padding in 470..520 {
        let row = format!(r#"{{"id":1,"a":"{}","b":-1.5e+7,"c":true}}"#, "x".repeat(padding));
        gives("a --key-column id", format!("[{row}]"), &[("1", &row)]);
    }
}

#[test]
fn what_is_probably_not_meant_brings_a_warning() {
    for (name, text, doubt) in [
        ("a.tsv", "a\t\"1\"\n", ":1: the quotes"),
        ("a.tsv", "ID\tname\n1\ta\n", ":1: this looks like a header"),
        ("a.tsv", "p\tC:\\temp\\new\n", "--dialect plain"),
        ("a.tsv", "p\t{\"a\":\"b\\nc\"}\n", "--dialect plain"),
        ("a.tsv", "p\t{\"a\":\"C:\\\\new\"}\n", "--dialect plain"),
        ("a.tsv", "user_id\tcity\n1\ta\n", ":1: this looks like a header"),
        ("a --key-column k", "k\tv\n1\t\"Heroes\"\n", ":2: the quotes around a field are dropped"),
        ("a --key-column k", "k\tv\n1\ta\\nb\n", "--dialect editor"),
        ("a.tsv", "Report\t\n1\ta\n", "or a title"),
        ("a.csv", "id,v\na,1\nTotal,1\n", ":3: this looks like a row of totals"),
    ] {
        let (_, warnings) = read(name, text).expect(doubt);
        assert!(warnings.contains(doubt), "{warnings} lacks {doubt}");
    }
}

proptest! {
    #[test]
    fn a_dump_loads_back_unchanged(pairs in vec(("[a{` \"\\\\\t\r\n\u{feff}]{1,4}", "[r \"\\\\\t\r\n]{0,3}"), 1..4)) {
        let mut dump = String::new();
        pairs.iter().for_each(|(key, value)| tsv::encode(key, value, &mut dump));
        prop_assert_eq!(read("a --keep-last", dump).expect("a dump").0, pairs);
    }

    #[test]
    fn quoted_fields_are_read_back(fields in vec("[a,; \"\r\n]{0,6}", 2)) {
        let [a, b] = [0, 1].map(|at| fields[at].replace('"', "\"\""));
        let value = serde_json::json!({"a": fields[0], "b": fields[1], "k": "1"}).to_string();
        gives("a.csv --key-column k", format!("k,a,b\n1,\"{a}\",\"{b}\"\n"), &[("1", &value)]);
    }
}
