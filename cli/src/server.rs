//! `quorate server`: runs one node. The folder reads and checks its configuration, and has the option `--bug`.
//!
//! - *Upon SIGTERM or SIGINT*: the node turns unready, tells its peers, finishes what it is doing, marks its store as
//!   closed cleanly, and the process ends with 0.
//! - *Upon a second one*: the process ends at once, as after a crash; acknowledged writes are safe all the same.
//! - *Upon SIGHUP*: [`reload`].
//! - *Upon the end of stdin, with `--exit-with-stdin`*: as upon SIGTERM. A parent that holds the other end of the pipe
//!   takes its nodes with it however it ends, by SIGKILL too.

mod certificate;
pub(crate) mod config;
pub(crate) mod diagnostics;
mod logging;
pub(crate) mod planted;
mod recent_log;
mod reload;
pub(crate) mod settings;
mod standalone;

use std::future::Future;
use std::io::{self, IsTerminal};
use std::net::ToSocketAddrs;
use std::pin::pin;
use std::process;
use std::time::Duration;

use clap::Args;
use quorate_config::{Config, LogFormat, Warning};
use quorate_rpc::admin::Faults;
use quorate_server::log;
use quorate_server::store::{Init, Store};
use sd_notify::NotifyState;
use serde_json::json;
use tokio::runtime;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use crate::error::CliError;
use crate::error::exit::Exit;
use crate::membership::node;
use crate::server::logging::SetFilter;
use crate::server::planted::Planted;
use crate::server::settings::Settings;
use crate::{output, private};

/// A start that has not failed after this time has its addresses and certificates.
const STARTED_AFTER: Duration = Duration::from_secs(1);

/// How much longer Redis and HTTP clients are kept waiting for a node that starts.
const CLIENTS_WAIT: Duration = Duration::from_secs(4);

/// Run one node.
///
/// Without --config it listens on loopback, also for Redis and HTTP, and keeps its data in ~/.local/share/quorate. The
/// same command starts it again. SIGTERM or Ctrl-C stops it, and SIGHUP reloads its settings.
#[derive(Clone, Debug, Args)]
pub(crate) struct Server {
    #[command(flatten)]
    settings: Settings,

    /// Use the same command for the first start and all later ones. If the data directory is empty, ask the other
    /// nodes of the configuration: join their cluster, or be rebuilt under this name. If none of them has a cluster,
    /// wait for `quorate init`. Beside --init it has no effect.
    #[arg(long)]
    auto: bool,

    /// Accept an empty data directory and make this a new node. Without it an empty directory is refused: a node that
    /// lost its disk must not come back empty under its old id. It serves once a majority of the other members have met
    /// it.
    #[arg(long)]
    init: bool,

    /// Join a cluster that runs: the address of any of its members. The configuration needs only the cluster's id
    /// and secret, and this node. With --init at a terminal, a new node shows its plan first, and asks.
    #[arg(long, value_name = "HOST:PORT")]
    join: Option<String>,

    /// Only show what the join means: what moves, how long that takes, which levels stay available.
    #[arg(long, requires = "join")]
    plan: bool,

    /// Join without asking.
    #[arg(long, requires = "join", conflicts_with = "plan")]
    yes: bool,

    /// Listen beyond loopback without TLS. Whoever can connect can then read and change everything.
    #[arg(long)]
    insecure: bool,

    /// Let tests cut, delay and skew this node's messages and clock on request.
    #[arg(long)]
    enable_faults: bool,

    /// Faults that are in force before the first message, as JSON.
    #[arg(long, hide = true, requires = "enable_faults", value_name = "JSON", value_parser = faults)]
    initial_faults: Option<Faults>,

    /// Give the oldest answers that each level allows, until writes are this old.
    #[arg(long, hide = true, requires = "enable_faults", value_name = "LAG", value_parser = humantime::parse_duration)]
    worst_case: Option<std::time::Duration>,

    /// Record the keys and versions of all requests, in a new file in this directory.
    #[arg(long, hide = true, requires = "enable_faults", value_name = "DIR")]
    record: Option<std::path::PathBuf>,

    /// Stop when stdin ends.
    #[arg(long, hide = true)]
    exit_with_stdin: bool,

    #[command(flatten)]
    planted: Planted,
}

impl Server {
    fn is_standalone(&self) -> bool {
        self.settings.config.is_none()
    }

    fn is_auto(&self) -> bool {
        self.auto || self.is_standalone()
    }

    /// The member through which the node joins, if it does.
    fn seed(&self, config: &Config) -> Option<String> {
        let is_new = self.is_standalone() && (self.init || self.bootstraps(config));
        self.join.clone().or_else(|| standalone::seed(config).filter(|_| is_new))
    }

    /// Whether the node has to ask the others what to do with its data directory.
    fn bootstraps(&self, config: &Config) -> bool {
        let accepts = |init| Store::check_directory(&config.node.data_dir, init).is_ok();
        self.is_auto() && !self.init && accepts(Init::Fresh) && !accepts(Init::Existing)
    }
}

