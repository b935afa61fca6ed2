//! Encodes the commands that go back into a client's input, as the client has sent them.

use trefoil_wire::resp::client::encode_command;

use super::{naming, put_command};
use crate::session::transaction::Queue;
use crate::table::Names;

#[derive(Default)]
pub(super) struct Frames {
    pub(super) bytes: Vec<u8>,
    /// For each command, whether it may have run on a former leader.
    pub(super) may_have_run: Vec<bool>,
}

impl Frames {
    pub(super) fn put(&mut self, frame: &[u8], may_have_run: bool) {
        self.bytes.extend_from_slice(frame);
        self.may_have_run.push(may_have_run);
    }

    /// Adds a command under the name that it has for the client.
    pub(super) fn put_words(&mut self, words: &[&[u8]], names: Names) {
        let start = self.bytes.len();
        encode_command(&mut self.bytes, words);
        naming::translate(&mut self.bytes, start, Names::Original, names);
        self.may_have_run.push(false);
    }

    /// Adds MULTI and the queued commands.
    pub(super) fn put_transaction(&mut self, queue: &Queue, names: Names) {
        self.put_words(&[b"MULTI"], names);
        for args in queue.commands() {
            put_command(&mut self.bytes, args);
            self.may_have_run.push(false);
        }
    }
}
