//! The rows of the page, in groups that `--rows` selects.

use super::options::Options;
use super::peers::Kind;

/// The number of shards, unless a row varies it.
const SHARDS: u32 = 1;
/// The number of connections, unless a row varies it.
const CONNECTIONS: u32 = 50;
/// With larger values there are fewer keys, so that filling takes no longer than measuring.
const FILL_BYTES: u64 = 64 << 20;
const KEYS: u64 = 100_000;
/// The default number of keys with `--quick`.
const QUICK_KEYS: u64 = 2_000;
/// The rates of the open loop, in percent of the peak.
const LOADS: [u32; 4] = [25, 50, 75, 90];

/// A group of related rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Group {
    /// Common commands on three nodes with one shard.
    Default,
    /// The same on five nodes with five shards.
    FiveNodes,
    /// Closed loop: numbers of connections, with and without a pipeline.
    Closed,
    /// Clients on the leader only, or on the followers only.
    Placing,
    /// Open loop at shares of each system's peak.
    Open,
    /// Sizes of values.
    Sizes,
    /// Workloads of YCSB.
    Ycsb,
    /// Numbers of shards.
    Shards,
    /// While snapshots are written.
    Snapshot,
    /// With one dead follower.
    FollowerDead,
    /// The leader is killed under load.
    LeaderKilled,
}

/// The nodes of Flotilla to which clients connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Clients {
    AllNodes,
    /// The leader of shard 1.
    Leader,
    Followers,
}

/// The configuration of the Flotilla cluster and of the peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Setup {
    pub(super) nodes: u16,
    pub(super) shards: u32,
    /// Whether snapshots are written all the time.
    pub(super) snapshots: bool,
    /// Whether a follower is killed before the measurement.
    pub(super) follower_dead: bool,
}

/// One row of the page.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Point {
    pub(super) group: Group,
    pub(super) title: String,
    pub(super) setup: Setup,
    pub(super) clients: Clients,
    /// The arguments of `flotilla bench`.
    pub(super) arguments: Vec<String>,
    /// The peers to compare with.
    pub(super) peers: Vec<Kind>,
}

impl Group {
    pub(super) const ALL: [Self; 11] = [
        Self::Default,
        Self::FiveNodes,
        Self::Closed,
        Self::Placing,
        Self::Open,
        Self::Sizes,
        Self::Ycsb,
        Self::Shards,
        Self::Snapshot,
        Self::FollowerDead,
        Self::LeaderKilled,
    ];

    /// The name on the command line.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Default => "default",
            Self::FiveNodes => "five-nodes",
            Self::Closed => "closed",
            Self::Placing => "placing",
            Self::Open => "open",
            Self::Sizes => "sizes",
            Self::Ycsb => "ycsb",
            Self::Shards => "shards",
            Self::Snapshot => "snapshot",
            Self::FollowerDead => "follower-dead",
            Self::LeaderKilled => "leader-killed",
        }
    }

    /// The heading on the page.
    pub(super) fn title(self) -> &'static str {
        match self {
            Self::Default => "Three nodes, one shard",
            Self::FiveNodes => "Five nodes, five shards",
            Self::Closed => "Closed loop",
            Self::Placing => "Closed loop, one shard, clients on some nodes only",
            Self::Open => "Open loop, at a share of each system's own peak",
            Self::Sizes => "Sizes of values",
            Self::Ycsb => "YCSB, scrambled zipfian keys",
            Self::Shards => "Numbers of shards",
            Self::Snapshot => "While snapshots are written",
            Self::FollowerDead => "With a follower dead",
            Self::LeaderKilled => "Longest time without a reply after `kill -9` of the leader",
        }
    }

    /// The group's rows.
    pub(super) fn points(self, options: &Options) -> Vec<Point> {
        let points = match self {
            Self::Default => common(self, 3, SHARDS),
            Self::FiveNodes => common(self, 5, 5),
            Self::Closed => closed(),
            Self::Placing => placing(),
            Self::Open => open(),
            Self::Sizes => sizes(),
            Self::Ycsb => ycsb(options.quick),
            Self::Shards => shards(),
            Self::Snapshot => snapshot(),
            Self::FollowerDead => follower_dead(),
            Self::LeaderKilled => leader_killed(),
        };
        let mut points: Vec<Point> = points
            .into_iter()
            .map(|mut point| {
                point.peers.retain(|kind| options.peers.contains(kind));
                point
            })
            .collect();
        if options.quick {
            // Keep the first and the last row, which are the extremes. No group is empty.
            let last = points.len() - 1;
            let mut at = 0..;
            points.retain(|_| at.next().is_some_and(|at| at == 0 || at == last));
            for Point { arguments, .. } in &mut points {
                if !arguments.iter().any(|argument| argument == "--keys") {
                    arguments.extend(["--keys".to_owned(), QUICK_KEYS.to_string()]);
                }
            }
        }
        points
    }
}

