//! SIGHUP: reads the configuration again, and changes the settings that need no restart.
//!
//! **Promise.** A configuration with any error changes nothing. The log says what has changed, and what has not.
//! The metric `quorate_reload_refused` is 1 from a refused reload until the next good one.

use std::sync::Arc;

use quorate_config::Config;
use quorate_server::{Running, open_tls};
use tokio::signal::unix::Signal;
use tracing::{error, info, warn};
use tracing_subscriber::EnvFilter;

use super::logging::{SetFilter, filter_of};
use super::{Server, SetUpError, exposed_addresses};
use crate::error::CliError;

/// Reloads upon each signal, as long as the node runs.
pub(super) async fn run(mut hang_up: Signal, command: Server, node: Running, set_filter: SetFilter) {
    let mut current = node.config().clone();
    while hang_up.recv().await.is_some() {
        let read = tokio::task::block_in_place(|| read(&command, &node));
        node.note_reload(read.is_err());
        match read {
            Ok((filter, config)) => {
                set_filter(filter);
                node.reconfigure(&config);
                report([node.config(), &current, &config]);
                current = config;
            }
            Err(refusal) => {
                let errors = match &refusal {
                    CliError::Config(all) => all.errors().iter().map(|it| format!("{it}; {}", it.help())).collect(),
                    other => [vec![other.to_string()], other.causes()].concat(),
                };
                error!(errors = %errors.join(". "), "configuration refused: all settings stay as they were");
            }
        }
    }
}

/// Reads and checks the configuration as a start does. With TLS, that adds the secret from `tls.directory`.
fn read(command: &Server, node: &Running) -> Result<(EnvFilter, Config), CliError> {
    let mut config = command.settings.read()?;
    if let Some(addresses) = exposed_addresses(&config).filter(|_| !command.insecure) {
        return Err(CliError::usage(SetUpError::Insecure { addresses }));
    }
    open_tls(&mut config, Arc::clone(node.network())).map_err(CliError::usage)?;
    Ok((filter_of(&config.log)?, config))
}

fn report([at_start, before, now]: [&Config; 3]) {
    let is_live = |key: &str| key == "log.filter" || Running::can_change(key);
    // Once the cluster is founded, the cluster keeps these settings itself.
    let is_founding = |key: &str| {
        key.starts_with("bucket") || (key.starts_with("cluster.") && !matches!(key, "cluster.secret" | "cluster.id"))
    };
    let changed = |since: &Config, wanted: &dyn Fn(&str) -> bool| {
        Some(Vec::from_iter(since.differences(now).into_iter().filter(|key| wanted(key))).join(", "))
            .filter(|it| !it.is_empty())
    };
    if before.log.filter != now.log.filter && std::env::var("RUST_LOG").is_ok_and(|it| !it.is_empty()) {
        warn!("log.filter has no effect while RUST_LOG is set");
    }
    changed(at_start, &|key| !is_live(key) && !is_founding(key))
        .inspect(|keys| warn!(%keys, "these changes need a restart"));
    changed(at_start, &is_founding)
        .inspect(|keys| warn!(%keys, "a running cluster changes these by `quorate node` and `quorate bucket`"));
    info!(changed = %changed(before, &is_live).as_deref().unwrap_or("nothing"), "configuration reloaded");
}
