//! The commands of the demo's prompt, as text and as values.
//!
//! A line is words separated by blanks; quotes keep blanks together. Nothing is sent before the whole line is
//! understood.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use bytes::Bytes;
use quorate_client::{ContextTextError, Expect, OpId, OpIdTextError, TokenTextError};
use quorate_lab::cluster::{InvalidFault, Pair, read_signed_ms, read_time};
use quorate_protocol::api::bucket::{BucketName, InvalidBucketName};
use quorate_protocol::api::failure::Reason;
use quorate_protocol::{InvalidLevel, ScopedLevel};
use quorate_ring::{InvalidRegion, NodeId, NodeIdError, Region};

use super::manual::{self, Entry};
use crate::args::refusal::nearest;
use crate::args::synonyms::synonym_of;
use crate::kv::{ExpectText, ExpectTextError, Wanted, WriteOptions};
use crate::output::text::InvalidInput;

/// The text that `help` prints.
pub(super) const HELP: &str = "\
get K            put K V            del K            siblings K
mget K K ..      mput K V K V ..    many keys at once, each with its own outcome
cas K --expect absent|value:V|token:T --set V (or --delete)       incr K [NUMBER]
expire K 30s     the value is there for so long       persist K        it stays            ttl K    how long
SADD K M         SMEMBERS K         HSET K F V       ZADD K 1 M       RPUSH K V ..     as in Redis; `help call`
scan             keys                count              --prefix P; of scan and keys also --after K, --limit NUMBER
watch K          tells what K holds, and again whenever that changes; or --prefix P         unwatch          tells no \
    more
lock NAME        takes a lock, which nobody else can have until `unlock NAME`; --ttl 10s
outcome OP-ID --key K [--settle]     what became of an operation; --settle: a linearizable one is not applied later
                 options: --level L  --bucket B  --explain  --via n2 (ask that node and no other);
                 of put and del also --context C, --concurrent, --fence TOKEN (of a lock); of put and cas --ttl 30s
                 cas and incr are linearizable and take no level; they and put and del take --op-id OP-ID, to retry
                 levels: any (writes only), one, within:2s, local_quorum, r2w1, quorum, each_quorum, all, linearizable
level L          the level of commands that name none; `level` alone shows it

kill n2          SIGKILL, as in a crash            restart n2       start it on its own data, wait until it is back
pause n2         SIGSTOP: it is there and silent   resume n2        let it go on

add [n4]         a new node joins, and keys move to it
remove n1        its keys move to the others, and it is stopped
replace n2 [n5]  a new node takes the place of n2, also if n2 is dead

partition n1|n2,n3   lose messages between the sides; a node that is not named stays with everybody
partition n1>n2      lose messages from n1 to n2 only
slow n3 200ms    messages from n3 arrive later     latency n1-n2 80ms   a round trip between the two takes that long
skew n2 +3s      its wall clock is wrong           heal             mend all of these; kill and pause stay

region us        with --regions: move the client   cut us           cut a region off with its clients, until `heal`
                 also kill us, restart us, add us, latency eu-us 60ms, and the level local_quorum@us
ring [K]         where keys live, or where K does  status           how the nodes are
help [COMMAND]   this, or more on one command      quit             stop the cluster

In a script, a line that begins with ! must fail, and # begins a comment.";

/// The command that a line of input asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Command {
    Get(Target),
    Put { target: Target, value: Bytes, options: WriteOptions },
    Del { target: Target, options: WriteOptions },
    Mget { target: Target, keys: Vec<String> },
    Mput { target: Target, pairs: Vec<[String; 2]> },
    Siblings(Target),
    Cas { target: Target, expect: Expect, body: Option<Bytes>, options: WriteOptions },
    Incr { target: Target, by: i64, op: Option<OpId> },
    Expire { target: Target, ttl: Option<Duration>, op: Option<OpId> },
    Ttl(Target),
    Call { target: Target, words: Vec<String> },
    Outcome { target: Target, op: OpId, settle: bool },
    Scan { target: Target, wanted: Wanted, shows: Shows },
    Watch { target: Target, is_prefix: bool },
    Unwatch,
    Lock { target: Target, ttl: Duration },
    Unlock(Bytes),
    Level(Option<ScopedLevel>),
    Kill(NodeId),
    Pause(NodeId),
    Resume(NodeId),
    Restart(NodeId),
    Add(Option<NodeId>, Option<Region>),
    Remove(NodeId),
    Replace { node: NodeId, with: Option<NodeId> },
    Partition(Vec<BTreeSet<NodeId>>),
    OneWay { from: NodeId, to: NodeId },
    Slow { node: NodeId, delay: Duration },
    Latency { pair: Between, round_trip: Duration },
    Skew { node: NodeId, skew_ms: i64 },
    Region(Option<Region>),
    Cut(Region),
    KillRegion(Region),
    RestartRegion(Region),
    Heal,
    Ring(Option<Bytes>),
    Status,
    Help(Option<&'static Entry>),
    Quit,
}

