//! The command line of Quorate, as a library: the binary only calls [`main`].
//!
//! **Promise.** A command does what its arguments say or changes nothing: it checks keys, levels, contexts and files
//! before it sends anything. The exit code (`error/exit.rs`), the text and the object of `--output json`
//! (`output/json.rs`) report the same outcome.
//!
//! - `args/`: arguments, global options, parse errors, help, `completions` and `man`.
//! - `error/`: why a command failed, and its exit code.
//! - `output/`: tables, JSON, `--explain`, progress, and bytes as text.
//! - `process.rs`: this process's executable, signals and CPU time.
//! - `kv/`: commands on keys, including scans, watches, locks, transactions and logs.
//! - `bulk/`: `load` and `dump`.
//! - `import/`: `import`, from Redis.
//! - `activity.rs`: `slow` and `top`.
//! - `admission/`: `cert`, `user`, `quota` and `audit`.
//! - `membership/`: `node`, `region`, `bucket`, `ring`, `status` and `upgrade`.
//! - `repair.rs`: `sync` and `scrub`.
//! - `server/`: `server` and `config`.
//! - `backup/`, `bank.rs`, `bench/`, `check/`, `compare/`, `demo/`, `lab/sim/`, `story/`: the command of that name.
//!
//! **Invariants**
//! - Results go to stdout; notes, progress and logs go to stderr.
//! - No command ends the process; [`main`] does, with the code that the command or its error names.
//! - A reader that closes the pipe early is no failure.

use std::ffi::OsString;
use std::io;
use std::process::ExitCode;

use clap::FromArgMatches;
use futures::future::LocalBoxFuture;
use tokio::runtime::Runtime;
use tracing_subscriber::EnvFilter;

use self::args::{completions, help};
use self::membership::{bucket, init, node, region, ring, status, upgrade};
use self::server::config;

mod activity;
mod admission;
mod args;
mod backup;
mod bank;
mod bench;
mod binary;
mod bulk;
mod check;
mod compare;
mod demo;
mod error;
mod import;
mod input;
mod kv;
mod membership;
mod output;
mod private;
mod process;
mod repair;
mod server;
mod sim;
mod story;
mod support;

use args::globals::{Globals, Output};
use args::refusal::Refusal;
use args::{Command, CommandLine};
use error::CliError;
use error::exit::Exit;

/// Runs the command that the process's arguments name, and says how the process shall end.
pub fn main() -> ExitCode {
    // The S3 client uses the default crypto provider.
    let _the_only_one = quorate_rpc::tls::provider().install_default();
    let arguments: Vec<OsString> = std::env::args_os().collect();
    if let Some(text) = help::topic(&arguments) {
        return output::print(text)
            .map_or_else(|error| failed(&error, Output::Table, &arguments), |()| Exit::Ok)
            .into();
    }
    let matches = help::command().try_get_matches_from(&arguments);
    let line = match matches.and_then(|mut matches| CommandLine::from_arg_matches_mut(&mut matches)) {
        Ok(line) => line,
        Err(refusal) => return refused(refusal, &arguments).into(),
    };
    output::choose_color(line.globals.color);
    run(line.command, &line.globals).unwrap_or_else(|error| failed(&error, line.globals.output, &arguments).into())
}

