//! The log of a node, as text or JSON. All that the node says goes through [`quorate_server::log`], which never waits
//! for stderr.
//!
//! `RUST_LOG` overrides `log.filter`. Either is added to the base filter `tarpc=off`, because tarpc opens a span for
//! every call.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::fmt::Display;
use std::io::{self, IsTerminal};
use std::{panic, thread};

use quorate_config::{Log, LogFormat};
use quorate_server::log;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::ParseError;
use tracing_subscriber::prelude::*;

use super::recent_log::RecentLog;
use crate::error::CliError;
use crate::output;

#[derive(Debug, thiserror::Error)]
#[error("{origin} is not a log filter; write a level such as info, or info,quorate_server=debug")]
struct NoFilter {
    origin: &'static str,
    source: ParseError,
}

/// Replaces the filter of the running log.
pub(super) type SetFilter = Box<dyn Fn(EnvFilter) + Send>;

pub(super) fn start(settings: &Log) -> Result<SetFilter, CliError> {
    let (filter, handle) = tracing_subscriber::reload::Layer::new(filter_of(settings)?);
    let lines = tracing_subscriber::fmt::layer().with_writer(|| log::Writer).log_internal_errors(false);
    let lines = match settings.format {
        LogFormat::Text => {
            lines.with_ansi(io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none()).boxed()
        }
        LogFormat::Json => lines.json().flatten_event(true).boxed(),
    };
    tracing_subscriber::registry().with(lines).with(RecentLog).with(filter).init();
    // The default hook would wait for stderr, and the process would never get to abort.
    panic::set_hook(Box::new(|panic| {
        note(format_args!("thread '{}' {panic}", thread::current().name().unwrap_or("<unnamed>")));
        Some(Backtrace::capture()).filter(|it| it.status() == BacktraceStatus::Captured).into_iter().for_each(note);
        log::flush();
    }));
    Ok(Box::new(move |filter| handle.reload(filter).expect("the subscriber is never dropped")))
}

/// Puts a plain line between the lines of the log. No filter silences that line.
pub(super) fn note(text: impl Display) {
    log::write((output::escaped_for(&io::stderr(), text) + "\n").as_bytes());
}

pub(super) fn filter_of(settings: &Log) -> Result<EnvFilter, CliError> {
    let from_environment = std::env::var("RUST_LOG").ok().filter(|filter| !filter.is_empty());
    let (origin, filter) = match from_environment {
        Some(filter) => ("RUST_LOG", filter),
        None => ("log.filter", settings.filter.to_string()),
    };
    filter_over_defaults(&filter).map_err(|source| CliError::usage(NoFilter { origin, source }))
}

/// Later directives win, so the filter can name tarpc itself. A reload answers at any general level.
fn filter_over_defaults(filter: &str) -> Result<EnvFilter, ParseError> {
    EnvFilter::builder().parse(format!("tarpc=off,quorate_cli::server::reload=info,{filter}"))
}

#[cfg(test)]
mod tests {
    use quorate_config::LogFilter;

    use super::*;

    #[test]
    fn tarpc_is_quiet_unless_named() {
        let quiet = filter_over_defaults("debug").expect("a filter").to_string();
        assert!(quiet.contains("tarpc=off") && quiet.contains("debug"), "{quiet}");
        let loud = filter_over_defaults("info,tarpc=trace").expect("a filter").to_string();
        assert!(loud.contains("tarpc=trace") && !loud.contains("tarpc=off"), "{loud}");
        assert!(filter_over_defaults("info,quorate_server=loud").is_err());
    }

    /// The server must accept every filter that `config check` accepts, with the same meaning.
    #[test]
    fn every_filter_of_a_configuration_is_one() {
        for text in
            ["off", "error", "info,tarpc=off", "warn, quorate_server::server = trace", "info,h2.client=debug,_a-b=warn"]
        {
            let filter: LogFilter = text.parse().expect("a filter");
            let taken = filter_over_defaults(&filter.to_string())
                .unwrap_or_else(|error| panic!("{filter}: {error}"))
                .to_string();
            let missing: Vec<&str> =
                text.split(',').map(str::trim).filter(|rule| !taken.contains(&rule.replace(' ', ""))).collect();
            assert_eq!(missing, Vec::<&str>::new(), "{taken}");
        }
    }
}
