//! Who may speak as a node, and with which data directory.

use quorate_protocol::ProtocolVersion;
use quorate_protocol::membership::incarnation::{IncarnationId, Position, Since};
use quorate_ring::NodeId;
use quorate_rpc::hello::{
    Caller, Class, Hello, HelloError, HelloRefusal, Host, NotWelcome, Speaker, Standing, introduce, introduce_node,
};
use quorate_rpc::kv::PeerTrouble;
use quorate_rpc::proof::PeerKey;
use tokio::net::{TcpListener, TcpStream};

use super::{N1, N2, N3, TestCluster, TestNode, eventually};

const SECRET: &[&str] = &["cluster.secret=correct horse battery staple"];

/// Speaks to `listener` as if from `from`, which has this to say of its data directory.
async fn claim(
    listener: &TestNode,
    from: Caller,
    standing: Standing,
    key: Option<PeerKey>,
) -> Result<Host, NotWelcome> {
    let topology = listener.server.node.layout().origin();
    let hello = Hello { class: Class::Peer, from: Some(from), topology, ..listener.hello() };
    let mut stream = TcpStream::connect(listener.address).await.expect("it listens");
    introduce_node(
        &mut stream,
        &hello,
        &Speaker { key: key.as_ref(), once: [9; 16], version: ProtocolVersion::NEWEST },
        |_| standing,
    )
    .await
}

fn caller(node: NodeId) -> Caller {
    Caller { node, to: N1, remembers: None }
}

fn standing(run: u64, since: Since) -> Standing {
    Standing { run: IncarnationId(run), since, position: Position(10) }
}

/// Whoever could make n1 remember another run of n2 would shut n2 out for ever.
#[tokio::test]
async fn a_forged_hello_leaves_no_trace_and_the_real_node_is_welcome_after_it() {
    let mut cluster = TestCluster::of(2, SECRET).await;
    let (n1, n2) = (cluster.start(N1), cluster.start(N2));
    for key in [None, Some(PeerKey::new("test", "a guess")), Some(PeerKey::new("another", SECRET[0]))] {
        let refused = claim(&n1, caller(N2), standing(5, Since::Same), key).await.expect_err("nothing is proven");
        assert!(matches!(refused, NotWelcome::Refused(HelloRefusal::Unproven) | NotWelcome::Trouble(_)), "{refused}");
    }
    assert_eq!(n1.server.node.storage.peers.incarnation(N2), None);
    n1.connect();
    n2.connect();
    n1.until_up(N2).await;
    n2.until_up(N1).await;
}

#[tokio::test]
async fn a_node_with_another_secret_is_refused_and_told_why() {
    let mut cluster = TestCluster::of(2, SECRET).await;
    let n1 = cluster.start(N1);
    cluster.settings = vec!["cluster.secret=another".to_owned()];
    let n2 = cluster.start(N2);
    let refused = crate::net::links::dial(&n2.server, N1, &n1.address.to_string(), Class::Peer).await.err();
    assert_eq!(refused, Some(PeerTrouble::Refused(HelloRefusal::Unproven)));
}

/// Somebody at the address of a dead node passed on what a living one said to it, and was taken for that one elsewhere.
#[tokio::test]
async fn a_hello_that_was_meant_for_another_node_is_refused() {
    let mut cluster = TestCluster::of(3, SECRET).await;
    let n1 = cluster.start(N1);
    let key = || n1.server.peer_key.clone();
    let passed_on = Caller { to: N3, ..caller(N2) };
    let refused = claim(&n1, passed_on, standing(5, Since::Same), key()).await.expect_err("n3 was meant");
    assert!(
        matches!(refused, NotWelcome::Trouble(HelloError::Refused(HelloRefusal::OtherNode { node: N1 }))),
        "{refused}"
    );
    claim(&n1, caller(N2), standing(5, Since::Same), key()).await.expect("this one was");
}

/// Whoever answered at the address of a dead node, and said that the others were copies, put them out of service until
/// they were restarted.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stranger_at_the_address_of_a_member_cannot_stop_a_node() {
    use quorate_rpc::hello::{HelloReply, answer, receive_hello};
    let mut cluster = TestCluster::of(3, SECRET).await;
    let (n1, stranger) = (cluster.start(N1), cluster.listeners[2].take().expect("n3 never starts"));
    let mut refusing = tokio::spawn(refuse_all(stranger));
    async fn refuse_all(stranger: TcpListener) {
        for _ in 0..3 {
            let (mut stream, _) = stranger.accept().await.expect("it listens");
            let (_, version) = receive_hello(&mut stream).await.expect("a hello");
            answer(&mut stream, version, &HelloReply::Refused(HelloRefusal::Copied { node: N1 }))
                .await
                .expect("answered");
        }
    }
    n1.connect();
    (&mut refusing).await.expect("n1 comes again and again");
    eventually("n1 has heard it", || {
        n1.server.links.peer(N3).is_some_and(|n3| matches!(n3.trouble(), Some(PeerTrouble::Refused(_))))
    })
    .await;
    assert_eq!(n1.server.node.identity.refusal(), None);
}

#[tokio::test]
async fn without_a_secret_a_node_is_taken_at_its_word() {
    let mut cluster = TestCluster::of(2, &[]).await;
    let n1 = cluster.start(N1);
    let host = claim(&n1, caller(N2), standing(5, Since::Same), None).await.expect("welcome");
    assert_eq!((host.standing.run, host.remembers), (n1.server.runs.current(), true));
    for (run, since) in [(6, Since::Unknown), (7, Since::NextBeganAt(Position(9)))] {
        let refused =
            claim(&n1, caller(N2), standing(run, since), None).await.expect_err("another directory, or a copy");
        assert!(matches!(refused, NotWelcome::Refused(HelloRefusal::Copied { node: N2 })), "{refused}");
    }
    claim(&n1, caller(N2), standing(8, Since::NextBeganAt(Position(10))), None).await.expect("it was restarted");
}

#[tokio::test]
async fn a_client_is_told_which_node_it_is() {
    let mut cluster = TestCluster::of(1, &[]).await;
    let n1 = cluster.start(N1);
    let mut stream = TcpStream::connect(n1.address).await.expect("it listens");
    assert_eq!(introduce(&mut stream, &n1.hello()).await.expect("welcome").node, N1);
}

#[tokio::test]
async fn hellos_from_nodes_that_are_no_members_are_not_remembered() {
    let mut cluster = TestCluster::of(1, &[]).await;
    let n1 = cluster.start(N1);
    for number in 100..200 {
        let refused = claim(&n1, caller(NodeId(number)), standing(1, Since::Same), None).await.expect_err("no member");
        assert!(
            matches!(refused, NotWelcome::Trouble(HelloError::Refused(HelloRefusal::UnknownNode { .. }))),
            "{refused}"
        );
    }
    assert_eq!(n1.server.faults.known_links(), 0);
}

/// Two processes run on copies of one directory. The one that was accepted first is no longer heard once the other is.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_two_processes_of_one_node_only_the_one_accepted_last_is_heard() {
    let mut cluster = TestCluster::of(2, &[]).await;
    let (n1, n2) = (cluster.start(N1), cluster.start(N2));
    n2.connect();
    n2.until_up(N1).await;
    let since = Since::NextBeganAt(Position(u64::MAX));
    claim(&n1, caller(N2), standing(77, since), None).await.expect("it knows all that n2 said");
    eventually("n2 is refused", || n2.server.node.identity.refusal().is_some()).await;
}
