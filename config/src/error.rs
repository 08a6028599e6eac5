//! What is wrong with a configuration, where, and what to write instead.
//!
//! Promise: every error names a place ([`Origin`]) and a remedy ([`ConfigError::help`]), and up to twenty
//! errors are reported at once. An error keeps its parts as values; a command line renders them, with
//! [`ConfigError::span`] and [`ConfigErrors::file`] to underline the culprit.
//!
//! After an error nothing was changed and nothing was started: reading a configuration has no effects.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::PathBuf;
use std::{fmt, io};

use quorate_protocol::api::bucket::{BucketName, InvalidBucket};
use quorate_protocol::{BucketId, InvalidLevel};
use quorate_ring::{NODES_MAX, NodeId, REPLICAS_MAX, Region};

use crate::address::Address;
use crate::layer::{ENVIRONMENT_PREFIX, Item, Shape};
use crate::origin::{Origin, SourceFile, mask_logins};
use crate::text::shortened;

/// The most errors that are reported. A file with more is probably no configuration.
pub(crate) const ERRORS_MAX: usize = 20;

/// The configuration file could not be read.
#[derive(Debug, thiserror::Error)]
#[error("cannot read the configuration file {}", path.display())]
pub struct ReadError {
    /// The file.
    pub path: PathBuf,
    /// The operating system's error.
    pub source: io::Error,
}

/// Everything that is wrong with a configuration, at least one error, down the file and then the overrides.
#[derive(Clone, Debug)]
pub struct ConfigErrors {
    errors: Vec<ConfigError>,
    has_more: bool,
    file: Option<SourceFile>,
}

/// One error in a configuration.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error("{}: {}", OriginOfError(origin), shortened(problem))]
pub struct ConfigError {
    /// The place where the wrong value was written, or where a value is missing.
    pub origin: Origin,
    /// The problem that was found.
    pub problem: Problem,
}

/// The kinds of problems in a configuration. A `key` is named with its sections.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say what the fields are")]
pub enum Problem {
    /// The file is not TOML.
    #[error("not valid TOML: {}", error.message())]
    Syntax { error: toml::de::Error },
    /// The file is not TOML, because of a character that may look like one of TOML.
    #[error("not valid TOML: U+{:04X} is not ASCII", u32::from(*.0))]
    NotAscii(char),
    /// A `--set` argument or variable name from which no key can be read.
    #[error("names no key and value")]
    MalformedOverride,
    /// A key that does not exist.
    #[error("unknown key {key}")]
    UnknownKey {
        key: String,
        /// The key that was probably meant.
        suggestion: Option<String>,
        /// The table, as a file spells its header; empty for the top of the file.
        table: String,
        /// All valid keys of the table.
        valid: Vec<&'static str>,
    },
    /// A key without a default was not written.
    #[error("required key {key} is missing")]
    Missing {
        key: String,
        /// An example of a value that the key could have.
        expected: &'static str,
    },
    /// A value of another type or form.
    #[error("{key} cannot be {found}")]
    BadValue {
        key: String,
        /// The value that the user wrote.
        found: Found,
        /// A description of the expected value, with an example.
        expected: &'static str,
    },
    /// A value of the right form outside its range.
    #[error("{key} cannot be {value}")]
    OutOfRange { key: String, value: String, least: String, most: String },
    /// The number of partitions is no power of two.
    #[error("cluster.partitions cannot be {partitions}: not a power of two")]
    NotPowerOfTwo { partitions: u16 },
    /// The secret is empty, only white space, or one character repeated.
    #[error("cluster.secret is empty, only white space, or one character repeated: anybody can guess it")]
    TrivialSecret,
    /// Two values whose order is wrong.
    #[error("{lesser} ({lesser_value}) must be {} {greater} \
        ({greater_value})", if *strict { "less than" } else { "at most" })]
    Disordered { lesser: String, lesser_value: String, greater: String, greater_value: String, strict: bool },
    /// The cluster has no nodes.
    #[error("the cluster has no nodes")]
    NoNodes,
    /// Two nodes of the same name.
    #[error("{id} is declared twice, first at {first}")]
    DuplicateNode { id: NodeId, first: Origin },
    /// Two nodes at the same address.
    #[error("address {address} already belongs to {owner}")]
    DuplicateAddress { address: Address, owner: NodeId },
    /// The configuration asks for more replicas than there are nodes to hold them.
    #[error("{key} is {replicas}, but the cluster has {}", Nodes(*nodes))]
    TooManyReplicas { key: String, replicas: u8, nodes: usize },
    /// The configuration asks for more copies in a region than the region has nodes.
    #[error("{key} has {region} = {copies}, but region {region} has {}", Nodes(*nodes))]
    SmallRegion { key: String, region: Region, copies: u8, nodes: usize },
    /// This node is given two regions.
    #[error("node.region is {region}, but [[cluster.node]] has {id} in region {listed}")]
    TwoRegions { id: NodeId, region: Region, listed: Region },
    /// More nodes than a ring can hold.
    #[error("the cluster has {nodes} nodes")]
    TooManyNodes { nodes: usize },
    /// This node is not declared in the cluster.
    #[error("node.id is {id}, but no [[cluster.node]] has that id")]
    NotAMember { id: NodeId, members: Vec<NodeId> },
    /// Two services of one node at the same address.
    #[error("node.metrics_address is {address}, where the node itself listens")]
    AddressTaken { address: Address },
    /// Port 0 where others must find the node.
    #[error("{key} has port 0, which nobody can connect to")]
    NoPort { key: String },
    /// An address for Redis or HTTP at a level that reads cannot have.
    #[error("a listener cannot have the level any, which is for writes only")]
    WriteOnlyListener,
    /// An entry of `redis.redeliver` that is no key, or looks like a pattern or a broken list.
    #[error("{name:?} is not the whole name of a list")]
    NoListName {
        /// The entry.
        name: String,
    },
    /// Two buckets of the same name.
    #[error("bucket {name} is declared twice, first at {first}")]
    DuplicateBucket { name: BucketName, first: Origin },
    /// Two bucket names with the same number.
    #[error("buckets {name} and {other} have the same number {id}")]
    BucketCollision { name: BucketName, other: BucketName, id: BucketId },
    /// Properties that contradict each other.
    #[error(transparent)]
    InvalidBucket(InvalidBucket),
}

