//! The commands of the demo's prompt. The doc comments of [`Command`] are what `help` prints.
//!
//! A line is words separated by blanks; quotes keep blanks together. Nothing is sent before the whole line is
//! understood.

use std::collections::BTreeSet;
use std::error::Error;
use std::str::FromStr;
use std::time::Duration;

use clap::{Arg, Args, CommandFactory, Parser};
use quorate_client::{OpId, Token};
use quorate_lab::cluster::{Pair, read_signed_ms, read_time};
use quorate_protocol::Level;
use quorate_protocol::api::bucket::BucketName;
use quorate_ring::{NodeId, Region};

use crate::args::refusal::{Refusal, nearest};
use crate::args::synonyms::synonym_of;
use crate::input::{WordsError, words};
use crate::kv::{ExpectText, Repeat, WriteOptions};

/// What `help` prints below the list of commands.
const AFTER_HELP: &str = "\
`help COMMAND` shows the arguments and options of a command, such as --level, --explain and --via.
Levels: any (writes only), one, within:2s, local_quorum, r2w1, quorum, each_quorum, all, linearizable.
In a script, a line that begins with ! must fail, and # begins a comment.";

/// Stands before a word such as `-inf`, which the parser would take for short options. The prompt has none.
const NO_OPTION: char = '\0';

/// Why a word is not the value that its place asks for.
type WrongWord = Box<dyn Error + Send + Sync>;

