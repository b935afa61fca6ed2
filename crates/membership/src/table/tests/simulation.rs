//! Runs random membership changes against a model of quorum replication. Nodes install tables late,
//! and commands are delayed and repeated. `MEMBERSHIP_SEEDS` sets the number of seeds.

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{RngExt as _, SeedableRng as _};
use trefoil_clock::{SortedMap, SortedSet};

use super::{candidate, cluster, replicas};
use crate::table::{Command, Mode, Phase, ReplicaId, State, Table, Target};

struct World {
    seed: u64,
    rng: StdRng,
    table: Table,
    /// The table in force on each running member.
    installed: SortedMap<ReplicaId, Table>,
    /// The one shard whose data is modelled.
    shard: usize,
    /// The members that serve it, with the writes that each holds.
    replicas: SortedMap<ReplicaId, SortedSet<u32>>,
    acknowledged: SortedSet<u32>,
    history: Vec<Command>,
}

impl World {
    fn new(seed: u64) -> World {
        let mut rng = StdRng::seed_from_u64(seed);
        let table = cluster(Mode::Leaderless, Some(rng.random_range(2..=5)), &["n0"]);
        World {
            seed,
            shard: rng.random_range(0..32),
            rng,
            installed: [(0, table.clone())].into(),
            table,
            replicas: [(0, SortedSet::new())].into(),
            acknowledged: SortedSet::new(),
            history: Vec::new(),
        }
    }

    fn submit(&mut self, command: Command) {
        let (seed, after) = (self.seed, self.table.after(&command));
        self.history.push(command);
        let Ok(table) = after else { return };
        assert!(table.is_valid(), "seed {seed}");
        for (old, new) in self.table.members.iter().zip(&table.members) {
            assert_eq!(old.first_node, new.first_node, "seed {seed}: an id was reused");
            assert!(old.state != State::Removed || old == new, "seed {seed}");
        }
        for (old, new) in replicas(&self.table).iter().zip(&replicas(&table)) {
            assert!((new - old).len() <= 1 && (old - new).len() <= 1, "seed {seed}");
        }
        assert!(table.live().filter(|(_, it)| it.state != State::Active).count() <= 1);
        self.table = table;
        let is_live = |id: &ReplicaId| self.table.live().any(|(live, _)| live == *id);
        self.installed.retain(|id, _| is_live(id));
        self.replicas.retain(|id, _| is_live(id));
        if matches!(self.history.last(), Some(Command::Evict(_) | Command::Replace(_))) {
            self.acknowledged.retain(|write| self.replicas.values().any(|it| it.contains(write)));
        }
    }

    fn any_member(&mut self) -> ReplicaId {
        let live: Vec<_> = self.table.live().map(|(id, _)| id).collect();
        *live.choose(&mut self.rng).expect("a member")
    }

    fn operate(&mut self, step: u16) {
        let command = match self.rng.random_range(0..40) {
            0 => Command::Evict(Target::Member(self.any_member())),
            1 => Command::Replace(self.any_member()),
            2..8 => Command::Drain(self.any_member()),
            8..16 => Command::SetN(self.rng.random_range(2..=5)),
            _ => Command::Join(candidate(step, &format!("n{step}"))),
        };
        self.submit(command);
    }

    fn quorum_n(&self, id: ReplicaId) -> usize {
        self.installed[&id].placement.as_ref().expect("shards").quorum_n.into()
    }

    /// A random quorum as member `id` counts it. None if it refuses commands.
    fn quorum(&mut self, id: ReplicaId) -> Option<Vec<ReplicaId>> {
        self.replicas.get(&id)?;
        let size = match (self.quorum_n(id), self.installed[&id].members[usize::from(id)].state) {
            (1, State::Active) => 1,
            (1, _) => return None,
            (n, _) => n / 2 + 1 + self.replicas.len().saturating_sub(n),
        };
        let mut ids: Vec<_> = self.replicas.keys().copied().collect();
        ids.shuffle(&mut self.rng);
        ids.sort_by_key(|other| *other != id);
        ids.get(..size).map(<[_]>::to_vec)
    }

