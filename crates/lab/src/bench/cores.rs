//! Chooses the cores of servers and load generators, and the thread counts of the sweep.

use std::collections::BTreeSet;

use anyhow::{Context, Result, bail};

/// The largest thread count that the sweep chooses by itself.
const THREADS_MAX: usize = 32;

/// The CPUs that a run uses: at least two, and one per physical core if there are two of those.
pub(super) struct Cores {
    cpus: Vec<usize>,
    /// Whether the CPUs are hardware threads of a single physical core.
    pub(super) are_siblings: bool,
}

/// The thread counts of the sweep.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Sweep {
    /// Each thread count, with the CPUs of the server.
    pub(super) steps: Vec<(usize, Vec<usize>)>,
    /// The CPUs of the load generator: the same in every step, and never a server's.
    pub(super) generator: Vec<usize>,
}

impl Cores {
    /// Reads this process's affinity and the machine's topology.
    pub(super) fn detect() -> Result<Cores> {
        let allowed = trefoil_platform::allowed_cpus().context("cannot read the CPU affinity")?;
        let with_siblings = |cpu: usize| {
            let path = format!("/sys/devices/system/cpu/cpu{cpu}/topology/thread_siblings_list");
            (cpu, std::fs::read_to_string(path).unwrap_or_else(|_| cpu.to_string()))
        };
        Cores::choose(&allowed.into_iter().map(with_siblings).collect::<Vec<_>>())
    }

    /// Takes CPUs, each with a name of its physical core.
    fn choose(allowed: &[(usize, String)]) -> Result<Cores> {
        if allowed.len() < 2 {
            bail!("the server and the load generator need a core each, but only one is available");
        }
        let mut seen = BTreeSet::new();
        let firsts = allowed.iter().filter(|(_, core)| seen.insert(core));
        let cpus: Vec<usize> = firsts.map(|(cpu, _)| *cpu).collect();
        if cpus.len() < 2 {
            return Ok(Cores { cpus: vec![allowed[0].0, allowed[1].0], are_siblings: true });
        }
        Ok(Cores { cpus, are_siblings: false })
    }

    pub(super) fn count(&self) -> usize {
        self.cpus.len()
    }

    /// The CPU of a server with one thread.
    pub(super) fn server(&self) -> &[usize] {
        &self.cpus[..1]
    }

    /// The CPU of its load generator.
    pub(super) fn generator(&self) -> &[usize] {
        &self.cpus[1..2]
    }

    /// Both of them, which the nodes of a cluster share with the load generator.
    pub(super) fn both(&self) -> &[usize] {
        &self.cpus[..2]
    }

    /// Doubles the threads for as long as half of the cores are left for the load generator.
    /// Returns None if that allows only one thread. `forced` counts are used regardless, and
    /// share the server's half if they exceed it.
    pub(super) fn sweep(&self, forced: &[u16]) -> Option<Sweep> {
        let half = self.cpus.len() / 2;
        let mut counts: Vec<usize> = forced.iter().copied().map(usize::from).collect();
        if counts.is_empty() {
            let doubled = std::iter::successors(Some(1_usize), |count| Some(count * 2));
            counts = doubled.take_while(|count| *count <= half.min(THREADS_MAX)).collect();
            if counts.len() < 2 {
                return None;
            }
        }
        let reserved = half.min(*counts.iter().max()?);
        let step = |count: usize| (count, self.cpus[..count.min(reserved)].to_vec());
        let generator = self.cpus[reserved..].iter().copied().take(2 * THREADS_MAX).collect();
        Some(Sweep { steps: counts.into_iter().map(step).collect(), generator })
    }
}

/// Formats CPUs for `taskset -c`.
pub(super) fn list(cpus: &[usize]) -> String {
    cpus.iter().map(usize::to_string).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machine(count: usize) -> Cores {
        Cores { cpus: (0..count).collect(), are_siblings: false }
    }

    #[test]
    fn fewer_than_four_cores_have_no_sweep() {
        assert_eq!(machine(2).sweep(&[]), None);
        assert_eq!(machine(3).sweep(&[]), None);
        let steps = vec![(1, vec![0]), (2, vec![0, 1])];
        assert_eq!(machine(4).sweep(&[]), Some(Sweep { steps, generator: vec![2, 3] }));
    }

    #[test]
    fn threads_double_up_to_half_of_the_cores() {
        let counts = |cores| -> Vec<usize> {
            let sweep = machine(cores).sweep(&[]).expect("enough cores");
            sweep.steps.iter().map(|(count, _)| *count).collect()
        };
        assert_eq!(counts(12), [1, 2, 4]);
        assert_eq!(counts(16), [1, 2, 4, 8]);
        assert_eq!(counts(256), [1, 2, 4, 8, 16, 32]);
    }

    #[test]
    fn every_thread_has_a_core_that_the_generator_does_not_use() {
        for cores in 4..200 {
            let Sweep { steps, generator } = machine(cores).sweep(&[]).expect("enough cores");
            for (count, cpus) in steps {
                assert_eq!(cpus.len(), count);
                assert!(generator.len() >= count);
                assert!(cpus.iter().all(|cpu| !generator.contains(cpu)));
            }
        }
    }

    #[test]
    fn forced_threads_share_the_servers_half() {
        let steps = vec![(1, vec![0]), (4, vec![0])];
        assert_eq!(machine(2).sweep(&[1, 4]), Some(Sweep { steps, generator: vec![1] }));
    }

    #[test]
    fn hardware_threads_of_one_core_count_once() {
        let choose = |cpus: &[(usize, &str)]| {
            let named: Vec<_> = cpus.iter().map(|(cpu, core)| (*cpu, (*core).to_owned())).collect();
            Cores::choose(&named).map(|cores| (cores.cpus, cores.are_siblings)).ok()
        };
        let two_cores = [(4, "4-5"), (5, "4-5"), (6, "6-7"), (7, "6-7")];
        assert_eq!(choose(&two_cores), Some((vec![4, 6], false)));
        assert_eq!(choose(&two_cores[..2]), Some((vec![4, 5], true)));
        assert_eq!(choose(&two_cores[..1]), None);
    }
}
