//! `quorate demo`: a real cluster on this machine, to be played with.
//!
//! **Promise.** The nodes are ordinary `quorate server` processes with data of their own, and the prompt's commands act
//! on those processes. However the demo ends (`quit`, end of input, a signal), it leaves no process and no temporary
//! directory behind.
//!
//! - *Upon start*: print one block of text that can be pasted into another terminal.
//! - *Upon a line from a person*: print the answer, and how it came about. An error never ends the demo. Ctrl-C clears
//!   the line, and on an empty line asks whether to end.
//! - *Upon a line from a script* (stdin is no terminal): the line is echoed with its answer. It must succeed, or fail
//!   if it begins with `!`; a key without a value is a success. A command that does not exist always counts as failed.
//!   If any line ended unexpectedly, the demo ends with 1, after the last line.
//! - *Upon a change of a watched key*: print the change after the answer to the next line, even an empty line.
//! - *With `--hold`*: no prompt; the cluster runs until SIGTERM or Ctrl-C. A node that ends by itself is reported with
//!   the command that starts it again. A node that was started with that command does not belong to the demo: it keeps
//!   running after the demo, and its data stay.

mod answer;
mod command;
mod complete;
pub(crate) mod geography;
mod held;
mod input;
mod members;
mod regions;
mod shell;
mod traps;
mod view;

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use command::{Command, CommandError};
use geography::Geography;
use input::{Input, InputError, Line, PROMPT};
use quorate_client::Region;
use quorate_lab::cluster::{Cluster, ClusterError, ClusterSpec, Dir, Doors, Node, Ports, Stranger, kept};
use quorate_lab::stop::StopSignals;
use serde::Serialize;
use shell::{Reply, Shell};

use crate::args::globals::{Globals, Output};
use crate::error::CliError;
use crate::error::exit::Exit;
use crate::output::retry::quoted;
use crate::server::planted::Planted;
use crate::{output, process};

/// The first of the ports that commands look at when they are told no cluster.
pub(crate) const PORT_BASE: u16 = 7400;
/// The time after which a write of a worst-case cluster reaches all replicas: longer than a test takes from a write to
/// its read, and short enough for a program that polls.
pub(crate) const WORST_CASE_LAG: Duration = Duration::from_secs(2);
/// How often nodes are looked at that nobody asks anything.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// Nodes of a new cluster, if nobody says how many.
const NODES: u16 = 3;

/// Run a local cluster, with a prompt.
///
/// When stdin is no terminal, commands are read from it, and the exit code says whether all of them went as expected.
#[derive(Clone, Debug, Args)]
pub(crate) struct Demo {
    /// How many nodes [default: 3, or as many as --dir holds].
    #[arg(long, value_name = "COUNT")]
    nodes: Option<u16>,

    /// Home replicas per key [default: 3, or the number of nodes if there are fewer].
    #[arg(long, value_name = "COUNT", conflicts_with = "regions")]
    replicas: Option<u8>,

    /// Keep the data in this directory, and go on with what is there [default: a temporary directory, removed at the
    /// end].
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,

    #[command(flatten)]
    geography: Geography,

    /// A setting for every node, as `server` takes it; may be given several times.
    #[arg(long, value_name = "SECTION.KEY=VALUE")]
    set: Vec<String>,

    /// Give the oldest answer that each level allows. A write reaches only the replicas that its level needs, and the
    /// others 2 to 4 seconds later, or upon `sync`.
    #[arg(long)]
    worst_case: bool,

    /// Run without a prompt until SIGTERM or Ctrl-C.
    #[arg(long)]
    hold: bool,

    #[command(flatten)]
    planted: Planted,
}

/// The demo cannot go on.
#[derive(Debug, thiserror::Error)]
enum DemoError {
    #[error("the cluster could not be started")]
    Start { source: ClusterError },
    #[error("the cluster could not be stopped cleanly")]
    Stop { source: ClusterError },
    #[error(transparent)]
    Input(#[from] InputError),
    #[error("{unexpected} of {commands} commands did not end as the script expects")]
    Unexpected { unexpected: usize, commands: usize },
}

/// The results of a script's lines so far. A person at the prompt may make any number of mistakes.
#[derive(Default)]
struct Score {
    commands: usize,
    unexpected: usize,
}

/// The cluster, for `--output json`.
#[derive(Serialize)]
struct ClusterFields {
    cluster: String,
    dir: String,
    nodes: Vec<NodeFields>,
}

#[derive(Serialize)]
struct NodeFields {
    node: String,
    address: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    region: Option<Region>,
    doors: Option<Doors>,
    process: Option<u32>,
    config: String,
}

/// One line of a script with its answer, for `--output json`.
#[derive(Serialize)]
struct ScriptLine<'a> {
    line: &'a str,
    succeeded: bool,
    expected: bool,
    answer: String,
    /// The cluster as it is from now on, if nodes have come or gone.
    #[serde(flatten, skip_serializing_if = "Option::is_none")]
    cluster: Option<ClusterFields>,
}

