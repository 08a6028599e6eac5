//! Arguments: commands, global options and parse errors. Help, completions and manual pages derive from them.

pub(crate) mod completions;
pub(crate) mod globals;
pub(crate) mod help;
pub(crate) mod level;
pub(crate) mod numbers;
pub(crate) mod refusal;
pub(crate) mod synonyms;

use std::fmt;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Parser, Subcommand};

use crate::activity::{SlowCommand, TopCommand};
use crate::admission::{AuditCommand, CertCommand, QuotaCommand, UserCommand};
use crate::args::completions::{Completions, Manual};
use crate::args::globals::Globals;
use crate::backup::BackupCommand;
use crate::bank::BankCommand;
use crate::bench::Bench;
use crate::bulk::dump::Dump;
use crate::bulk::load::Load;
use crate::check::Check;
use crate::compare::Compare;
use crate::demo::Demo;
use crate::import::Import;
use crate::kv::{
    CallCommand, CasCommand, CountCommand, Del, EntriesCommand, ExpireCommand, FeedCommand, Get, IncrCommand, Keys,
    LockCommand, LogCommand, Mget, Mput, OutcomeCommand, PersistCommand, Put, Scan, Siblings, SnapshotCommand,
    TtlCommand, TxnCommand, WatchCommand,
};
use crate::membership::bucket::BucketCommand;
use crate::membership::init::InitCommand;
use crate::membership::node::NodeCommand;
use crate::membership::region::RegionCommand;
use crate::membership::ring::RingCommand;
use crate::membership::status::StatusCommand;
use crate::membership::upgrade::UpgradeCommand;
use crate::repair::{ScrubCommand, SyncCommand};
use crate::server::Server;
use crate::server::config::Configuration;
use crate::sim::Sim;
use crate::story::StoryCommand;
use crate::support::SupportCommand;

/// A leaderless replicated key-value store with a consistency level on every request.
///
/// Start with `quorate demo`: a real cluster on this machine, with a prompt. Every other command finds a cluster by
/// --cluster, else by `QUORATE_CLUSTER`, else at 127.0.0.1:7400 to 7402.
#[derive(Debug, Parser)]
#[command(name = "quorate", version, long_version = versions())]
#[command(max_term_width = 110, after_long_help = help::topics())]
pub(crate) struct CommandLine {
    /// What all commands share.
    #[command(flatten)]
    pub(crate) globals: Globals,

    /// What to do.
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The commands. What help says of one is the documentation of its arguments' type: a text here would hide that.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Demo(Demo),
    Server(Server),
    Init(InitCommand),
    Get(Get),
    Put(Put),
    Del(Del),
    Mget(Mget),
    Mput(Mput),
    Cas(CasCommand),
    Incr(IncrCommand),
    Expire(ExpireCommand),
    Persist(PersistCommand),
    Ttl(TtlCommand),
    Call(CallCommand),
    Entries(EntriesCommand),
    Siblings(Siblings),
    Outcome(OutcomeCommand),
    Txn(TxnCommand),
    Snapshot(SnapshotCommand),
    Log(LogCommand),
    Scan(Scan),
    Keys(Keys),
    Count(CountCommand),
    Watch(WatchCommand),
    Feed(FeedCommand),
    Lock(LockCommand),
    Load(Load),
    Dump(Dump),
    Import(Import),
    Status(StatusCommand),
    Slow(SlowCommand),
    Top(TopCommand),
    SupportBundle(SupportCommand),
    #[command(visible_alias = "repair")]
    Sync(SyncCommand),
    Scrub(ScrubCommand),
    Node(NodeCommand),
    Region(RegionCommand),
    Upgrade(UpgradeCommand),
    Bucket(BucketCommand),
    User(UserCommand),
    Quota(QuotaCommand),
    Audit(AuditCommand),
    Cert(CertCommand),
    Backup(BackupCommand),
    Ring(RingCommand),
    Config(Configuration),
    Bench(Bench),
    Bank(BankCommand),
    Story(StoryCommand),
    Sim(Sim),
    Compare(Compare),
    Check(Check),
    Completions(Completions),
    Man(Manual),
}