impl Command {
    /// Returns the region that the command names, directly or in its level.
    pub(super) fn region(&self) -> Option<Region> {
        match self {
            Self::Region(region) | Self::Add(_, region) => *region,
            Self::Cut(region) | Self::KillRegion(region) | Self::RestartRegion(region) => Some(*region),
            Self::Level(level) => (*level)?.scope().region(),
            Self::Get(target)
            | Self::Siblings(target)
            | Self::Ttl(target)
            | Self::Put { target, .. }
            | Self::Del { target, .. }
            | Self::Mget { target, .. }
            | Self::Mput { target, .. }
            | Self::Call { target, .. }
            | Self::Scan { target, .. }
            | Self::Watch { target, .. } => target.level?.scope().region(),
            _ => None,
        }
    }
}

/// The two ends of a round trip.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Between {
    Nodes(Pair),
    /// A pair of regions, as typed. Region names may have hyphens, so only the cluster can split the text.
    Regions(String),
}

/// Selects what a scan shows of the keys that it finds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shows {
    Values,
    Keys,
    Count,
}

/// How long a lock outlives the prompt if nobody says so.
const LOCK_TTL: Duration = Duration::from_secs(10);

/// Keys that a scan shows if nobody says how many.
const SCAN_KEYS: u64 = 20;

/// A key, and the options for working on it. The key of a scan or a batch is empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) key: Bytes,
    pub(super) bucket: Option<BucketName>,
    pub(super) level: Option<ScopedLevel>,
    pub(super) explain: bool,
    /// The only node to ask; by default the client finds one that answers.
    pub(super) via: Option<NodeId>,
}