/// Runs the command.
///
/// # Errors
/// Exit 1 when the cluster does not start, or a line of a script did not go as expected.
pub(crate) async fn run(command: Demo, globals: &Globals) -> Result<Exit, CliError> {
    let mut stop = process::signals()?;
    let binary = process::binary()?;
    let spec = command.spec(&binary)?;
    let region = spec.regions.names().next().map(|first| globals.region().unwrap_or(first));
    region.map_or(Ok(()), |region| spec.regions.check(region)).map_err(CliError::usage)?;
    let started = tokio::select! {
        started = Cluster::start(spec) => started,
        _ = stop.next() => return Err(process::interrupted("the script")),
    };
    let mut cluster = started.map_err(not_started)?;
    match globals.output {
        Output::Json => output::print_json(&ClusterFields::of(&cluster))?,
        Output::Table | Output::Raw => output::print(block(&cluster, &binary))?,
    }
    if command.hold {
        watch(&mut cluster, &binary, &mut stop).await;
        return stopped(cluster).await.map(|()| Exit::Ok);
    }
    let client = cluster.client_in(region);
    let client = globals.timeout.into_iter().fold(client, quorate_client::ClientBuilder::deadline).connect().await?;
    let mut input = Input::open(question(&cluster), cluster.regions().names().map(String::from).collect());
    let (mut shell, is_person) = (Shell::new(cluster, client, region, globals.timeout), input.is_terminal());
    let score = {
        let mut talk = std::pin::pin!(talk(&mut shell, &mut input, globals.output));
        loop {
            tokio::select! {
                score = &mut talk => break Some(score),
                // At the prompt the editor takes Ctrl-C. One that comes here was meant for the command that is under
                // way.
                signal = stop.next() => {
                    if !is_person || signal != StopSignals::INTERRUPT {
                        break None;
                    }
                    output::note("this command ends by itself; Ctrl-C at the empty prompt ends the cluster");
                }
            }
        }
    };
    drop(input);
    stopped(shell.into_cluster()).await?;
    match score {
        None if is_person => Ok(Exit::Ok),
        None => Err(process::interrupted("the script")),
        Some(score) => match score? {
            Score { unexpected: 0, .. } => Ok(Exit::Ok),
            Score { unexpected, commands } => Err(CliError::failure(DemoError::Unexpected { unexpected, commands })),
        },
    }
}

impl Demo {
    fn spec(&self, binary: &Path) -> Result<ClusterSpec, CliError> {
        let kept = self.dir.as_deref().and_then(kept);
        let spec = ClusterSpec {
            dir: self.dir.clone().map_or(Dir::Temporary, Dir::Kept),
            ports: Ports::PreferredBase(PORT_BASE),
            doors: true,
            enable_faults: true,
            worst_case_lag: self.worst_case.then_some(WORST_CASE_LAG),
            bug: self.planted.bug(),
            replicas: self.replicas.or(kept.as_ref().map(|facts| facts.replicas)),
            partitions: kept.as_ref().and_then(|facts| facts.partitions),
            settings: self.set.clone(),
            regions: kept.as_ref().map(|facts| facts.regions.clone()).unwrap_or_default(),
            ..ClusterSpec::new(binary, self.nodes.or(kept.as_ref().map(|facts| facts.nodes)).unwrap_or(NODES))
        };
        self.geography.applied_to(spec)
    }
}

impl ClusterFields {
    fn of(cluster: &Cluster) -> Self {
        let fields = |node: &Node| NodeFields {
            node: node.id().to_string(),
            address: node.address().to_owned(),
            region: cluster.regions().of(node.id()),
            doors: node.doors(),
            process: node.pid(),
            config: node.config().display().to_string(),
        };
        Self {
            cluster: cluster.seeds(),
            dir: cluster.dir().display().to_string(),
            nodes: cluster.nodes().map(fields).collect(),
        }
    }
}