impl Point {
    /// The arguments that determine the keys and the size of their values.
    pub(super) fn keys(&self) -> Vec<&String> {
        let says = |pair: &&[String]| matches!(&*pair[0], "--keys" | "--value-bytes");
        self.arguments.windows(2).filter(says).flatten().collect()
    }

    fn new(group: Group, title: String, arguments: &str) -> Self {
        Self {
            group,
            title,
            setup: Setup { nodes: 3, shards: SHARDS, snapshots: false, follower_dead: false },
            clients: Clients::AllNodes,
            arguments: arguments.split_whitespace().map(str::to_owned).collect(),
            peers: Kind::ALL.to_vec(),
        }
    }
}

/// SET and GET.
const WORKLOADS: [(&str, &str); 2] = [("set", "SET"), ("get", "GET")];

fn common(group: Group, nodes: u16, shards: u32) -> Vec<Point> {
    let rows = [
        ("SET", "set"),
        ("GET", "get"),
        ("SET, pipeline depth 16", "set --pipeline 16"),
        ("GET, pipeline depth 16", "get --pipeline 16"),
        ("MGET of ten keys", "mget"),
        ("EVAL of a rate limiter", "eval"),
    ];
    let point = |(title, workload): (&str, &str)| {
        let arguments = format!("--connections {CONNECTIONS} --workload {workload}");
        let mut point = Point::new(group, title.to_owned(), &arguments);
        (point.setup.nodes, point.setup.shards) = (nodes, shards);
        point.peers.retain(|kind| {
            *kind == Kind::Redis || (nodes == 3 && matches!(workload, "set" | "get"))
        });
        point
    };
    rows.map(point).into()
}

fn closed() -> Vec<Point> {
    let mut points = Vec::new();

    for connections in [16, 64, 256, 1] {
        for pipeline in [1, 16] {
            for (workload, name) in WORKLOADS {
                let title = match pipeline {
                    1 => format!("{name}, {connections} connections"),
                    _ => format!("{name}, {connections} connections, pipeline depth {pipeline}"),
                };
                let arguments = format!(
                    "--connections {connections} --pipeline {pipeline} --workload {workload}"
                );
                let mut point = Point::new(Group::Closed, title, &arguments);
                if connections == 1 {
                    point.title = point.title.replace("connections", "connection");

                    point.clients = Clients::Leader;
                }
                points.push(point);
            }
        }
    }
    points
}

fn placing() -> Vec<Point> {
    let mut points = Vec::new();
    for (clients, place) in
        [(Clients::Leader, "on the leader"), (Clients::Followers, "on the followers")]
    {
        for (workload, name) in WORKLOADS {
            let arguments = format!("--connections {CONNECTIONS} --workload {workload}");
            let title = format!("{name}, {CONNECTIONS} connections {place}");
            let mut point = Point::new(Group::Placing, title, &arguments);

            point.clients = clients;
            points.push(point);
        }
    }
    points
}

fn open() -> Vec<Point> {
    let mut points = Vec::new();
    for (workload, name) in WORKLOADS {
        for percent in LOADS {
            let arguments =
                format!("--connections {CONNECTIONS} --workload {workload} --rate {percent}%");
            let title = format!("{name}, {CONNECTIONS} connections, {percent} % of the peak");
            points.push(Point::new(Group::Open, title, &arguments));
        }
    }
    points
}

