//! Tracks terms, the periods in which one node led without interruption. Writes that the
//! acknowledgement policy does not protect can be lost only at the end of a term.

use super::nodes::Nodes;
use std::sync::Arc;

use super::workload::RunState;

/// One leader's uninterrupted period of leadership.
#[derive(Clone, Copy, Debug)]
pub(super) struct Term {
    pub(super) begun_us: u64,
    /// The time just before the leader's fault, or `None` if it led until the end of the run.
    pub(super) ended_us: Option<u64>,
    /// Whether the term ended in a failover, so that another node may have led afterwards.
    pub(super) failed_over: bool,
}

/// All terms so far.
pub(super) struct Terms {
    run_state: Arc<RunState>,
    pub(super) list: Vec<Term>,
}

impl Terms {
    /// Begins the first term.
    pub(super) fn new(run_state: Arc<RunState>) -> Terms {
        let first = Term { begun_us: run_state.now_us(), ended_us: None, failed_over: false };
        Terms { run_state, list: vec![first] }
    }

    /// Ends the current term. Call it just before the leader's fault is injected.
    pub(super) fn end(&mut self, nodes: &Nodes, failed_over: bool) {
        nodes.end_term();
        let last = self.list.last_mut().expect("there is a first term");
        last.ended_us = Some(self.run_state.now_us());
        last.failed_over = failed_over;
    }

    /// Begins a term. Call it once a leader accepts writes again.
    pub(super) fn begin(&mut self, nodes: &Nodes) {
        nodes.end_term();
        self.list.push(Term {
            begun_us: self.run_state.now_us(),
            ended_us: None,
            failed_over: false,
        });
    }
}
