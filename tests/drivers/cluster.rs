//! Some nodes, usually three, and a test, each on a host of its own in one simulated network.

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::{Arc, Once};
use std::time::{Duration, UNIX_EPOCH};

use quorate_client::{Client, ClientBuilder, Level, NodeId, Status};
use quorate_config::{Config, SourceFile, Sources};
use quorate_gateway::{Harness, Listeners};
use quorate_protocol::membership::layout::LayoutChange;
use quorate_rpc::hello::{Class, Hello, introduce};
use quorate_rpc::kv::LayoutRequest;
use quorate_rpc::net::{Network, Stream};
use quorate_server::store::MemoryDisk;
use quorate_server::{ServeOptions, Surroundings, start};
use tokio::time::{Instant, sleep};

use crate::network::Simulated;

pub(crate) const N1: NodeId = NodeId(1);
pub(crate) const N2: NodeId = NodeId(2);
pub(crate) const N3: NodeId = NodeId(3);
pub(crate) const NODES: [NodeId; 3] = [N1, N2, N3];

/// The host on which the test itself runs, with its clients.
pub(crate) const HERE: &str = "test";

/// How long anything may take, in virtual time.
const PATIENCE: Duration = Duration::from_secs(30);

/// Runs with gateways are long, so they take larger steps.
const GATEWAY_STEP: Duration = Duration::from_millis(4);

const GATEWAY_CONFIG: &str = r#"
[[bucket]]
name = "redis-1"
[redis]
address = "0.0.0.0:6379"
redeliver = ["jobs"]
"#;

/// The cluster of a simulation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Shape {
    pub(crate) nodes: u64,
    pub(crate) partitions: u16,
    /// Node 1 is in zone `z1`, and so on in turn. With 0 the nodes have no zones.
    pub(crate) zones: u64,
    /// Further tables of the configuration.
    pub(crate) settings: &'static str,
    pub(crate) step: Duration,
    /// The longest simulation, in virtual time.
    pub(crate) lasts: Duration,
}

impl Shape {
    pub(crate) const THREE: Self = Self {
        nodes: 3,
        partitions: 256,
        zones: 0,
        settings: "",
        step: Duration::from_millis(1),
        lasts: Duration::from_secs(300),
    };
    pub(crate) const WITH_GATEWAYS: Self =
        Self { partitions: 16, settings: GATEWAY_CONFIG, step: GATEWAY_STEP, ..Self::THREE };
}

/// What the network does of itself.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Weather {
    pub(crate) seed: u64,
    /// How long a message is on its way, in milliseconds, at least and at most. A step of the simulation, 1 ms, comes
    /// on top.
    pub(crate) latency_ms: (u64, u64),
    /// How likely a message is the last before a link fails. A lost one stalls its connection for good: nothing is sent
    /// again.
    pub(crate) fail_rate: f64,
}

impl Weather {
    /// Nothing is lost, and nothing takes long.
    pub(crate) fn calm(seed: u64) -> Self {
        Self { seed, latency_ms: (0, 3), fail_rate: 0.0 }
    }
}

/// What must happen in some run, or the test tests nothing.
#[derive(Clone, Default)]
pub(crate) struct Sometimes(Rc<Cell<u32>>);

impl Sometimes {
    /// Whether it has happened now.
    pub(crate) fn note(&self, happened: bool) {
        self.0.set(self.0.get() + u32::from(happened));
    }

    /// How often it has.
    pub(crate) fn times(&self) -> u64 {
        self.0.get().into()
    }

    /// Whether it ever has.
    pub(crate) fn has_happened(&self) -> bool {
        self.times() > 0
    }

    /// Fails if it never has.
    #[track_caller]
    pub(crate) fn assert(&self, what: &str) {
        println!("{} times {what}", self.0.get());
        assert!(self.has_happened(), "it never happened that {what}");
    }
}

/// The test's hands on the cluster.
#[derive(Clone)]
pub(crate) struct Cluster {
    orders: Rc<RefCell<Vec<Order>>>,
    disks: Rc<[MemoryDisk]>,
}

/// What only who runs the simulation can do.
#[derive(Clone, Copy)]
enum Order {
    Crash(NodeId),
    Restart(NodeId),
    ClearUp,
}

thread_local! {
    /// Panics of tasks. Without this, a runtime catches them and goes on.
    static PANICS: Cell<u32> = const { Cell::new(0) };
}

/// Runs `test` beside three nodes that are up and know each other.
///
/// # Panics
/// If the test or any task of a node does, or the test does not end.
pub(crate) fn simulate<F: Future<Output = ()> + 'static>(weather: Weather, test: impl FnOnce(Cluster) -> F + 'static) {
    run(weather, Shape::THREE, None, async |cluster| test(cluster).await);
}

