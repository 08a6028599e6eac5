//! A node without a configuration file: on loopback, with Redis and HTTP, and its data in the user's home.
//!
//! Ports and data directory follow from the node's id, so several nodes can share a machine. Only `n1` founds the
//! cluster, and only if no other node has data beside it. So `n1` does not found a second cluster after losing its
//! directory.

use std::io::ErrorKind;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::{env, fs};

use quorate_config::{Address, Config, SourceFile};
use quorate_gateway::Listeners;
use quorate_ring::NodeId;
use quorate_server::ServeError;
use quorate_server::store::{Init, Store};

use crate::error::CliError;
use crate::server::logging::note;

/// The node that founds the cluster.
pub(super) const FIRST: NodeId = NodeId(1);

/// The highest node id, which keeps the ports of nodes and of their gateways apart.
const NODES_MAX: u64 = 99;

#[derive(Debug, thiserror::Error)]
#[error("without a configuration file, a node is called n1 to n{NODES_MAX}")]
pub(super) struct InvalidNode;

/// Reads the value of `--node`.
pub(super) fn node_id(text: &str) -> Result<NodeId, InvalidNode> {
    text.parse().ok().filter(|node: &NodeId| (1..=NODES_MAX).contains(&node.0)).ok_or(InvalidNode)
}

/// The node's configuration. `overridden` applies the environment and `--set` to a file.
pub(super) fn config(
    node: NodeId,
    overridden: impl Fn(SourceFile) -> Result<Config, CliError>,
) -> Result<Config, CliError> {
    // The node tells its address to clients and peers, so that must follow `node.listen`.
    let listen = overridden(defaults(node, "127.0.0.1", port(7400, node)))?.node.listen;
    overridden(defaults(node, &reachable_host(&listen), listen.port().into()))
}

/// Returns the address of the node that this node joins while it has no data, or `None` if this node founds the
/// cluster.
pub(super) fn seed(config: &Config) -> Option<String> {
    let beside = config.node.data_dir.parent().and_then(|parent| fs::read_dir(parent).ok());
    let with_data = beside.into_iter().flatten().flatten().filter_map(|entry| {
        let node = node_id(entry.file_name().to_str()?).ok()?;
        Store::check_directory(&entry.path(), Init::Existing).is_ok().then_some(node)
    });
    let seed = with_data.min().or((config.node.id != FIRST).then_some(FIRST))?;
    Some(format!("{}:{}", reachable_host(&config.node.listen), port(7400, seed)))
}

/// Tells the user where the data is, and how to reach the node.
pub(super) fn introduce(config: &Config, listeners: &Listeners) {
    let (gateways, secure) = (listeners.addresses(), if config.tls.directory.is_some() { "s" } else { "" });
    let (node, listen) = (config.node.id, &config.node.listen);
    note(format_args!("{node} runs without a configuration file. The same command starts it again."));
    note(format_args!("  data     {}", config.node.data_dir.display()));
    note(format_args!("  clients  quorate --cluster {listen} put greeting hello"));
    if let Some((_, address)) = gateways.redis.first() {
        note(format_args!("  Redis    redis{secure}://{address}"));
    }
    if let Some(address) = &gateways.http {
        note(format_args!("  console  http{secure}://{address}"));
    }
    if Path::new("quorate.toml").exists() {
        note("quorate.toml is not read: to use it, give --config quorate.toml");
    }
}

/// Says how to avoid an address that is in use. Without a configuration file, nothing shows which setting holds the
/// address.
pub(super) fn advise(config: &Config, error: &ServeError) {
    let ServeError::Listen { address, .. } = error else { return };
    let (node, listen) = (config.node.id, &config.node.listen);
    if address != listen && TcpListener::bind(listen.to_string()).is_err_and(|it| it.kind() == ErrorKind::AddrInUse) {
        return note(format_args!("{node} seems to run already, at {listen}; to add a node, give --node ID"));
    }
    let [redis, http] = [&config.redis.listeners, &config.http.listeners].map(|all| Some(&all.first()?.address));
    let settings = [("node.listen", Some(&config.node.listen)), ("redis.address", redis), ("http.address", http)];
    if let Some((key, _)) = settings.iter().find(|(_, value)| *value == Some(address)) {
        let host = reachable_host(address);
        note(format_args!("to use another port, give --set {key}={host}:PORT; to add a node, --node ID"));
    }
}

fn defaults(node: NodeId, host: &str, own: u64) -> SourceFile {
    let (redis, http) = (port(6379, node), port(8400, node));
    // A JSON string is a TOML string. Without a home, the configuration reports that `node.data_dir` is missing.
    let data_dir = data_home().and_then(|home| serde_json::to_string(&home.join(format!("quorate/{node}"))).ok());
    let data_dir = data_dir.map(|path| format!("data_dir = {path}\n")).unwrap_or_default();
    let text = format!(
        "[cluster]\nid = \"local\"\nnode = [{{ id = \"{node}\", address = \"{host}:{own}\" }}]\n\
         [node]\nid = \"{node}\"\n{data_dir}\
         [peer]\nreconnect_max = \"250ms\"\n\
         [redis]\naddress = \"{host}:{redis}\"\n\
         [http]\naddress = \"{host}:{http}\"\n"
    );
    SourceFile { path: "built-in".into(), text }
}

fn data_home() -> Option<PathBuf> {
    let chosen = env::var_os("XDG_DATA_HOME").map(PathBuf::from).filter(|path| path.is_absolute());
    chosen.or_else(|| Some(env::home_dir()?.join(".local/share")))
}

fn port(first: u64, node: NodeId) -> u64 {
    first + node.0 - FIRST.0
}

/// Returns the host in the form that stands before a port. Nobody can connect to "all interfaces", so that address
/// becomes loopback.
fn reachable_host(address: &Address) -> String {
    match address.host() {
        _ if address.is_unspecified() => "127.0.0.1".to_owned(),
        host if host.contains(':') => format!("[{host}]"),
        host => host.to_owned(),
    }
}
