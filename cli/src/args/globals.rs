//! Global options: the cluster, the login, the time-out and the output format.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use clap::{Args, ColorChoice, ValueEnum};
use quorate_client::{Client, ClientBuilder, ConnectError};
use quorate_protocol::Outcome;
use quorate_ring::{InvalidRegion, Region, Zone};
use quorate_rpc::net::{Network, Tcp};
use quorate_rpc::tls::{AUTHORITY_FILE, Files, Tls};

use crate::error::CliError;

/// Where a local demo cluster listens when these ports are free.
pub(crate) const CLUSTER_DEFAULT: &str = "127.0.0.1:7400,127.0.0.1:7401,127.0.0.1:7402";

/// The wait for one seed is a tenth of `--timeout`, within these bounds.
const CONNECT_TIMEOUT_MIN: Duration = Duration::from_millis(500);
const CONNECT_TIMEOUT_MAX: Duration = Duration::from_secs(2);

/// How results are printed to stdout.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum Output {
    /// For people; a single value that goes into a file or a pipe is written as it is.
    #[default]
    Table,
    /// One JSON object, with the field names that `quorate help json` lists.
    Json,
    /// The value's bytes and nothing else: nothing, and exit 5, if the key has several values; the same as `table`
    /// where there is no value to print. A terminal gets control characters escaped.
    Raw,
}

/// An empty text names no region. Behind an alias, because clap gives `Option<Option<_>>` another meaning.
type RegionOrEmpty = Option<Region>;

/// The options of all commands.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Options of all commands")]
pub(crate) struct Globals {
    /// Nodes to ask first; one that answers is enough. Read only by commands that ask a cluster.
    #[arg(
        long,
        global = true,
        value_name = "HOST:PORT,..",
        env = "QUORATE_CLUSTER",
        value_delimiter = ',',
        default_value = CLUSTER_DEFAULT
    )]
    pub(crate) cluster: Vec<String>,

    /// The region in which this command runs. It asks the replicas there first, and `local_quorum` means them.
    #[arg(long, global = true, value_name = "REGION", env = "QUORATE_REGION", value_parser = region)]
    region: Option<RegionOrEmpty>,

    /// The zone in which this command runs. It asks the replicas there first.
    #[arg(long, global = true, value_name = "ZONE", env = "QUORATE_CLIENT_ZONE")]
    client_zone: Option<String>,

    /// The cluster's authority.pem, if it has TLS [default: the one beside --certificate].
    #[arg(long, global = true, value_name = "FILE", env = "QUORATE_AUTHORITY")]
    authority: Option<PathBuf>,

    /// Log in with this file of `quorate cert`.
    #[arg(long, global = true, value_name = "FILE", env = "QUORATE_CERTIFICATE", hide_env_values = true)]
    certificate: Option<PathBuf>,

    /// Log in as this user, with the password in `QUORATE_PASSWORD`, or else one that is asked for. A token in
    /// `QUORATE_TOKEN` needs no name. Either counts in place of a certificate.
    #[arg(long, global = true, value_name = "NAME", env = "QUORATE_USER")]
    user: Option<String>,

    /// How long one operation may take in all, retries included, such as 300ms or 5s [default: 2s, and more
    /// between far nodes].
    #[arg(long, global = true, value_name = "DURATION", value_parser = timeout)]
    pub(crate) timeout: Option<Duration>,

    /// How results are printed; logs and progress go to stderr in any case.
    #[arg(long, global = true, value_enum, default_value_t)]
    pub(crate) output: Output,

    /// Whether to use colours; `auto` obeys `NO_COLOR` and asks whether the output is a terminal.
    #[arg(long, global = true, value_enum, value_name = "WHEN", default_value = "auto")]
    pub(crate) color: ColorChoice,
}

impl Globals {
    /// The region in which the command runs.
    pub(crate) fn region(&self) -> Option<Region> {
        self.region.flatten()
    }

    /// Tells a client where it runs.
    pub(crate) fn placed(&self, builder: ClientBuilder) -> Result<ClientBuilder, CliError> {
        let builder = self.zone()?.into_iter().fold(builder, ClientBuilder::zone);
        Ok(self.region().into_iter().fold(builder, ClientBuilder::region))
    }

    fn zone(&self) -> Result<Option<Zone>, CliError> {
        self.client_zone.as_deref().filter(|it| !it.is_empty()).map(Zone::new).transpose().map_err(CliError::usage)
    }

