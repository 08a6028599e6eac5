//! Checks that a node's certificate names every address of the node.
//!
//! A missing one is a warning: clients may reach the address by a host name that the certificate has.

use std::collections::BTreeSet;

use quorate_config::{Address, Config};
use quorate_rpc::tls::{FileError, Files};

/// A warning for each address at which clients would refuse the certificate.
///
/// # Errors
/// The node could not use its TLS files at all.
pub(super) fn warnings(config: &Config) -> Result<Vec<String>, FileError> {
    let Some(directory) = &config.tls.directory else { return Ok(Vec::new()) };
    let node = config.node.id;
    let names_host = Files::of_node(directory, node).host_check()?;
    let own = config.cluster.node(node).map(|it| ("peers and clients", &it.address));
    let redis = config.redis.listeners.iter().map(|it| ("Redis clients", &it.address));
    let http = config.http.listeners.iter().map(|it| ("HTTP clients", &it.address));
    let addresses = Vec::from_iter(own.into_iter().chain(redis).chain(http).filter(|(_, it)| !it.is_unspecified()));
    let hosts = BTreeSet::from_iter(addresses.iter().map(|(_, address)| address.host()));
    let command = format!("quorate cert {node}={}", Vec::from_iter(hosts).join(","));
    let warning = |(who, address): &(&str, &Address)| {
        format!(
            "the certificate of {node} does not name {}, so {who} that connect to {address} refuse it; \
             make a new one with its present names and these: `{command}`",
            address.host()
        )
    };
    Ok(addresses.iter().filter(|(_, address)| !names_host(address.host())).map(warning).collect())
}