/// The server could not be set up.
#[derive(Debug, thiserror::Error)]
enum SetUpError {
    #[error("cannot start the threads that run requests")]
    Runtime { source: io::Error },
    #[error(
        "this node would listen on {addresses} without TLS and users: make certificates with `quorate cert` and set \
         tls.directory, or listen on loopback, or accept that with --insecure; node.metrics_address never has TLS"
    )]
    Insecure { addresses: String },
    #[error("cannot listen for signals")]
    Signals { source: io::Error },
}

/// Runs the node; returns once it has stopped.
///
/// # Errors
/// [`CliError::ConfigFile`], [`CliError::Config`] before anything was started; [`CliError::Server`] if the node could
/// not start, or had to stop.
pub(crate) fn run(command: &Server) -> Result<Exit, CliError> {
    let config = command.settings.read()?;
    let set_filter = logging::start(&config.log)?;
    let ended = check_and_serve(config, command, set_filter);
    match (log::flush(), ended) {
        // Printing the error would wait for stderr, and a service manager could not start the node again.
        (false, Err(error)) => Ok(error.exit()),
        (_, ended) => ended.map(|()| Exit::Ok),
    }
}

fn check_and_serve(config: Config, command: &Server, set_filter: SetFilter) -> Result<(), CliError> {
    check_exposure(&config, command.insecure)?;
    let is_founding = (command.init || command.bootstraps(&config)) && command.seed(&config).is_none();
    let matters = |warning: &Warning| match warning {
        Warning::NoSecret => !command.is_standalone() || command.insecure,
        _ => is_founding || !warning.is_of_founding(),
    };
    // TLS files that cannot be used fail the start.
    let of_tls = certificate::warnings(&config).unwrap_or_default();
    for warning in config.warnings().into_iter().filter(matters).map(|it| it.to_string()).chain(of_tls) {
        warn!(%warning, "configuration");
    }
    if let Some(slowness) = crate::binary::slowness() {
        warn!("{slowness}");
    }
    private::close_new_files(&config.node.data_dir);
    let mut builder = runtime::Builder::new_multi_thread();
    if let Some(threads) = config.node.worker_threads {
        builder.worker_threads(threads);
    }
    let runtime = builder.enable_all().build().map_err(|source| CliError::failure(SetUpError::Runtime { source }))?;
    runtime.block_on(serve(config, command, set_filter))
}

/// Lists the addresses beyond loopback on which the node would listen without TLS, if there are any.
fn exposed_addresses(config: &Config) -> Option<String> {
    // A name that does not resolve cannot be listened on either.
    let is_exposed = |address: &String| {
        address.to_socket_addrs().into_iter().flatten().any(|found| !found.ip().to_canonical().is_loopback())
    };
    let addresses = config.plain_addresses().map(ToString::to_string).filter(is_exposed).collect::<Vec<_>>().join(", ");
    (!addresses.is_empty()).then_some(addresses)
}

/// Refuses to listen beyond loopback without TLS. With `--insecure` it only warns.
fn check_exposure(config: &Config, is_allowed: bool) -> Result<(), CliError> {
    match (exposed_addresses(config), is_allowed) {
        (None, _) => {}
        (Some(addresses), false) => return Err(CliError::usage(SetUpError::Insecure { addresses })),
        // This warning bypasses the log, which a filter can silence.
        (Some(addresses), true) => logging::note(match config.log.format {
            LogFormat::Text => format!("warning: --insecure: {addresses} is open to anybody, without TLS and users"),
            LogFormat::Json => {
                json!({ "level": "WARN", "message": "--insecure: open to anybody", "addresses": addresses }).to_string()
            }
        }),
    }
    Ok(())
}