    fn certificate(&self) -> Result<Option<&PathBuf>, CliError> {
        match &self.certificate {
            Some(path) if path.to_string_lossy().contains("PRIVATE KEY-----") => Err(CliError::usage(KeyForFile)),
            path => Ok(path.as_ref()),
        }
    }

    /// Whether connections are encrypted.
    pub(crate) fn has_tls(&self) -> bool {
        self.authority.is_some() || self.certificate.is_some()
    }

    /// Returns the seed addresses as one string, in the form that [`Client::connect`] reads.
    pub(crate) fn seeds(&self) -> String {
        self.cluster.join(",")
    }
}

/// Connects to the cluster that the options name, and learns its ring. If that fails, the error reports `outcome` for
/// the command's write, if the command has a write.
///
/// # Errors
/// [`CliError::Connect`] if a seed is no address, or none answers. Nothing was sent.
pub(crate) async fn connect(globals: &Globals, outcome: Option<Outcome>) -> Result<Client, CliError> {
    let client = through_any_member(seedless(globals)?, globals)
        .await
        .map_err(|source| CliError::Connect { source, outcome })?;
    note_empty_region(&client, globals.region());
    globals.zone()?.into_iter().for_each(|zone| note_empty_zone(&client, &zone));
    Ok(client)
}

/// Warns of a region without nodes: its name may be mistyped.
pub(crate) fn note_empty_region(client: &Client, region: Option<Region>) {
    let regions = client.regions();
    if let Some(region) = region.filter(|it| !regions.nodes.is_empty() && regions.members(*it).count() == 0) {
        crate::output::note(format_args!("no node is in region {region}, so all replicas count as local"));
    }
}

/// A mistyped zone would silently cost traffic between zones.
fn note_empty_zone(client: &Client, zone: &Zone) {
    let ring = client.ring();
    let zones = BTreeSet::from_iter(ring.members().iter().filter_map(|member| member.zone.as_ref()));
    if !zones.contains(zone) {
        let known = Vec::from_iter(zones.iter().map(ToString::to_string)).join(", ");
        let known =
            if known.is_empty() { "the nodes have no zones".to_owned() } else { format!("the zones are {known}") };
        crate::output::note(format_args!("no node is in zone {zone}, so any replica is asked; {known}"));
    }
}

/// A client builder for the cluster that the options name.
pub(crate) fn client(globals: &Globals) -> Result<ClientBuilder, CliError> {
    Ok(seedless(globals)?.seeds(&globals.seeds()))
}

/// Connects through the seeds. If no seed answers, asks the members that the last connection through these seeds has
/// found. So a command that connects repeatedly keeps working after its seeds are gone.
async fn through_any_member(builder: ClientBuilder, globals: &Globals) -> Result<Client, ConnectError> {
    /// The clusters found so far, by their seeds: the cluster's name and the addresses of its members.
    static FOUND: Mutex<BTreeMap<String, (String, String)>> = Mutex::new(BTreeMap::new());
    let (found, seeds) = (|| FOUND.lock().unwrap_or_else(PoisonError::into_inner), globals.seeds());
    let known = found().get(&seeds).cloned();
    let client = match (builder.clone().seeds(&seeds).connect().await, known) {
        (Err(ConnectError::NoSeedAnswered { .. }), Some((cluster, members))) => {
            builder.cluster(cluster).seeds(&members).connect().await?
        }
        (connected, _) => connected?,
    };
    let topology = client.topology();
    let members = Vec::from_iter(topology.addresses.iter().map(|(_, address)| address.as_str())).join(",");
    found().insert(seeds, (topology.cluster.clone(), members));
    Ok(client)
}

fn seedless(globals: &Globals) -> Result<ClientBuilder, CliError> {
    // A load or a restore may saturate a node until it seems stalled. Hedges would then store values twice.
    let mut builder = logged_in(globals)?.hedging(false);
    if let Some(timeout) = globals.timeout {
        let connect_timeout = (timeout / 10).clamp(CONNECT_TIMEOUT_MIN, CONNECT_TIMEOUT_MAX).min(timeout);
        builder = builder.deadline(timeout).connect_timeout(connect_timeout);
    }
    globals.placed(builder)
}

/// Connects as an operator.
pub(crate) async fn operator(globals: &Globals) -> Result<Client, CliError> {
    Ok(through_any_member(seedless(globals)?.operator(), globals).await?)
}

