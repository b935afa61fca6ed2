//! Membership messages on a [`ControlNetwork`].

use trefoil_membership::Message;

use super::error::MembershipError;
use crate::control::discovery::Discovery;
use crate::control::network::{ControlNetwork, Received, Rejection};

pub(super) const CHANNEL: u8 = 1;

/// What the network has received since the last step.
#[derive(Default)]
pub struct MembershipInput {
    /// Messages of all channels.
    pub messages: Vec<Received>,
    /// Set if another node has refused this process.
    pub rejection: Option<Rejection>,
}

impl MembershipInput {
    /// Passes bootstrap messages to `discovery`, and returns the membership messages.
    pub(super) fn dispatch(
        self,
        discovery: &mut Discovery,
        network: &mut impl ControlNetwork,
    ) -> Result<Vec<(Received, Message)>, MembershipError> {
        if let Some(Rejection::Duplicate(at) | Rejection::Superseded(at)) = self.rejection {
            return Err(MembershipError::Duplicate(at));
        }
        let mut messages = Vec::new();
        for received in self.messages {
            match received.channel {
                CHANNEL => {
                    messages.extend(Message::decode(&received.body).map(|it| (received, it)));
                }
                _ if received.is_outdated => {}
                Discovery::CHANNEL => discovery.on_message(network, &received),
                _ => {}
            }
        }
        Ok(messages)
    }
}
