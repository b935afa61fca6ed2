//! The entries of SLOWLOG. Their number and size are bounded, and ids are never reused.

use std::collections::VecDeque;
use std::net::SocketAddr;

/// A SLOWLOG entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SlowCommand {
    /// When it ended, Unix seconds.
    pub ended_s: u64,
    /// How long it ran, microseconds; what its reply waited for does not count.
    pub micros: u64,
    /// Its arguments, shortened for operators.
    pub args: Vec<Box<[u8]>>,
    /// Where it came from.
    pub peer: SocketAddr,
    /// The connection's name.
    pub name: Box<[u8]>,
}

/// The most recent slow commands.
#[derive(Default)]
pub struct SlowLog {
    /// Oldest first.
    commands: VecDeque<SlowCommand>,
    /// The id of the next entry.
    next_id: u64,
}

impl SlowLog {
    /// Adds a command; the oldest go beyond `len_max`.
    pub fn push(&mut self, command: SlowCommand, len_max: usize) {
        self.commands.push_back(command);
        self.next_id += 1;
        let surplus = self.commands.len().saturating_sub(len_max);
        self.commands.drain(..surplus);
    }

    /// The commands with their ids, newest first.
    pub fn newest(&self) -> impl Iterator<Item = (u64, &SlowCommand)> {
        (0..self.next_id).rev().zip(self.commands.iter().rev())
    }

    /// How many are kept.
    #[must_use]
    pub fn len(&self) -> usize {
        self.commands.len()
    }

    /// Whether none is.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    /// Empties the log without resetting the ids.
    pub fn clear(&mut self) {
        self.commands = VecDeque::new();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command(micros: u64) -> SlowCommand {
        let peer = SocketAddr::from(([127, 0, 0, 1], 1));
        SlowCommand {
            ended_s: 1,
            micros,
            args: vec![b"get"[..].into()],
            peer,
            name: Box::default(),
        }
    }

    fn ids(log: &SlowLog) -> Vec<(u64, u64)> {
        log.newest().map(|(id, command)| (id, command.micros)).collect()
    }

    #[test]
    fn the_oldest_go_and_ids_are_not_used_again() {
        let mut log = SlowLog::default();
        for micros in 10..15 {
            log.push(command(micros), 3);
        }
        assert_eq!(ids(&log), [(4, 14), (3, 13), (2, 12)]);
        log.push(command(15), 1);
        assert_eq!(ids(&log), [(5, 15)]);
        log.clear();
        assert!(log.is_empty());
        log.push(command(16), 3);
        assert_eq!(ids(&log), [(6, 16)]);
        log.push(command(17), 0);
        assert_eq!(log.len(), 0);
    }
}