/// Reads one of some values by its name.
pub(crate) fn one_of<T: Copy + fmt::Display + Send + Sync>(all: &'static [T]) -> impl TypedValueParser<Value = T> {
    let named = |text: String| *all.iter().find(|one| one.to_string() == text).expect("one of the possible values");
    PossibleValuesParser::new(all.iter().map(T::to_string)).map(named)
}

/// The error for a text that is not a valid rate.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("a rate is a number of operations a second, more than 0 and at most {MOST}")]
pub(crate) struct InvalidRate<const MOST: u32>;

/// Reads a number of operations a second.
pub(crate) fn rate<const MOST: u32>(text: &str) -> Result<f64, InvalidRate<MOST>> {
    text.parse().ok().filter(|rate| *rate > 0.0 && *rate <= f64::from(MOST)).ok_or(InvalidRate)
}

fn versions() -> String {
    let (release, wire) = (env!("CARGO_PKG_VERSION"), quorate_rpc::hello::PROTOCOL_VERSION);
    let (disk, backup) = (quorate_server::store::FORMAT, quorate_backup::FORMAT);
    format!("{release}\nprotocol {wire}, data directory format {disk}, backup format {backup}")
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;
    use clap::error::ErrorKind;

    use super::*;

    fn refusal(line: &str) -> clap::Error {
        CommandLine::try_parse_from(line.split_whitespace()).expect_err(line)
    }

    #[test]
    fn the_definition_is_sound() {
        CommandLine::command().debug_assert();
    }

    #[test]
    fn options_of_all_commands_may_stand_before_and_behind_the_command() {
        for line in ["quorate --output json get k --timeout 300ms", "quorate get k --timeout 300ms --output json"] {
            let parsed = CommandLine::try_parse_from(line.split_whitespace()).expect(line);
            assert_eq!(parsed.globals.output, crate::args::globals::Output::Json, "{line}");
            assert_eq!(parsed.globals.timeout, Some(std::time::Duration::from_millis(300)), "{line}");
        }
    }

    #[test]
    fn wrong_levels_and_contexts_are_refused_before_anything_is_sent() {
        let error = refusal("quorate get k --level two");
        assert_eq!((error.kind(), error.exit_code()), (ErrorKind::ValueValidation, 2));
        assert!(
            error
                .to_string()
                .contains("\"two\" is not a level; write any, one, within:T (within:2s), local_quorum, rXwY (r2w1)"),
            "{error}"
        );
        assert_eq!(refusal("quorate cas k --expect nothing --set v").exit_code(), 2);
        assert_eq!(refusal("quorate cas k --expect absent").kind(), ErrorKind::MissingRequiredArgument);
        assert_eq!(refusal("quorate cas k --expect absent --set v --delete").kind(), ErrorKind::ArgumentConflict);
        assert_eq!(refusal("quorate cas k --expect absent --set v --level one").kind(), ErrorKind::UnknownArgument);
        assert_eq!(refusal("quorate incr k x").exit_code(), 2);
        assert_eq!(refusal("quorate outcome 1.2.3 --key k").exit_code(), 2);
        assert_eq!(refusal("quorate put k v --context ?").exit_code(), 2);
        assert_eq!(refusal("quorate put k v --op-id 1.2.3").exit_code(), 2);
        assert_eq!(refusal("quorate get k --bucket Carts").exit_code(), 2);
        assert_eq!(refusal("quorate put k v --context c1.AQID --concurrent").kind(), ErrorKind::ArgumentConflict);
    }

    /// Doc comments on the enum's variants once hid the help texts of the arguments' types.
    #[test]
    fn help_of_a_command_says_all_that_its_type_does() {
        for (name, says) in
            [("status", "estimate"), ("load", "FILE.progress"), ("bench", "bench:"), ("put", "Without --context")]
        {
            let help = CommandLine::command().find_subcommand_mut(name).expect(name).render_long_help().to_string();
            assert!(help.contains(says), "{help}");
        }
    }

    #[test]
    fn help_says_what_each_level_promises() {
        let help = CommandLine::command().find_subcommand_mut("get").expect("get").render_long_help().to_string();
        let words = help.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(words.contains(&quorate_protocol::Level::One.describe(3)), "{help}");
    }
}