/// Like `simulate`, with Redis gateways, and with wall clocks in virtual time.
pub(crate) fn simulate_with_gateways(
    weather: Weather,
    harness: Rc<dyn Fn() -> Harness>,
    test: impl AsyncFnOnce(Cluster) + 'static,
) {
    run(weather, Shape::WITH_GATEWAYS, Some(harness), test);
}

/// Like `simulate`, for any cluster. With a harness it is like `simulate_with_gateways`.
pub(crate) fn run(
    weather: Weather,
    shape: Shape,
    harness: Option<Rc<dyn Fn() -> Harness>>,
    test: impl AsyncFnOnce(Cluster) + 'static,
) {
    println!("{weather:?}");
    count_panics();
    let mut builder = turmoil::Builder::new();
    let (least, most) = weather.latency_ms;
    builder.rng_seed(weather.seed).simulation_duration(shape.lasts).fail_rate(weather.fail_rate).repair_rate(0.2);
    builder.min_message_latency(Duration::from_millis(least)).max_message_latency(Duration::from_millis(most));
    builder.tick_duration(shape.step);
    if harness.is_some() {
        builder.tcp_capacity(4_096);
    }
    let (mut sim, begun) = (builder.build(), UNIX_EPOCH.elapsed().expect("it is after 1970"));
    let cluster = Cluster { orders: Rc::default(), disks: (0..shape.nodes).map(|_| MemoryDisk::new()).collect() };
    for node in cluster.nodes() {
        let (disk, harness) = (cluster.disk(node).clone(), harness.clone());
        sim.host(node.to_string(), move || {
            serve(config(node, shape), disk.clone(), harness.as_ref().map(|it| it()), begun)
        });
    }
    let orders = Rc::clone(&cluster.orders);
    sim.client(HERE, async move {
        cluster.until_settled().await;
        test(cluster).await;
        Ok(())
    });
    loop {
        let ended = sim.step().unwrap_or_else(|error| panic!("{weather:?}: {error}"));
        assert_eq!(PANICS.get(), 0, "{weather:?}: a task panicked");
        if ended {
            break;
        }
        for order in orders.borrow_mut().drain(..) {
            match order {
                Order::Crash(node) => sim.crash(node.to_string()),
                Order::Restart(node) => sim.bounce(node.to_string()),
                Order::ClearUp => sim.set_fail_rate(0.0),
            }
        }
    }
}

async fn serve(config: Config, disk: MemoryDisk, harness: Option<Harness>, begun: Duration) -> turmoil::Result {
    let since_epoch = harness.as_ref().and(turmoil::sim_elapsed()).map(|elapsed| begun + elapsed);
    let surroundings = Surroundings { network: Arc::new(Simulated), disk: Some(disk), since_epoch };
    let listeners = Listeners::bind(&config, &Simulated).await?;
    let node = start(surroundings, config, ServeOptions::default()).await?;
    listeners.serve(&node, harness.unwrap_or_default());
    std::future::pending().await
}

fn count_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let report = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            PANICS.set(PANICS.get() + 1);
            report(panic);
        }));
    });
    PANICS.set(0);
}

fn config(node: NodeId, shape: Shape) -> Config {
    let mut text = format!("[cluster]\nid = \"test\"\nreplicas = 3\npartitions = {}\n", shape.partitions);
    for member in (1..=shape.nodes).map(NodeId) {
        text += &format!("[[cluster.node]]\nid = \"{member}\"\naddress = \"{}\"\n", address(member));
        text.extend((member.0 - 1).checked_rem(shape.zones).map(|zone| format!("zone = \"z{}\"\n", zone + 1)));
    }
    text += &format!("[node]\nid = \"{node}\"\nlisten = \"0.0.0.0:7400\"\ndata_dir = \"none\"\n");
    text += shape.settings;
    let file = SourceFile { path: PathBuf::from("test.toml"), text };
    let sources = Sources { file: Some(file), env: Vec::new(), set: Vec::new() };
    Config::from_sources(sources).unwrap_or_else(|errors| panic!("{errors}"))
}

fn address(node: NodeId) -> String {
    format!("{node}:7400")
}