    fn read_and_write(&mut self, write: u32) {
        let id = self.any_member();
        let Some(quorum) = self.quorum(id) else { return };
        let is_seen = |write| quorum.iter().any(|id| self.replicas[id].contains(write));
        assert!(self.acknowledged.iter().all(is_seen), "seed {}: a stale read", self.seed);
        for id in quorum {
            self.replicas.entry(id).or_default().insert(write);
        }
        self.acknowledged.insert(write);
    }

    /// Lets one member do the next thing that a node would.
    fn work(&mut self) {
        let id = self.any_member();
        let member = &self.table.members[usize::from(id)];
        let (node, state) = (member.first_node, member.state);
        if state == State::Reserved {
            return;
        }
        let knows = |table: &Table| table.members.len() > usize::from(id);
        assert!(self.installed.values().all(knows), "seed {}: an unknown id runs", self.seed);
        if !self.installed.contains_key(&id) || self.rng.random_bool(0.7) {
            self.installed.insert(id, self.table.clone());
        }
        let is_placed = self.move_shard(id);
        let Some(round) = self.installed[&id].round.clone() else { return };
        match round.phase {
            Phase::Transfer if !is_placed => return,
            Phase::Sync => self.replicate(id),
            Phase::Install | Phase::Transfer => {}
        }
        self.submit(Command::Done { node, step: round.step });
    }

    /// Takes or drops the shard. Returns whether there was nothing to do.
    fn move_shard(&mut self, id: ReplicaId) -> bool {
        let assigned = replicas(&self.installed[&id]).swap_remove(self.shard);
        match (assigned.contains(&id), self.replicas.contains_key(&id)) {
            (true, false) => {
                let donors = self.replicas.values().take(self.quorum_n(id) / 2 + 1);
                self.replicas.insert(id, donors.flatten().copied().collect());
            }
            (false, true) if assigned.iter().all(|id| self.replicas.contains_key(id)) => {
                self.replicate(id);
                self.replicas.remove(&id);
            }
            (is_assigned, serves) => return is_assigned == serves,
        }
        false
    }

    fn replicate(&mut self, from: ReplicaId) {
        let writes = self.replicas.get(&from).cloned().unwrap_or_default();
        self.replicas.values_mut().for_each(|held| held.extend(&writes));
    }

    fn check_convergence(&mut self) {
        if let Some(id) = self.table.vacancy {
            self.submit(Command::Evict(Target::Member(id)));
        }
        let has_ended = (0..20_000).any(|_| {
            self.work();
            self.table.round.is_none()
        });
        let (seed, placement) = (self.seed, self.table.placement.as_ref().expect("shards"));
        assert!(has_ended, "seed {seed}: {:?}", self.table.progress());
        assert!(self.table.live().all(|(_, it)| it.state == State::Active), "seed {seed}");
        let n = self.table.live().count().min(placement.n.into());
        assert_eq!(usize::from(placement.quorum_n), n, "seed {seed}");
        assert!(placement.replicas.iter().all(|replicas| replicas.len() == n), "seed {seed}");
        let loads = || self.table.live().map(|(id, _)| placement.load(id));
        assert!(loads().max() <= loads().min().map(|least| least + 1), "seed {seed}");
    }
}

#[test]
fn quorum_reads_see_every_acknowledged_write_through_membership_changes() {
    let seeds = std::env::var("MEMBERSHIP_SEEDS").map_or(25, |it| it.parse().expect("a number"));
    let mut writes = 0;
    for seed in 0..seeds {
        let mut world = World::new(seed);
        for step in 1..1_000 {
            match world.rng.random_range(0..20) {
                0 => world.operate(step),
                1 => {
                    let repeated = world.history.choose(&mut world.rng).cloned();
                    repeated.into_iter().for_each(|command| world.submit(command));
                }
                2..8 => world.read_and_write(step.into()),
                _ => world.work(),
            }
        }
        world.check_convergence();
        writes += world.acknowledged.len() as u64;
    }
    assert!(writes > 50 * seeds, "only {writes} writes found a quorum");
}