/// The command that a line of input asks for.
#[derive(Clone, Debug, PartialEq, Eq, Parser)]
#[command(multicall = true, disable_help_flag = true, disable_help_subcommand = true, color = clap::ColorChoice::Never)]
#[command(help_template = "{subcommands}{after-help}", after_help = AFTER_HELP)]
pub(super) enum Command {
    /// Shows the value of a key: get cart
    Get(Target),
    /// Gives a key a value: put cart "milk and tea"
    Put {
        #[command(flatten)]
        target: Target,
        #[arg(value_parser = text)]
        value: String,
        /// The value is there for so long.
        #[arg(long, value_name = "30s", value_parser = time)]
        ttl: Option<Duration>,
        #[command(flatten)]
        options: WriteOptions,
    },
    /// Deletes a key.
    Del {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        options: WriteOptions,
    },
    /// Shows all values of a key, who wrote them, and the context that replaces them.
    Siblings(Target),
    /// Shows the values of many keys.
    Mget(Words),
    /// Gives many keys a value, each with its own outcome: mput a 1 b 2
    Mput(Words),
    /// Sets or deletes a key if it is as expected: cas seat --expect absent --set kim
    #[command(mut_arg("level", always_linearizable))]
    Cas(Cas),
    /// Adds to the number that a key holds, exactly once.
    #[command(mut_arg("level", always_linearizable))]
    Incr {
        #[command(flatten)]
        change: Change,
        #[arg(value_name = "NUMBER", default_value_t = 1, value_parser = |word: &str| bare(word).parse::<i64>())]
        by: i64,
    },
    /// Has the value of a key expire after a time: expire cart 30s
    #[command(mut_arg("level", always_linearizable))]
    Expire {
        #[command(flatten)]
        change: Change,
        #[arg(value_name = "TIME", value_parser = time)]
        ttl: Duration,
    },
    /// Has the value of a key stay.
    #[command(mut_arg("level", always_linearizable))]
    Persist(Change),
    /// Shows how long the value of a key is still there.
    Ttl(Target),
    /// Runs a Redis command on one key. Those of collections need no `call`: SADD cart milk
    Call(Words),
    /// Says what became of an operation whose outcome was unknown.
    #[command(mut_arg("level", always_linearizable))]
    Outcome {
        #[arg(value_name = "OP-ID")]
        op: OpId,
        /// The key that the operation was about.
        #[arg(long, value_parser = text)]
        key: String,
        /// If it was not applied, see to it that it never is (linearizable operations only).
        #[arg(long)]
        settle: bool,
        #[command(flatten)]
        route: Route,
    },
    /// Shows keys and values, in byte order.
    Scan(Range),
    /// Shows keys alone, in byte order.
    Keys(Range),
    /// Counts keys.
    #[command(mut_arg("limit", |limit| limit.default_value(None)))]
    Count(Range),
    /// Tells what a key holds, and again whenever that changes, while other commands run.
    Watch {
        #[arg(value_parser = text, required_unless_present = "prefix")]
        key: Option<String>,
        /// Watch all keys that begin so.
        #[arg(long, value_parser = text, conflicts_with = "key")]
        prefix: Option<String>,
        #[command(flatten)]
        route: Route,
    },
    /// Tells nothing more of all keys that are watched.
    Unwatch,
    /// Takes a lock, and keeps it. Nobody else can take it meanwhile.
    #[command(mut_arg("level", always_linearizable))]
    Lock {
        #[arg(value_parser = text)]
        name: String,
        /// How long the lock outlives a holder that falls silent.
        #[arg(long, default_value = "10s", value_parser = time)]
        ttl: Duration,
        #[command(flatten)]
        route: Route,
    },
    /// Lets the next one have a lock.
    Unlock {
        #[arg(value_parser = text)]
        name: String,
    },
    /// Sets the level of commands that name none; alone, shows it.
    Level { level: Option<Level> },
    /// Ends a node or a region with SIGKILL, as in a crash: kill n2
    Kill { node: Place },
    /// Starts a node, or all of a region, on its own data, and waits until the others see it.
    Restart { node: Place },
    /// Stops a node: it is there and says nothing (SIGSTOP).
    Pause { node: NodeId },
    /// Lets a paused node go on.
    Resume { node: NodeId },
    /// Starts a new node, by default in the client's region. Keys move to it while reads and writes go on.
    Add { node: Option<Place>, region: Option<Region> },
    /// Lets a node go: its keys move to the others, then it is stopped.
    Remove { node: NodeId },
    /// Starts a new node, which takes the place of another one, dead or alive.
    Replace { node: NodeId, with: Option<NodeId> },
    /// Loses messages between the sides, or in one direction: partition n1|n2,n3, or n1>n2
    Partition { sides: Sides },
    /// Messages from a node to the others arrive so much later: slow n3 200ms
    Slow {
        node: NodeId,
        #[arg(value_parser = time)]
        delay: Duration,
    },
    /// Lengthens a round trip: latency n1-n2 80ms. Between regions (eu-us), `heal` leaves it.
    Latency {
        pair: Between,
        #[arg(value_parser = time)]
        round_trip: Duration,
    },
    /// Sets a node's wall clock wrong: skew n2 +3s
    Skew {
        node: NodeId,
        #[arg(value_name = "TIME", value_parser = |word: &str| read_signed_ms(bare(word)).ok_or("write +3s or -200ms"))]
        skew_ms: i64,
    },
    /// Moves the client to a region; alone, shows where it is. Locks and watches stay.
    Region { region: Option<Region> },
    /// Cuts a region off with its clients, and waits until the nodes have noticed.
    Cut { region: Region },
    /// Applies the next write of a key that begins so, and loses its answer: lose order:
    Lose {
        #[arg(value_parser = text)]
        prefix: String,
    },
    /// Holds back the next write of a key that begins so, until `release`: hold seat:
    Hold {
        #[arg(value_parser = text)]
        prefix: String,
    },
    /// Waits until `hold` has caught a write.
    Held,
    /// Lets held writes go on, and takes back every `lose` and `hold`.
    Release,
    /// Mends partitions, delays and clocks, and does `release`. What is killed or paused stays so.
    Heal,
    /// Brings every acknowledged write to all its replicas.
    Sync,
    /// Shows where keys live, or where one does.
    Ring {
        #[arg(value_parser = text)]
        key: Option<String>,
    },
    /// Shows how the nodes are.
    Status,
    /// Shows all commands, or what there is to know of one.
    #[command(alias = "?")]
    Help { command: Vec<String> },
    /// Stops the cluster.
    #[command(alias = "exit")]
    Quit,
}

