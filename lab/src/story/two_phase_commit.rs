//! The story of two-phase commit: a transfer's coordinator dies between the votes and the outcome. Classical two-phase
//! commit runs the same transfer beside it.
//!
//! ```text
//! A  via n1   [transfer 10 .......  n1 is killed: outcome unknown
//! B  via n3                          [read both = 90 110]
//! C  2PC      [transfer 10 .......  its coordinator is killed
//! D  2PC                             [read both .................. blocked
//! ```
//!
//! n2 and n3 accept the votes of both keys, but their answers are delayed. So n1 never learns of the votes.
//!
//! The classical protocol runs in this process: two participants that lock their value when they vote yes, and a
//! coordinator that alone may tell them the outcome. It is stopped when n1 is killed.

use std::sync::Arc;
use std::time::Duration;

use quorate_client::{Level, Outcome};
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::time::{sleep, timeout};

use super::StoryError;
use super::record::{Answer, Claim, Ending, Run};
use super::stage::{N1, N2, N3, Stage};

/// How late what n2 and n3 say is.
const LATE: Duration = Duration::from_millis(600);
/// From the call to the coordinator's end.
const KILLED: Duration = Duration::from_millis(300);
/// How long A waits for n1, and D for the locks.
const A_WAITS: Duration = Duration::from_millis(700);
const D_WAITS: Duration = Duration::from_millis(3_000);

const AMOUNT: i64 = 10;

/// A participant of the classical protocol.
struct Participant {
    balance: Arc<Mutex<i64>>,
    /// From its yes to the outcome it holds the lock.
    prepared: Mutex<Option<(OwnedMutexGuard<i64>, i64)>>,
}

impl Participant {
    fn new() -> Self {
        Self { balance: Arc::new(Mutex::new(100)), prepared: Mutex::default() }
    }

    async fn prepare(&self, by: i64) {
        *self.prepared.lock().await = Some((Arc::clone(&self.balance).lock_owned().await, by));
        sleep(LATE).await;
    }

    async fn commit(&self) {
        if let Some((mut balance, by)) = self.prepared.lock().await.take() {
            *balance += by;
        }
    }
}

fn balances(balances: impl IntoIterator<Item = Vec<u8>>) -> Answer {
    Answer::new(Ending::Ok, balances.into_iter().map(Into::into).collect())
}

pub(super) async fn play(stage: &mut Stage, level: Level) -> Result<Run, StoryError> {
    let run = stage.set("account").await?;
    let [from, to] = [("a", N2), ("b", N3)].map(|(name, home)| stage.key_at(&format!("{run}:{name}"), home));
    let (a, b) = (stage.client("A", &from, N1), stage.client("B", &from, N3));
    let (c, d) = (stage.outsider("C, 2PC", &from), stage.outsider("D, 2PC", &from));
    for key in [&from, &to] {
        a.on(stage.bucket(), key).write(level, "100").await;
    }
    let begin = stage.curtain().await;
    stage.slow(N2, LATE).await?;
    stage.slow(N3, LATE).await?;
    let transfer = stage.bucket().via(N1).commit().incr(&from, -AMOUNT).incr(&to, AMOUNT).deadline(A_WAITS + LATE);
    let ours = a.other("transfer 10", async {
        let ending = |outcome| if outcome == Outcome::Unknown { Ending::Unknown } else { Ending::NotApplied };
        let told = timeout(A_WAITS, transfer).await;
        Answer::new(
            told.map_or(Ending::Unknown, |told| told.map_or_else(|it| ending(it.outcome()), |_| Ending::Ok)),
            Vec::new(),
        )
    });
    let participants = [Participant::new(), Participant::new()];
    let classical = c.other("transfer 10", async {
        let coordinator = async {
            tokio::join!(participants[0].prepare(-AMOUNT), participants[1].prepare(AMOUNT));
            tokio::join!(participants[0].commit(), participants[1].commit());
        };
        Answer::new(timeout(KILLED, coordinator).await.map_or(Ending::Unknown, |()| Ending::Ok), Vec::new())
    });
    let (ours, classical, killed) = tokio::join!(ours, classical, async {
        sleep(KILLED).await;
        stage.kill(N1)
    });
    killed?;
    stage.heal().await?;
    let served = b.other("read both", async {
        let found = stage.bucket().via(N3).snapshot([&from, &to]).await;
        let both =
            found.map(|found| [&from, &to].map(|key| found.value(key).map(|it| it.to_vec()).unwrap_or_default()));
        both.map_or(Answer::new(Ending::NotApplied, Vec::new()), balances)
    });
    let blocked = d.other("read both", async {
        let read = async { [*participants[0].balance.lock().await, *participants[1].balance.lock().await] };
        let both = timeout(D_WAITS, read).await.map(|both| both.map(|balance| balance.to_string().into_bytes()));
        both.map_or(Answer::new(Ending::NotApplied, Vec::new()), balances)
    });
    let (served, blocked) = tokio::join!(served, blocked);
    let claims = vec![
        Claim::Ends { at: ours.at, ending: Ending::Unknown },
        Claim::Ends { at: classical.at, ending: Ending::Unknown },
        Claim::Shows { at: served.at, values: vec!["110".to_owned(), "90".to_owned()] },
        Claim::Ends { at: blocked.at, ending: Ending::NotApplied },
    ];
    Ok(stage.finish(level, begin, claims))
}
