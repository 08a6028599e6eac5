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
//! - *Upon a client that sends and does not read*, as many do with a pipeline: go on until [`UNSENT_BYTES_MAX`] wait.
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
use crate::redis::commands::dispatch::pipeline::{BATCH_MAX, Piped};
use crate::redis::commands::session::Session;
use crate::redis::commands::table::{self, Command, Run};
use crate::redis::engine::peers::channels::{self, Kind};
use crate::redis::engine::peers::subscriber::NO_REPLY;
use crate::redis::resp::{Answer, Error, Output, Parsed, Parser, Reply, Rest, WORD_BYTES};

/// Commands of one connection that run at a time.
const RUNNING_MAX: usize = 64;

/// The memory of a running command, without its arguments.
const RUNNING_BYTES: usize = 4 << 10;

/// The connection starts no command while this many bytes of replies are unsent.
const UNSENT_BYTES_MAX: usize = 32 << 20;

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

struct Connection {
    session: Session,
    waiters: Arc<Waiters>,
    parser: Parser,
    input: BytesMut,
    output: Output,
    running: FuturesOrdered<BoxFuture<'static, Done>>,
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
        connection.work(&mut stream).await;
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
    /// Writes replies until input arrives, or until a full output buffer has space again.
    async fn transfer(&mut self, stream: &mut Stream) -> io::Result<()> {
        let (was_full, due) = (!self.has_space(), self.due);
        let transferred = poll_fn(|cx| self.poll_transfer(cx, Pin::new(stream), was_full));
        match due {
            Some(due) => timeout_at(due, transferred).await?,
            None => transferred.await,
        }
    }

    fn poll_transfer(
        &mut self,
        cx: &mut Context<'_>,
        mut stream: Pin<&mut Stream>,
        was_full: bool,
    ) -> Poll<io::Result<()>> {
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
        let _may_go_on_later = stream.as_mut().poll_flush(cx)?;
        if self.input.len() < self.read_bytes && self.input.try_reclaim(4 * self.read_bytes) {
            self.input = BytesMut::from(&self.input[..]);
        }
        self.input.reserve(self.read_bytes);
        self.count_memory();
        if was_full {
            return if self.has_space() { Poll::Ready(Ok(())) } else { Poll::Pending };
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
        self.output.bytes() < UNSENT_BYTES_MAX
    }

    fn count_memory(&self) {
        let buffers = self.input.capacity() + self.output.bytes();
        self.session.caller.slot.holds(buffers + self.parser.bytes() + self.session.transaction.bytes);
    }

    /// Answers all commands that have arrived.
    async fn work(&mut self, stream: &mut Stream) {
        let (mut busy, mut was_anonymous) = (None, false);
        while self.has_space() && !self.session.is_over {
            let Some(parsed) = self.parser.next(&mut self.input).transpose() else { break };
            // The node first evicts connections that have no login.
            let is_logged_in = self.session.is_logged_in();
            was_anonymous |= !is_logged_in;
            if is_logged_in {
                busy.get_or_insert_with(|| self.session.caller.slot.asks());
            }
            self.due = None;
            self.session.is_over = parsed.is_err();
            let begun = match parsed {
                Ok(Parsed::Command(words)) => self.begin(stream, words, is_logged_in).await,
                Ok(Parsed::TooLarge) => Err(TOO_LARGE),
                Err(malformed) => Err(format!("Protocol error: {malformed}").into()),
            };
            if let Err(error) = begun {
                self.session.transaction.spoil();
                self.finish(stream).await;
                self.answer(Err(error));
            }
            consume_budget().await;
        }
        if was_anonymous && self.session.is_logged_in() {
            drop(self.session.caller.slot.asks());
        }
        self.finish(stream).await;
        let due = || self.due.unwrap_or_else(|| Instant::now() + TRANSFER_MAX);
        self.due = self.parser.is_within_command().then(due);
    }

    /// Starts a command. An error means that it was refused before it started.
    async fn begin(&mut self, stream: &mut Stream, words: Vec<Bytes>, is_logged_in: bool) -> Result<(), Error> {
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
            return Ok(());
        }
        if let (Run::Keys(_), Some(key)) = (&command.run, args.first()) {
            self.session.route(key)?;
        } else if let Some(key) = command.keys(&args).first() {
            self.session.route(key)?;
        }
        let db = self.session.transaction.selected.unwrap_or(self.session.db);
        self.session.caller.check_rights(db, command, &args)?;
        let bytes = args.iter().map(|word| word.len() + WORD_BYTES).sum::<usize>();
        let held = self.session.caller.slot.hold(RUNNING_BYTES + bytes);
        if self.session.transaction.is_open() && !command.is_never_queued() {
            let queued = self.session.transaction.queue(&self.session.caller, command, args)?;
            self.answer(Ok(queued));
            return Ok(());
        }
        if let Run::Keys(on_keys) = command.run
            && (on_keys.shape == Shape::One || (on_keys.shape == Shape::Sum && args.len() == 1))
        {
            self.begin_beside(stream, on_keys, (command, begun), args, held).await;
            return Ok(());
        }
        if let "publish" | "spublish" = command.name {
            self.before_queueing(stream, true).await;
            let kind = if command.name == "publish" { Kind::Channel } else { Kind::Shard };
            self.queued.push((channels::publish(&self.session.caller, kind, &args), held));
            return Ok(());
        }
        if let Run::Across(Across { timeout: None, .. }) = command.run {
            self.before_queueing(stream, false).await;
            self.queued.push((self.session.caller.run_across(command, args).boxed(), held));
            return Ok(());
        }
        self.run_alone(stream, (command, begun), args, (held, bytes)).await;
        Ok(())
    }

