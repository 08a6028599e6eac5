//! Redis connection: runs pipelined commands, and replies in their order.
//!
//! **Rules.**
//! - *Upon a command on one key*: begin it beside those that run. So a pipeline shares syncs.
//! - *Upon a key that a running command has, or at `linearizable`*: the command must wait for earlier ones. It begins a
//!   [batch](crate::redis::commands::dispatch::pipeline), which the further commands on one key join.
//! - *Upon `PUBLISH`*: wait for the commands on keys, but not for earlier messages. Those keep their order anyway.
//! - *Upon a script or a command across keys*: likewise. Those of a pipeline share a commit.
//! - *Upon a blocking command*: go on writing, and go on reading to see whether the client leaves.
//! - *Upon any other command*: wait for all that run, then run it alone.
//! - *Upon large answers*: run fewer commands together, see [`Window`].
//! - *Upon a client that sends and does not read*, as many do with a pipeline: begin no command once [`UNSENT_BYTES`]
//!   wait, and read the further commands into a [`Backlog`].
//! - *Upon a full backlog*: run its commands until [`UNSENT_BYTES_MAX`] wait. If the client then reads nothing for
//!   [`TRANSFER_MAX`], it probably waits for the node to read. Close the connection, and log why.
//! - All buffers count as the connection's memory. The node closes the connection when memory gets scarce.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use futures::stream::FuturesOrdered;
use futures::{FutureExt, StreamExt, poll};
use quorate_rpc::frame::Watch;
use quorate_rpc::net::Stream;
use quorate_server::Unread;
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::blocking::redelivery::Acknowledgement;
use super::blocking::{self, Waiters};
use crate::redis::commands::dispatch::across::Across;
use crate::redis::commands::dispatch::one_key::{Done, OnKeys, Shape};
use crate::redis::commands::dispatch::pipeline::{Piped, Window};
use crate::redis::commands::session::Session;
use crate::redis::commands::table::{self, Command, Run};
use crate::redis::engine::peers::channels::{self, Kind};
use crate::redis::engine::peers::subscriber::NO_REPLY;
use crate::redis::resp::{Answer, Backlog, Error, Output, Parsed, Parser, Reply, Rest, WORD_BYTES};

/// Commands of one connection that run at a time.
const RUNNING_MAX: usize = 64;

/// The memory of a running command, without its arguments.
const RUNNING_BYTES: usize = 4 << 10;

/// The connection starts no command while this many bytes of replies are unsent.
const UNSENT_BYTES: usize = 4 << 20;

/// Replaces [`UNSENT_BYTES`] while the backlog is full.
const UNSENT_BYTES_MAX: usize = 32 << 20;

/// The backlog of one connection takes at most this part of the memory of all connections: a third.
const BACKLOG_DIVISOR: usize = 3;

/// The size of one read. A buffer that is much larger than needed is freed.
const READ_BYTES: usize = 16 << 10;

/// The size of a read until a read has filled the buffer, and while a command blocks. Thousands of connections may only
/// wait.
const SHORT_READ_BYTES: usize = 512;

/// The maximum bytes of input behind a blocking command. A client that sends more loses its connection.
const UNREAD_BYTES_MAX: usize = 32 << 20;

/// How long a command may take to arrive, and the last answers to leave.
const TRANSFER_MAX: Duration = Duration::from_secs(30);

/// How long commands wait for a node that has just started to reach its peers. Few libraries retry an error.
const START_MAX: Duration = Duration::from_secs(2);

const TOO_LARGE: Error = Error::invalid("an argument has at most 1 MiB, and a command at most 16 MiB");