// Where a request goes. Doc comments on these structs would replace the descriptions of the commands.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
pub(super) struct Route {
    /// any (writes only), one, within:2s, local_quorum, r2w1, quorum, each_quorum, all or linearizable.
    #[arg(long)]
    pub(super) level: Option<Level>,
    /// The bucket that the key is in.
    #[arg(long)]
    pub(super) bucket: Option<BucketName>,
    /// Ask this node and no other.
    #[arg(long, value_name = "NODE")]
    pub(super) via: Option<NodeId>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
pub(super) struct Target {
    #[arg(value_parser = text)]
    pub(super) key: String,
    #[command(flatten)]
    pub(super) route: Route,
    /// Tell what each replica did.
    #[arg(long)]
    pub(super) explain: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub(super) struct Change {
    #[command(flatten)]
    pub(super) target: Target,
    #[command(flatten)]
    pub(super) repeat: Repeat,
}

#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub(super) struct Cas {
    #[command(flatten)]
    pub(super) change: Change,
    /// What must hold: absent, value:V (the only value), or token:T (nothing has changed since).
    #[arg(long)]
    pub(super) expect: ExpectText,
    /// The value to set.
    #[arg(long, value_name = "VALUE", value_parser = text, required_unless_present = "delete")]
    pub(super) set: Option<String>,
    /// Delete the key.
    #[arg(long, conflicts_with_all = ["set", "ttl"])]
    delete: bool,
    /// The value is there for so long.
    #[arg(long, value_name = "30s", value_parser = time)]
    pub(super) ttl: Option<Duration>,
    /// Do nothing if the key was written with a greater token of a lock.
    #[arg(long, value_name = "TOKEN")]
    pub(super) fence: Option<Token>,
}

#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub(super) struct Words {
    #[arg(value_parser = text, required = true)]
    pub(super) words: Vec<String>,
    #[command(flatten)]
    pub(super) route: Route,
}

#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub(super) struct Range {
    /// Only keys that begin so.
    #[arg(long, value_parser = text)]
    pub(super) prefix: Option<String>,
    /// Only keys above this one, which need not exist.
    #[arg(long, value_name = "KEY", value_parser = text)]
    pub(super) after: Option<String>,
    /// So many keys at most.
    #[arg(long, value_name = "NUMBER", default_value = "20")]
    pub(super) limit: Option<u64>,
    #[command(flatten)]
    pub(super) route: Route,
}

/// One node, or all nodes of a region.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Place {
    Node(NodeId),
    Region(Region),
}

/// The links that a partition cuts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Sides {
    Groups(Vec<BTreeSet<NodeId>>),
    OneWay { from: NodeId, to: NodeId },
}

/// The two ends of a round trip.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Between {
    Nodes(Pair),
    /// A pair of regions, as typed. Region names may have hyphens, so only the cluster can split the text.
    Regions(String),
}

/// The line asks for nothing that there is. Nothing was done.
#[derive(Debug, thiserror::Error)]
pub(super) enum CommandError {
    #[error(transparent)]
    Words(#[from] WordsError),
    #[error("there is no command {word:?}; {}`help` lists all", meant(word))]
    Unknown { word: String },
    #[error("{}\n  {usage}", refusal.to_string().replace(NO_OPTION, "").replace(r"\0", ""))]
    Arguments { refusal: Refusal, usage: String },
}

impl Command {
    /// Returns the parser of the command with this name or alias. A Redis command on a collection is a `call`.
    pub(super) fn named(word: &str) -> Result<clap::Command, CommandError> {
        let name = word.to_ascii_lowercase(); // as those write who come from Redis
        let (all, is_call) = (Self::command(), quorate_gateway::is_collection_command(&name));
        let found = all.find_subcommand(&name).or_else(|| all.find_subcommand("call").filter(|_| is_call)).cloned();
        let found = found.map(|command| command.disable_help_flag(true));
        found.ok_or_else(|| CommandError::Unknown { word: word.to_owned() })
    }

    /// Returns the region that the command names, directly or in its level.
    pub(super) fn region(&self) -> Option<Region> {
        let route = match self {
            Self::Kill { node: Place::Region(region) }
            | Self::Restart { node: Place::Region(region) }
            | Self::Add { node: Some(Place::Region(region)), .. }
            | Self::Cut { region } => return Some(*region),
            Self::Region { region } | Self::Add { region, .. } => return *region,
            Self::Level { level } => return (*level)?.region(),
            Self::Get(target) | Self::Siblings(target) | Self::Ttl(target) => &target.route,
            Self::Put { target, .. } | Self::Del { target, .. } => &target.route,
            Self::Mget(words) | Self::Mput(words) | Self::Call(words) => &words.route,
            Self::Scan(range) | Self::Keys(range) | Self::Count(range) => &range.route,
            Self::Watch { route, .. } => route,
            _ => return None,
        };
        route.level?.region()
    }
}

impl FromStr for Command {
    type Err = CommandError;