    /// Runs a command after all earlier ones.
    async fn run_alone(
        &mut self,
        stream: &mut Stream,
        (command, begun): (&'static Command, Instant),
        args: Vec<Bytes>,
        (held, bytes): (Unread, usize),
    ) {
        self.finish(stream).await;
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
    }

    fn timed(&self, command: (&Command, Instant), args: &[Bytes], answer: Answer) -> Answer {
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
            while let Poll::Ready(read) = self.poll_transfer(cx, Pin::new(stream), false) {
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
    async fn before_queueing(&mut self, stream: &mut Stream, is_message: bool) {
        if self.has_key_commands() || self.queued.len() == RUNNING_MAX || self.are_messages != is_message {
            self.finish(stream).await;
        }
        self.are_messages = is_message;
    }

    fn has_key_commands(&self) -> bool {
        !self.running.is_empty() || !self.batch.is_empty()
    }

    async fn begin_beside(
        &mut self,
        stream: &mut Stream,
        command: OnKeys,
        timed: (&'static Command, Instant),
        args: Vec<Bytes>,
        held: Unread,
    ) {
        if self.running.len() == RUNNING_MAX || self.batch.len() == BATCH_MAX || !self.queued.is_empty() {
            self.finish(stream).await;
        }
        if !self.has_key_commands() && self.input.is_empty() {
            let done = self.session.caller.run_one(command, &args).await;
            self.session.caller.ended(timed, &args, &done.answer, None);
            return self.send(done.answer, done.rest);
        }
        if !self.batch.is_empty()
            || self.running_keys.contains(&args[0])
            || (self.running.is_empty() && self.session.caller.is_linearizable())
        {
            return self.batch.push(Piped::new(timed.0, command, args, timed.1, held));
        }
        let (caller, key) = (Arc::clone(&self.session.caller), args[0].clone());
        let mut run = Box::pin(async move {
            let _held = held;
            let done = caller.run_one(command, &args).await;
            caller.ended(timed, &args, &done.answer, None);
            done
        });
        // A read from the local replica may finish at the first poll.
        if self.running.is_empty()
            && let Poll::Ready(done) = poll!(&mut run)
        {
            return self.send(done.answer, done.rest);
        }
        self.running.push_back(run);
        self.running_keys.push(key);
    }

    /// Waits for all commands that run.
    async fn finish(&mut self, stream: &mut Stream) {
        for (queued, _held) in std::mem::take(&mut self.queued) {
            self.answer(queued.await);
        }
        while self.running_keys.pop().is_some()
            && let Some(done) = self.running.next().await
        {
            self.send(done.answer, done.rest);
        }
        if !self.batch.is_empty() {
            Box::pin(self.finish_batch(stream)).await;
        }
    }

    /// Runs the batch, as far as the output has space for its answers at a time.
    async fn finish_batch(&mut self, stream: &mut Stream) {
        let mut batch = std::mem::take(&mut self.batch);
        while !batch.is_empty() {
            if !self.has_space() && self.transfer(stream).await.is_err() {
                self.session.is_over = true;
                return;
            }
            self.session.caller.run_batch(&mut batch).await;
            let answered = batch.iter().take_while(|piped| piped.done.is_some()).count();
            batch.drain(..answered).filter_map(|piped| piped.done).for_each(|done| self.send(done.answer, done.rest));
        }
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