/// A command, and when it began.
type Timed = (&'static Command, Instant);

struct Connection {
    session: Session,
    waiters: Arc<Waiters>,
    parser: Parser,
    input: BytesMut,
    /// The bytes that follow `input`.
    backlog: Backlog,
    output: Output,
    window: Window,
    running: FuturesOrdered<BoxFuture<'static, Piped>>,
    running_keys: Vec<Bytes>,
    /// The commands on one key that follow those that run.
    batch: Vec<Piped>,
    /// The answers that are due, all to `PUBLISH` or all to transactions. There are none while commands on keys run.
    queued: Vec<(BoxFuture<'static, Answer>, Unread)>,
    are_messages: bool,
    /// The acknowledgements of the pops that were answered since the last input.
    unacknowledged: Vec<Acknowledgement>,
    read_bytes: usize,
    /// The deadline for the rest of a partly received command.
    due: Option<Instant>,
}

pub(crate) async fn serve(mut stream: Stream, session: Session, waiters: Arc<Waiters>) -> io::Result<()> {
    let gateway = &session.caller.gateway;
    while gateway.started.elapsed() < START_MAX && gateway.is_cut_off() {
        sleep(START_MAX / 100).await;
    }
    let (parser, input, output, running, running_keys, queued, due) = Default::default();
    let mut connection = Connection {
        backlog: Backlog::new(session.caller.slot.shared_bytes_max() / BACKLOG_DIVISOR),
        window: Window::fitting([]),
        session,
        waiters,
        parser,
        input,
        output,
        running,
        running_keys,
        batch: Vec::new(),
        queued,
        are_messages: false,
        unacknowledged: Vec::new(),
        read_bytes: SHORT_READ_BYTES,
        due,
    };
    while !connection.session.is_over {
        connection.transfer(&mut stream).await?;
        connection.work(&mut stream).await?;
    }
    connection.session.subscriber = None;
    connection.unacknowledged.clear();
    timeout(TRANSFER_MAX, close(stream, connection.output)).await?
}

async fn close(mut stream: Stream, mut output: Output) -> io::Result<()> {
    poll_fn(|cx| output.poll_write(cx, Pin::new(&mut stream))).await?;
    stream.shutdown().await?;
    // Bytes left unread would reset the connection, and the client might not see the last answer.
    tokio::io::copy(&mut stream, &mut tokio::io::sink()).await.map(drop)
}

impl Connection {
    /// Writes replies until input arrives.
    async fn transfer(&mut self, stream: &mut Stream) -> io::Result<()> {
        let due = self.due;
        let transferred = poll_fn(|cx| self.poll_transfer(cx, Pin::new(stream)));
        match due {
            Some(due) => timeout_at(due, transferred).await?,
            None => transferred.await,
        }
    }

    /// Writes replies until the output has space. No command may be running: nothing would poll it meanwhile.
    async fn wait_for_space(&mut self, stream: &mut Stream) -> io::Result<()> {
        self.due = None;
        while !self.has_space() {
            let unsent_bytes = self.output.bytes();
            match timeout(TRANSFER_MAX, poll_fn(|cx| self.poll_space(cx, stream))).await {
                Ok(result) => result?,
                Err(elapsed) if self.backlog.is_full() && self.output.bytes() == unsent_bytes => {
                    tracing::warn!(
                        client = %self.session.caller.slot.caller(),
                        bytes = self.backlog.bytes() + unsent_bytes,
                        "connection closed: a Redis client sends a very long pipeline and reads no answer; send \
                         shorter pipelines, or raise node.request_memory"
                    );
                    return Err(elapsed.into());
                }
                Err(_) => {}
            }
        }
        Ok(())
    }

    fn poll_space(&mut self, cx: &mut Context<'_>, stream: &mut Stream) -> Poll<io::Result<()>> {
        self.send_output(cx, Pin::new(stream))?;
        loop {
            self.count_memory();
            if self.has_space() {
                return Poll::Ready(Ok(()));
            }
            ready!(self.backlog.poll_read(cx, stream))?;
        }
    }

    /// Writes as much as the socket takes. Returns whether all replies are sent.
    fn send_output(&mut self, cx: &mut Context<'_>, mut stream: Pin<&mut Stream>) -> io::Result<bool> {
        let is_sent = self.output.poll_write(cx, stream.as_mut())?.is_ready();
        if let Some(subscriber) = &self.session.subscriber {
            subscriber.register(cx.waker())?;
            self.output.shrink();
            if is_sent && self.take_pushes(READ_BYTES) {
                let _may_go_on_later = self.output.poll_write(cx, stream.as_mut())?;
                cx.waker().wake_by_ref();
            }
        }
        // TLS may buffer what was written.
        let _may_go_on_later = stream.poll_flush(cx)?;
        Ok(is_sent)
    }

    fn poll_transfer(&mut self, cx: &mut Context<'_>, mut stream: Pin<&mut Stream>) -> Poll<io::Result<()>> {
        let is_sent = self.send_output(cx, stream.as_mut())?;
        if self.input.len() < self.read_bytes && self.input.try_reclaim(4 * self.read_bytes) {
            self.input = BytesMut::from(&self.input[..]);
        }
        self.input.reserve(self.read_bytes);
        self.count_memory();
        if let Some(bytes) = self.backlog.pop() {
            self.input.extend_from_slice(&bytes);
            return Poll::Ready(Ok(()));
        }
        let bytes = ready!(pin!(stream.read_buf(&mut self.input)).poll(cx))?;
        self.session.is_over = bytes == 0;
        if bytes > 0 && is_sent {
            self.unacknowledged.drain(..).for_each(|it| _ = it.send(()));
        }
        if bytes >= self.read_bytes {
            self.read_bytes = READ_BYTES;
        }
        Poll::Ready(Ok(()))
    }

    /// Moves about `bytes` bytes of messages from the subscriber's mailbox to the output. Returns whether there were
    /// any messages.
    fn take_pushes(&mut self, bytes: usize) -> bool {
        let Some(subscriber) = &self.session.subscriber else { return false };
        let pushes = subscriber.take(bytes);
        pushes.iter().for_each(|push| self.output.push(push, None, self.session.is_resp3));
        !pushes.is_empty()
    }

    fn has_space(&self) -> bool {
        self.output.bytes() < if self.backlog.is_full() { UNSENT_BYTES_MAX } else { UNSENT_BYTES }
    }

    fn count_memory(&self) {
        let buffers = self.input.capacity() + self.backlog.bytes() + self.output.bytes();
        self.session.caller.slot.holds(buffers + self.parser.bytes() + self.session.transaction.bytes);
    }

    /// Answers all complete commands of `input`.
    async fn work(&mut self, stream: &mut Stream) -> io::Result<()> {
        let (mut busy, mut was_anonymous) = (None, false);
        while !self.session.is_over {
            if !self.has_space() {
                self.finish(stream).await?;
                // A client that does not read must not keep its connection slot.
                busy = None;
                Box::pin(self.wait_for_space(stream)).await?;
            }
            let Some(parsed) = self.parser.next(&mut self.input).transpose() else { break };
            // The node first evicts connections that have no login.
            let is_logged_in = self.session.is_logged_in();
            was_anonymous |= !is_logged_in;
            if is_logged_in {
                busy.get_or_insert_with(|| self.session.caller.slot.asks());
            }
            self.due = None;
            self.session.is_over = parsed.is_err();
            if self.session.has_outdated_level() {
                self.finish(stream).await?;
                self.session.renew_caller();
            }
            let admitted = match parsed {
                Ok(Parsed::Command(words)) => self.admit(words, is_logged_in).await,
                Ok(Parsed::TooLarge) => Err(TOO_LARGE),
                Err(malformed) => Err(format!("Protocol error: {malformed}").into()),
            };
            match admitted {
                Ok(Some((timed, args))) => self.begin(stream, timed, args).await?,
                Ok(None) => {}
                Err(error) => {
                    self.session.transaction.spoil();
                    self.finish(stream).await?;
                    self.answer(Err(error));
                }
            }
            consume_budget().await;
        }
        if was_anonymous && self.session.is_logged_in() {
            drop(self.session.caller.slot.asks());
        }
        self.finish(stream).await?;
        let due = || self.due.unwrap_or_else(|| Instant::now() + TRANSFER_MAX);
        self.due = self.parser.is_within_command().then(due);
        Ok(())
    }

    /// Checks a command, and returns it with its arguments. Returns `None` if the command is answered without running,
    /// as within `MULTI`.
    async fn admit(&mut self, words: Vec<Bytes>, is_logged_in: bool) -> Result<Option<(Timed, Vec<Bytes>)>, Error> {
        let (command, args) = table::find(words)?;
        if !is_logged_in && !command.needs_no_login() {
            return Err(Box::pin(self.session.not_logged_in()).await);
        }
        self.session.caller.gateway.node.redis_metrics().command(command.name);
        let begun = Instant::now();
        self.session.listed.details.lock().last_command = Some((command.name, begun));
        if self.session.only_listens()
            && !command.name.ends_with("subscribe")
            && !matches!(command.name, "quit" | "reset")
        {
            self.answer(answer_listener(command, &args));
            return Ok(None);
        }
        if let (Run::Keys(_), Some(key)) = (&command.run, args.first()) {
            self.session.route(key)?;
        } else if let Some(key) = command.keys(&args).first() {
            self.session.route(key)?;
        }
        let db = self.session.transaction.selected.unwrap_or(self.session.db);
        self.session.caller.check_rights(db, command, &args)?;
        if self.session.caller.gateway.node.records() {
            self.session.record(db, command, &args);
        }
        if self.session.transaction.is_open() && !command.is_never_queued() {
            let queued = self.session.transaction.queue(&self.session.caller, command, args)?;
            self.answer(Ok(queued));
            return Ok(None);
        }
        Ok(Some(((command, begun), args)))
    }

    /// Starts a command.
    async fn begin(&mut self, stream: &mut Stream, timed @ (command, _): Timed, args: Vec<Bytes>) -> io::Result<()> {
        let bytes = args.iter().map(|word| word.len() + WORD_BYTES).sum::<usize>();
        let held = self.session.caller.slot.hold(RUNNING_BYTES + bytes);
        if let Run::Keys(on_keys) = command.run
            && (on_keys.shape == Shape::One || (on_keys.shape == Shape::Sum && args.len() == 1))
        {
            return self.begin_beside(stream, on_keys, timed, args, held).await;
        }
        if let "publish" | "spublish" = command.name {
            self.before_queueing(stream, true).await?;
            let kind = if command.name == "publish" { Kind::Channel } else { Kind::Shard };
            self.queued.push((channels::publish(&self.session.caller, kind, &args), held));
            return Ok(());
        }
        if let Run::Across(Across { timeout: None, .. }) = command.run {
            self.before_queueing(stream, false).await?;
            self.queued.push((self.session.caller.run_across(command, args).boxed(), held));
            return Ok(());
        }
        self.run_alone(stream, timed, args, (held, bytes)).await
    }

    /// Runs a command after all earlier ones.
    async fn run_alone(
        &mut self,
        stream: &mut Stream,
        (command, begun): Timed,
        args: Vec<Bytes>,
        (held, bytes): (Unread, usize),
    ) -> io::Result<()> {
        self.finish(stream).await?;
        let answer = match command.run {
            Run::Keys(on_keys) => {
                let answer = self.session.caller.run_many(on_keys, &args).boxed().await;
                self.timed((command, begun), &args, answer)
            }
            // If its time-out is wrong, the command itself tells which error comes first.
            Run::Across(across) => match across.timeout.and_then(|timeout| timeout(&args).ok()?) {
                Some(timeout) => {
                    drop(held);
                    let _held = self.session.caller.slot.hold(2 * bytes);
                    let Session { caller, listed, .. } = &self.session;
                    let caller = (Arc::clone(&self.waiters), Arc::clone(caller), Arc::clone(listed));
                    self.block(stream, blocking::run(caller, command, args, timeout).boxed()).await
                }
                None => self.session.caller.run_across(command, args).boxed().await,
            },
            Run::Plain(run) => run(&args),
            Run::Session(run) => run(&mut self.session, &args),
            Run::Waits(run) => {
                let answer = run(&mut self.session, &args).await;
                self.timed((command, begun), &args, answer)
            }
        };
        self.answer(answer);
        Ok(())
    }

    fn timed(&self, command: Timed, args: &[Bytes], answer: Answer) -> Answer {
        self.session.caller.ended(command, args, &answer, None);
        answer
    }

    /// Waits for a blocking command. If the client leaves, drops the command and ends the session.
    async fn block(
        &mut self,
        stream: &mut Stream,
        mut run: BoxFuture<'static, Result<(Reply, Option<Acknowledgement>), Error>>,
    ) -> Answer {
        self.read_bytes = SHORT_READ_BYTES;
        poll_fn(|cx| {
            while let Poll::Ready(read) = self.poll_transfer(cx, Pin::new(stream)) {
                self.session.is_over |= read.is_err() || self.input.len() > UNREAD_BYTES_MAX;
                if self.session.is_over {
                    return Poll::Ready(Ok(NO_REPLY));
                }
            }
            self.output.shrink();
            self.count_memory();
            let (reply, acknowledgement) = ready!(run.poll_unpin(cx))?;
            self.unacknowledged.extend(acknowledgement);
            Poll::Ready(Ok(reply))
        })
        .await
    }

    /// Waits for all commands that a further message, or transaction, could overtake.
    async fn before_queueing(&mut self, stream: &mut Stream, is_message: bool) -> io::Result<()> {
        if self.has_key_commands() || self.queued.len() >= self.running_max() || self.are_messages != is_message {
            self.finish(stream).await?;
        }
        self.are_messages = is_message;
        Ok(())
    }

    fn running_max(&self) -> usize {
        RUNNING_MAX.min(self.window.commands())
    }

    fn has_key_commands(&self) -> bool {
        !self.running.is_empty() || !self.batch.is_empty()
    }

    async fn begin_beside(
        &mut self,
        stream: &mut Stream,
        command: OnKeys,
        timed: Timed,
        args: Vec<Bytes>,
        held: Unread,
    ) -> io::Result<()> {
        let is_full = self.running.len() >= self.running_max() || self.batch.len() >= self.window.commands();
        if is_full || !self.queued.is_empty() {
            self.finish(stream).await?;
        }
        if !self.has_key_commands() && self.input.is_empty() {
            let done = self.session.caller.run_one(command, &args).await;
            self.session.caller.ended(timed, &args, &done.answer, None);
            self.send(done.answer, done.rest);
            return Ok(());
        }
        let key = args[0].clone();
        let mut piped = Piped::new(timed.0, command, args, timed.1, held);
        if !self.batch.is_empty()
            || self.running_keys.contains(&key)
            || (self.running.is_empty() && self.session.caller.is_linearizable())
        {
            self.batch.push(piped);
            return Ok(());
        }
        piped.is_next = self.running.is_empty();
        let (caller, window) = (Arc::clone(&self.session.caller), self.window);
        let mut run = Box::pin(async move {
            caller.run_piped(&mut piped, window).await;
            piped
        });
        // A read from the local replica may finish at the first poll.
        if self.running.is_empty()
            && let Poll::Ready(piped) = poll!(&mut run)
        {
            if piped.done.is_some() { self.send_piped(piped) } else { self.batch.push(piped) }
        } else {
            self.running.push_back(run);
            self.running_keys.push(key);
        }
        Ok(())
    }

    /// Waits for all commands that run.
    async fn finish(&mut self, stream: &mut Stream) -> io::Result<()> {
        let mut largest = None;
        for (queued, _held) in std::mem::take(&mut self.queued) {
            let answer = queued.await;
            largest = largest.max(Some(answer.as_ref().map_or(0, Reply::bytes)));
            self.answer(answer);
        }
        // A command that must run again goes into the batch, and so do the commands behind it.
        let mut unsent = 0;
        while self.running_keys.pop().is_some()
            && let Some(piped) = self.running.next().await
        {
            largest = largest.max(Some(piped.answer_bytes));
            if unsent == 0 && piped.done.is_some() {
                self.send_piped(piped);
            } else {
                self.batch.insert(unsent, piped);
                unsent += 1;
            }
        }
        self.window = largest.map_or(self.window, |bytes| Window::fitting([bytes]));
        if self.batch.is_empty() { Ok(()) } else { Box::pin(self.finish_batch(stream)).await }
    }

    /// Runs the batch, as far as the output has space for its answers at a time.
    async fn finish_batch(&mut self, stream: &mut Stream) -> io::Result<()> {
        let mut batch = std::mem::take(&mut self.batch);
        while !batch.is_empty() {
            if !self.has_space() {
                self.wait_for_space(stream).await?;
            }
            self.session.caller.run_batch(&mut batch, self.window).await;
            self.window = Window::fitting(batch.iter().map(|piped| piped.answer_bytes));
            let answered = batch.iter().take_while(|piped| piped.done.is_some()).count();
            batch.drain(..answered).for_each(|piped| self.send_piped(piped));
        }
        Ok(())
    }

    fn send_piped(&mut self, piped: Piped) {
        let Done { answer, rest, .. } = piped.done.expect("the command has its answer");
        self.send(answer, rest);
    }

    fn answer(&mut self, answer: Answer) {
        self.send(answer, None);
    }

    fn send(&mut self, answer: Answer, rest: Option<Rest>) {
        if let Err(error) = &answer {
            self.session.caller.gateway.node.redis_metrics().error(error.class());
        }
        let before = self.output.bytes();
        self.take_pushes(usize::MAX);
        if answer != Ok(NO_REPLY) {
            self.output.push(&answer.unwrap_or_else(Reply::Error), rest, self.session.is_resp3);
        }
        if self.output.bytes() != before {
            self.count_memory();
        }
    }
}

/// The answer in RESP2's subscribed mode, to a command that does not change that mode.
fn answer_listener(command: &Command, args: &[Bytes]) -> Answer {
    match (command.name, args) {
        ("ping", [] | [_]) => Ok(Reply::Array(vec![Reply::bulk("pong"), Reply::Bulk(args.concat().into())])),
        ("ping", _) => Err(Error::Arity("ping")),
        (name, _) => Err(format!(
            "Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in \
             this context"
        )
        .into()),
    }
}