    fn from_str(line: &str) -> Result<Self, CommandError> {
        let mut words = words(line)?;
        let first = words.first().cloned().unwrap_or_default();
        let mut parser = Self::named(&first)?;
        let rest = match parser.get_name() {
            "call" if !first.eq_ignore_ascii_case("call") => words,
            // Blanks around the signs do no harm.
            "partition" => vec![words[1..].concat()],
            _ => words.split_off(1),
        };
        // `-level` is a mistyped option, which the parser refuses.
        let is_option = |name: &str| parser.get_arguments().any(|argument| argument.get_long() == Some(name));
        let is_plain = |word: &str| word.starts_with('-') && !word.starts_with("--") && !is_option(&word[1..]);
        let rest = rest.into_iter().map(|word| if is_plain(&word) { format!("{NO_OPTION}{word}") } else { word });
        let rest = Vec::from_iter(rest);
        Self::try_parse_from(std::iter::once(parser.get_name().to_owned()).chain(rest)).map_err(|refusal| {
            CommandError::Arguments { refusal: Refusal::new(refusal), usage: parser.render_usage().to_string() }
        })
    }
}

impl FromStr for Place {
    type Err = WrongWord;

    fn from_str(word: &str) -> Result<Self, WrongWord> {
        Ok(word.parse().map(Self::Node).or_else(|no_node| word.parse().map(Self::Region).or(Err(no_node)))?)
    }
}

impl FromStr for Sides {
    type Err = WrongWord;

    fn from_str(word: &str) -> Result<Self, WrongWord> {
        if let Some((from, to)) = word.split_once('>') {
            return Ok(Self::OneWay { from: from.parse()?, to: to.parse()? });
        }
        if !word.contains('|') {
            return Err("write n1|n2,n3, or n1>n2 for one direction".into());
        }
        let groups = word.split('|').map(|group| group.split(',').map(str::parse).collect());
        Ok(Self::Groups(groups.collect::<Result<_, _>>()?))
    }
}

impl FromStr for Between {
    type Err = WrongWord;

    fn from_str(word: &str) -> Result<Self, WrongWord> {
        let (a, b) = word.split_once('-').ok_or("write n1-n2")?;
        Ok(match a.parse()? {
            Place::Region(_) => Self::Regions(word.to_owned()),
            Place::Node(a) => Self::Nodes(Pair::new(a, b.parse()?)?),
        })
    }
}

/// Names the command that an unknown word may have meant: a command of another store, or a misspelling of ours.
fn meant(word: &str) -> String {
    let all = Command::command();
    let meant = synonym_of(word).or_else(|| nearest(word, all.get_subcommands().map(clap::Command::get_name)));
    meant.map(|meant| format!("here it is `{meant}`; ")).unwrap_or_default()
}

fn always_linearizable(level: Arg) -> Arg {
    level.hide(true).value_parser(|word: &str| {
        let level = Level::Linearizable;
        (word.parse().ok() == Some(level)).then_some(level).ok_or("this command is always linearizable")
    })
}

fn bare(word: &str) -> &str {
    word.trim_start_matches(NO_OPTION)
}

fn text(word: &str) -> Result<String, std::convert::Infallible> {
    Ok(bare(word).to_owned())
}

fn time(word: &str) -> Result<Duration, &'static str> {
    read_time(word).ok_or("write a time such as 200ms or 3s")
}