impl Cluster {
    /// The nodes that the cluster was founded with.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = NodeId> + use<> {
        (1..=self.disks.len() as u64).map(NodeId)
    }

    /// A client that knows all nodes. Waits until one of them answers.
    pub(crate) async fn client(&self) -> Client {
        self.client_of(Client::builder()).await
    }

    /// Like [`Cluster::client`], with the settings of a builder.
    pub(crate) async fn client_of(&self, builder: ClientBuilder) -> Client {
        let until = Instant::now() + PATIENCE;
        let seeds = NODES.map(address).join(",");
        loop {
            match builder.clone().seeds(&seeds).network(Arc::new(Simulated)).connect().await {
                Ok(client) => return client,
                Err(error) => assert!(Instant::now() < until, "{error}"),
            }
            // waits for: nodes that listen
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// A connection to a node on which a client has introduced itself.
    pub(crate) async fn greeted(&self, node: NodeId) -> Stream {
        let mut stream = Simulated.connect(&address(node)).await.expect("it listens");
        let hello = Hello::of_client(Some("test"), Class::Client);
        introduce(&mut stream, &hello).await.expect("welcome");
        stream
    }

    /// Looks until what it looks for is so.
    pub(crate) async fn until(&self, what: &str, is_so: impl AsyncFn() -> bool) {
        let until = Instant::now() + PATIENCE;
        while !is_so().await {
            assert!(Instant::now() < until, "waited {PATIENCE:?} of virtual time until {what}");
            // waits for: what the look looks for
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// The sum of a counter over all nodes and labels.
    pub(crate) async fn total(&self, name: &str) -> u64 {
        let (operator, mut sum) = (self.client_of(Client::builder().operator()).await, 0);
        for node in self.nodes() {
            let metrics = operator.metrics_of(node).await.expect("all are up");
            let counts =
                metrics.lines().filter_map(|line| line.strip_prefix(name)?.rsplit(' ').next()?.parse::<u64>().ok());
            sum += counts.sum::<u64>();
        }
        sum
    }

    /// Waits until all nodes serve, see each other and keep no hints.
    pub(crate) async fn until_settled(&self) {
        let client = self.client().await;
        let is_settled =
            |status: &Status| status.refusal.is_none() && status.peers.iter().all(|peer| peer.up && peer.hints == 0);
        for node in self.nodes() {
            self.until(&format!("{node} is settled"), async || {
                client.status_of(node).await.is_ok_and(|status| is_settled(&status))
            })
            .await;
        }
    }

    /// Changes the layout through n1, as an operator does.
    pub(crate) async fn change_layout(&self, change: &LayoutChange) {
        let operator = self.client_of(Client::builder().operator()).await;
        self.until(&format!("n1 could {change}"), async || {
            let layout = operator.layout_of(N1).await.expect("n1 is up").expect("an operator may see it");
            let request = LayoutRequest::new(change.clone(), layout.epoch(), None);
            operator.change_layout(N1, request).await.is_ok_and(|answer| answer.is_ok())
        })
        .await;
    }

    /// Loses every message between the node and everybody else.
    pub(crate) fn cut_off(&self, node: NodeId) {
        self.others(node).for_each(|other| turmoil::partition(node.to_string(), other));
    }

    /// Ends what [`Cluster::cut_off`] began. What was lost stays lost.
    pub(crate) fn heal(&self, node: NodeId) {
        self.others(node).for_each(|other| turmoil::repair(node.to_string(), other));
    }

    fn others(&self, node: NodeId) -> impl Iterator<Item = String> {
        self.nodes().filter(move |other| *other != node).map(|other| other.to_string()).chain([HERE.to_owned()])
    }

    /// Keeps back every message between two nodes, until they are released.
    pub(crate) fn hold(&self, a: NodeId, b: NodeId) {
        turmoil::hold(a.to_string(), b.to_string());
    }

    /// Delivers what was kept back.
    pub(crate) fn release(&self, a: NodeId, b: NodeId) {
        turmoil::release(a.to_string(), b.to_string());
    }

    /// Keeps back every message between a node and the test.
    pub(crate) fn hold_here(&self, node: NodeId) {
        turmoil::hold(node.to_string(), HERE);
    }

    /// Delivers what was kept back.
    pub(crate) fn release_here(&self, node: NodeId) {
        turmoil::release(node.to_string(), HERE);
    }

    /// Ends a node's process: its connections close, its disk stays.
    pub(crate) fn crash(&self, node: NodeId) {
        self.orders.borrow_mut().push(Order::Crash(node));
    }

    /// Starts it again.
    pub(crate) fn restart(&self, node: NodeId) {
        self.orders.borrow_mut().push(Order::Restart(node));
    }

    pub(crate) fn disk(&self, node: NodeId) -> &MemoryDisk {
        &self.disks[node.0 as usize - 1]
    }

    /// From now on no link fails of itself.
    pub(crate) fn clear_up(&self) {
        self.orders.borrow_mut().push(Order::ClearUp);
    }

    /// What one node's own replica holds of a key. Every node is a home replica of every key.
    pub(crate) async fn held(&self, client: &Client, node: NodeId, key: &str) -> Vec<String> {
        let read = client.bucket("default").via(node).get(key).at_level(Level::One).await.expect("the node answers");
        read.values().map(|value| String::from_utf8_lossy(value).into_owned()).collect()
    }
}