fn run(command: Command, globals: &Globals) -> Result<ExitCode, CliError> {
    let exit = match command {
        Command::Server(command) => server::run(&command),
        Command::Config(command) => config::run(&command, globals),
        Command::Completions(command) => completions::completions(command),
        Command::Man(command) => completions::manual(&command),
        Command::Demo(command) => with_runtime(demo::run(command, globals)),
        Command::Get(command) => with_runtime(kv::get(&command, globals)),
        Command::Put(command) => with_runtime(kv::put(command, globals)),
        Command::Del(command) => with_runtime(kv::del(&command, globals)),
        Command::Mget(command) => with_runtime(kv::mget(&command, globals)),
        Command::Mput(command) => with_runtime(kv::mput(&command, globals)),
        Command::Cas(command) => with_runtime(kv::cas(command, globals)),
        Command::Incr(command) => with_runtime(kv::incr(&command, globals)),
        Command::Expire(command) => with_runtime(kv::expire(&command, globals)),
        Command::Call(command) => with_runtime(kv::call(command, globals)),
        Command::Persist(command) => with_runtime(kv::persist(&command, globals)),
        Command::Ttl(command) => with_runtime(kv::ttl(&command, globals)),
        Command::Siblings(command) => with_runtime(kv::siblings(&command, globals)),
        Command::Outcome(command) => with_runtime(kv::outcome(&command, globals)),
        Command::Txn(command) => with_runtime(kv::txn(command, globals)),
        Command::Snapshot(command) => with_runtime(kv::snapshot(command, globals)),
        Command::Log(command) => with_runtime(kv::log(command, globals)),
        Command::Entries(command) => with_runtime(kv::entries(&command, globals)),
        Command::Scan(command) => with_runtime(kv::scan(&command, globals)),
        Command::Keys(command) => with_runtime(kv::keys(&command, globals)),
        Command::Count(command) => with_runtime(kv::count(&command, globals)),
        Command::Feed(command) => with_runtime(kv::feed(&command, globals)),
        Command::Watch(command) => with_runtime(kv::watch(&command, globals)),
        Command::Load(command) => with_runtime(bulk::load::run(command, globals)),
        Command::Dump(command) => with_runtime(bulk::dump::run(command, globals)),
        Command::Import(command) => with_runtime(import::run(command, globals)),
        Command::Init(command) => with_runtime(init::run(&command, globals)),
        Command::Status(command) => with_runtime(status::run(&command, globals)),
        Command::Sync(_) => with_runtime(repair::run(repair::Job::Sync, globals)),
        Command::Scrub(_) => with_runtime(repair::run(repair::Job::Scrub, globals)),
        Command::Upgrade(command) => with_runtime(upgrade::run(&command, globals)),
        Command::Node(command) => with_runtime(node::run(&command, globals)),
        Command::Region(command) => with_runtime(region::run(&command, globals)),
        Command::Bucket(command) => with_runtime(bucket::run(&command, globals)),
        Command::User(command) => with_runtime(admission::user(command, globals)),
        Command::Quota(command) => with_runtime(admission::quota(&command, globals)),
        Command::Slow(command) => with_runtime(activity::slow(&command, globals)),
        Command::Top(command) => with_runtime(activity::top(&command, globals)),
        Command::SupportBundle(command) => with_runtime(support::run(&command, globals)),
        Command::Audit(_) => with_runtime(admission::audit(globals)),
        Command::Cert(command) => admission::cert(&command, globals),
        Command::Backup(command) => with_runtime(backup::run(&command, globals)),
        Command::Ring(command) => with_runtime(ring::run(&command, globals)),
        Command::Bench(command) => with_runtime(bench::run(command, globals)),
        Command::Bank(command) => with_runtime(bank::run(command, globals)),
        Command::Story(command) => with_runtime(story::run(command, globals)),
        Command::Sim(command) => sim::run(&command, globals),
        Command::Compare(command) => with_runtime(compare::run(command, globals)),
        Command::Check(command) => check::run(&command, globals),
        Command::Lock(command) => return with_runtime(kv::lock(command, globals)),
    };
    exit.map(ExitCode::from)
}

/// Runs a command that talks to a cluster. Its log is silent below errors unless `RUST_LOG` asks for more.
fn with_runtime<T>(command: impl Future<Output = Result<T, CliError>>) -> Result<T, CliError> {
    run_boxed(Box::pin(command))
}

/// The runtime is compiled for one type of future, and not for each command.
fn run_boxed<T>(command: LocalBoxFuture<'_, Result<T, CliError>>) -> Result<T, CliError> {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("error,tarpc=off"));
    tracing_subscriber::fmt().with_env_filter(filter).with_writer(io::stderr).init();
    let runtime = Runtime::new().map_err(|source| CliError::Runtime { source })?;
    let result = runtime.block_on(command);
    // A thread of a stopped command may still be reading a file or stdin. Do not wait for it.
    runtime.shutdown_background();
    result
}

fn failed(error: &CliError, output: Output, arguments: &[OsString]) -> Exit {
    if error.is_closed_pipe() {
        return Exit::Ok;
    }
    error.report(output, arguments);
    error.exit()
}

/// Arguments that could not be parsed, or asked for help or the version.
fn refused(refusal: clap::Error, arguments: &[OsString]) -> Exit {
    if !refusal.use_stderr() {
        return match refusal.print() {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Exit::Failure,
            Ok(()) | Err(_) => Exit::Ok,
        };
    }
    let output = if asks_for_json(arguments) { Output::Json } else { Output::Table };
    failed(&Refusal::new(refusal).into(), output, arguments)
}

/// Whether arguments that do not parse as a whole still say `--output json`.
fn asks_for_json(arguments: &[OsString]) -> bool {
    let pairs = arguments.array_windows().any(|[name, value]| name == "--output" && value == "json");
    pairs || arguments.iter().any(|argument| argument == "--output=json")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_is_recognised_in_a_line_that_does_not_parse() {
        let words = |line: &str| line.split(' ').map(OsString::from).collect::<Vec<_>>();
        assert!(asks_for_json(&words("quorate get --output json")));
        assert!(asks_for_json(&words("quorate get --output=json --what")));
        assert!(!asks_for_json(&words("quorate put json --output")));
    }
}
