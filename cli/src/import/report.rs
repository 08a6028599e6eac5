//! The report of an import: progress and findings on stderr as they come, and totals on stdout at the end.

use std::sync::{Mutex, MutexGuard};
use std::time::Instant;

use bytesize::ByteSize;
use quorate_protocol::limits::KEY_BYTES_MAX;
use serde::Serialize;

use super::key::Problem;
use crate::args::globals::Output;
use crate::error::CliError;
use crate::error::exit::Exit;
use crate::output::progress::Display;
use crate::output::text::{OneLine, text_or_base64};
use crate::output::{self, Count};

/// The maximum number of findings in the JSON output. All findings go to stderr.
const FINDINGS_MAX: usize = 1_000;

const DIFFERS: &str = "differs";

pub(super) struct Report {
    began: Instant,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    totals: Totals,
    display: Option<Display>,
    /// The number of keys that the current pass has handled.
    keys: u64,
    bytes: u64,
}

#[derive(Default, Serialize)]
pub(super) struct Totals {
    source: String,
    bucket: String,
    dry_run: bool,
    pub(super) created: u64,
    pub(super) replaced: u64,
    pub(super) deleted: u64,
    pub(super) verified: u64,
    pub(super) only_in_bucket: u64,
    different: u64,
    not_taken: u64,
    findings: Vec<Finding>,
}

#[derive(Serialize)]
struct Finding {
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    reason: &'static str,
    text: String,
}

#[derive(Serialize)]
struct Fields<'a> {
    outcome: &'static str,
    exit: Exit,
    #[serde(flatten)]
    totals: &'a Totals,
    seconds: f64,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

impl Report {
    pub(super) fn new(source: String, bucket: String, dry_run: bool) -> Self {
        let totals = Totals { source, bucket, dry_run, ..Totals::default() };
        Self { began: Instant::now(), state: Mutex::new(State { totals, ..State::default() }) }
    }

    /// Starts the progress display of a pass.
    pub(super) fn begin(&self, what: &'static str, goal: Option<u64>) {
        let state = &mut *self.state();
        state.display.take().into_iter().for_each(Display::end);
        (state.display, state.keys, state.bytes) = (Some(Display::new(what, goal)), 0, 0);
    }

    pub(super) fn advance(&self, more_bytes: usize) {
        let State { display, keys, bytes, .. } = &mut *self.state();
        *bytes += more_bytes as u64;
        if let Some(display) = display {
            display.at(*keys, &if *bytes > 0 { ByteSize(*bytes).to_string() } else { String::new() });
        }
    }

    pub(super) fn count(&self, which: impl FnOnce(&mut Totals) -> &mut u64) {
        *which(&mut self.state().totals) += 1;
    }

    /// Fails if the import cannot go on.
    pub(super) fn finish_key(&self, key: &[u8], result: Result<(), Problem>) -> Result<(), CliError> {
        match result {
            Ok(()) => {}
            Err(Problem::NotTaken(reason, text)) => self.name(Some(key), reason, &text),
            Err(Problem::Differs(text)) => self.name(Some(key), DIFFERS, text),
            Err(Problem::Failed(error)) => return Err(*error),
        }
        self.state().keys += 1;
        self.advance(0);
        Ok(())
    }

    /// Names something that differs or is not taken.
    pub(super) fn name(&self, key: Option<&[u8]>, reason: &'static str, text: &str) {
        let State { totals, display, .. } = &mut *self.state();
        let (count, what) =
            if reason == DIFFERS { (&mut totals.different, DIFFERS) } else { (&mut totals.not_taken, "not taken") };
        *count += 1;
        let key = key.map(|key| &key[..key.len().min(KEY_BYTES_MAX)]);
        let line =
            format!("{what}: {}{text}", key.map_or_else(String::new, |key| format!("key \"{}\": ", OneLine(key))));
        match display {
            Some(display) => display.note(line),
            None => output::note(line),
        }
        if totals.findings.len() < FINDINGS_MAX {
            let (key, key_base64) = key.map(text_or_base64).unwrap_or_default();
            totals.findings.push(Finding { key, key_base64, reason, text: text.to_owned() });
        }
    }

    pub(super) fn print(&self, failure: Option<CliError>, output: Output) -> Result<Exit, CliError> {
        let State { totals, display, .. } = &mut *self.state();
        display.take().into_iter().for_each(Display::end);
        let Totals {
            source, bucket, created, replaced, deleted, verified, only_in_bucket, different, not_taken, ..
        } = &*totals;
        let (exit, error) = match failure {
            // Other codes would say that nothing was applied.
            Some(error) if error.exit() == Exit::Denied && created + replaced + deleted == 0 => return Err(error),
            Some(error) => {
                let advice = "--existing replace goes on with it, and overwrites the keys that differ";
                (Exit::Failure, Some(format!("{error}. The import is incomplete: {advice}")))
            }
            None if *different > 0 => {
                let advice = "Stop the writers of both, and run it again with --existing replace or mirror";
                (Exit::CheckFailed, Some(format!("bucket and source differ in {}. {advice}", Count(*different, "key"))))
            }
            None if *not_taken > 0 => {
                let rest = if totals.dry_run { "" } else { "; the rest is verified" };
                (Exit::Failure, Some(format!("{} could not be taken{rest}", Count(*not_taken, "item"))))
            }
            None => (Exit::Ok, None),
        };
        let seconds = self.began.elapsed().as_secs_f64();
        if output == Output::Json {
            let outcome = if exit == Exit::Ok { "ok" } else { "unknown" };
            output::print_json(&Fields { outcome, exit, totals, seconds, error })?;
        } else {
            output::print(format_args!(
                "{source} to bucket {bucket} in {seconds:.1} s: {} created, {replaced} replaced, {deleted} deleted; \
                 {verified} verified, {only_in_bucket} only in the bucket",
                Count(*created, "key")
            ))?;
            if totals.dry_run {
                output::note("dry run: nothing was changed");
            }
            error.into_iter().for_each(output::error);
        }
        Ok(exit)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no worker panics")
    }
}