/// The line asks for nothing that there is. Nothing was done.
#[derive(Debug, thiserror::Error)]
pub(super) enum CommandError {
    #[error(transparent)]
    Words(#[from] crate::output::text::WordsError),
    #[error("there is no command {word:?}; {}`help` lists all", Meant(word))]
    Unknown { word: String },
    #[error("{usage} is how it is written")]
    Usage { usage: String },
    #[error("{command} takes no {option}; `help` shows what it takes")]
    Option { command: String, option: String },
    #[error("--context and --concurrent exclude each other")]
    Replaces,
    #[error(transparent)]
    Token(#[from] TokenTextError),
    #[error("{option} needs a value")]
    NoValue { option: &'static str },
    #[error(transparent)]
    Level(#[from] InvalidLevel),
    #[error(transparent)]
    Expect(#[from] ExpectTextError),
    #[error(transparent)]
    OpId(#[from] OpIdTextError),
    #[error("{text:?} is no whole number")]
    Number { text: String },
    #[error(transparent)]
    Input(#[from] InvalidInput),
    #[error(transparent)]
    Bucket(#[from] InvalidBucketName),
    #[error("that is no context; `siblings K` shows the one of a key")]
    Context(#[from] ContextTextError),
    #[error("{text:?} is no node: {source}")]
    Node { text: String, source: NodeIdError },
    #[error("{text:?} is no time; write 200ms or 3s")]
    Time { text: String },
    #[error(transparent)]
    Fault(#[from] InvalidFault),
    #[error(transparent)]
    Region(#[from] InvalidRegion),
    #[error(transparent)]
    Range(#[from] Reason),
}

/// Displays the command that an unknown word may have meant. The word may be a command of another store, or a
/// misspelling of ours.
struct Meant<'a>(&'a str);

impl fmt::Display for Meant<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nearest = || nearest(self.0, manual::ENTRIES.iter().map(|entry| entry.name));
        synonym_of(self.0).or_else(nearest).map_or(Ok(()), |meant| write!(f, "here it is `{meant}`; "))
    }
}

impl FromStr for Command {
    type Err = CommandError;

    fn from_str(line: &str) -> Result<Self, Self::Err> {
        let words = crate::output::text::words(line)?;
        let Some((name, rest)) = words.split_first() else { return Err(CommandError::Unknown { word: String::new() }) };
        let rest: Vec<&str> = rest.iter().map(String::as_str).collect();
        let name = name.to_ascii_lowercase(); // as those write who come from Redis
        match (name.as_str(), rest.as_slice()) {
            ("get" | "put" | "del" | "siblings" | "ttl", rest) => about_a_key(&name, rest),
            ("mget" | "mput", rest) => batch(&name, rest),
            ("cas", rest) => cas(rest),
            ("incr", rest) => incr(rest),
            ("expire" | "persist", rest) => expire(&name, rest),
            ("call", rest @ [_, ..]) => call(None, rest),
            (name, rest) if quorate_gateway::is_collection_command(name) => call(Some(name), rest),
            ("outcome", rest) => outcome(rest),
            ("scan", rest) => scan("scan", Shows::Values, rest),
            ("keys", rest) => scan("keys", Shows::Keys, rest),
            ("count", rest) => scan("count", Shows::Count, rest),
            ("watch", rest) => watch(rest),
            ("unwatch", []) => Ok(Self::Unwatch),
            ("lock", rest) => lock(rest),
            ("unlock", [name]) => Ok(Self::Unlock(Bytes::copy_from_slice(name.as_bytes()))),
            ("level", []) => Ok(Self::Level(None)),
            ("level", [level]) => Ok(Self::Level(Some(level.parse()?))),
            ("region", []) => Ok(Self::Region(None)),
            ("region", [region]) => Ok(Self::Region(Some(region.parse()?))),
            ("cut", [region]) => Ok(Self::Cut(region.parse()?)),
            ("kill", [region]) if is_region(region) => Ok(Self::KillRegion(region.parse()?)),
            ("restart", [region]) if is_region(region) => Ok(Self::RestartRegion(region.parse()?)),
            ("kill", [id]) => Ok(Self::Kill(node(id)?)),
            ("pause", [id]) => Ok(Self::Pause(node(id)?)),
            ("resume", [id]) => Ok(Self::Resume(node(id)?)),
            ("restart", [id]) => Ok(Self::Restart(node(id)?)),
            ("add", []) => Ok(Self::Add(None, None)),
            ("add", [region]) if is_region(region) => Ok(Self::Add(None, Some(region.parse()?))),
            ("add", [new]) => Ok(Self::Add(Some(node(new)?), None)),
            ("add", [new, region]) if is_region(region) => Ok(Self::Add(Some(node(new)?), Some(region.parse()?))),
            ("remove", [id]) => Ok(Self::Remove(node(id)?)),
            ("replace", [old]) => Ok(Self::Replace { node: node(old)?, with: None }),
            ("replace", [old, new]) => Ok(Self::Replace { node: node(old)?, with: Some(node(new)?) }),
            ("partition", rest) => partition(rest),
            ("slow", [id, delay]) => Ok(Self::Slow { node: node(id)?, delay: time(delay)? }),
            ("latency", [nodes, round_trip]) => Ok(Self::Latency { pair: pair(nodes)?, round_trip: time(round_trip)? }),
            ("skew", [id, skew]) => {
                Ok(Self::Skew { node: node(id)?, skew_ms: read_signed_ms(skew).ok_or_else(|| no_time(skew))? })
            }
            ("heal", []) => Ok(Self::Heal),
            ("ring", []) => Ok(Self::Ring(None)),
            ("ring", [key]) => Ok(Self::Ring(Some(Bytes::copy_from_slice(key.as_bytes())))),
            ("status", []) => Ok(Self::Status),
            ("help" | "?", []) => Ok(Self::Help(None)),
            ("help" | "?", [word, ..]) => match manual::about(&word.to_ascii_lowercase()) {
                Some(entry) => Ok(Self::Help(Some(entry))),
                None => Err(CommandError::Unknown { word: (*word).to_owned() }),
            },
            ("quit" | "exit", []) => Ok(Self::Quit),
            (name, _) => Err(match manual::about(if name == "exit" { "quit" } else { name }) {
                Some(entry) => usage(entry.usage()),
                None => CommandError::Unknown { word: words[0].clone() },
            }),
        }
    }
}

fn usage(usage: impl Into<String>) -> CommandError {
    CommandError::Usage { usage: usage.into() }
}

/// The arguments that follow the name of a command about a key.
#[derive(Default)]
struct Arguments {
    plain: Vec<String>,
    level: Option<ScopedLevel>,
    bucket: Option<BucketName>,
    explain: bool,
    via: Option<NodeId>,
    options: WriteOptions,
    expect: Option<ExpectText>,
    set: Option<String>,
    delete: bool,
    key: Option<String>,
    settle: bool,
    wanted: Wanted,
}

impl Arguments {
    /// Parses the words after a command, which takes the options that the manual lists for it.
    fn read(command: &str, words: &[&str]) -> Result<Self, CommandError> {
        let takes = manual::about(command).map_or(&[][..], |entry| entry.options);
        let mut read = Self::default();
        let mut words = words.iter();
        let mut options = true;
        while let Some(word) = words.next() {
            if *word == "--" && options {
                options = false;
                continue;
            }
            if !options || !word.starts_with("--") {
                read.plain.push((*word).to_owned());
                continue;
            }
            let unknown = || CommandError::Option { command: command.to_owned(), option: (*word).to_owned() };
            let option = *takes.iter().find(|option| *option == word).ok_or_else(unknown)?;
            let mut value = || words.next().copied().ok_or(CommandError::NoValue { option });
            match option {
                "--level" => read.level = Some(value()?.parse()?),
                "--bucket" => read.bucket = Some(value()?.parse()?),
                "--explain" => read.explain = true,
                "--via" => read.via = Some(node(value()?)?),
                "--context" => read.options.context = Some(value()?.parse()?),
                "--concurrent" => read.options.concurrent = true,
                "--fence" => read.options.fence = Some(value()?.parse()?),
                "--ttl" => read.options.ttl = Some(time(value()?)?),
                "--op-id" => read.options.repeat.op_id = Some(value()?.parse::<OpId>()?),
                "--expect" => read.expect = Some(value()?.parse()?),
                "--set" => read.set = Some(value()?.to_owned()),
                "--delete" => read.delete = true,
                "--key" => read.key = Some(value()?.to_owned()),
                "--settle" => read.settle = true,
                "--prefix" => read.wanted.range.prefix = value()?.to_owned().into(),
                "--after" => read.wanted.range.after = Some(value()?.to_owned().into()),
                "--limit" => read.wanted.limit = Some(number(value()?)?),
                _ => return Err(unknown()),
            }
        }
        Ok(read)
    }

    fn target(self, key: String) -> Target {
        Target { key: key.into(), bucket: self.bucket, level: self.level, explain: self.explain, via: self.via }
    }
}

fn about_a_key(name: &str, words: &[&str]) -> Result<Command, CommandError> {
    let mut arguments = Arguments::read(name, words)?;
    let (options, plain) = (std::mem::take(&mut arguments.options), std::mem::take(&mut arguments.plain));
    if options.context.is_some() && options.concurrent {
        return Err(CommandError::Replaces);
    }
    match (name, <[String; 1]>::try_from(plain)) {
        ("get", Ok([key])) => Ok(Command::Get(arguments.target(key))),
        ("ttl", Ok([key])) => Ok(Command::Ttl(arguments.target(key))),
        ("siblings", Ok([key])) => Ok(Command::Siblings(arguments.target(key))),
        ("del", Ok([key])) => Ok(Command::Del { target: arguments.target(key), options }),
        ("put", Err(plain)) => match <[String; 2]>::try_from(plain) {
            Ok([key, value]) => Ok(Command::Put { target: arguments.target(key), value: value.into(), options }),
            Err(_) => Err(usage("put KEY VALUE")),
        },
        ("put", Ok(_)) => Err(usage("put KEY VALUE")),
        ("get", _) => Err(usage("get KEY")),
        ("ttl", _) => Err(usage("ttl KEY")),
        ("del", _) => Err(usage("del KEY")),
        _ => Err(usage("siblings KEY")),
    }
}

fn batch(name: &str, words: &[&str]) -> Result<Command, CommandError> {
    let mut arguments = Arguments::read(name, words)?;
    let plain = std::mem::take(&mut arguments.plain);
    let target = arguments.target(String::new());
    match (name, plain.as_chunks()) {
        ("mget", ([], [])) => Err(usage("mget KEY KEY ..")),
        ("mget", _) => Ok(Command::Mget { target, keys: plain }),
        (_, (pairs @ [_, ..], [])) => Ok(Command::Mput { target, pairs: pairs.to_vec() }),
        _ => Err(usage("mput KEY VALUE KEY VALUE ..")),
    }
}

fn cas(words: &[&str]) -> Result<Command, CommandError> {
    let usage = || usage("cas KEY --expect absent|value:V|token:T --set V [--ttl 30s], or --delete,");
    let mut arguments = Arguments::read("cas", words)?;
    let (expect, set, delete) = (arguments.expect.take(), arguments.set.take(), arguments.delete);
    let options = std::mem::take(&mut arguments.options);
    let [key] = <[String; 1]>::try_from(std::mem::take(&mut arguments.plain)).map_err(|_other_number| usage())?;
    match (expect, set, delete) {
        (Some(expect), Some(set), false) => Ok(Command::Cas {
            target: arguments.target(key),
            expect: expect.expect(false)?,
            body: Some(set.into()),
            options,
        }),
        (Some(expect), None, true) if options.ttl.is_none() => {
            Ok(Command::Cas { target: arguments.target(key), expect: expect.expect(false)?, body: None, options })
        }
        _ => Err(usage()),
    }
}

fn incr(words: &[&str]) -> Result<Command, CommandError> {
    let mut arguments = Arguments::read("incr", words)?;
    let (op, plain) = (arguments.options.repeat.op_id, std::mem::take(&mut arguments.plain));
    let (key, by) = match plain.as_slice() {
        [key] => (key.clone(), 1),
        [key, by] => (key.clone(), number(by)?),
        _ => return Err(usage("incr KEY [NUMBER]")),
    };
    Ok(Command::Incr { target: arguments.target(key), by, op })
}

fn expire(name: &str, words: &[&str]) -> Result<Command, CommandError> {
    let mut arguments = Arguments::read(name, words)?;
    let (op, plain) = (arguments.options.repeat.op_id, std::mem::take(&mut arguments.plain));
    let (key, ttl) = match (name, plain.as_slice()) {
        ("expire", [key, ttl]) => (key.clone(), Some(time(ttl)?)),
        ("persist", [key]) => (key.clone(), None),
        ("expire", _) => return Err(usage("expire KEY TIME")),
        _ => return Err(usage("persist KEY")),
    };
    Ok(Command::Expire { target: arguments.target(key), ttl, op })
}

fn call(name: Option<&str>, words: &[&str]) -> Result<Command, CommandError> {
    let mut arguments = Arguments::read("call", words)?;
    let words = name.map(str::to_owned).into_iter().chain(std::mem::take(&mut arguments.plain)).collect();
    Ok(Command::Call { target: arguments.target(String::new()), words })
}

fn outcome(words: &[&str]) -> Result<Command, CommandError> {
    let mut arguments = Arguments::read("outcome", words)?;
    let (key, settle, plain) = (arguments.key.take(), arguments.settle, std::mem::take(&mut arguments.plain));
    match (plain.as_slice(), key) {
        ([op], Some(key)) => Ok(Command::Outcome { op: op.parse::<OpId>()?, target: arguments.target(key), settle }),
        _ => Err(usage("outcome OP-ID --key KEY [--settle]")),
    }
}

fn scan(name: &'static str, shows: Shows, words: &[&str]) -> Result<Command, CommandError> {
    let mut arguments = Arguments::read(name, words)?;
    if !arguments.plain.is_empty() {
        return Err(usage(format!("{name} --prefix P")));
    }
    let mut wanted = std::mem::take(&mut arguments.wanted);
    if shows != Shows::Count {
        wanted.limit.get_or_insert(SCAN_KEYS);
    }
    Ok(Command::Scan { target: arguments.target(String::new()), wanted: wanted.checked()?, shows })
}

fn watch(words: &[&str]) -> Result<Command, CommandError> {
    let mut arguments = Arguments::read("watch", words)?;
    let (prefix, plain) = (std::mem::take(&mut arguments.wanted.range.prefix), std::mem::take(&mut arguments.plain));
    let (key, is_prefix) = match plain.as_slice() {
        [key] if prefix.is_empty() => (key.clone().into(), false),
        [] if !prefix.is_empty() => (prefix, true),
        _ => return Err(usage("watch KEY, or watch --prefix P,")),
    };
    Ok(Command::Watch { target: Target { key, ..arguments.target(String::new()) }, is_prefix })
}

fn lock(words: &[&str]) -> Result<Command, CommandError> {
    let mut arguments = Arguments::read("lock", words)?;
    let ttl = arguments.options.ttl.unwrap_or(LOCK_TTL);
    let [name] =
        <[String; 1]>::try_from(std::mem::take(&mut arguments.plain)).map_err(|_other_number| usage("lock NAME"))?;
    Ok(Command::Lock { target: arguments.target(name), ttl })
}

fn number<T: FromStr>(text: &str) -> Result<T, CommandError> {
    text.parse().map_err(|_no_number| CommandError::Number { text: text.to_owned() })
}

fn partition(words: &[&str]) -> Result<Command, CommandError> {
    let text = words.concat(); // blanks around the signs do no harm
    if let Some((from, to)) = text.split_once('>') {
        return Ok(Command::OneWay { from: node(from)?, to: node(to)? });
    }
    if !text.contains('|') {
        return Err(usage("partition n1|n2,n3, or partition n1>n2 for one direction,"));
    }
    let groups = text.split('|').map(|group| group.split(',').map(node).collect());
    Ok(Command::Partition(groups.collect::<Result<_, _>>()?))
}

fn node(text: &str) -> Result<NodeId, CommandError> {
    text.parse().map_err(|source| CommandError::Node { text: text.to_owned(), source })
}

fn is_region(text: &str) -> bool {
    text.parse::<Region>().is_ok() && text.parse::<NodeId>().is_err()
}

fn pair(text: &str) -> Result<Between, CommandError> {
    let (a, b) = text.split_once('-').ok_or_else(|| usage("latency n1-n2 80ms"))?;
    Ok(if is_region(a) { Between::Regions(text.to_owned()) } else { Between::Nodes(Pair::new(node(a)?, node(b)?)?) })
}

fn time(text: &str) -> Result<Duration, CommandError> {
    read_time(text).ok_or_else(|| no_time(text))
}

fn no_time(text: &str) -> CommandError {
    CommandError::Time { text: text.to_owned() }
}

/// `--latency n1-n2=80ms`: two nodes or regions, and the round trip between them.
pub(super) fn pair_and_round_trip(text: &str) -> Result<(Between, Duration), CommandError> {
    let (nodes, round_trip) = text.split_once('=').ok_or_else(|| usage("--latency n1-n2=80ms"))?;
    Ok((pair(nodes)?, time(round_trip)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(line: &str) -> Command {
        line.parse().unwrap_or_else(|error| panic!("{line}: {error}"))
    }

    fn refused(line: &str) -> String {
        match line.parse::<Command>() {
            Ok(command) => panic!("{line}: {command:?}"),
            Err(error) => error.to_string(),
        }
    }

    fn target(key: &'static str) -> Target {
        Target { key: key.into(), bucket: None, level: None, explain: false, via: None }
    }

    #[test]
    fn words_are_kept_together_by_quotes() {
        let value = |text: &'static str| Command::Put {
            target: target("k"),
            value: text.into(),
            options: WriteOptions::default(),
        };
        assert_eq!(read("  put k 'two words' "), value("two words"));
        assert_eq!(read("put k \"it's\""), value("it's"));
        assert_eq!(read("put k \"\""), value(""));
        assert_eq!(read("put k a'b c'd"), value("ab cd"));
        assert_eq!(read("get \"\""), Command::Get(target("")), "the store refuses it, and says why");
        assert_eq!(refused("put k 'x"), "a quote is not closed");
    }

    #[test]
    fn options_may_stand_anywhere_behind_the_command() {
        let full = Target {
            level: Some(quorate_protocol::Level::All.into()),
            explain: true,
            bucket: Some("carts".parse().expect("a name")),
            ..target("a")
        };
        assert_eq!(read("get --level all a --explain --bucket carts"), Command::Get(full));
        let side = || Target { via: Some(NodeId(1)), ..target("a") };
        assert_eq!(read("get a --via n1"), Command::Get(side()));
        assert_eq!(read("siblings --via n1 a"), Command::Siblings(side()));
        assert_eq!(read("del a --via n1"), Command::Del { target: side(), options: WriteOptions::default() });
        let options = WriteOptions { concurrent: true, ..WriteOptions::default() };
        let put = Command::Put { target: target("-k"), value: "--x".into(), options };
        assert_eq!(read("put --concurrent -k -- --x"), put);
        let options = WriteOptions { context: "c1.eA".parse().ok(), ..WriteOptions::default() };
        assert_eq!(read("del a --context c1.eA"), Command::Del { target: target("a"), options });
    }

    #[test]
    fn changes_say_what_they_expect_and_what_they_do() {
        let cas = |expect, body: Option<&'static str>| Command::Cas {
            target: target("k"),
            expect,
            body: body.map(Bytes::from),
            options: WriteOptions::default(),
        };
        assert_eq!(read("cas k --expect absent --set v"), cas(Expect::Absent, Some("v")));
        assert_eq!(read("cas k --expect 'value:a b' --delete"), cas(Expect::value("a b"), None));
        assert_eq!(
            read("cas --set v k --expect token:1.7.2.3.12"),
            cas("1.7.2.3.12".parse().map(Expect::Token).expect("a token"), Some("v"))
        );
        assert_eq!(read("incr k"), Command::Incr { target: target("k"), by: 1, op: None });
        let op: OpId = "0000000000000000000000000000feed.3.9.1700000000000".parse().expect("an operation id");
        assert_eq!(
            read(&format!("incr k -5 --op-id {}", op)),
            Command::Incr { target: target("k"), by: -5, op: Some(op) }
        );
        assert_eq!(
            read(&format!("outcome {} --key k --settle", op)),
            Command::Outcome { target: target("k"), op, settle: true }
        );
        for line in [
            "cas k",
            "cas k --expect absent",
            "cas k --set v",
            "cas k --expect absent --delete --ttl 1s",
            "cas k --expect absent --set v --delete",
            "cas --expect absent --set v",
        ] {
            assert!(refused(line).starts_with("cas KEY --expect"), "{line}");
        }
        assert_eq!(
            refused("cas k --expect absent --set v --level one"),
            "cas takes no --level; `help` shows what it takes"
        );
        assert_eq!(refused("incr k x"), "\"x\" is no whole number");
        assert!(
            refused("cas k --expect nothing --set v").contains("is no expectation")
                && refused("outcome 1.2 --key k").contains("is no operation id")
        );
    }

    #[test]
    fn wrong_lines_are_refused_with_what_to_write_instead() {
        assert_eq!(refused("gett a"), "there is no command \"gett\"; here it is `get`; `help` lists all");
        assert_eq!(refused("frobnicate"), "there is no command \"frobnicate\"; `help` lists all");
        assert_eq!(refused("SET a 1"), "there is no command \"SET\"; here it is `put KEY VALUE`; `help` lists all");
        assert_eq!(refused("help set"), "there is no command \"set\"; here it is `put KEY VALUE`; `help` lists all");
        assert_eq!(refused("put a"), "put KEY VALUE is how it is written");
        assert_eq!(refused("put a b c"), "put KEY VALUE is how it is written");
        assert_eq!(refused("get"), "get KEY is how it is written");
        assert_eq!(refused("get a b"), "get KEY is how it is written");
        assert_eq!(refused("get a --concurrent"), "get takes no --concurrent; `help` shows what it takes");
        assert_eq!(refused("get a --level"), "--level needs a value");
        assert!(refused("get a --via 1").starts_with("\"1\" is no node: a node id begins with `n`, as in `n1`"));
        assert_eq!(refused("put a b --context c1.eA --concurrent"), "--context and --concurrent exclude each other");
        assert_eq!(
            refused("get a --level two"),
            "\"two\" is not a level; write any, one, within:T (within:2s), local_quorum, rXwY (r2w1), quorum, \
             each_quorum, all or linearizable"
        );
        assert!(refused("kill 2").starts_with("\"2\" is no node: a node id begins with `n`, as in `n1`"));
        assert_eq!(refused("slow n3 200"), "\"200\" is no time; write 200ms or 3s");
        assert_eq!(refused("status now"), "status is how it is written");
    }

    #[test]
    fn new_nodes_need_no_name() {
        let (n2, n5) = (NodeId(2), NodeId(5));
        assert_eq!([read("add"), read("add n5")], [Command::Add(None, None), Command::Add(Some(n5), None)]);
        assert_eq!(read("add n5 us"), Command::Add(Some(n5), "us".parse().ok()));
        assert_eq!(read("remove n2"), Command::Remove(n2));
        assert_eq!(read("replace n2"), Command::Replace { node: n2, with: None });
        assert_eq!(read("replace n2 n5"), Command::Replace { node: n2, with: Some(n5) });
        assert_eq!(refused("replace"), "replace n2 [n5] is how it is written");
    }

    #[test]
    fn faults_are_written_as_they_are_spoken() {
        let group = |nodes: &[u64]| nodes.iter().copied().map(NodeId).collect::<BTreeSet<_>>();
        assert_eq!(read("partition n1|n2,n3"), Command::Partition(vec![group(&[1]), group(&[2, 3])]));
        assert_eq!(
            read("partition n1 | n2, n3 | n4"),
            Command::Partition(vec![group(&[1]), group(&[2, 3]), group(&[4])])
        );
        assert_eq!(read("partition n1 > n2"), Command::OneWay { from: NodeId(1), to: NodeId(2) });
        assert!(refused("partition n1,n2").contains("partition n1|n2,n3"));
        assert_eq!(read("slow n3 200ms"), Command::Slow { node: NodeId(3), delay: Duration::from_millis(200) });
        assert_eq!(read("slow n3 0"), Command::Slow { node: NodeId(3), delay: Duration::ZERO });
        let pair = Pair::new(NodeId(1), NodeId(2)).expect("two nodes");
        let pair = Between::Nodes(pair);
        assert_eq!(
            read("latency n2-n1 80ms"),
            Command::Latency { pair: pair.clone(), round_trip: Duration::from_millis(80) }
        );
        assert!(refused("latency n1-n1 80ms").contains("no link to itself"));
        assert_eq!(read("skew n2 +3s"), Command::Skew { node: NodeId(2), skew_ms: 3_000 });
        assert_eq!(read("skew n2 -1500ms"), Command::Skew { node: NodeId(2), skew_ms: -1_500 });
        assert_eq!(read("skew n2 2s"), Command::Skew { node: NodeId(2), skew_ms: 2_000 });
        let started = pair_and_round_trip("n1-n2=80ms").expect("a pair and a time");
        assert_eq!(started, (pair, Duration::from_millis(80)));
        assert!(pair_and_round_trip("n1-n2").is_err() && pair_and_round_trip("n1=80ms").is_err());
    }

    #[test]
    fn commands_may_be_written_as_redis_does_where_they_mean_the_same() {
        assert_eq!(read("GET k"), Command::Get(target("k")));
        assert_eq!(read("INCR k"), Command::Incr { target: target("k"), by: 1, op: None });
        assert!(matches!(read("help Get"), Command::Help(Some(entry)) if entry.name == "get"));
    }
}
