//! Values expire and entries are popped, in keys that no purge can take.

use std::rc::Rc;
use std::time::Duration;

use quorate_client::{Client, End, Level};
use quorate_gateway::Harness;
use quorate_protocol::BucketName;
use quorate_protocol::admission::quota::{Payer, Usage};
use tokio::time::sleep;

use crate::cluster::{Cluster, N1, N2, N3, Shape, Weather, run};

const SETTINGS: &str = r#"
[peer]
heartbeat_interval = "2s"
heartbeat_timeout = "6s"
compare_every = "10s"
"#;

const TTL: Duration = Duration::from_secs(3);
const LARGE: &[u8] = &[7; 1_000];

fn simulate(test: impl AsyncFnOnce(Cluster) + 'static) {
    let (step, lasts) = (Duration::from_millis(20), Duration::from_mins(20));
    let shape = Shape { partitions: 4, settings: SETTINGS, step, lasts, ..Shape::THREE };
    run(Weather::calm(1), shape, Some(Rc::new(Harness::default)), test);
}

/// Leaves a key whose two siblings expire at different times, and an expiring key with a fencing token.
async fn store_passing(client: &Client, level: Level) {
    for ttl in [TTL, TTL * 2] {
        client.put("both", LARGE).concurrent().ttl(ttl).at_level(level).await.expect("the replicas are up");
    }
    let lock = client.put("lock", "").at_level(Level::Linearizable).await.expect("a majority is up");
    let fenced = client.default_bucket().fence(lock.token().expect("it is linearizable"));
    fenced.put("fenced", LARGE).ttl(TTL).await.expect("a majority is up");
}

/// The bytes of keys and values that n1 stores.
async fn stored(operator: &Client) -> u64 {
    operator.view_of(N1).await.expect("n1 is up").expect("an operator may see it").held.values().sum()
}

/// Such keys once counted until somebody wrote or read them again.
#[test]
fn a_key_stops_counting_with_its_last_value_although_no_majority_is_up() {
    simulate(async |cluster| {
        let (client, operator) = (cluster.client().await, cluster.client_of(Client::builder().operator()).await);
        store_passing(&client, Level::All).await;
        cluster.until("n1 shows all values", async || cluster.held(&client, N1, "fenced").await.len() == 1).await;
        [N2, N3].into_iter().for_each(|node| cluster.crash(node));
        let (payer, lock) = (Payer::Bucket(BucketName::default_bucket()), Usage { keys: 1, bytes: 4 });
        let counted = async || operator.usage_by(N1).await.expect("n1 is up").expect("it may be seen")[&payer];
        cluster.until("only the lock counts", async || counted().await == lock).await;
        assert!(stored(&operator).await > 3 * LARGE.len() as u64, "no round could remove the values");
    });
}

#[test]
fn an_expired_value_goes_although_its_key_keeps_a_sibling_or_a_fencing_token() {
    simulate(async |cluster| {
        let (client, operator) = (cluster.client().await, cluster.client_of(Client::builder().operator()).await);
        client.put("mixed", "1").concurrent().at_level(Level::All).await.expect("all are up");
        client.put("mixed", LARGE).concurrent().ttl(TTL).at_level(Level::All).await.expect("all are up");
        store_passing(&client, Level::All).await;
        cluster.until("two short keys are left", async || stored(&operator).await == "lockmixed1".len() as u64).await;
        assert_eq!(cluster.held(&client, N1, "mixed").await, ["1"]);
    });
}

/// The entry once stayed, and counted, until the purge.
#[test]
fn the_popped_entry_of_a_deleted_list_goes_while_a_replica_is_down() {
    simulate(async |cluster| {
        let (client, operator) = (cluster.client().await, cluster.client_of(Client::builder().operator()).await);
        cluster.crash(N3);
        store_passing(&client, Level::Quorum).await;
        let jobs = client.default_bucket().list("jobs");
        jobs.push(End::Back, LARGE).await.expect("a majority is up");
        jobs.pop(End::Front).await.expect("a majority is up");
        // waits for: nearly the time in which a retry must get the entry
        sleep(Duration::from_mins(9)).await;
        assert!((1_000..1_100).contains(&stored(&operator).await), "only the popped entry is left");
        // waits for: the rest of that time, and ten syncs
        sleep(Duration::from_secs(160)).await;
        cluster.until("only the lock is left", async || stored(&operator).await == 4).await;
    });
}

/// Each replica writes the value, that it was chosen, the register's end, that this was chosen, and the purge.
#[test]
fn an_expiring_key_takes_five_writes_at_each_replica_until_its_purge() {
    const KEYS: u64 = 400;
    simulate(async |cluster| {
        let client = cluster.client().await;
        let put = async |key: u64| client.put(key.to_string(), "v").ttl(TTL).at_level(Level::Linearizable).await;
        let before = cluster.total("quorate_commits_total").await;
        futures::future::try_join_all((0..KEYS).map(put)).await.expect("all are up");
        // waits for: the time in which a client may retry, after which the registers end
        sleep(Duration::from_mins(10)).await;
        cluster.until("all are purged", async || cluster.total("quorate_keys_purged_total").await == 3 * KEYS).await;
        let writes = cluster.total("quorate_commits_total").await - before;
        assert!(writes < 16 * KEYS, "{writes}");
    });
}

/// Each deleted key of a short transaction once polled all the others before it dropped its vote.
#[test]
fn keys_drop_the_votes_of_a_finished_transaction_without_a_poll() {
    simulate(async |cluster| {
        let client = cluster.client().await;
        let commit = (0..30).fold(client.default_bucket().commit(), |commit, key| commit.delete(key.to_string()));
        commit.await.expect("all are up");
        assert!(cluster.total("quorate_lin_undecided").await > 0, "the keys keep their votes for now");
        cluster.until("the votes are dropped", async || cluster.total("quorate_lin_undecided").await == 0).await;
        assert_eq!(cluster.total("quorate_transactions_settled_total").await, 0);
    });
}
