//! Runs all cases side by side on one cluster, and judges what their clients have seen.
//!
//! A history passes if some serial order gives the same replies. The orders run on fresh keys of
//! the healed cluster, so the cases need no expected values.

use trefoil_wire::refusal::Code;
use trefoil_wire::resp::client::Value;

use super::cases::{CASES, Case, expand};
use crate::data::Shown;
use crate::invariants::is_refusal;
use crate::rng::Rng;
use crate::scenario::Topology;
use crate::scenario::plan::Plan;
use crate::scenario::script::Script;
use crate::world::{Connection, Host, MS, Micros, Thread, words};

/// The number of the client that runs the rival. Those of the deposed primaries follow.
const RIVAL: u8 = 1;
/// The time that a successor needs, from the cut.
pub(super) const TAKEOVER_MS: u64 = 2_500;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Action {
    /// The case's command, from this client.
    Command(u8),
    Rival,
    Read,
}

/// An action, and its reply unless that is in doubt.
type Step = (Action, Option<String>);

/// The history of one case.
#[derive(Default)]
struct History {
    /// The steps that were answered, one after the other.
    steps: Vec<Step>,
    /// The commands that overlap all later steps: the client, its connection, and how many steps
    /// had ended before.
    overlapping: Vec<(u8, Connection, usize)>,
}

/// A leaderless cluster in which every node stores everything, with the keys of all cases.
pub(super) struct Trial {
    pub(super) script: Script,
    histories: [History; CASES.len()],
    serial_runs: usize,
}

fn prefix(case: usize) -> String {
    format!("case{case}:")
}

fn commands(case: &Case, prefix: &str, action: Action) -> Vec<Vec<String>> {
    match action {
        Action::Command(client) => vec![expand(case.command, prefix, client)],
        Action::Rival => vec![expand(case.rival, prefix, RIVAL)],
        Action::Read => {
            let reads = case.reads.iter().map(|line| expand(line, prefix, RIVAL));
            [words("MULTI")].into_iter().chain(reads).chain([words("EXEC")]).collect()
        }
    }
}

/// A reply as text, without the prefix of its keys. An error starts with `-`.
fn show(reply: &Value, prefix: &str) -> String {
    match (reply, reply.as_elements(), reply.as_bytes()) {
        (Value::Error(text), ..) => format!("-{}", text.escape_ascii()),
        (Value::Integer(number), ..) => number.to_string(),
        (_, Some(items), _) => {
            format!("[{}]", items.iter().map(|it| show(it, prefix)).collect::<Vec<_>>().join(" "))
        }
        (.., Some(text)) => String::from_utf8_lossy(text).replace(prefix, ""),
        _ => format!("{reply:?}"),
    }
}

impl Trial {
    /// Returns the cluster and its nodes, starting with the primary.
    pub(super) fn start<const NODES: usize>() -> (Trial, [Host; NODES]) {
        let mut rng = Rng::new(1);
        let plan = Plan {
            nodes: NODES + 1,
            shards: NODES,
            stores_everything: true,
            discovers: true,
            restart_after: MS,
            ..Plan::draw(Topology::Leaderless, &mut rng)
        };
        let script = Script::of(plan, rng);
        let mut trial = Trial { script, histories: Default::default(), serial_runs: 0 };
        for (at, case) in CASES.iter().enumerate() {
            trial.set_up(0, case, &prefix(at));
        }
        let primary = trial.elect(&Vec::from_iter(0..NODES));
        (trial, std::array::from_fn(|at| (primary + at) % NODES))
    }

    fn set_up(&mut self, host: Host, case: &Case, prefix: &str) {
        for line in case.setup {
            let reply = self.call(host, &[expand(line, prefix, 0)], prefix);
            assert!(!reply.starts_with('-'), "{line}: {reply}");
        }
    }

    /// Makes one of these nodes the primary of all keys, without writing them, and returns it. If
    /// all nodes are reachable, it gets read leases and runs its next commands without asking them.
    pub(super) fn elect(&mut self, hosts: &[Host]) -> Host {
        let keys = (0..CASES.len()).flat_map(|at| ["a", "b", "c"].map(|it| prefix(at) + it));
        let keys: Vec<_> = keys.chain(["warm".to_owned()]).collect();
        let line = format!("EVAL return(1) {} {}", keys.len(), keys.join(" "));
        assert_eq!(self.script.call(hosts[0], &line), "Integer(1)");
        let mut is_primary =
            |host: &Host| !self.script.call(*host, "INFO replication").contains("primary_shards:0");
        let primary = hosts.iter().copied().find(&mut is_primary).expect("one has run the script");
        self.script.run(2_000);
        for _ in 0..20 {
            self.script.call(primary, "GETSET warm 1");
            self.script.run(10);
        }
        primary
    }

    /// Sends commands on a new connection, and returns the last reply.
    pub(super) fn call(&mut self, host: Host, commands: &[Vec<String>], prefix: &str) -> String {
        let mut connection = Connection::open(&self.script.cluster.world.network, host, 0);
        connection.send(commands);
        let mut replies = Vec::new();
        self.script.wait(15_000, |_| {
            replies.extend(connection.receive().expect("the connection stays open"));
            replies.len() == commands.len()
        });
        show(&replies[commands.len() - 1], prefix)
    }

