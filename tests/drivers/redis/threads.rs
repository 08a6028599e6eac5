//! Threads that take turns with the simulation, as coroutines do: only one of the two runs at a time.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Mutex;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::task::{Context, Poll, Waker};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use futures::future::BoxFuture;
use quorate_gateway::Threads;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::runtime::Handle;
use tokio::time::sleep;

/// Now and then a thread stalls before its commit, perhaps for longer than others wait for its lock.
pub(super) struct Lockstep(Mutex<SmallRng>);

/// The thread's side.
struct Turns {
    waker: Waker,
    resumed: Receiver<Waker>,
    suspended: Sender<()>,
}

/// The simulation's side. Dropping it waits for the thread's end, so a killed node leaves nothing running.
struct Coroutine(Option<(Sender<Waker>, JoinHandle<()>)>, Receiver<()>);

thread_local! {
    static TURNS: RefCell<Option<Turns>> = const { RefCell::new(None) };
}

impl Lockstep {
    pub(super) fn new(seed: u64) -> Self {
        Self(Mutex::new(SmallRng::seed_from_u64(seed)))
    }
}

impl Threads for Lockstep {
    fn run(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
        let mut random = self.0.lock().expect("nothing panics under it");
        let stall = random.random_ratio(1, 100).then(|| Duration::from_millis(random.random_range(0..2_500)));
        let ((resume, resumed), (suspended, has_suspended), runtime) = (channel(), channel(), Handle::current());
        let thread = thread::spawn(move || {
            let _runtime = runtime.enter();
            if let Ok(waker) = resumed.recv() {
                TURNS.set(Some(Turns { waker, resumed, suspended }));
                work();
            }
        });
        let coroutine = Coroutine(Some((resume, thread)), has_suspended);
        Box::pin(async move {
            poll_fn(move |cx| coroutine.resume(cx.waker())).await;
            if let Some(stall) = stall {
                // waits for: the end of the fault
                sleep(stall).await;
            }
        })
    }

    fn wait(&self, mut future: Pin<&mut dyn Future<Output = ()>>) {
        TURNS.with_borrow_mut(|turns| {
            let turns = turns.as_mut().expect("only the work of a thread may block");
            while future.as_mut().poll(&mut Context::from_waker(&turns.waker)).is_pending() {
                turns.suspended.send(()).expect("the coroutine outlives its thread");
                let Ok(waker) = turns.resumed.recv() else { return };
                turns.waker = waker;
            }
        });
    }
}

impl Coroutine {
    fn resume(&self, waker: &Waker) -> Poll<()> {
        self.0.iter().for_each(|(resume, _)| resume.send(waker.clone()).expect("the thread waits for its turn"));
        if self.1.recv().is_ok() { Poll::Pending } else { Poll::Ready(()) }
    }
}

impl Drop for Coroutine {
    fn drop(&mut self) {
        let (resume, thread) = self.0.take().expect("only this takes it");
        drop(resume);
        assert!(thread.join().is_ok() || thread::panicking(), "a transaction has panicked");
    }
}
