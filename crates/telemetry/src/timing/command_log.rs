//! The entries of SLOWLOG and COMMANDLOG. Their number and size are bounded, and ids are never
//! reused.

use std::collections::VecDeque;
use std::net::SocketAddr;

/// The reason for which a command is logged. Each has its own log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LogKind {
    /// It ran for long. This is the log that SLOWLOG shows.
    Slow,
    /// Its request was large.
    LargeRequest,
    /// Its reply was large.
    LargeReply,
}

/// An entry of a command log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LoggedCommand {
    /// When the command ended, in Unix seconds.
    pub ended_s: u64,
    /// Its running time in microseconds, without the wait for a commit, or its size in bytes.
    pub cost: u64,
    /// Its arguments, shortened for operators.
    pub args: Vec<Box<[u8]>>,
    /// The client's address.
    pub peer: SocketAddr,
    /// The connection's name.
    pub name: Box<[u8]>,
}

/// The most recent commands of one [`LogKind`].
#[derive(Default)]
pub struct CommandLog {
    /// Oldest first.
    commands: VecDeque<LoggedCommand>,
    /// The id of the next entry.
    next_id: u64,
}

impl CommandLog {
    /// Adds a command, and drops the oldest entries beyond `len_max`.
    pub fn push(&mut self, command: LoggedCommand, len_max: usize) {
        self.commands.push_back(command);
        self.next_id += 1;
        let surplus = self.commands.len().saturating_sub(len_max);
        self.commands.drain(..surplus);
    }

    /// The commands with their ids, newest first.
    pub fn newest(&self) -> impl Iterator<Item = (u64, &LoggedCommand)> {
        (0..self.next_id).rev().zip(self.commands.iter().rev())
    }

    /// The number of entries.
    #[must_use]
    pub fn len(&self) -> usize {
        self.commands.len()
    }

    /// Whether the log has no entries.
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

    fn command(cost: u64) -> LoggedCommand {
        let peer = SocketAddr::from(([127, 0, 0, 1], 1));
        LoggedCommand {
            ended_s: 1,
            cost,
            args: vec![b"get"[..].into()],
            peer,
            name: Box::default(),
        }
    }

    fn ids(log: &CommandLog) -> Vec<(u64, u64)> {
        log.newest().map(|(id, command)| (id, command.cost)).collect()
    }

    #[test]
    fn the_oldest_entries_are_dropped_and_ids_are_not_reused() {
        let mut log = CommandLog::default();
        for cost in 10..15 {
            log.push(command(cost), 3);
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