/// A value of the wrong kind, as an error quotes it.
#[derive(Clone, Debug, PartialEq)]
pub struct Found {
    /// The kind: `text`, `integer`, `table` ..
    pub kind: &'static str,
    /// The value as typed; `None` for lists, secrets, and tables of more than integers.
    pub value: Option<String>,
}

struct Nodes(usize);

struct OriginOfError<'a>(&'a Origin);

impl Found {
    /// Quotes `item`, without its value if that must not be `shown`.
    pub(crate) fn of(item: &Item, shown: bool) -> Self {
        let kind = match item.shape {
            Shape::Text(_) => "text",
            Shape::Integer(_) => "integer",
            Shape::Float(_) => "number",
            Shape::Boolean(_) => "boolean",
            Shape::Date => "date",
            Shape::List(_) => return Self { kind: "list", value: None },
            Shape::Table(ref table) => {
                // Any other table may hold a secret.
                let is_counts =
                    !table.is_empty() && table.values().all(|it| matches!(it.item.shape, Shape::Integer(_)));
                let counts = Vec::from_iter(table.iter().map(|(name, it)| format!("{name} = {}", it.item.written)));
                return Self {
                    kind: "table",
                    value: (shown && is_counts).then(|| format!("{{ {} }}", counts.join(", "))),
                };
            }
        };
        let value = match &item.shape {
            Shape::Text(text) => format!("{:?}", mask_logins(text)),
            _ => item.written.clone(),
        };
        Self { kind, value: shown.then_some(value) }
    }
}

impl ConfigError {
    /// The bytes of the file's text to underline, if the error is in the file.
    pub fn span(&self) -> Option<Range<usize>> {
        self.origin.place().map(|place| place.span.clone())
    }

    /// Returns one sentence that tells the user what to write instead.
    pub fn help(&self) -> String {
        self.problem.help()
    }
}

