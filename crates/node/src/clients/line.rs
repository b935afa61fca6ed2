//! Formats a connection's line in CLIENT LIST.

use std::io::Write as _;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_store::Count;

use super::{BufferSizes, ClientRecord, Mark};
use crate::table::TABLE;

impl ClientRecord {
    /// Appends the line without a line ending. Arguments are not copied and replies have a single
    /// buffer, so `argv-mem`, `rbp`, `obl` and `oll` are 0.
    pub fn describe(&self, now_ms: u64, line: &mut Vec<u8>) {
        let labels = self.labels();
        let (id, slot) = (self.address.id, self.address.slot);
        let (peer, local) = (self.peer, self.local);
        write_all(line, format_args!("id={id} addr={peer} laddr={local} fd={slot} name="));
        line.extend_from_slice(&labels.name);
        let (age, idle) = (self.age_s(now_ms), self.idle_s(now_ms));
        write_all(line, format_args!(" age={age} idle={idle} flags="));
        line.extend(self.letters());
        let capa = if self.follows_redirects.load(Relaxed) { "r" } else { "" };
        let [sub, psub, ssub] =
            [&self.channels, &self.patterns, &self.shard_channels].map(|count| count.load(Relaxed));
        let (db, multi) = (self.db.load(Relaxed), self.queued.load(Relaxed));
        let watch = self.watched.load(Relaxed);
        let redirect = self.redirect.load(Relaxed);
        let omem = self.output_bytes.load(Relaxed);
        let tot_mem = self.memory();
        let BufferSizes { input, input_free, queued, output_capacity } = &self.buffers;
        let [qbuf, qbuf_free, multi_mem, rbs] =
            [input, input_free, queued, output_capacity].map(|bytes| bytes.load(Relaxed));
        let events = if omem > 0 { "rw" } else { "r" };
        write_all(
            line,
            format_args!(
                " capa={capa} db={db} sub={sub} psub={psub} ssub={ssub} multi={multi} watch={watch} \
                 qbuf={qbuf} qbuf-free={qbuf_free} argv-mem=0 multi-mem={multi_mem} rbs={rbs} rbp=0 \
                 obl=0 oll=0 omem={omem} tot-mem={tot_mem} events={events} \
                 cmd={} user={} redir={redirect} resp={} lib-name=",
                self.last_command_name(),
                printable(labels.user()),
                self.resp.load(Relaxed),
            ),
        );
        line.extend_from_slice(&labels.lib_name);
        line.extend_from_slice(b" lib-ver=");
        line.extend_from_slice(&labels.lib_version);
        let [received, sent, commands] =
            [&self.received, &self.sent, &self.commands].map(Count::get);
        write_all(
            line,
            format_args!(" tot-net-in={received} tot-net-out={sent} tot-cmds={commands}"),
        );
    }

    /// The `flags` field: one letter for each mark, or `N` if there are none.
    pub fn letters(&self) -> Vec<u8> {
        let letters = Mark::LETTERS.iter().filter(|(mark, _)| self.is_marked(*mark));
        let letters: Vec<u8> = letters.map(|(_, letter)| *letter).collect();
        if letters.is_empty() { vec![b'N'] } else { letters }
    }

    fn last_command_name(&self) -> &'static str {
        TABLE.by_id(self.last_command.load(Relaxed)).map_or("NULL", |entry| &entry.full_name)
    }
}

/// Escapes the control characters and white space of a user name, which may hold any byte.
pub fn printable(name: &[u8]) -> String {
    let mut text = String::new();
    for letter in String::from_utf8_lossy(name).chars() {
        match letter.is_control() || letter.is_whitespace() {
            true => text.push_str(&letter.to_string().as_bytes().escape_ascii().to_string()),
            false => text.push(letter),
        }
    }
    text
}

fn write_all(line: &mut Vec<u8>, text: std::fmt::Arguments<'_>) {
    line.write_fmt(text).expect("a vector takes every byte");
}
