//! Collections in the Rust client. What they do under faults is tested through the Redis door.

use futures::TryStreamExt;
use quorate_client::{
    Bytes, Cas, End, Error, Expect, Inapplicable, Level, NodeId, Reason, TransactionError, TypedError,
};

use crate::support::cluster::{TestCluster, spec};
use crate::support::wait::eventually;

#[tokio::test]
async fn each_kind_answers_alike_at_quorum_and_at_linearizable() -> Result<(), Error> {
    let cluster = TestCluster::start(spec(3)).await;
    let kv = cluster.client().await;
    let text = |text: &'static str| Bytes::from(text);
    for level in [Level::Quorum, Level::Linearizable] {
        let hash = kv.hash(format!("{level}:hash")).at_level(level);
        assert_eq!((hash.set("milk", 1).await?, hash.set("milk", 2).await?), (true, false));
        assert_eq!((hash.set_many([("tea", "1"), ("jam", "1")]).await?, hash.remove("jam").await?), (2, true));
        assert_eq!((hash.get("milk").await?, hash.all().await?.len()), (Some(text("2")), 2));
        assert_eq!((hash.incr("milk", 3).await?, hash.set_if_absent("tea", 9).await?), (5, false));

        let set = kv.set(format!("{level}:set")).at_level(level);
        assert_eq!((set.add("a").await?, set.add_many(["a", "b"]).await?, set.remove("a").await?), (true, 1, true));
        assert_eq!((set.contains("a").await?, set.members().await?), (false, [text("b")].into()));
        assert_eq!((set.pop().await?, set.pop().await?), (Some(text("b")), None));

        let scores = kv.sorted_set(format!("{level}:scores")).at_level(level);
        assert_eq!((scores.add("ann", 2.5).await?, scores.add("bob", 1.0).await?), (true, true));
        assert_eq!(scores.range(0, -1).await?, [(text("bob"), 1.0), (text("ann"), 2.5)]);
        assert_eq!((scores.score("ann").await?, scores.incr("bob", 2.0).await?), (Some(2.5), 3.0));
        assert_eq!(scores.pop(End::Back).await?, Some((text("bob"), 3.0)));

        let list = kv.list(format!("{level}:list")).at_level(level);
        for (end, value) in [(End::Back, "b"), (End::Back, "c"), (End::Front, "a")] {
            list.push(end, value).await?;
        }
        list.trim(0, 1).await?;
        assert_eq!(list.range(0, -1).await?, ["a", "b"]);
        list.set(0, "z").await?;
        assert_eq!(list.pop(End::Front).await?, Some(text("z")));

        let refused = kv.set(format!("{level}:hash")).at_level(level).add("a").await.expect_err("it is a hash");
        assert_eq!(refused.reason(), Some(&Reason::Inapplicable { why: Inapplicable::WrongType }));
    }
    Ok(())
}

#[tokio::test]
async fn a_sorted_set_in_pages_is_read_by_rank_score_and_name() -> Result<(), Error> {
    let cluster = TestCluster::start(spec(3)).await;
    let board = cluster.client().await.sorted_set("board");
    let players: Vec<_> = (0..5_000).map(|n| (Bytes::from(format!("{n:04}")), f64::from(-n))).collect();
    for some in players.chunks(500) {
        board.add_many(some.to_vec()).await?;
    }
    for board in [board.clone(), board.at_level(Level::Linearizable)] {
        assert_eq!((board.len().await?, board.score("0007").await?), (5_000, Some(-7.0)));
        assert_eq!(
            (board.rank(End::Back, "0007").await?, board.rank(End::Front, "0007").await?),
            (Some(7), Some(4_992))
        );
        assert_eq!((board.rank(End::Back, "x").await?, board.score(vec![0; 64 << 20]).await?), (None, None));
        assert_eq!(board.range(-1, -1).await?, players[..1]);
        assert_eq!(board.range_by_score(End::Back, .., 10).await?, players[..10]);
        assert_eq!(board.range_by_score(End::Back, -9.0..-6.0, usize::MAX).await?, players[7..10]);
        assert!(matches!(board.range_by_score(End::Front, f64::NAN.., 1).await, Err(Error::Invalid { .. })));
        assert_eq!(board.stream().try_collect::<Vec<_>>().await?, players);
    }
    Ok(())
}

/// Three pages of an answer.
fn large_values() -> Vec<Bytes> {
    (0..50).map(|n| vec![n; 50_000].into()).collect()
}

#[tokio::test]
async fn a_large_hash_is_no_value_and_its_stream_outlives_each_node() -> Result<(), Error> {
    let mut cluster = TestCluster::start(spec(3)).await;
    let kv = cluster.client().await;
    let fields: Vec<_> = large_values().into_iter().map(|value| (value.slice(..1), value)).collect();
    for some in fields.chunks(10) {
        kv.hash("k").at_level(Level::All).set_many(some.to_vec()).await?;
    }
    assert!(kv.hash("k").all().await?.into_iter().eq(fields.clone()));
    assert_eq!(kv.get("k").await?.outline().map(|outline| outline.entries), Some(50));
    let typed = kv.bucket("default").json::<serde_json::Value>();
    assert!(matches!(typed.update("k", Option::unwrap_or_default).await, Err(TypedError::Decode { .. })));
    let compared = typed.cas("k", Expect::Absent, None).await;
    assert!(matches!(compared, Ok(Cas::Conflict { current }) if current.values.is_none()));
    let read = kv.bucket("default").transact(async |it| it.get("k").await).await;
    assert!(matches!(read, Err(TransactionError::Inapplicable { .. })));

    let mut stream = kv.hash("k").stream();
    assert!(stream.try_next().await?.as_ref() == fields.first());
    for node in [1, 2, 3].map(NodeId) {
        cluster.kill(node).expect("it runs");
        cluster.restart(node).await.expect("it starts");
    }
    let everywhere = kv.hash("k").at_level(Level::All);
    eventually("all nodes to answer", async || everywhere.len().await.map_err(|error| error.to_string())).await;
    assert!(stream.try_collect::<Vec<_>>().await? == fields[1..]);
    Ok(())
}

#[tokio::test]
async fn a_list_is_streamed_from_one_version_and_read_again_if_that_is_gone() -> Result<(), Error> {
    let mut cluster = TestCluster::start(spec(1)).await;
    let (list, values) = (cluster.client().await.list("k"), large_values());
    for some in values.chunks(10) {
        list.push_many(End::Back, some).await?;
    }
    let (mut whole, mut broken) = (list.stream(), list.stream());
    assert!(whole.try_next().await? == broken.try_next().await?);
    list.trim(5, 39).await?;
    assert!(whole.try_collect::<Vec<_>>().await? == values[1..]);

    cluster.kill(NodeId(1)).expect("it runs");
    cluster.restart(NodeId(1)).await.expect("it starts");
    eventually("the client to connect again", async || list.len().await.map_err(|error| error.to_string())).await;
    let error = broken.try_collect::<Vec<_>>().await.map(drop).expect_err("the pin is gone");
    assert!(matches!(error, Error::VersionGone { .. }) && error.is_retryable(), "{error}");
    assert!(list.range(0, -1).await? == values[5..40]);
    Ok(())
}
