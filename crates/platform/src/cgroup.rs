//! Reads the memory limit, CPU quota and CPU throttling of this process's control groups, v1 or v2.
//!
//! A file that is missing or malformed means that there is no limit.

use std::fs;
use std::path::{Component, Path, PathBuf};

/// The directories of the process's cgroup and of its visible ancestors, for two controllers.
#[derive(Default)]
pub struct Cgroup {
    memory: Vec<PathBuf>,
    cpu: Vec<PathBuf>,
}

/// One cgroup's counters of CPU throttling.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Throttling {
    /// The quota periods in which it had work.
    pub periods: u64,
    /// Those in which it used up its quota.
    pub throttled: u64,
    /// The time for which it was paused, summed over the cores.
    pub paused_ms: u64,
}

impl Cgroup {
    /// Finds the directories. A system without control groups has none, and so no limits.
    pub fn current() -> Cgroup {
        if crate::HAS_PROCFS { Cgroup::find(Path::new("/")) } else { Cgroup::default() }
    }

    fn find(root: &Path) -> Cgroup {
        let (groups, mounts) = (read(root, "proc/self/cgroup"), read(root, "proc/self/mountinfo"));
        let of = |controller| directories(root, controller, &groups, &mounts).unwrap_or_default();
        Cgroup { memory: of("memory"), cpu: of("cpu") }
    }

    /// The lowest limit in bytes, if it is below the machine's memory.
    pub fn memory_limit(&self, machine_bytes: u64) -> Option<u64> {
        let hard = self.hard_memory_limit(machine_bytes);
        let soft = self.memory.iter().filter_map(|dir| number(dir, "memory.high"));
        soft.chain([hard]).filter(|bytes| (1..machine_bytes).contains(bytes)).min()
    }

    /// The size at which the process is killed. Above `memory.high` it is only slowed down.
    pub fn hard_memory_limit(&self, machine_bytes: u64) -> u64 {
        let limits = self.memory.iter().flat_map(|dir| {
            // Only v1 reports the limits of ancestors that are not visible.
            let inherited = field(&read(dir, "memory.stat"), "hierarchical_memory_limit");
            [number(dir, "memory.max"), number(dir, "memory.limit_in_bytes"), inherited]
        });
        limits.flatten().filter(|bytes| *bytes > 0).fold(machine_bytes, u64::min)
    }

    /// The lowest CPU quota, in cores.
    pub fn cpu_quota(&self) -> Option<f64> {
        let of_dir = |dir: &PathBuf| {
            let (quota_us, period_us) = match read(dir, "cpu.max").trim().split_once(' ') {
                Some((quota, period)) => (quota.parse().ok()?, period.parse().ok()?),
                None => (number(dir, "cpu.cfs_quota_us")?, number(dir, "cpu.cfs_period_us")?),
            };
            (quota_us > 0 && period_us > 0).then(|| quota_us as f64 / period_us as f64)
        };
        self.cpu.iter().filter_map(of_dir).reduce(f64::min)
    }

    /// The counters of each level, because throttling is counted where the quota is set.
    pub fn throttling(&self) -> Vec<Throttling> {
        let of_dir = |dir: &PathBuf| {
            let text = read(dir, "cpu.stat");
            let get = |name| field(&text, name).unwrap_or(0);
            let paused_ms = get("throttled_usec") / 1_000 + get("throttled_time") / 1_000_000;
            Throttling { periods: get("nr_periods"), throttled: get("nr_throttled"), paused_ms }
        };
        self.cpu.iter().map(of_dir).collect()
    }
}

fn read(dir: &Path, name: &str) -> String {
    String::from_utf8_lossy(&fs::read(dir.join(name)).unwrap_or_default()).into_owned()
}

fn number(dir: &Path, name: &str) -> Option<u64> {
    read(dir, name).trim().parse().ok()
}

fn field(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
}

/// The process's directory for a controller, and then its ancestors up to the mount point.
fn directories(root: &Path, controller: &str, groups: &str, mounts: &str) -> Option<Vec<PathBuf>> {
    let has_controller = |list: &str| list.split(',').any(|name| name == controller);
    let groups = || groups.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
    // On a hybrid system, a controller that has a v1 hierarchy is absent from the v2 one.
    let (controllers, path) = groups()
        .find(|(list, _)| has_controller(list))
        .or_else(|| groups().find(|(list, _)| list.is_empty()))?;
    // A later mount hides an earlier one at the same place.
    mounts.lines().rev().find_map(|line| {
        let (mount, filesystem) = line.split_once(" - ")?;
        let is_match = match filesystem.split(' ').collect::<Vec<_>>()[..] {
            ["cgroup2", ..] => controllers.is_empty(),
            ["cgroup", _, options] => has_controller(options),
            _ => false,
        };
        let mut paths = mount.split(' ').skip(3).map(unescape);
        let (mounted_group, mount_point) = (paths.next()?, paths.next()?);
        // Without a cgroup namespace, a container has only its own part of the hierarchy mounted.
        let relative = Path::new(path).strip_prefix(mounted_group).ok()?;
        let is_visible = relative.components().all(|part| part != Component::ParentDir);
        let base = root.join(mount_point.trim_start_matches('/'));
        (is_match && is_visible).then(|| relative.ancestors().map(|it| base.join(it)).collect())
    })
}

