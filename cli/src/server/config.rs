//! `quorate config`: checks a configuration, or shows the effective one.
//!
//! `check` reports every error with file, line, column and what to write instead, and warns of what is allowed but
//! probably not meant. `show` prints each key with the origin of its value.

use clap::{Args, Subcommand};
use quorate_config::Origin;
use quorate_config::Warning;
use quorate_protocol::membership::layout::COPIES_DEFAULT;
use quorate_protocol::membership::layout::Outage;
use serde::Serialize;

use crate::args::globals::{Globals, Output};
use crate::error::CliError;
use crate::error::exit::Exit;
use crate::output;
use crate::server::certificate;
use crate::server::settings::Settings;

/// Check or show a node's configuration.
#[derive(Clone, Debug, Args)]
pub(crate) struct Configuration {
    #[command(subcommand)]
    action: Action,
}

#[derive(Clone, Debug, Subcommand)]
enum Action {
    /// Reports everything that is wrong with a configuration, and what is allowed but probably not meant.
    ///
    /// With regions, it also says which levels stop without each of them.
    #[command(mut_arg("config", |arg| arg.required(true)), mut_arg("node", |arg| arg.hide(true)))]
    Check(#[command(flatten)] Settings),
    /// Prints the configuration in force, with the source of each value; secrets are not shown.
    Show(#[command(flatten)] Settings),
}

#[derive(Serialize)]
struct Checked {
    outcome: &'static str,
    cluster: String,
    node: String,
    warnings: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    outages: Vec<Outage>,
}

#[derive(Serialize)]
struct ShownConfiguration {
    outcome: &'static str,
    toml: String,
}

/// Runs the command.
///
/// # Errors
/// [`CliError::ConfigFile`], [`CliError::Config`] if the configuration is wrong; [`CliError::Stdout`].
pub(crate) fn run(command: &Configuration, globals: &Globals) -> Result<Exit, CliError> {
    match &command.action {
        Action::Check(settings) => check(settings, globals.output),
        Action::Show(settings) => show(settings, globals.output),
    }?;
    Ok(Exit::Ok)
}

fn check(settings: &Settings, output: Output) -> Result<(), CliError> {
    let config = settings.read()?;
    // The TLS files may be on another machine, or not made yet.
    let of_tls = certificate::warnings(&config).unwrap_or_else(|error| vec![error.to_string()]);
    let verdict = if of_tls.is_empty() { "ok" } else { "the settings are valid, but check the TLS files" };
    let warnings: Vec<String> = config.warnings().iter().map(Warning::to_string).chain(of_tls).collect();
    let (cluster, node) = (config.cluster.id.to_string(), config.node.id.to_string());
    let outages = config.regional_layout().map(|layout| layout.outages()).unwrap_or_default();
    match output {
        Output::Json => output::print_json(&Checked { outcome: "ok", cluster, node, warnings, outages }),
        Output::Table | Output::Raw => {
            for warning in &warnings {
                output::note(format_args!("warning: {warning}"));
            }
            outages.iter().try_for_each(output::print)?;
            let file = settings.config.as_ref().map(|path| format!("{}: ", path.display())).unwrap_or_default();
            output::print(format_args!("{file}{verdict} for node {node} of cluster {cluster}"))
        }
    }
}

fn show(settings: &Settings, output: Output) -> Result<(), CliError> {
    let config = settings.read()?;
    // In a file such a line would name the number of copies, and the bucket would not grow to three.
    let could_grow =
        config.origin("cluster.replicas") == Some(&Origin::Default) && config.cluster.replicas < COPIES_DEFAULT;
    let unnamed = |line: &str| match could_grow && line.starts_with("replicas = ") && line.ends_with("  # default\n") {
        true => format!("#{}", line.replacen(" # default", "# default", 1)),
        false => line.to_owned(),
    };
    let toml = String::from_iter(config.render().split_inclusive('\n').map(unnamed));
    match output {
        Output::Json => output::print_json(&ShownConfiguration { outcome: "ok", toml }),
        Output::Table | Output::Raw => output::print(toml.trim_end()),
    }
}