/// Returns the question that the user is asked before the cluster ends.
fn question(cluster: &Cluster) -> String {
    match &cluster.spec().dir {
        Dir::Temporary => "end the cluster and delete its data? [y/N] ".to_owned(),
        Dir::Kept(dir) => format!("end the cluster? Its data stay in {}. [y/N] ", dir.display()),
    }
}

/// Returns a block of comments and commands that the user can copy unchanged into another terminal.
fn block(cluster: &Cluster, binary: &Path) -> String {
    let binary = quoted(&binary.to_string_lossy());
    let nodes = cluster.nodes().map(|node| {
        let region = cluster.regions().of(node.id()).map_or_else(String::new, |region| format!("  in {region}"));
        format!("#   {}  {}  process {}{region}", node.id(), node.address(), node.pid().unwrap_or_default())
    });
    let far =
        (!cluster.regions().is_empty()).then(|| format!("# Round trips: {}.", regions::round_trips(cluster.regions())));
    let nodes = nodes.chain(far).collect::<Vec<_>>().join("\n");
    let place = match cluster.spec().dir {
        Dir::Temporary => "removed at the end",
        Dir::Kept(_) => "kept",
    };
    let dir = cluster.dir().display();
    let bug = cluster.spec().bug.map_or_else(String::new, |bug| {
        format!("# Its nodes have the planted bug {bug}: they break their promises on purpose.\n")
    });
    let worst = cluster.spec().worst_case_lag.map_or("", |_| "# Its reads are as stale as their levels allow.\n");
    let count = match cluster.nodes().len() {
        1 => "1 node".to_owned(),
        count => format!("{count} nodes"),
    };
    let doors = cluster.nodes().next().and_then(Node::doors);
    let console = doors.map_or_else(String::new, |doors| format!("# Console: http://127.0.0.1:{}/\n", doors.http));
    let urls = cluster.nodes().filter_map(Node::doors).map(|doors| format!("http://127.0.0.1:{}", doors.http));
    let urls = urls.collect::<Vec<_>>().join(",");
    let others = doors.map_or_else(String::new, |Doors { redis, redis_one, http, .. }| {
        format!(
            "# Or with any Redis client (port {redis} is linearizable, {redis_one} is at one), or over HTTP:\n\
             #   redis-cli -p {redis} get cart:7\n\
             #   curl -i http://127.0.0.1:{http}/v1/kv/default/cart:7\n\
             # All nodes, for TypeScript: {urls}\n"
        )
    });
    format!(
        "{console}\
         # A cluster of {count}; its data are in {dir}, {place}.\n\
         {nodes}\n\
         {bug}{worst}\
         {export}\n\
         {binary} put cart:7 milk --level quorum\n\
         {binary} get cart:7 --explain\n\
         {binary} status\n\
         {others}",
        export = export(cluster),
    )
}

/// Returns the `export` line that tells commands in another terminal where the nodes are.
fn export(cluster: &Cluster) -> String {
    format!("# Talk to it from another terminal:\nexport QUORATE_CLUSTER={}", cluster.seeds())
}

/// Runs until a signal comes, and reports nodes that end by themselves.
async fn watch(cluster: &mut Cluster, binary: &Path, stop: &mut StopSignals) {
    let mut look = tokio::time::interval(LOOK_EVERY);
    loop {
        tokio::select! {
            _ = stop.next() => return,
            _ = look.tick() => while let Err(error) = cluster.check() {
                output::note(&error);
                if let ClusterError::Exited { node, .. } = error
                    && let Ok(node) = cluster.node(node)
                {
                    output::note(format_args!("start it again:\n{}", start_again(node, binary, cluster.spec())));
                }
            },
        }
    }
}

/// The command that starts a node of the cluster again, in a terminal of its own.
fn start_again(node: &Node, binary: &Path, spec: &ClusterSpec) -> String {
    let bug = spec.bug.map_or_else(String::new, |bug| format!(" --bug {bug}"));
    let worst = spec.worst_case_lag.map_or_else(String::new, |lag| format!(" --worst-case {lag:?}"));
    format!(
        "{} server --config {} --enable-faults{worst}{bug}",
        quoted(&binary.to_string_lossy()),
        quoted(&node.config().to_string_lossy())
    )
}