impl Problem {
    fn help(&self) -> String {
        match self {
            Self::Syntax { .. } => {
                "correct this line: each key once, text in quotes, tables as [name] or [[name]], comments \
                 behind #"
                    .to_owned()
            }
            Self::NotAscii(_) => "type a no-break space or a typographic quote again in plain ASCII".to_owned(),
            Self::MalformedOverride => {
                format!("write --set section.key=value, or {ENVIRONMENT_PREFIX}SECTION__KEY=value in the environment")
            }
            Self::UnknownKey { suggestion, table, valid, .. } => unknown_key_help(suggestion.as_deref(), table, valid),
            Self::Missing { expected, .. } | Self::BadValue { expected, .. } => format!("write {expected}"),
            Self::OutOfRange { least, most, .. } if least == most => format!("write {least}"),
            Self::OutOfRange { least, most, .. } => format!("write a value from {least} to {most}"),
            Self::NotPowerOfTwo { partitions } => {
                let below = 1_u16 << partitions.ilog2();
                format!("write {below} or {}", below * 2)
            }
            Self::TrivialSecret => "write 16 or more random characters, the same on every node".to_owned(),
            Self::Disordered { lesser, greater, .. } => format!("lower {lesser} or raise {greater}"),
            Self::NoNodes => "declare every node of the cluster: [[cluster.node]] with id = \"n1\", address \
                 = \"127.0.0.1:7400\""
                .to_owned(),
            Self::TooManyNodes { .. } => format!("declare at most {NODES_MAX}"),
            Self::DuplicateNode { .. } => "give every node an id of its own, such as \"n4\"".to_owned(),
            Self::DuplicateAddress { .. } => "give every node an address of its own".to_owned(),
            Self::TooManyReplicas { nodes, .. } => {
                let wanted = match nodes.min(&usize::from(REPLICAS_MAX)) {
                    1 => "1".to_owned(),
                    most => format!("a number from 1 to {most}"),
                };
                format!("write {wanted}, or declare more nodes: replicas of a key live on different nodes")
            }
            Self::SmallRegion { region, .. } => {
                format!("keep fewer copies there, or write region = \"{region}\" in more [[cluster.node]]")
            }
            Self::TwoRegions { .. } => "leave node.region out, or write the same region in both places".to_owned(),
            Self::NotAMember { members, .. } => format!("write {}, or declare this node", one_of(members)),
            Self::AddressTaken { .. } => "write another port".to_owned(),
            Self::NoPort { .. } => "write the port that peers and clients connect to".to_owned(),
            Self::WriteOnlyListener => "write one: a listener's level serves its reads and its writes".to_owned(),
            Self::NoListName { .. } => "write 1 to 1000 bytes, without *, [, ] or space at either end".to_owned(),
            Self::DuplicateBucket { .. } => "declare each bucket once".to_owned(),
            Self::BucketCollision { .. } => "rename one of them before it holds data".to_owned(),
            Self::InvalidBucket(InvalidBucket::ImpossibleLevel { error, .. }) => level_help(error),
            Self::InvalidBucket(InvalidBucket::SiblingsMax { .. }) => "lower siblings_max".to_owned(),
            Self::InvalidBucket(InvalidBucket::EventualLevelInLinOnly { .. }) => {
                "leave level out or write linearizable; single reads may still name another level. Or write write_mode \
                 = \"mixed\""
                    .to_owned()
            }
        }
    }
}

fn unknown_key_help(suggestion: Option<&str>, table: &str, valid: &[&str]) -> String {
    let meant = suggestion.map_or_else(String::new, |key| format!("did you mean {key}? "));
    let place = if table.is_empty() { "the top level" } else { table };
    format!("{meant}{place} has {}", valid.join(", "))
}

fn level_help(error: &InvalidLevel) -> String {
    match error {
        InvalidLevel::Impossible { replicas: 1, .. } => {
            "write one, quorum, all or linearizable, or declare more nodes".to_owned()
        }
        InvalidLevel::Impossible { replicas, .. } => {
            format!("write one, quorum, all or linearizable, or counts from 1 to {replicas} such as \"r1w{replicas}\"")
        }
        InvalidLevel::WriteOnly => "write one: a bucket's level serves its reads and its writes".to_owned(),
        InvalidLevel::Unknown { .. } | InvalidLevel::NoRegion => {
            "write one, quorum, all, linearizable or rXwY such as \"r2w1\"".to_owned()
        }
    }
}

fn one_of(members: &[NodeId]) -> String {
    let different: BTreeSet<&NodeId> = members.iter().collect();
    different.into_iter().map(ToString::to_string).collect::<Vec<_>>().join(" or ")
}

impl ConfigErrors {
    /// Sorts `errors`, which are at least one, by place.
    pub(crate) fn new(mut errors: Vec<ConfigError>, file: Option<SourceFile>) -> Self {
        errors.sort_by_key(|error| error.origin.rank());
        let file = file.map(|file| SourceFile { text: file.masked(), ..file });
        let has_more = errors.len() > ERRORS_MAX;
        errors.truncate(ERRORS_MAX);
        Self { errors, has_more, file }
    }

    /// Whether there are too many errors to report them all.
    pub fn has_more(&self) -> bool {
        self.has_more
    }

    /// Returns the errors, at least one: first those of the file from top to bottom, then those of the environment,
    /// then those of the command line.
    pub fn errors(&self) -> &[ConfigError] {
        &self.errors
    }

    /// The file, with secrets masked, to whose text the spans of the errors refer; `None` if no file was given.
    pub fn file(&self) -> Option<&SourceFile> {
        self.file.as_ref()
    }
}

impl std::error::Error for ConfigErrors {}

impl fmt::Display for ConfigErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, error) in self.errors.iter().enumerate() {
            let line_break = if index == 0 { "" } else { "\n" };
            write!(f, "{line_break}{error}\n  {}", error.help())?;
        }
        f.write_str(if self.has_more { "\nmore errors are not shown" } else { "" })
    }
}

impl fmt::Display for Found {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.value {
            Some(value) => write!(f, "the {} {value}", self.kind),
            None => write!(f, "a {}", self.kind),
        }
    }
}

impl fmt::Display for Nodes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} node{}", self.0, if self.0 == 1 { "" } else { "s" })
    }
}

impl fmt::Display for OriginOfError<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Origin::Default => f.write_str("configuration"),
            origin => origin.fmt(f),
        }
    }
}
