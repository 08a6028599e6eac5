//! `quorate story`: short guided runs on a real cluster, drawn and explained.
//!
//! **Promise.** A drawing shows what really happened, on three processes, with every answer to a client recorded. Each
//! verdict (stale, linearizable, lost) is the checker's, on that record. A run whose result is not the one that the
//! story expects is played again, a few times; then the command says so and fails.
//!
//! | idea | file |
//! |---|---|
//! | the record as a history, measured and held against the story | `story/judgement.rs` |
//! | the drawing | `story/timeline.rs`, `story/canvas.rs` |
//! | the explanation | `story/words.rs` |
//! | the table that ends some stories | `story/summary.rs` |
//! | the same as a page | `story/page.rs` |
//!
//! The schedules are in `quorate_lab::story`.

mod canvas;
mod judgement;
pub(crate) mod page;
mod summary;
mod timeline;
mod words;

use std::path::{Path, PathBuf};

use clap::Args;
use judgement::Judged;
use quorate_checker::Overall;
use quorate_checker::measure::report::PromiseVerdict;
use quorate_lab::story::{Story, StoryCluster, StoryError};
use quorate_protocol::Level;
use serde::Serialize;

use crate::args::globals::{Globals, Output};
use crate::args::one_of;
use crate::error::CliError;
use crate::error::exit::Exit;
use crate::output::{self, Columns};
use crate::process;

/// How often a schedule is played at one level before the story gives up: a busy machine may miss its moments.
const TRIES_MAX: u32 = 5;

/// See a consistency anomaly explained.
///
/// It plays a short story on a real cluster of three nodes, and draws what happened over time.
///
/// Without a name it lists the stories.
///
/// Exit 0: it ended as told. Exit 9: a level broke its own promise. Exit 1: it did not come out as told, however often
/// it was played.
#[derive(Clone, Debug, Args)]
pub(crate) struct StoryCommand {
    /// Which story.
    #[arg(value_name = "NAME", value_parser = one_of(&Story::ALL))]
    name: Option<Story>,

    /// List the stories.
    #[arg(long, conflicts_with_all = ["name", "html"])]
    list: bool,

    /// Also write the story as a page that opens from disk: its question, its drawings and its lesson.
    #[arg(long, value_name = "FILE", requires = "name")]
    html: Option<PathBuf>,
}

/// The story could not be told.
#[derive(Debug, thiserror::Error)]
enum TellError {
    #[error(transparent)]
    Story(#[from] StoryError),
    #[error(
        "the story did not come out as told at {level}, in {tries} tries: {claims}; try again on a less busy machine"
    )]
    NotAsTold { level: Level, tries: u32, claims: String },
    #[error("{level} broke its own promise: {words}")]
    Broken { level: Level, words: String },
}

impl TellError {
    fn exit(&self) -> Exit {
        if matches!(self, Self::Broken { .. }) { Exit::CheckFailed } else { Exit::Failure }
    }
}

impl From<TellError> for CliError {
    fn from(error: TellError) -> Self {
        Self::new(error.exit(), error)
    }
}

/// What `--output json` prints.
#[derive(Serialize)]
struct ToldFields<'a> {
    outcome: &'static str,
    exit: Exit,
    story: Story,
    as_told: bool,
    levels: Vec<LevelFields<'a>>,
    explanation: &'static str,
    read_on: &'static str,
}

/// One level of a story in JSON.
#[derive(Serialize)]
struct LevelFields<'a> {
    level: &'a str,
    tries: u32,
    promise: PromiseVerdict,
    /// Of this run alone.
    linearizability: Overall,
    promises_linearizability: bool,
    words: Option<&'a str>,
    stale_reads: u64,
    lost_updates: u64,
    failed_to_replace: u64,
    siblings: u64,
    claims: Vec<ClaimFields>,
    operations: Vec<OperationFields<'a>>,
}

#[derive(Serialize)]
struct ClaimFields {
    claim: String,
    holds: bool,
}

#[derive(Serialize)]
struct OperationFields<'a> {
    client: &'a str,
    key: &'a str,
    did: String,
    begin_ms: f64,
    end_ms: f64,
    #[serde(skip_serializing_if = "Option::is_none")]
    operation_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<&'a str>,
}

/// The list of stories in JSON.
#[derive(Serialize)]
struct ListFields {
    outcome: &'static str,
    stories: [StoryFields; Story::ALL.len()],
}

#[derive(Serialize)]
struct StoryFields {
    story: Story,
    shows: &'static str,
}

/// A level at which the story was played, with the last try.
struct Scene {
    judged: Judged,
    tries: u32,
}

/// Runs the command.
///
/// # Errors
/// Exit 1 when the story did not come out, or the cluster does not start; 9 when a level broke its own promise.
pub(crate) async fn run(command: StoryCommand, globals: &Globals) -> Result<Exit, CliError> {
    let Some(story) = command.name else { return list(globals).map(|()| Exit::Ok) };
    let mut stop = process::signals()?;
    let binary = process::binary()?;
    let scenes = tokio::select! {
        scenes = tell(story, &binary, globals.output) => scenes?,
        _ = stop.next() => return Err(process::interrupted("the story")),
    };
    if let Some(path) = &command.html {
        let page = page::render(story, &scenes);
        std::fs::write(path, page).map_err(|source| CliError::Unwritable { path: path.clone(), source })?;
        output::note(format_args!("the page is in {}", path.display()));
    }
    let failure = scenes.iter().find_map(Scene::failure);
    match globals.output {
        Output::Json => {
            let exit = failure.as_ref().map_or(Exit::Ok, TellError::exit);
            output::print_json(&fields(story, &scenes, exit))?;
            Ok(exit)
        }
        Output::Table | Output::Raw => match failure {
            None => output::print(ending(story, &scenes)).map(|()| Exit::Ok),
            Some(failure) => Err(failure.into()),
        },
    }
}

