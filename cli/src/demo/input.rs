//! Where the prompt's lines come from: a person at a terminal, or a script on stdin.
//!
//! Lines are read on a separate thread, one line for each request. The thread is never joined, because it may be
//! blocked in a read when the demo ends.
//!
//! - *Upon Ctrl-C in a line*: clear it. *Upon Ctrl-C or Ctrl-D on an empty line*: ask whether to end the cluster,
//!   because its data go with it.
//! - *Upon a line from a person*: keep it in `quorate/history` where programs keep their state (`XDG_STATE_HOME`, else
//!   `~/.local/state`), readable for that person alone. A line that begins with a blank is not kept, as in shells.

use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::{env, fs, thread};

use nix::sys::termios::{SetArg, Termios, tcgetattr, tcsetattr};
use rustyline::error::ReadlineError;
use rustyline::history::FileHistory;
use rustyline::{CompletionType, Config, Editor};
use tokio::sync::mpsc;

use super::complete::Offers;

/// The prompt that is shown before each line.
pub(super) const PROMPT: &str = "quorate> ";

/// Lines that are kept for the next run.
const HISTORY_MAX: usize = 1_000;

/// The longest line of a script: enough for a `cas` with two values of the largest size.
const LINE_BYTES_MAX: usize = 4 << 20;

/// One item of input from stdin.
#[derive(Debug)]
pub(super) enum Line {
    Text(String),
    /// The script ended, or the person wants the cluster to.
    End,
    /// Stdin cannot be read.
    Broken(InputError),
}

/// The next line could not be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum InputError {
    #[error("cannot read commands from stdin")]
    Stdin { source: io::Error },
    #[error("cannot read commands from the terminal")]
    Terminal { source: ReadlineError },
}

/// The reading thread, seen from the demo.
pub(super) struct Input {
    /// Asks the reading thread for a line. The message lists the nodes that Tab offers.
    wanted: mpsc::Sender<Vec<String>>,
    lines: mpsc::Receiver<Line>,
    /// The terminal as it was, to be put back if the demo ends while a line is being edited.
    before: Option<Termios>,
}

impl Input {
    /// Begins to read; nothing is read yet. A person is asked `question` before the end. Tab offers `regions`.
    pub(super) fn open(question: String, regions: Vec<String>) -> Self {
        let (wanted, asked) = mpsc::channel(1);
        let (sender, lines) = mpsc::channel(1);
        let before = tcgetattr(io::stdin()).ok().filter(|_| io::stdin().is_terminal());
        let is_terminal = before.is_some();
        thread::spawn(move || {
            if is_terminal { edit_lines(asked, &sender, &question, regions) } else { read_lines(asked, &sender) }
        });
        Self { wanted, lines, before }
    }

    /// Whether a person is typing.
    pub(super) fn is_terminal(&self) -> bool {
        self.before.is_some()
    }

    /// The next line. Tab offers these nodes to a person.
    pub(super) async fn next(&mut self, nodes: Vec<String>) -> Line {
        // An error means that the thread has ended, which closes the other channel too.
        let _ = self.wanted.send(nodes).await;
        self.lines.recv().await.unwrap_or(Line::End)
    }
}

impl Drop for Input {
    fn drop(&mut self) {
        if let Some(before) = &self.before {
            // An error means that the terminal is gone.
            let _ = tcsetattr(io::stdin(), SetArg::TCSADRAIN, before);
        }
    }
}

fn read_lines(mut asked: mpsc::Receiver<Vec<String>>, lines: &mpsc::Sender<Line>) {
    let mut stdin: Box<dyn Iterator<Item = _>> = match crate::input::lines(io::stdin(), LINE_BYTES_MAX) {
        Ok(lines) => Box::new(lines),
        Err(error) => Box::new(std::iter::once(Err(error))),
    };
    while asked.blocking_recv().is_some() {
        let line = match stdin.next().transpose() {
            Ok(None) => Line::End,
            Ok(Some(text)) => Line::Text(text.trim().to_owned()),
            Err(source) => Line::Broken(InputError::Stdin { source }),
        };
        if lines.blocking_send(line).is_err() {
            return;
        }
    }
}

fn edit_lines(
    mut asked: mpsc::Receiver<Vec<String>>,
    lines: &mpsc::Sender<Line>,
    question: &str,
    regions: Vec<String>,
) {
    let mut prompt = match Prompt::open(regions) {
        Ok(prompt) => prompt,
        Err(source) => {
            // Nobody may be listening any more.
            let _ = lines.blocking_send(Line::Broken(InputError::Terminal { source }));
            return;
        }
    };
    while let Some(nodes) = asked.blocking_recv() {
        if let Some(offers) = prompt.editor.helper_mut() {
            offers.nodes = nodes;
        }
        let line = prompt.line(question).unwrap_or_else(|source| Line::Broken(InputError::Terminal { source }));
        if lines.blocking_send(line).is_err() {
            return;
        }
    }
}

/// The editor of a person's lines.
struct Prompt {
    editor: Editor<Offers, FileHistory>,
    history: Option<PathBuf>,
}

impl Prompt {
    fn open(regions: Vec<String>) -> Result<Self, ReadlineError> {
        // Bracketed paste would have to be switched off again when the demo ends while a line is being edited.
        let config =
            Config::builder().bracketed_paste(false).completion_type(CompletionType::List).history_ignore_space(true);
        let mut editor = Editor::with_config(config.max_history_size(HISTORY_MAX)?.build())?;
        editor.set_helper(Some(Offers::new(regions)));
        let history = history_file();
        if let Some(file) = &history {
            // There is none before the first run.
            let _ = editor.load_history(file);
        }
        Ok(Self { editor, history })
    }

    /// The next line, or the end if the person says so.
    fn line(&mut self, question: &str) -> Result<Line, ReadlineError> {
        loop {
            match self.editor.readline(PROMPT) {
                Ok(text) => {
                    self.keep(&text);
                    return Ok(Line::Text(text.trim().to_owned()));
                }
                Err(ReadlineError::Interrupted) if !self.editor.helper().is_some_and(Offers::was_empty) => {}
                Err(ReadlineError::Interrupted | ReadlineError::Eof) => match self.editor.readline(question) {
                    Ok(answer) if !matches!(answer.trim(), "y" | "Y" | "yes") => {}
                    Err(ReadlineError::Interrupted) => {}
                    Ok(_) | Err(ReadlineError::Eof) => return Ok(Line::End),
                    Err(error) => return Err(error),
                },
                Err(error) => return Err(error),
            }
        }
    }

    fn keep(&mut self, line: &str) {
        if let Some(offers) = self.editor.helper_mut() {
            offers.learn(line);
        }
        // A line that is not remembered can still be run.
        if let (Ok(true), Some(file)) = (self.editor.add_history_entry(line), &self.history) {
            let _ = self.editor.append_history(file);
        }
    }
}

/// Returns the file that keeps the prompt's history between runs, or `None` if there is no directory for it.
fn history_file() -> Option<PathBuf> {
    let given = env::var_os("XDG_STATE_HOME").map(PathBuf::from).filter(|path| path.is_absolute());
    let directory = given.or_else(|| Some(env::home_dir()?.join(".local/state")))?.join("quorate");
    fs::create_dir_all(&directory).ok()?;
    Some(directory.join("history"))
}