/// `--latency n1-n2=80ms`: two nodes or regions, and the round trip between them.
pub(super) fn pair_and_round_trip(text: &str) -> Result<(Between, Duration), WrongWord> {
    let (nodes, round_trip) = text.split_once('=').ok_or("write n1-n2=80ms")?;
    Ok((nodes.parse()?, time(round_trip)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(line: &str) -> Command {
        line.parse().unwrap_or_else(|error| panic!("{line}: {error}"))
    }

    fn target(key: &str) -> Target {
        Target { key: key.into(), ..Target::default() }
    }

    #[test]
    fn help_describes_every_command_and_its_options() {
        Command::command().debug_assert();
        assert!(Command::command().get_subcommands().all(|command| command.get_about().is_some()));
        let help = Command::named("GET").expect("a command").render_help().to_string();
        assert!(help.starts_with("Shows the value of a key") && help.contains("--via <NODE>"), "{help}");
    }

    #[test]
    fn quotes_keep_words_together_and_a_hyphen_begins_no_option() {
        for (line, key, value) in [
            ("  put k 'two words' ", "k", "two words"),
            ("PUT k \"it's\"", "k", "it's"),
            ("put \"\" \"\"", "", ""),
            ("put k a'b c'd", "k", "ab cd"),
            ("put -k -- --x", "-k", "--x"),
        ] {
            let options = WriteOptions::default();
            assert_eq!(read(line), Command::Put { target: target(key), value: value.into(), ttl: None, options });
        }
        assert!("mput a 1 -level one".parse::<Command>().is_err());
        assert!(matches!(read("incr k -5"), Command::Incr { by: -5, .. }));
        assert!(matches!(read("skew n2 -1500ms"), Command::Skew { skew_ms: -1_500, .. }));
    }

    #[test]
    fn options_may_stand_anywhere_behind_the_command() {
        let route = Route { level: Some(Level::All), bucket: "carts".parse().ok(), via: Some(NodeId(1)) };
        let full = Target { route: route.clone(), explain: true, ..target("a") };
        assert_eq!(read("get --level all a --explain --bucket carts --via n1"), Command::Get(full));
        let words = ["ZCOUNT", "z", "-inf", "+inf"].map(String::from).into();
        assert_eq!(
            read("ZCOUNT z --via n1 -inf +inf --level all --bucket carts"),
            Command::Call(Words { words, route })
        );
        assert!(matches!(read("cas --set v k --expect absent"), Command::Cas(Cas { set: Some(_), .. })));
        assert!(matches!(read("cas k --expect 'value:a b' --delete"), Command::Cas(Cas { set: None, .. })));
        assert!(matches!(read("keys"), Command::Keys(Range { limit: Some(20), .. })));
        assert!(matches!(read("count"), Command::Count(Range { limit: None, .. })));
    }

    #[test]
    fn wrong_lines_are_refused_with_what_to_write_instead() {
        for (line, advice) in [
            ("gett a", "there is no command \"gett\"; here it is `get`; `help` lists all"),
            ("frobnicate", "there is no command \"frobnicate\"; `help` lists all"),
            ("SET a 1", "there is no command \"SET\"; here it is `put KEY VALUE`; `help` lists all"),
            ("put k 'x", "a quote is not closed"),
            ("put a", "Usage: put [OPTIONS] <KEY> <VALUE>"),
            ("put a b c", "unexpected argument 'c'"),
            ("put a --concurent", "unexpected argument '--concurent'"),
            ("get a --concurrent", "unexpected argument '--concurrent'"),
            ("get a --level", "a value is required"),
            ("get a --level two", "\"two\" is not a level; write any, one,"),
            ("get a --via 1", "a node id begins with `n`"),
            ("put a b --context c1.eA --concurrent", "cannot be used with"),
            ("cas k --expect absent", "--set <VALUE>"),
            ("cas k --set v", "--expect <EXPECT>"),
            ("cas k --expect nothing --set v", "is no expectation"),
            ("cas k --expect absent --delete --ttl 1s", "cannot be used with"),
            ("cas k --expect absent --set v --delete", "cannot be used with"),
            ("cas k --expect absent --set v --level one", "always linearizable"),
            ("outcome 1.2 --key k", "is no operation id"),
            ("kill 2", "a node id begins with `n`"),
            ("slow n3 200", "write a time such as 200ms"),
            ("partition n1,n2", "write n1|n2,n3"),
            ("latency n1-n1 80ms", "no link to itself"),
            ("status now", "Usage: status"),
        ] {
            let said = line.parse::<Command>().expect_err(line).to_string();
            assert!(said.contains(advice), "{line}: {said}");
        }
    }

    #[test]
    fn faults_are_written_as_they_are_spoken() {
        let group = |nodes: &[u64]| nodes.iter().copied().map(NodeId).collect::<BTreeSet<_>>();
        let sides = Sides::Groups(vec![group(&[1]), group(&[2, 3]), group(&[4])]);
        assert_eq!(read("partition n1 | n2, n3|n4"), Command::Partition { sides });
        let sides = Sides::OneWay { from: NodeId(1), to: NodeId(2) };
        assert_eq!(read("partition n1 > n2"), Command::Partition { sides });
        assert_eq!(read("slow n3 0"), Command::Slow { node: NodeId(3), delay: Duration::ZERO });
        assert_eq!(read("kill us"), Command::Kill { node: Place::Region("us".parse().expect("a region")) });
        assert_eq!(read("add n5 us"), Command::Add { node: Some(Place::Node(NodeId(5))), region: "us".parse().ok() });
        let pair = Between::Nodes(Pair::new(NodeId(1), NodeId(2)).expect("two nodes"));
        let round_trip = Duration::from_millis(80);
        assert_eq!(read("latency n2-n1 80ms"), Command::Latency { pair: pair.clone(), round_trip });
        assert_eq!(pair_and_round_trip("n1-n2=80ms").expect("a pair and a time"), (pair, round_trip));
        assert!(pair_and_round_trip("n1-n2").is_err() && pair_and_round_trip("n1=80ms").is_err());
    }
}
