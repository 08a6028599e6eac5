//! Configuration sources: the file, the environment and `--set`, for every command that needs them.

use std::path::PathBuf;

use clap::Args;
use quorate_config::{Config, SourceFile, Sources};
use quorate_ring::NodeId;

use crate::error::CliError;
use crate::server::standalone;

/// Where a configuration comes from.
#[derive(Clone, Debug, Args)]
pub(crate) struct Settings {
    /// The configuration file, in TOML.
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,

    /// Without a file: which node of this machine it is. n2, n3 and so on take the next ports, and join n1
    /// [default: n1].
    #[arg(long, value_name = "ID", conflicts_with = "config", value_parser = standalone::node_id)]
    pub(crate) node: Option<NodeId>,

    /// Overrides one key, over the file and over `QUORATE__SECTION__KEY` in the environment; may be repeated.
    #[arg(long, value_name = "SECTION.KEY=VALUE")]
    pub(crate) set: Vec<String>,
}

impl Settings {
    /// Reads and checks the configuration.
    ///
    /// # Errors
    /// [`CliError::ConfigFile`], [`CliError::Config`]. Nothing was started or changed.
    pub(crate) fn read(&self) -> Result<Config, CliError> {
        match &self.config {
            Some(path) => self.overridden(SourceFile::read(path)?),
            None => standalone::config(self.node.unwrap_or(standalone::FIRST), |file| self.overridden(file)),
        }
    }

    fn overridden(&self, file: SourceFile) -> Result<Config, CliError> {
        let lossy = |text: std::ffi::OsString| text.to_string_lossy().into_owned();
        let env = std::env::vars_os().map(|(name, value)| (lossy(name), lossy(value))).collect();
        let sources = Sources { file: Some(file), env, set: self.set.clone() };
        Config::from_sources(sources).map_err(|errors| CliError::Config(Box::new(errors)))
    }
}
