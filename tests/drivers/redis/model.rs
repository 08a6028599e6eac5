//! One Redis server, as a sequential specification for the linearizability search.

use std::collections::{BTreeMap, VecDeque};

use quorate_checker::search::{Answer, Budget, Specification, Task, search};
use quorate_gateway::import::Value;

/// Reads a key that it has not declared, and writes another. It has tabs, because spaces end a word.
pub(super) const SCRIPT: &str =
    "local\tv=redis.call('get',ARGV[1])\tredis.call(v\tand\t'append'\tor\t'set',KEYS[1],ARGV[2])\treturn\tv";

const STATES_MAX: u64 = 2_000_000;

/// Neither a pass nor a bug found.
pub(super) const UNDECIDED: &str = "the search has given up";

/// Commands that run at one moment, each with its reply if that is known.
pub(super) type Atomic = Vec<(String, Option<Value>)>;

/// A string is a list of one.
type Database = BTreeMap<String, VecDeque<String>>;

struct Redis;

impl Specification for Redis {
    type State = Database;
    type Operation = Atomic;
    type Trait = ();

    fn initial(&self) -> Database {
        Database::new()
    }

    fn apply(&self, before: &Database, commands: &Atomic) -> Option<Database> {
        let mut db = before.clone();
        for (command, seen) in commands {
            let reply = run(&mut db, &Vec::from_iter(command.split(' ')));
            db.retain(|_, entries| !entries.is_empty());
            seen.as_ref().is_none_or(|seen| *seen == reply).then_some(())?;
        }
        Some(db)
    }

    fn observes(&self, commands: &Atomic) -> bool {
        only_reads(commands)
    }
}

pub(super) fn only_reads(commands: &Atomic) -> bool {
    commands.iter().all(|(command, _)| ["GET ", "MGET ", "KEYS ", "LRANGE "].iter().any(|it| command.starts_with(it)))
}

fn text(text: impl ToString) -> Value {
    Value::Bytes(text.to_string().into())
}

fn run(db: &mut Database, words: &[&str]) -> Value {
    let count = |count: usize| Value::Number(count as i64);
    match *words {
        ["GET", key] => db.get(key).map_or(Value::Nil, |value| text(&value[0])),
        ["MGET", ref keys @ ..] => Value::List(keys.iter().map(|key| run(db, &["GET", key])).collect()),
        ["SET" | "MSET", ref pairs @ ..] => {
            db.extend(pairs.chunks(2).map(|pair| (pair[0].to_owned(), [pair[1].to_owned()].into())));
            text("OK")
        }
        ["GETSET", key, value] => db.insert(key.into(), [value.into()].into()).map_or(Value::Nil, |old| text(&old[0])),
        ["GETDEL", key] => db.remove(key).map_or(Value::Nil, |old| text(&old[0])),
        ["SETNX", key, value] => count((db.entry(key.into()).or_insert([value.into()].into())[0] == value).into()),
        ["APPEND", key, tail] => {
            let value = &mut db.entry(key.into()).or_insert([String::new()].into())[0];
            value.push_str(tail);
            count(value.len())
        }
        ["DEL", ref keys @ ..] => count(keys.iter().filter_map(|key| db.remove(*key)).count()),
        ["EVAL", SCRIPT, "1", written, read, value] => {
            let found = run(db, &["GET", read]);
            run(db, &[if found == Value::Nil { "SET" } else { "APPEND" }, written, value]);
            found
        }
        ["KEYS", "k*"] => Value::List(db.keys().filter(|key| key.starts_with('k')).map(text).collect()),
        ["FLUSHDB"] => {
            db.clear();
            text("OK")
        }
        ["RPUSH", key, value] => {
            db.entry(key.into()).or_default().push_back(value.into());
            count(db[key].len())
        }
        ["BLPOP", key, _] => db
            .get_mut(key)
            .and_then(VecDeque::pop_front)
            .map_or(Value::Nil, |it| Value::List(vec![text(key), text(it)])),
        ["BLMOVE", from, to, "LEFT", "RIGHT", _] => {
            let entry = db.get_mut(from).and_then(VecDeque::pop_front);
            db.entry(to.into()).or_default().extend(entry.clone());
            entry.map_or(Value::Nil, text)
        }
        ["LRANGE", key, "0", "-1"] => Value::List(db.get(key).into_iter().flatten().map(text).collect()),
        // No command of Redis: it counts a client's commands, so that they have only one order.
        ["TURN", client] => {
            let turn = &mut db.entry(format!("turn of {client}")).or_insert(["0".into()].into())[0];
            *turn = (turn.parse::<u64>().expect("it is a count") + 1).to_string();
            text(turn)
        }
        _ => panic!("the model lacks {words:?}"),
    }
}

/// Fails with the history up to the first answer that no order explains.
pub(super) fn judge(mut history: Vec<Task<Atomic>>) -> Result<(), String> {
    history.sort_by_key(|task| task.call);
    match search(&Redis, &history, &mut Budget { states: STATES_MAX, keep_going: &mut || true }) {
        Answer::Linearizable { .. } => Ok(()),
        Answer::Violation { reached } => {
            let line = |task: &Task<Atomic>| {
                let shown = task.operation.iter().map(|(command, reply)| (command.replace(SCRIPT, ".."), reply));
                format!("\n  {}..{:?} {:?}", task.call, task.end, Vec::from_iter(shown))
            };
            let lines: String = history.iter().take_while(|task| task.call <= reached).map(line).collect();
            Err(format!("no order explains the answers up to {reached} ms{lines}"))
        }
        Answer::Undecided(_) => Err(UNDECIDED.to_owned()),
    }
}

#[test]
fn a_torn_mset_is_refused_and_one_of_unknown_outcome_may_be_missing() {
    let task = |command: &str, reply, call, end| Task {
        operation: vec![(command.into(), reply)],
        call,
        end,
        unordered: false,
    };
    let verdict = |end, seen: [Value; 2]| {
        judge(vec![task("MSET a 1 b 1", None, 0, end), task("MGET a b", Some(Value::List(seen.into())), 2, Some(3))])
    };
    assert!(verdict(None, [text(1), text(1)]).and(verdict(None, [Value::Nil, Value::Nil])).is_ok());
    assert!(verdict(None, [text(1), Value::Nil]).or(verdict(Some(1), [Value::Nil, Value::Nil])).is_err());
}
