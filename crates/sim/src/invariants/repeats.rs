//! With majority quorums, a request with ONCE or XADD IDMP takes effect at most once, however often
//! it is sent. If it was answered, it has taken effect, and every answer is the same.

use trefoil_node::node::Node;
use trefoil_store::txn::{Txn, Writer};
use trefoil_wire::resp::client::Value;

use super::Checker;
use super::convergence::stores;
use super::paths::parse_id;
use crate::data::Line;

/// A list to which each ONCE appends its id.
pub(crate) const LIST: &str = "{race}repeats:list";
/// A stream to which each XADD IDMP adds its id as a value.
pub(crate) const STREAM: &str = "{race}repeats:stream";

/// An index into [`Repeats::replies`].
pub(crate) type RepeatId = usize;

/// The requests that clients repeat.
#[derive(Default)]
pub(crate) struct Repeats {
    /// The first reply to each request, in its debug form.
    replies: Vec<Option<String>>,
}

impl Repeats {
    /// Registers a request that is about to be sent for the first time.
    pub(crate) fn begin(&mut self) -> RepeatId {
        self.replies.push(None);
        self.replies.len() - 1
    }

    /// The requests that have a reply, or those that have none.
    pub(crate) fn ids(&self, is_answered: bool) -> Vec<RepeatId> {
        (0..self.replies.len()).filter(|id| self.replies[*id].is_some() == is_answered).collect()
    }
}

impl Checker {
    pub(crate) fn on_repeat_answered(&mut self, id: RepeatId, reply: &Value) {
        let reply = format!("{reply:?}");
        match self.repeats.replies[id].replace(reply.clone()) {
            None => self.coverage.note("repeats: requests answered"),
            Some(first) if first == reply => self.coverage.note("repeats: replies repeated"),
            Some(first) => self.fail("P17", format!("request {id} gets {first}, then {reply}")),
        }
    }

    pub(super) fn check_repeats(&mut self, leaders: &[&Node]) {
        if self.repeats.replies.is_empty() {
            return;
        }
        for node in leaders.iter().filter(|node| stores(node, LIST)) {
            let lines = [format!("LRANGE {LIST} 0 -1"), format!("XRANGE {STREAM} - +")];
            let runs: Vec<_> = lines.into_iter().flat_map(|line| read_ids(node, line)).collect();
            for id in 0..self.repeats.replies.len() {
                match runs.iter().filter(|it| **it == id).count() {
                    2.. => self.fail("P17", format!("ONCE or IDMP {id} has run twice")),
                    0 if self.repeats.replies[id].is_some() => {
                        self.fail("P17", format!("request {id} was answered, but has no effect"));
                    }
                    _ => {}
                }
            }
        }
    }
}

/// Runs a read on a node's own data, and returns the last value of each element.
fn read_ids(node: &Node, line: String) -> Vec<RepeatId> {
    fn last_value(value: &Value) -> Option<RepeatId> {
        match value.as_elements() {
            Some(elements) => last_value(elements.last()?),
            None => parse_id(value.as_bytes()?),
        }
    }
    let (keyspace, line, mut writer) = (&node.replica.keyspace, Line::new(line), Writer::new(0, 1));
    let keys = line.keys();
    let mut txn = Txn::single(keyspace, &mut writer, 0, &keyspace.key(&keys[0]));
    let reply = line.reply(&mut txn, 0).expect("the key has the type that clients gave it");
    let elements = reply.as_elements().expect("a range is an array").iter();
    elements.map(|it| last_value(it).expect("clients write only ids")).collect()
}