/// Does line after line until the end, or until `quit`.
async fn talk(shell: &mut Shell, input: &mut Input, output: Output) -> Result<Score, CliError> {
    let mut score = Score::default();
    if input.is_terminal() {
        let place = shell.region.map_or_else(String::new, |region| format!(" The client is in {region}."));
        output::print(format_args!("`help` lists the commands.{place}"))?;
    }
    loop {
        let line = match input.next(shell.cluster.nodes().map(|node| node.id().to_string()).collect()).await {
            Line::Text(line) => line,
            Line::End => return Ok(score),
            Line::Broken(error) => return Err(CliError::failure(DemoError::from(error))),
        };
        for error in shell.ended() {
            output::note(error);
        }
        if line.is_empty() || line.starts_with('#') {
            for news in shell.held.news().await {
                output::print(news)?;
            }
            continue;
        }
        let (must_fail, text) = line.strip_prefix('!').map_or((false, line.as_str()), |rest| (true, rest.trim_start()));
        let command = text.parse::<Command>();
        if matches!(command, Ok(Command::Quit)) {
            if output != Output::Json && !input.is_terminal() {
                output::print(format_args!("{PROMPT}{line}"))?;
            }
            return Ok(score);
        }
        let before = shell.cluster.seeds();
        let (succeeded, expected, mut answer) = answer(shell, command, must_fail).await;
        let cluster = Some(&shell.cluster).filter(|cluster| cluster.seeds() != before);
        answer.extend(shell.held.news().await.into_iter().map(|news| format!("\n  {news}")));
        answer.extend(cluster.map(|cluster| format!("\n\n{}", export(cluster))));
        if !input.is_terminal() {
            score.commands += 1;
            score.unexpected += usize::from(!expected);
        }
        match (output, input.is_terminal()) {
            (Output::Json, _) => {
                let cluster = cluster.map(ClusterFields::of);
                output::print_json(&ScriptLine { line: &line, succeeded, expected, answer, cluster })?
            }
            (Output::Table | Output::Raw, true) => output::print(answer)?,
            (Output::Table | Output::Raw, false) => {
                let remark = match (expected, must_fail) {
                    (true, _) => "",
                    (false, true) => "\n  unexpected: it should have failed",
                    (false, false) => "\n  unexpected: it should have succeeded",
                };
                output::print(format_args!("{PROMPT}{line}\n{answer}{remark}\n"))?;
            }
        }
    }
}

/// Runs a command. Returns whether the command succeeded, whether that was expected, and the text to print.
async fn answer(shell: &mut Shell, command: Result<Command, CommandError>, must_fail: bool) -> (bool, bool, String) {
    let command = match command {
        Ok(command) => command,
        Err(error) => {
            return (false, must_fail && !matches!(error, CommandError::Unknown { .. }), format!("error: {error}"));
        }
    };
    let Reply { story, result } = shell.run(command).await;
    let story = story.map(|story| format!("\n{}", story.trim_end())).unwrap_or_default();
    match result {
        Ok(text) => (true, !must_fail, text + &story),
        Err(failure) => (false, must_fail, format!("error: {failure}{story}")),
    }
}

async fn stopped(cluster: Cluster) -> Result<(), CliError> {
    let strangers = cluster.shutdown().await.map_err(|source| CliError::failure(DemoError::Stop { source }))?;
    for Stranger { node, process, data } in strangers {
        let process = process.map_or_else(|| "a process".to_owned(), |id| format!("process {id}"));
        output::note(format_args!(
            "{node} still runs as {process}, which this demo did not start; its data stay in {}",
            data.display()
        ));
    }
    Ok(())
}

/// Returns the error for a cluster that did not start: a usage error for a mistake on the command line, otherwise a
/// failure.
fn not_started(source: ClusterError) -> CliError {
    let exit = match source {
        ClusterError::NodeCount { .. }
        | ClusterError::ReplicaCount { .. }
        | ClusterError::UnknownNode { .. }
        | ClusterError::InvalidFault(_) => Exit::Usage,
        _ => Exit::Failure,
    };
    CliError::new(exit, DemoError::Start { source })
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Debug, Parser)]
    struct Words {
        #[command(flatten)]
        demo: Demo,
    }

    #[test]
    fn options_become_the_cluster() {
        let words =
            ["demo", "--nodes", "5", "--latency", "n1-n2=80ms", "--latency", "n1-n3=10ms", "--set", "hints.age_max=1h"];
        let spec =
            Words::try_parse_from(words).expect("options").demo.spec(Path::new("/bin/quorate")).expect("a cluster");
        assert_eq!((spec.nodes, spec.replicas(), spec.latency.len(), spec.settings.len()), (5, 3, 2, 1));
        assert!(spec.enable_faults && spec.dir == Dir::Temporary && spec.ports == Ports::PreferredBase(7400));
        assert!(Words::try_parse_from(["demo", "--latency", "n1-n1=80ms"]).is_err());
    }
}
