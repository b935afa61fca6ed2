//! The state that commands share with the membership thread.

use std::sync::{Arc, Mutex};

use trefoil_membership::table::Refusal;
use trefoil_membership::{Request, View};

use super::Requests;
use crate::sync::lock;

/// The live membership of a multi-leader or leaderless cluster.
#[derive(Default)]
pub struct LiveMembers {
    /// Operators' requests. The membership thread polls for them.
    pub requests: Requests<Request, Result<(), Refusal>>,
    view: Mutex<Option<Arc<View>>>,
}

impl LiveMembers {
    /// The latest view. None in single-leader mode and with a static member list.
    pub fn view(&self) -> Option<Arc<View>> {
        lock(&self.view).clone()
    }

    /// Publishes a view whose table is durable and in force.
    pub fn set_view(&self, view: View) {
        *lock(&self.view) = Some(Arc::new(view));
    }
}