/// Decodes the characters that `mountinfo` writes in octal.
fn unescape(path: &str) -> String {
    let codes = [("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")];
    codes.iter().fold(path.to_owned(), |path, (code, character)| path.replace(code, character))
}

#[cfg(test)]
mod tests {
    use super::*;

    const V2: &str = "30 20 0:26 / /cg rw,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate";
    const MACHINE: u64 = 1_000;

    fn with<T>(groups: &str, mounts: &str, files: &[(&str, &str)], ask: fn(&Cgroup) -> T) -> T {
        let root = tempfile::tempdir().expect("a directory");
        let own = [("proc/self/cgroup", groups), ("proc/self/mountinfo", mounts)];
        for (name, text) in own.iter().chain(files) {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().expect("a parent")).expect("a directory");
            fs::write(path, format!("{text}\n")).expect("a file");
        }
        ask(&Cgroup::find(root.path()))
    }

    fn limit(groups: &str, mounts: &str, files: &[(&str, &str)]) -> Option<u64> {
        with(groups, mounts, files, |cgroup| cgroup.memory_limit(MACHINE))
    }

    #[test]
    fn the_lowest_limit_along_the_hierarchy_applies() {
        let files = [
            ("cg/pods/memory.max", "700"),
            ("cg/pods/a/memory.max", "max"),
            ("cg/pods/a/memory.high", "800"),
            ("cg/pods/b:c/memory.high", "600"),
        ];
        assert_eq!(limit("0::/pods/a", V2, &files), Some(700));
        assert_eq!(limit("0::/pods/b:c", V2, &files), Some(600));
        assert_eq!(limit("0::/", V2, &files), None);
        let hard = |groups| with(groups, V2, &files, |it| it.hard_memory_limit(MACHINE));
        assert_eq!([hard("0::/pods/b:c"), hard("0::/")], [700, MACHINE]);
    }

    #[test]
    fn a_container_finds_its_limit_with_or_without_a_cgroup_namespace() {
        let files = [("cg/memory.max", "500")];
        assert_eq!(limit("0::/", V2, &files), Some(500));
        let part = "30 20 0:26 /a\\134x2db\\040c /cg ro - cgroup2 cgroup rw";
        assert_eq!(limit("0::/a\\x2db c", part, &files), Some(500));
        assert_eq!(limit("0::/other", part, &files), None);
        assert_eq!(limit("0::/../other", V2, &files), None);
    }

    #[test]
    fn a_hybrid_system_uses_the_v1_controllers() {
        let groups = "5:cpuset:/\n4:memory:/docker/a\n3:cpu,cpuacct:/docker/a\n0::/";
        let mounts = format!(
            "31 20 0:27 /docker/a /m rw - cgroup cgroup rw,memory\n\
             32 20 0:28 /docker/a /c rw - cgroup cgroup rw,cpu,cpuacct\n\
             33 20 0:29 / /s rw - cgroup cgroup rw,cpuset\n{V2}"
        );
        let own = ("m/memory.limit_in_bytes", "400");
        assert_eq!(limit(groups, &mounts, &[own, ("cg/memory.max", "1")]), Some(400));
        let inherited = ("m/memory.stat", "rss 1\nhierarchical_memory_limit 300");
        assert_eq!(limit(groups, &mounts, &[own, inherited]), Some(300));
        let stat = [("c/cpu.stat", "nr_periods 9\nnr_throttled 4\nthrottled_time 7000000")];
        let expected = Throttling { periods: 9, throttled: 4, paused_ms: 7 };
        assert_eq!(with(groups, &mounts, &stat, Cgroup::throttling), [expected]);
    }

    #[test]
    fn the_lowest_cpu_quota_applies_in_either_version() {
        let quota = |files: &[(&str, &str)]| with("0::/a", V2, files, Cgroup::cpu_quota);
        let nested = [("cg/cpu.max", "50000 100000"), ("cg/a/cpu.max", "200000 100000")];
        assert_eq!(quota(&nested), Some(0.5));
        let period = ("cg/a/cpu.cfs_period_us", "100000");
        assert_eq!(quota(&[("cg/a/cpu.cfs_quota_us", "150000"), period]), Some(1.5));
        assert_eq!(quota(&[("cg/a/cpu.cfs_quota_us", "-1"), period]), None);
        for text in ["max 100000", "0 100000", "5 0", "junk", ""] {
            assert_eq!(quota(&[("cg/a/cpu.max", text)]), None, "{text}");
        }
    }

    #[test]
    fn a_limit_that_cannot_be_reached_or_read_is_none() {
        for text in ["1000", "9223372036854771712", "max", "", "0", "-1"] {
            assert_eq!(limit("0::/", V2, &[("cg/memory.max", text)]), None, "{text}");
        }
        assert_eq!(limit("", "", &[]), None);
        assert_eq!(limit("0::/", "junk - cgroup2", &[]), None);
    }
}
