//! Collections in the Rust client. What they do under faults is tested through the Redis door.

use quorate_client::{Bytes, End, Error, Inapplicable, Level, Reason};

use crate::support::cluster::{TestCluster, spec};

#[tokio::test]
async fn each_kind_answers_alike_at_quorum_and_at_linearizable() -> Result<(), Error> {
    let cluster = TestCluster::start(spec(3)).await;
    let kv = cluster.client().await;
    let text = |text: &'static str| Bytes::from(text);
    for level in [Level::Quorum, Level::Linearizable] {
        let hash = kv.hash(format!("{level}:hash")).level(level);
        assert_eq!((hash.set("milk", 1).await?, hash.set("milk", 2).await?), (true, false));
        assert_eq!((hash.set_many([("tea", "1"), ("jam", "1")]).await?, hash.remove("jam").await?), (2, true));
        assert_eq!((hash.get("milk").await?, hash.all().await?.len()), (Some(text("2")), 2));
        assert_eq!((hash.incr("milk", 3).await?, hash.set_if_absent("tea", 9).await?), (5, false));

        let set = kv.set(format!("{level}:set")).level(level);
        assert_eq!((set.add("a").await?, set.add_many(["a", "b"]).await?, set.remove("a").await?), (true, 1, true));
        assert_eq!((set.contains("a").await?, set.members().await?), (false, [text("b")].into()));
        assert_eq!((set.pop().await?, set.pop().await?), (Some(text("b")), None));

        let scores = kv.sorted_set(format!("{level}:scores")).level(level);
        assert_eq!((scores.add("ann", 2.5).await?, scores.add("bob", 1.0).await?), (true, true));
        assert_eq!(scores.range(0, -1).await?, [(text("bob"), 1.0), (text("ann"), 2.5)]);
        assert_eq!((scores.score("ann").await?, scores.incr("bob", 2.0).await?), (Some(2.5), 3.0));
        assert_eq!(scores.pop(End::Back).await?, Some((text("bob"), 3.0)));

        let list = kv.list(format!("{level}:list")).level(level);
        for (end, value) in [(End::Back, "b"), (End::Back, "c"), (End::Front, "a")] {
            list.push(end, value).await?;
        }
        list.trim(0, 1).await?;
        assert_eq!(list.range(0, -1).await?, ["a", "b"]);
        list.set(0, "z").await?;
        assert_eq!(list.pop(End::Front).await?, Some(text("z")));

        let refused = kv.set(format!("{level}:hash")).level(level).add("a").await.expect_err("it is a hash");
        assert_eq!(refused.reason(), Some(&Reason::Inapplicable { why: Inapplicable::WrongType }));
    }
    Ok(())
}