    /// Has a primary with read leases run the command of every case, and lets `cut` strike before
    /// it sends any.
    pub(super) fn interrupt(&mut self, primary: Host, cut: impl FnOnce(&mut Script)) {
        let cases = 0..CASES.len();
        let contents = |script: &Script, at: usize| {
            let node = script.cluster.world.machines[primary].node().expect("it runs");
            let key = |name| prefix(at) + name;
            ["a", "b"].map(|it| Shown::of(&node.replica.keyspace, 0, key(it).as_bytes()))
        };
        let before: Vec<_> = cases.clone().map(|at| (at, contents(&self.script, at))).collect();
        let unchanged = |script: &Script| -> Vec<_> {
            let same = before.iter().filter(|(at, old)| contents(script, *at) == *old);
            same.map(|(at, _)| CASES[*at].name).collect()
        };
        // The commands arrive together, and so share a read barrier.
        self.script.stall(primary, &[Thread::FirstWorker, Thread::SecondWorker], 2);
        // Otherwise the first worker would send that barrier, or its records, at once.
        self.script.stall(primary, &[Thread::Peers], 3);
        for at in cases {
            let history = &mut self.histories[at];
            let client = RIVAL + 1 + history.overlapping.len() as u8;
            let connection = Connection::open(&self.script.cluster.world.network, primary, 0);
            connection.send(&commands(&CASES[at], &prefix(at), Action::Command(client)));
            history.overlapping.push((client, connection, history.steps.len()));
        }
        self.script.wait(500, |it| unchanged(it).len() < before.len());
        cut(&mut self.script);
        // The other commands run, and all records reach the log.
        self.script.run(15);
        assert_eq!(unchanged(&self.script), [""; 0], "the primary does not run these commands");
    }

    fn perform(&mut self, host: Host, at: usize, action: Action) -> String {
        let reply = self.call(host, &commands(&CASES[at], &prefix(at), action), &prefix(at));
        self.histories[at].steps.push((action, Some(reply.clone())));
        reply
    }

    pub(super) fn run_rivals(&mut self, host: Host) {
        (0..CASES.len()).for_each(|at| _ = self.perform(host, at, Action::Rival));
    }

    /// Reads every case with quorums. Returns whether all reads have succeeded.
    pub(super) fn try_read(&mut self, host: Host) -> bool {
        (0..CASES.len()).all(|at| {
            let is_error = self.perform(host, at, Action::Read).starts_with('-');
            self.histories[at].steps.pop_if(|_| is_error).is_none()
        })
    }

    pub(super) fn run_to(&mut self, time: Micros) {
        self.script.run(time.saturating_sub(self.script.cluster.world.now).div_ceil(MS));
    }

    /// Waits for the cluster to heal.
    pub(super) fn heal(&mut self, cut_until: Micros) {
        self.run_to(cut_until + 2_000 * MS);
        self.script.wait(20_000, |it| it.cluster.complaint().is_none());
    }

    /// Heals the cluster, and requires a serial order for each case.
    pub(super) fn judge(mut self, cut_until: Micros) {
        self.heal(cut_until);
        let hosts: Vec<_> = self.script.cluster.active_hosts().collect();
        let mut faults = Vec::new();
        for (at, case) in CASES.iter().enumerate() {
            let last = self.perform(hosts[at % hosts.len()], at, Action::Read);
            for &host in &hosts {
                let own = [words("CONSISTENCY R 1 W 1")].into_iter();
                let read: Vec<_> = own.chain(commands(case, &prefix(at), Action::Read)).collect();
                let own = self.call(host, &read, &prefix(at));
                if own != last {
                    faults.push(format!("{}: n{host} has {own} instead of {last}", case.name));
                }
            }
            if case.command.starts_with("ONCE") {
                self.perform(hosts[0], at, Action::Command(RIVAL + 1));
                self.perform(hosts[1], at, Action::Read);
            }
            let history = std::mem::take(&mut self.histories[at]);
            let steps = history
                .steps
                .iter()
                .flat_map(|(action, reply)| Some(format!("{action:?}: {}", reply.as_ref()?)));
            let steps = steps.collect::<Vec<_>>().join(", then ");
            if !history.orders(&prefix(at)).iter().any(|it| self.reproduces(case, it)) {
                faults.push(format!("{}: no serial order gives {steps}", case.name));
            }
        }
        assert!(faults.is_empty(), "P17: {faults:#?}");
    }

    /// Whether the steps get the same replies when they run one after the other.
    fn reproduces(&mut self, case: &Case, order: &[Step]) -> bool {
        self.serial_runs += 1;
        let prefix = format!("{{serial}}{}:", self.serial_runs);
        self.set_up(0, case, &prefix);
        order.iter().all(|(action, expected)| {
            let reply = self.call(0, &commands(case, &prefix, *action), &prefix);
            assert!(!reply.starts_with('-'), "{}: {reply}", case.name);
            expected.as_ref().is_none_or(|expected| *expected == reply)
        })
    }
}

impl History {
    /// All orders that respect real time. A command in doubt may be missing from them.
    fn orders(self, prefix: &str) -> Vec<Vec<Step>> {
        let mut orders = vec![self.steps];
        for (client, mut connection, earliest) in self.overlapping {
            let reply = connection.receive().ok().flatten().map(|it| show(&it, prefix));
            let reply =
                reply.filter(|it| !it.strip_prefix('-').is_some_and(|it| Code::Unknown.begins(it)));
            let step = (Action::Command(client), reply);
            let with_step = |order: &Vec<Step>| -> Vec<Vec<Step>> {
                let insert =
                    |at| [&order[..at], std::slice::from_ref(&step), &order[at..]].concat();
                (earliest..order.len()).map(insert).collect()
            };
            let longer: Vec<_> = orders.iter().flat_map(with_step).collect();
            match &step.1 {
                None => orders.extend(longer),
                Some(reply) if is_refusal(reply.trim_start_matches('-')) => {}
                Some(_) => orders = longer,
            }
        }
        orders
    }
}