fn sizes() -> Vec<Point> {
    let mut points = Vec::new();
    for bytes in [16, 256, 1 << 10, 16 << 10, 64 << 10] {
        let keys = (FILL_BYTES / bytes).min(KEYS);
        for (workload, name) in WORKLOADS {
            let arguments = format!(
                "--connections {CONNECTIONS} --workload {workload} --value-bytes {bytes} --keys \
                 {keys}"
            );
            let title = format!("{name}, values of {bytes} bytes");
            points.push(Point::new(Group::Sizes, title, &arguments));
        }
    }
    points
}

fn ycsb(quick: bool) -> Vec<Point> {
    let keys = if quick { QUICK_KEYS } else { 10 * KEYS };
    let workloads = [
        ("ycsb-a", "A: half reads, half updates"),
        ("ycsb-b", "B: 95 % reads"),
        ("ycsb-c", "C: reads only"),
        ("ycsb-f", "F: half reads, half read-modify-write"),
    ];
    let point = |(workload, title): (&str, &str)| {
        let arguments = format!("--connections {CONNECTIONS} --workload {workload} --keys {keys}");
        Point::new(Group::Ycsb, title.to_owned(), &arguments)
    };
    workloads.into_iter().map(point).collect()
}

fn shards() -> Vec<Point> {
    let mut points = Vec::new();
    for shards in [1, 3, 16, 1_024] {
        for (workload, name) in WORKLOADS {
            let arguments = format!("--connections {CONNECTIONS} --workload {workload}");
            let plural = if shards == 1 { "" } else { "s" };
            let title = format!("{name}, {shards} shard{plural}");
            let mut point = Point::new(Group::Shards, title, &arguments);
            point.setup.shards = shards;
            point.peers = vec![Kind::Redis];
            points.push(point);
        }
    }
    points
}

fn snapshot() -> Vec<Point> {
    let point = |(workload, name): (&str, &str)| {
        let arguments = format!("--connections {CONNECTIONS} --workload {workload}");
        let title = format!("{name}, {CONNECTIONS} connections");
        let mut point = Point::new(Group::Snapshot, title, &arguments);
        point.setup.snapshots = true;
        point
    };
    [("set", "SET"), ("mixed", "half GET, half SET")].into_iter().map(point).collect()
}

fn follower_dead() -> Vec<Point> {
    let point = |(workload, name): (&str, &str)| {
        let arguments = format!("--connections {CONNECTIONS} --workload {workload}");
        let title = format!("{name}, {CONNECTIONS} connections");
        let mut point = Point::new(Group::FollowerDead, title, &arguments);
        point.setup.follower_dead = true;
        point
    };
    WORKLOADS.into_iter().map(point).collect()
}

/// A low rate that every system sustains, so that only a missing leader causes a gap.
fn leader_killed() -> Vec<Point> {
    let arguments = "--connections 16 --workload set --rate 500 --keys 1000";
    let title = "SET, 500 a second on all nodes".to_owned();
    let mut point = Point::new(Group::LeaderKilled, title, arguments);

    point.peers = vec![Kind::Etcd];
    vec![point]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(text: &str) -> Options {
        crate::parsed(text).expect("they are right")
    }

    #[test]
    fn every_group_has_a_name_and_rows() {
        for group in Group::ALL {
            assert_eq!(
                <Group as clap::ValueEnum>::from_str(group.name(), false).expect("its own"),
                group
            );
            let all = group.points(&options(""));
            assert!(!all.is_empty() && all.iter().all(|point| point.group == group));
            let quick = group.points(&options("--quick --peers redis"));
            assert!((1..=2).contains(&quick.len()), "{quick:?}");
            assert!(quick.iter().all(|point| !point.peers.contains(&Kind::Etcd)));
        }
    }

    #[test]
    fn rows_with_the_same_keys_are_known() {
        let [closed, sizes] = [Group::Closed, Group::Sizes].map(|group| group.points(&options("")));
        assert!(closed.iter().all(|point| point.keys().is_empty()));
        assert_eq!(sizes[0].keys(), sizes[1].keys());
        assert_ne!(sizes[1].keys(), sizes[2].keys());
    }

    #[test]
    fn large_values_have_few_keys() {
        let points = Group::Sizes.points(&options(""));
        let last = points.last().expect("there are some");
        let keys = last.arguments.last().and_then(|keys| keys.parse::<u64>().ok());
        assert_eq!(keys, Some(1_024));
    }
}