/// The network to nodes that have no cluster yet, and that no client can reach.
pub(crate) fn network(globals: &Globals) -> Result<Arc<dyn Network>, CliError> {
    let certificate = globals.certificate()?.cloned();
    let beside = certificate.as_ref().map(|certificate| certificate.with_file_name(AUTHORITY_FILE));
    let Some(authority) = globals.authority.clone().or(beside) else { return Ok(Arc::new(Tcp)) };
    Ok(Arc::new(Tls::open(Files { authority, certificate, node: None }, Arc::new(Tcp)).map_err(CliError::usage)?))
}

/// A client of any cluster, with the login that the options name.
pub(crate) fn logged_in(globals: &Globals) -> Result<ClientBuilder, CliError> {
    /// Asked for once, however many clients a command makes.
    static TYPED: OnceLock<Option<String>> = OnceLock::new();
    // `$(cat FILE)` keeps the byte-order mark and the carriage return of a file from Windows.
    let bare = |value: String| value.trim_start_matches(crate::input::BOM).trim_end_matches(['\r', '\n']).to_owned();
    let variable = |name| std::env::var(name).ok().map(bare).filter(|value| !value.is_empty());
    let builder = globals.authority.iter().fold(Client::builder(), ClientBuilder::authority);
    let builder = globals.certificate()?.into_iter().fold(builder, ClientBuilder::certificate);
    let Some(user) = &globals.user else {
        return Ok(variable("QUORATE_TOKEN").iter().fold(builder, |builder, token| builder.token(token)));
    };
    let typed = || TYPED.get_or_init(|| rpassword::prompt_password(format!("password of {user}: ")).ok()).clone();
    Ok(builder.password(user, variable("QUORATE_PASSWORD").or_else(typed).ok_or_else(|| CliError::usage(NoPassword))?))
}

#[derive(Debug, thiserror::Error)]
#[error("--user needs a password: set QUORATE_PASSWORD, or run the command at a terminal")]
struct NoPassword;

/// The error for a private key given in place of a file name. Any later error would print the key as the name of a
/// file.
#[derive(Debug, thiserror::Error)]
#[error("--certificate and QUORATE_CERTIFICATE take the name of a file, and have got what such a file holds")]
struct KeyForFile;

fn region(text: &str) -> Result<RegionOrEmpty, InvalidRegion> {
    (!text.is_empty()).then(|| text.parse()).transpose()
}

/// Reads a duration above zero.
pub(crate) fn timeout(text: &str) -> Result<Duration, InvalidTimeout> {
    let duration = humantime::parse_duration(text).map_err(|source| InvalidTimeout::Unreadable { source })?;
    if duration.is_zero() { Err(InvalidTimeout::Zero) } else { Ok(duration) }
}

/// The text is not a valid time-out.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum InvalidTimeout {
    #[error("not a duration such as 300ms or 5s")]
    Unreadable { source: humantime::DurationError },
    #[error("a timeout must be longer than zero")]
    Zero,
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::error::exit::Exit;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        globals: Globals,
    }

    fn parse(arguments: &[&str]) -> Result<Globals, clap::Error> {
        let arguments = std::iter::once(&"quorate").chain(arguments);
        Line::try_parse_from(arguments).map(|line| line.globals)
    }

    #[test]
    fn seeds_are_kept_in_order() {
        let globals = parse(&["--cluster", "db2:7401,127.0.0.1:7400"]).expect("two addresses");
        assert_eq!(globals.seeds(), "db2:7401,127.0.0.1:7400");
    }

    /// A wrong `QUORATE_CLUSTER` used to stop commands that ask no cluster, such as `config check`.
    #[tokio::test]
    async fn seeds_are_checked_by_whoever_uses_them() {
        for seeds in ["db2", "", "db2:x"] {
            let globals = parse(&["--cluster", seeds]).expect("any text");
            let refused = connect(&globals, None).await.expect_err(seeds);
            assert_eq!(refused.exit(), Exit::Usage, "{refused}");
        }
    }

    #[test]
    fn a_timeout_has_a_unit_and_is_not_nothing() {
        let globals = parse(&["--timeout", "300ms"]).expect("a duration");
        assert_eq!(globals.timeout, Some(Duration::from_millis(300)));
        assert!(parse(&["--timeout", "300"]).is_err() && parse(&["--timeout", "0s"]).is_err());
    }
}