fn list(globals: &Globals) -> Result<(), CliError> {
    if globals.output == Output::Json {
        let stories = Story::ALL.map(|story| StoryFields { story, shows: story.sentence() });
        return output::print_json(&ListFields { outcome: "ok", stories });
    }
    let mut table = Columns::new(&["story", "what it shows"]);
    Story::ALL.into_iter().for_each(|story| table.row([story.to_string(), story.sentence().to_owned()]));
    output::print(table)
}

/// Plays the story at all its levels, drawing each as soon as it is over. Ends early when one does not come out.
async fn tell(story: Story, binary: &Path, output: Output) -> Result<Vec<Scene>, CliError> {
    let says = output != Output::Json;
    if says {
        output::print(opening(story))?;
    }
    let mut cluster = StoryCluster::open(story, binary).await.map_err(TellError::from)?;
    let mut scenes = Vec::new();
    for level in story.levels() {
        let scene = play(&mut cluster, level).await?;
        if says {
            output::print_styled(drawn(&scene))?;
        }
        let failed = scene.failure().is_some();
        scenes.push(scene);
        if failed {
            break;
        }
    }
    cluster.close().await.map_err(TellError::from)?;
    Ok(scenes)
}

async fn play(cluster: &mut StoryCluster, level: Level) -> Result<Scene, TellError> {
    let mut tries = 0;
    loop {
        tries += 1;
        let judged = Judged::of(cluster.play(level).await?);
        let is_broken = judged.measured.promise.verdict == PromiseVerdict::Violation;
        if judged.is_as_told() || is_broken || tries == TRIES_MAX {
            return Ok(Scene { judged, tries });
        }
        output::note(format_args!(
            "{level}: this time it did not come out as told ({}); playing it again",
            judged.missing()
        ));
    }
}

impl Scene {
    fn failure(&self) -> Option<TellError> {
        let Self { judged, tries } = self;
        let level = judged.run.level;
        if judged.measured.promise.verdict == PromiseVerdict::Violation {
            return Some(TellError::Broken { level, words: judged.measured.promise.words.join("; ") });
        }
        (!judged.is_as_told()).then(|| TellError::NotAsTold { level, tries: *tries, claims: judged.missing() })
    }

    fn fields(&self) -> LevelFields<'_> {
        let Self { judged: Judged { run, measured, claims }, tries } = self;
        let ms = |moment: std::time::Duration| moment.as_secs_f64() * 1e3 - run.begin.as_secs_f64() * 1e3;
        let operations = run.operations.iter().map(|recorded| {
            let (did, begin_ms, end_ms) = (timeline::label(run, recorded), ms(recorded.call), ms(recorded.end));
            let operation_id = recorded.answer.op.map(|op| op.to_string());
            let client = run.clients[recorded.client].as_str();
            OperationFields {
                client,
                key: &recorded.key,
                did,
                begin_ms,
                end_ms,
                operation_id,
                error: recorded.error.as_deref(),
            }
        });
        LevelFields {
            level: &measured.name,
            tries: *tries,
            promise: measured.promise.verdict,
            linearizability: measured.linearizability.verdict,
            promises_linearizability: measured.promise.is_linearizable(),
            words: measured.linearizability.words.as_deref(),
            stale_reads: measured.staleness.reads.count,
            lost_updates: measured.lost_updates.count,
            failed_to_replace: measured.failed_to_replace.count,
            siblings: measured.siblings.made,
            claims: claims
                .iter()
                .map(|(claim, holds)| ClaimFields { claim: judgement::words(claim, run), holds: *holds })
                .collect(),
            operations: operations.collect(),
        }
    }
}

fn fields(story: Story, scenes: &[Scene], exit: Exit) -> ToldFields<'_> {
    let words = words::words(story);
    let as_told = scenes.len() == story.levels().len() && scenes.iter().all(|scene| scene.failure().is_none());
    ToldFields {
        outcome: "ok",
        exit,
        story,
        as_told,
        levels: scenes.iter().map(Scene::fields).collect(),
        explanation: words.moral,
        read_on: words.read_on,
    }
}

fn opening(story: Story) -> String {
    format!("{story}: {}.\n\n{}", story.sentence(), words::wrapped(words::words(story).scene, timeline::WIDTH, ""))
}

/// One level: its drawing, and what the checker says.
fn drawn(scene: &Scene) -> String {
    let judged = &scene.judged;
    let level = judged.run.level;
    let verdict = words::wrapped(&words::verdict(&judged.measured), timeline::WIDTH, "  ");
    format!("\n{level}\n{}\n{verdict}", timeline::draw(judged))
}

fn ending(story: Story, scenes: &[Scene]) -> String {
    let words = words::words(story);
    let table = summary::of(story, scenes).map_or_else(String::new, |table| format!("\n{table}\n"));
    let wrapped = |text: &str| words::wrapped(text, timeline::WIDTH, "");
    format!("{table}\n{}\n{}", wrapped(words.moral), wrapped(&format!("Read on: {}.", words.read_on)))
}
