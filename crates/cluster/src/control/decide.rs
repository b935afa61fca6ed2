//! Runs the controller on the Raft leader, and carries out its decisions.

use super::{Action, Control};
use crate::controller::{Controller, ControllerInput, Decision, Purpose};
use crate::message::Message;
use crate::state::Command;

impl Control {
    /// Creates the controller once this node leads Raft and has applied all entries of earlier
    /// terms, and drops it otherwise. It thus never decides on stale state.
    pub(super) fn update_controller(&mut self, now_ms: u64) {
        if !self.raft.is_ready() {
            self.controller = None;
        } else if self.controller.is_none() {
            self.controller = Some(Controller::new(
                self.options.controller,
                self.own.node,
                now_ms,
                self.transferred_ms,
            ));
        }
    }

    /// Calls `act` with the controller and its input. Does nothing if there is no controller.
    pub(super) fn with_controller(
        &mut self,
        now_ms: u64,
        act: impl FnOnce(&mut Controller, &ControllerInput<'_>, &mut Vec<Decision>),
    ) {
        let Some(mut controller) = self.controller.take() else { return };
        let mut decisions = std::mem::take(&mut self.decisions);
        act(&mut controller, &self.input(now_ms), &mut decisions);
        self.decisions = decisions;
        self.controller = Some(controller);
    }

    fn input(&self, now_ms: u64) -> ControllerInput<'_> {
        // A join makes the cluster managed. The founder's own epoch and generation must be
        // committed first, or it would be directed into an outdated epoch.
        let is_settled = !self.leadership.is_advancing() && self.is_start_agreed();
        ControllerInput {
            now_ms,
            state: &self.state,
            config: self.raft.config(),
            quorum: self.raft.quorum(),
            may_reconfigure: self.raft.is_ready()
                && self.raft.is_config_committed()
                && self.raft.transferring_to().is_none(),
            is_confirming_voters: self.raft.is_confirming_voters(),
            committed: self.raft.committed(),
            durable: self.raft.durable(),
            progress: self.raft.progress(),
            damping: &self.damping,
            options: &self.options.controller,
            may_admit: self.state.is_managed() || is_settled,
            lease_ms: self.options.lease_ms,
        }
    }

    pub(super) fn carry_out_decisions(&mut self, now_ms: u64, out: &mut Vec<Action>) {
        for decision in std::mem::take(&mut self.decisions) {
            match decision {
                Decision::Propose { command, purpose } => self.propose(now_ms, &command, purpose),
                Decision::Reconfigure { config, asker } => {
                    let changed = self.raft.change_config(now_ms, config, &mut self.raft_actions);
                    if let Some(controller) = &mut self.controller {
                        controller.on_reconfigured(asker, changed, &mut self.decisions);
                    }
                }
                Decision::Transfer(to) => {
                    if self.raft.transfer(now_ms, to, &mut self.raft_actions).is_ok() {
                        self.transferred_ms = Some(now_ms);
                        if let Some(controller) = &mut self.controller {
                            controller.on_transferring(now_ms);
                        }
                    }
                }
                Decision::Send { to, message } => self.send_decided(to, message, out),
                Decision::Answer { id, result } => {
                    self.send(id.node, Message::Answer { id, result }, out);
                }
                Decision::Event(event) => out.push(Action::Event(event)),
            }
        }
    }

    fn propose(&mut self, now_ms: u64, command: &Command, purpose: Purpose) {
        let proposed = self.raft.propose(now_ms, command.encode(), &mut self.raft_actions);
        if let Some(controller) = &mut self.controller {
            controller.on_proposed(command, purpose, proposed.ok());
        }
    }

    /// Sends a message of the controller. The reply to a join goes to the address that the request
    /// came from.
    fn send_decided(&mut self, to: trefoil_clock::NodeId, message: Message, out: &mut Vec<Action>) {
        let is_of_joining =
            matches!(message, Message::Joined | Message::JoinRefused(_) | Message::Removed(_));
        match self.address_book.joining(to).filter(|_| is_of_joining) {
            Some(address) => self.reply(to, &address, message, out),
            None => self.send(to, message, out),
        }
    }
}