async fn serve(config: Config, command: &Server, set_filter: SetFilter) -> Result<(), CliError> {
    let no_signals = |source| CliError::failure(SetUpError::Signals { source });
    let hang_up = signal(SignalKind::hangup()).map_err(no_signals)?;
    if let Some(member) = &command.join {
        if command.plan {
            let plan = node::plan_of_join(&config, member).await?;
            return output::print(plan.unwrap_or_else(|| format!("{} is a member already", config.node.id)));
        }
        if !command.yes
            && (command.init || !command.is_auto())
            && io::stdin().is_terminal()
            && let Some(plan) = node::plan_of_join(&config, member).await?
        {
            log::flush();
            output::note(plan);
            node::confirm()?;
        }
    }
    let join = command.seed(&config);
    let explains = command.is_standalone() && config.log.format == LogFormat::Text;
    if explains && let (Some(seed), None) = (&join, &command.join) {
        logging::note(format_args!("joining through {seed}; if no node runs there, start it or give --join"));
    }
    let advise = |error: &_| {
        if explains {
            standalone::advise(&config, error);
        }
    };
    let listeners = quorate_gateway::Listeners::bind(&config, &quorate_rpc::net::Tcp).await.inspect_err(advise)?;
    let doors = listeners.addresses();
    let auto = command.bootstraps(&config);
    let options = quorate_server::ServeOptions { auto, join, doors, ..command.options() };
    let mut shutdown = pin!(shutdown(command.exit_with_stdin).map_err(no_signals)?);
    let start = quorate_server::start(quorate_server::Surroundings::default(), config.clone(), options);
    let node = tokio::select! {
        node = start => node.inspect_err(advise)?,
        () = while_waiting(&mut shutdown, &listeners), if auto => return Ok(()),
    };
    // Only now, because a directory that is refused must stay as it is.
    let is_of_node = |name: &str| ["db", "identity", "lock", "audit"].contains(&name.split('.').next().unwrap_or(name));
    if let Err(warning) = private::close_entries(&config.node.data_dir, is_of_node) {
        warn!(%warning, "data directory");
    }
    if explains {
        standalone::introduce(&config, &listeners);
    }
    listeners.serve(&node, quorate_gateway::Harness::default());
    // Do not wait for the peers to accept the node: a service manager may start them one by one.
    let _nobody_may_listen = sd_notify::notify(&[NotifyState::Ready]);
    let reloading = tokio::spawn(reload::run(hang_up, command.clone(), node.clone(), set_filter));
    shutdown.await;
    reloading.abort();
    let _nobody_may_listen = sd_notify::notify(&[NotifyState::Stopping]);
    Ok(node.stop().await?)
}

/// Returns when a node that waits for its peers must stop. Meanwhile reports the node as started, because the service
/// manager may start the peers only afterwards.
async fn while_waiting(mut shutdown: impl Future<Output = ()> + Unpin, listeners: &quorate_gateway::Listeners) {
    if timeout(STARTED_AFTER, &mut shutdown).await.is_err() {
        let _nobody_may_listen = sd_notify::notify(&[NotifyState::Ready]);
        let turn_away = async {
            sleep(CLIENTS_WAIT).await;
            listeners.turn_away().await;
            std::future::pending().await
        };
        tokio::select! {
            () = shutdown => {}
            () = turn_away => {}
        }
    }
}

impl Server {
    /// The options that follow from the command line alone.
    fn options(&self) -> quorate_server::ServeOptions {
        quorate_server::ServeOptions {
            init: self.init,
            founds: self.is_standalone(),
            enable_faults: self.enable_faults,
            initial_faults: self.initial_faults.clone().unwrap_or_default(),
            worst_case_lag: self.worst_case,
            recording: self.record.clone(),
            defect: self.planted.bug(),
            ..Default::default()
        }
    }
}

fn faults(text: &str) -> Result<Faults, serde_json::Error> {
    serde_json::from_str(text)
}

/// Ready when the node shall stop. Signals are caught from the moment this returns, not only once the future is polled.
fn shutdown(exit_with_stdin: bool) -> io::Result<impl Future<Output = ()> + Send> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let stdin_ended = if exit_with_stdin { Some(end_of_stdin()) } else { None };
    Ok(async move {
        let reason = tokio::select! {
            _ = terminate.recv() => "SIGTERM",
            _ = interrupt.recv() => "SIGINT",
            () = ended(stdin_ended) => "stdin ended",
        };
        info!(reason, "stopping");
        tokio::spawn(end_at_once_upon_another(terminate, interrupt));
    })
}

/// Reads stdin to its end on a detached thread: a blocked read must not hold up the shutdown.
fn end_of_stdin() -> oneshot::Receiver<()> {
    let (ended, receiver) = oneshot::channel();
    std::thread::spawn(move || {
        let _ended_or_broken = io::copy(&mut io::stdin().lock(), &mut io::sink());
        let _nobody_waits_if_the_node_is_gone = ended.send(());
    });
    receiver
}

async fn ended(stdin: Option<oneshot::Receiver<()>>) {
    match stdin {
        Some(receiver) => drop(receiver.await),
        None => std::future::pending().await,
    }
}

async fn end_at_once_upon_another(mut terminate: Signal, mut interrupt: Signal) {
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
    warn!("ended by a second signal before the shutdown was complete");
    log::flush();
    process::exit(Exit::Failure.code().into());
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use quorate_ring::NodeId;
    use quorate_rpc::admin::LinkFault;

    use super::*;

    #[derive(Debug, Parser)]
    struct Words {
        #[command(flatten)]
        server: Server,
    }

    #[test]
    fn a_node_begins_with_faults_only_where_faults_are_enabled() {
        let words = [
            "server",
            "--config",
            "quorate.toml",
            "--initial-faults",
            r#"{"links":{"2":{"cut":true,"delay_micros":5}},"skew_ms":-7}"#,
        ];
        assert!(Words::try_parse_from(words).is_err());
        let enabled = [&words[..], &["--enable-faults"]].concat();
        let faults = Words::try_parse_from(enabled).expect("options").server.initial_faults.expect("faults");
        let cut = LinkFault { cut: true, delay_micros: 5 };
        assert_eq!((faults.skew_ms, faults.links.get(&NodeId(2))), (-7, Some(&cut)));
    }
}
