//! P6: linearizable reads and all writes have an order, per key, through promotions. Judged by the
//! checker that judges real histories. Reads that a deposed leader answered are left out: before there
//! are leases it can't know.

use trefoil_check::linearizable::{Limits, check};
use trefoil_check::{Action, End, Operation as Asked, Reply};
use trefoil_replication::single_leader::Consistency;

use super::Judge;
use super::sessions::Operation;
use crate::cluster::{Answer, Ask, Change};

impl Judge {
    pub(super) fn check_linearizable(&mut self) {
        if !self.linearizable {
            return;
        }
        let parts = |asked: &Operation| -> Vec<Asked> {
            asked.ask.keys().iter().filter_map(|key| self.as_asked(asked, *key)).collect()
        };
        let history: Vec<Asked> = self.operations.iter().flat_map(parts).collect();
        let findings = check(&history, Limits { configurations_max: 200_000 });
        self.histories += findings.histories;
        if let Some(violation) = findings.violations.first() {
            let text = violation.text.clone();
            self.broken("P6", text);
        }
    }

    /// What an operation does with a key, as the checker of histories knows it. None: it says nothing,
    /// or never happened.
    fn as_asked(&self, operation: &Operation, key: u8) -> Option<Asked> {
        let value = |id: u64| id.to_string();
        let made = &self.known[operation.record as usize].state.0[usize::from(key)];
        let action = match operation.ask {
            Ask::Write(_) if operation.record == 0 => return None,
            Ask::Write(Change::Remove(_)) => Action::Delete,
            Ask::Write(Change::Add(_, by)) => Action::Add(i64::try_from(by).ok()?),
            // Of a command counts what came of it.
            Ask::Write(_) => Action::Set(value(made.value?)),
            Ask::Read(_, Consistency::Linearizable) if !operation.deposed => Action::Get,
            Ask::Read(..) => return None,
        };
        let end = match operation.answered {
            Some((at_us, Answer::Written { number, .. })) => {
                let reply = match action {
                    Action::Set(_) => Reply::Done,
                    _ => Reply::Number(i64::try_from(number).ok()?),
                };
                End::Returned { at_us, reply }
            }
            Some((at_us, Answer::Value { value: held, .. })) => {
                End::Returned { at_us, reply: Reply::Value(held.map(value)) }
            }
            _ if action == Action::Get => return None,
            _ => End::Unknown,
        };
        Some(Asked {
            client: u32::try_from(operation.client).ok()?,
            node: u32::try_from(operation.node).ok()?,
            key: key.to_string(),
            action,
            invoked_us: operation.asked,
            end,
        })
    }
}
